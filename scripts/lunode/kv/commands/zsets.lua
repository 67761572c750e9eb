-- Commands on single members of sorted sets: ZADD and its kin, scores, ranks, what is popped or chosen at random. What
-- is about ranges is in zset_ranges.lua, what is made of several sets in zset_algebra.lua.
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local costs = require "lunode.kv.commands.script_costs"
local dispatching = require "lunode.dispatching"
local doubles = require "lunode.kv.doubles"
local errors = require "lunode.kv.errors"
local grammar = require "lunode.kv.grammar"
local keys = require "lunode.kv.keys"
local members = require "lunode.kv.data.members"
local numbers = require "lunode.kv.numbers"
local packed = require "lunode.kv.data.packed"
local resp = require "lunode.resp"
local score = require "lunode.score"
local small = require "lunode.kv.commands.small"
local zset = require "lunode.kv.data.zset"

local null, words, parse_score = resp.null, resp.words, score.parse
local ZSET = keys.ZSET

local M = {}

local XX_NX = resp.error("ERR XX and NX options at the same time are not compatible")
local GT_LT_NX = resp.error("ERR GT, LT, and/or NX options at the same time are not compatible")
local ONE_PAIR = resp.error("ERR INCR option supports a single increment-element pair")
local NAN = resp.error("ERR resulting score is not a number (NaN)")

local EMPTY = {}

local FAST_READ = { "readonly", "fast" }
local FAST_WRITE = { "write", "denyoom", "fast" }
local KEY = { 1, 1, 1 }

-- ---- scores given

local parse_options = grammar.new "[NX] [XX] [GT] [LT] [CH] [INCR] ..."
local INCREMENT = { incr = true }

-- The sorted set that a command adds to: the collection, or nil while it is small.
local function score_of(db, set, member)
  if set.c then
    return zset.score(db, set.c, member)
  end
  return select(2, db.get_packed(db.zsets, db.now, set.key, member))
end

local function put(db, set, member, number)
  local added, _, created
  if not set.c then
    added, _, created = db.put_packed(db.zsets, db.now, set.key, number, member)
  end
  if added then
    db:wrote(set.key, created)
    return
  end
  set.c = set.c or db.collections:create(set.key, ZSET)
  zset.put(db, set.c, member, number)
end

-- A member under the options' conditions: (added, updated, its score; nil: nothing was done).
local function put_if(db, set, member, number, options)
  local old = score_of(db, set, member)
  if not old then
    if options.xx then
      return 0, 0
    end
    put(db, set, member, number)
    return 1, 0, number
  elseif options.nx then
    return 0, 0
  elseif options.incr then
    number = old + number
    if number ~= number then
      error(NAN, 0)
    end
  end
  if options.lt and number >= old or options.gt and number <= old then
    return 0, 0
  elseif number == old then
    return 0, 0, old
  end
  put(db, set, member, number)
  return 0, 1, number
end

local opened = {} -- reused, because commands do not overlap

local function open_set(db, key)
  opened.key, opened.c = key, db.zsets:count(db.now, key) == nil and db.collections:open(key, ZSET)
  return opened
end

local function changed(ctx, set, event)
  if set.c then
    ctx.db.collections:changed(set.c)
  end
  if ctx.notifies then
    ctx:notify("z", event, set.key)
  end
end

---Puts one member, or all of `list`, whatever the set has become by then.
---@param ctx lunode.kv.ctx
---@param event string
---@param key any  a string or a view
---@param number number?  its score
---@param member any  a string or a view
---@param list? string[]  the key, then encoded scores (lunode.score) and members
---@return integer added
function M.put(ctx, event, key, number, member, list)
  local db = ctx.db
  local added, updated, created = db.put_packed(db.zsets, db.now, key, list or number, member)
  local c = not added and db.collections:create(words(key), ZSET)
  if c then
    added, updated = 0, 0
    for i = 2, list and #list or 2, 2 do
      local own = list and score.decode(list[i]) or number --[[@as number]]
      local is_new, has_moved = zset.put(db, c, list and list[i + 1] or member, own)
      added, updated = added + (is_new and 1 or 0), updated + (has_moved and 1 or 0)
    end
  end
  if added + updated == 0 then
    return 0
  elseif c then
    db.collections:changed(c)
  else
    db:wrote(key, created)
  end
  if ctx.notifies then
    ctx:notify("z", event, key)
  end
  return added
end

-- All scores are parsed before anything is written.
local function zadd(ctx, key, args)
  local nx, xx, gt, lt, ch, incr, _, first = parse_options(args, 2)
  if not first or (#args - first) % 2 == 0 then
    error(errors.SYNTAX, 0)
  elseif nx and xx or (gt or lt) and nx or gt and lt then
    error(nx and xx and XX_NX or GT_LT_NX, 0)
  elseif incr and #args > first + 1 then
    error(ONE_PAIR, 0)
  end
  local list, read = { key }, first == 2 and score.read or parse_score
  for i = first, #args, 2 do
    list[i - first + 2], list[i - first + 3] = read(args[i]) or error(errors.NOT_FLOAT, 0), args[i + 1]
  end
  if first == 2 then
    return M.put(ctx, "zadd", key, nil, nil, list)
  end
  local set, options = open_set(ctx.db, key), { nx = nx, xx = xx, gt = gt, lt = lt, incr = incr }
  local added, updated, result = 0, 0, nil
  for i = 2, #list, 2 do
    local a, u
    a, u, result = put_if(ctx.db, set, list[i + 1], list[i], options)
    added, updated = added + a, updated + u
  end
  if added + updated > 0 then
    changed(ctx, set, incr and "zincr" or "zadd")
  end
  return not incr and (ch and added + updated or added) or result
end

command.command("ZADD", {
  arity = -4, flags = FAST_WRITE, keys = KEY, access = "RW update", group = "sorted-set",
  since = "1.2.0", syntax = "key [NX|XX] [GT|LT] [CH] [INCR] (score member)...", complexity = complexity.ZSET_WRITE,
  summary = "Writes members of a sorted set with their scores, optionally under conditions",
  grammar = "view view view ...", member = 3,
  run = function(ctx, key, text, member, args)
    local number = not args and parse_score(text)
    if number then
      return M.put(ctx, "zadd", key, number, member)
    end
    return zadd(ctx, words(key), args or dispatching.list(key, text, member))
  end,
})

command.command("ZINCRBY", {
  arity = 4, flags = FAST_WRITE, keys = KEY, access = "RW access update", group = "sorted-set", since = "1.2.0",
  syntax = "key increment member", complexity = complexity.ZSET_WRITE, summary = "Adds an amount to a member's score",
  grammar = "string view view", member = 3,
  run = function(ctx, key, by, member)
    local db, increment = ctx.db, parse_score(by) or error(errors.NOT_FLOAT, 0)
    local set = open_set(db, key)
    local added, updated, result = put_if(db, set, member, increment, INCREMENT)
    if added + updated > 0 then
      changed(ctx, set, "zincr")
    end
    return result
  end,
})

command.command("ZREM", {
  arity = -3, flags = { "write", "fast" }, keys = KEY, access = "RW delete", group = "sorted-set",
  since = "1.2.0", frees = true, syntax = "key member...", complexity = complexity.ZSET_WRITE,
  summary = "Takes the named members out of a sorted set",
  grammar = "string view ...",
  run = small.remover(ZSET, "z", "zrem", function(db, c, args)
    local removed = 0
    for i = 2, #args do
      removed = removed + (zset.remove(db, c, args[i]) and 1 or 0)
    end
    return removed
  end),
})

-- ---- scores and ranks asked for

---@param ctx lunode.kv.ctx
---@param key any     a string or a view
---@param member any
---@return number?
function M.score(ctx, key, member)
  local db = ctx.db
  local there, number = db.get_packed(db.zsets, db.now, key, member)
  if there then
    db.hits = db.hits + 1
    return number
  end
  local c = db.collections:read(words(key), ZSET)
  return c and zset.score(db, c, member)
end

command.command("ZSCORE", {
  arity = 3, flags = FAST_READ, keys = KEY, access = "RO access", group = "sorted-set", since = "1.2.0",
  syntax = "key member", complexity = complexity.NAMED_MEMBERS,
  summary = "Returns the score of one member of a sorted set",
  views = true, member = 2, run = M.score,
})

command.command("ZMSCORE", {
  arity = -3, variadic = true, flags = FAST_READ, keys = KEY, access = "RO access", group = "sorted-set",
  since = "6.2.0", syntax = "key member...", complexity = complexity.NAMED_MEMBERS,
  summary = "Returns the scores of several members of a sorted set",
  run = function(ctx, args)
    return members.find(ctx, args, ZSET, null)
  end,
})

command.command("ZCARD", {
  arity = 2, flags = FAST_READ, keys = KEY, access = "RO", group = "sorted-set", since = "1.2.0", syntax = "key",
  complexity = complexity.META_ROWS, summary = "Counts the members of a sorted set",
  run = function(ctx, key)
    return ctx.db.collections:count(key, ZSET)
  end,
})

-- Where a member is, and how many there are; nil: it is not there.
local function rank_of(ctx, key, member)
  local db = ctx.db
  local there, number = db.get_packed(db.zsets, db.now, key, member)
  if there then
    db.hits = db.hits + 1
    if not number then
      return nil
    end
    local entry = score.encode(number) .. words(member)
    local rank, _, count = db.zsets:ranks(db.now, key, entry, entry)
    return rank, count
  end
  local c = db.collections:read(key, ZSET)
  return c and zset.rank(db, c, member), c and c.count
end

local SCRIPT_ARITY = resp.error("ERR Wrong number of args calling Redis command from script")

-- The handler of ZRANK or ZREVRANK.
local function ranking(name, is_reverse)
  return function(ctx, key, member, args)
    if args then
      ctx:require_change("options_of_7_4", SCRIPT_ARITY)
      if args[4] or args[3]:upper() ~= "WITHSCORE" then
        error(args[4] and command.find_logged(name).wrong_arity or errors.SYNTAX, 0)
      end
    end
    local rank, count = rank_of(ctx, key, member)
    rank = rank and is_reverse and count - 1 - rank or rank
    if args then
      return rank and { rank, M.score(ctx, key, args[2]) } or resp.null_array
    end
    return rank
  end
end

command.command("ZRANK", {
  arity = -3, flags = FAST_READ, keys = KEY, access = "RO access", group = "sorted-set", since = "2.0.0",
  syntax = "key member [WITHSCORE]", complexity = complexity.RANK,
  summary = "Counts the members that precede one member of a sorted set",
  grammar = "string view ...", member = 2, run = ranking("ZRANK", false),
})

command.command("ZREVRANK", {
  arity = -3, flags = FAST_READ, keys = KEY, access = "RO access", group = "sorted-set", since = "2.0.0",
  syntax = "key member [WITHSCORE]", complexity = complexity.RANK,
  summary = "Counts the members that follow one member of a sorted set",
  grammar = "string view ...", member = 2, run = ranking("ZREVRANK", true),
})

local function score_text(stored)
  return doubles.text(type(stored) == "string" and score.decode(stored) or stored)
end

command.command("ZSCAN", {
  arity = -3, variadic = true, flags = { "readonly" }, keys = KEY, access = "RO access", group = "sorted-set",
  since = "2.8.0", tips = { "nondeterministic_output" }, cost = costs.scan,
  syntax = "key cursor [MATCH pattern] [COUNT count]", complexity = complexity.SCAN,
  summary = "Returns the next batch of a sorted set's members and scores, with a cursor",
  run = function(ctx, args)
    return members.scan(ctx, args, ZSET, "m", score_text)
  end,
})

---Puts members and scores in place of what `key` held; of none, nothing is made.
---@param ctx lunode.kv.ctx
---@param key string
---@param scored lunode.scored
---@param event string
---@return integer count
function M.store(ctx, key, scored, event)
  local db, count = ctx.db, scored:count()
  if count > 0 then
    db:make_way(key)
    local value = packed.zset_value(db, scored)
    if value then
      packed.put(db, key, value)
    else
      local c = db.collections:create(key, ZSET)
      zset.fill(c, scored)
      db.collections:changed(c)
    end
    ctx:notify("z", event, key)
  elseif db:delete(key) then
    ctx:notify("g", "del", key)
  end
  return count
end

-- ---- pairs in replies

---A reply of members and scores: one list, or pairs for clients of RESP3.
---@param ctx lunode.kv.ctx
---@param list table  member, score …; or pairs already
---@return any
function M.reply(ctx, list)
  return ctx:protocol() == 3 and type(list[1]) ~= "table" and small.pairs(list) or list
end

command.command("ZRANDMEMBER", {
  arity = -2, flags = { "readonly" }, keys = KEY, access = "RO access", group = "sorted-set", since = "6.2.0",
  tips = { "nondeterministic_output" }, syntax = "key [count [WITHSCORES]]", complexity = complexity.SAMPLE,
  summary = "Picks members of a sorted set at random",
  grammar = { "string count [WITHSCORES!]", count = members.COUNT },
  run = function(ctx, key, wanted, option)
    local few = members.random_small(ctx, key, ZSET, wanted, option ~= nil)
    if few then
      return option and M.reply(ctx, few) or few
    end
    local c = ctx.db.collections:read(key, ZSET)
    if c and not wanted and not ctx.db.writing then -- a logged command has to choose as earlier releases do
      local rank = ctx:random(0, c.count - 1)
      return zset.by_rank(ctx.db, c, rank, rank)[1] -- these rows are cached for ranges and ranks as well
    elseif not wanted then
      return c and (members.pick(ctx, zset.members(c), c.count, "keys"))
    elseif not c then
      return {}
    end
    local list = members.random(ctx, zset.members(c), c.count, wanted, option and "both" or "keys")
    if not option then
      return list
    end
    for i = 2, #list, 2 do
      list[i] = score.decode(list[i])
    end
    return M.reply(ctx, list)
  end,
})

-- ---- pops

-- One member of a small set, or some but not all; nil: it is the last one of a key that expires, before format 9.
local function pop_small(ctx, key, highest, limit)
  local db, list, left = ctx.db, {}, nil
  for i = 1, 2 * limit, 2 do
    list[i], left, list[i + 1] = db.pop_packed(db.zsets, db.now, key, highest)
  end
  if not left then
    return nil
  end
  small.took(ctx, "z", highest and "zpopmax" or "zpopmin", key, left)
  return list
end

---Takes members from an end of the sorted set at `key`. Raises WRONGTYPE.
---@param ctx lunode.kv.ctx
---@param key string
---@param highest boolean  from the end, else from the beginning
---@param limit integer
---@param protocol? integer  it is for a reply alone
---@return any list  member, score …; nil where there is no such set; with a protocol, perhaps the reply
function M.pop(ctx, key, highest, limit, protocol)
  local db = ctx.db
  local count = not db.collections.kept[key] and db.zsets:count(db.now, key) -- what is kept is no small one
  local taken = count and (limit < count or limit == 1) and limit > 0 and pop_small(ctx, key, highest, limit)
  if taken then
    return taken
  end
  local c = db.collections:open(key, ZSET)
  if not c or limit == 0 then
    return c and {}
  end
  local list = zset.pop(db, c, highest, limit, protocol)
  small.removed(ctx, c, "z", highest and "zpopmax" or "zpopmin")
  return list
end

for name, entry in pairs {
  ZPOPMIN = { false, summary = "Takes members from the low end of a sorted set" },
  ZPOPMAX = { true, summary = "Takes members from the high end of a sorted set" },
} do
  local highest = entry[1]
  command.command(name, {
    arity = -2, flags = { "write", "fast" }, keys = KEY, access = "RW access delete", group = "sorted-set",
    since = "5.0.0", frees = true, syntax = "key [count]", complexity = complexity.ZSET_WRITE, summary = entry.summary,
    run = function(ctx, key, count, excess)
      if excess then
        return errors.SYNTAX
      elseif not count then
        return M.pop(ctx, key, highest, 1) or EMPTY
      end
      local limit = numbers.parse(count)
      if not limit or limit < 0 then
        return errors.NOT_POSITIVE
      end
      local list = M.pop(ctx, key, highest, limit, not ctx.keeps and ctx:protocol() or nil) or {}
      return type(list) == "table" and M.reply(ctx, list) or list
    end,
  })
end

M.is_highest = grammar.choice { MIN = false, MAX = true }

---Takes members from the first of the sorted sets that exists: ZMPOP's reply, or nil.
---@param ctx lunode.kv.ctx
---@param names string[]
---@param highest boolean
---@param limit integer
---@return table?
function M.pop_first(ctx, names, highest, limit)
  for _, key in ipairs(names) do
    local list = M.pop(ctx, key, highest, limit)
    if list then
      return { key, small.pairs(list) }
    end
  end
end

command.command("ZMPOP", {
  arity = -4, variadic = true, flags = { "write" }, numkeys = { 1, "RW access delete" }, group = "sorted-set",
  since = "7.0.0", syntax = "numkeys key... (MIN|MAX) [COUNT count]", complexity = complexity.ZSET_WRITE,
  summary = "Takes members from an end of the first sorted set that has any",
  run = function(ctx, args)
    return M.pop_first(ctx, small.mpop_options(args, 1, M.is_highest)) or resp.null_array
  end,
})

return M
