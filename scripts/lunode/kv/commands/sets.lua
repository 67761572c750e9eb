-- Commands on sets: SADD and its kin, and what is made of several sets.
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local costs = require "lunode.kv.commands.script_costs"
local errors = require "lunode.kv.errors"
local grammar = require "lunode.kv.grammar"
local keys = require "lunode.kv.keys"
local members = require "lunode.kv.data.members"
local numbers = require "lunode.kv.numbers"
local packed = require "lunode.kv.data.packed"
local remembered = require "lunode.kv.data.member_cache"
local resp = require "lunode.resp"
local small = require "lunode.kv.commands.small"

local words = resp.words
local SET = keys.SET

local TOO_MANY_KEYS = resp.error("ERR Number of keys can't be greater than number of args")

local FAST_READ = { "readonly", "fast" }
local KEY = { 1, 1, 1 }
local ALL = { 1, -1, 1 }
local UNORDERED = { "nondeterministic_output_order" }
local RANDOM = { "nondeterministic_output" }

-- ---- members

-- Returns 1 if the member is new.
local function add_large(db, c, member)
  local new, hash = db.add_member(db.members, c.prefix, member, "")
  if new and c.index then
    remembered.added(db, c, member, hash)
  end
  return new and 1 or 0
end

command.command("SADD", {
  arity = -3, flags = { "write", "denyoom", "fast" }, keys = KEY, access = "RW insert",
  group = "set", since = "1.0.0", syntax = "key member...", complexity = complexity.NAMED_MEMBERS,
  summary = "Puts members into a set, and counts the new ones",
  grammar = "view view ...", member = 2,
  run = function(ctx, key, member, args)
    local db = ctx.db
    local added, _, created = db.put_packed(db.sets, db.now, key, args or member)
    if not added then
      local c = db.collections:create(words(key), SET)
      added = add_large(db, c, member)
      for i = 3, args and #args or 0 do
        added = added + add_large(db, c, args[i])
      end
      if added > 0 then
        c.count = c.count + added
        db.collections:changed(c)
      end
    elseif added > 0 then
      db:wrote(key, created)
    end
    if ctx.notifies and added > 0 then
      ctx:notify("s", "sadd", key)
    end
    return added
  end,
})

-- `deleted` members are gone, by a command that Redis calls `event`.
local function shrink(ctx, c, deleted, event)
  c.count = c.count - deleted
  small.removed(ctx, c, "s", event)
end

command.command("SREM", {
  arity = -3, flags = { "write", "fast" }, keys = KEY, access = "RW delete", group = "set",
  since = "1.0.0", frees = true, syntax = "key member...", complexity = complexity.NAMED_MEMBERS,
  summary = "Takes members out of a set",
  grammar = "string view ...",
  run = small.remover(SET, "s", "srem", function(db, c, args)
    local deleted = 0
    for i = 2, #args do
      local existed, hash = db.members:delete(c.prefix, args[i])
      if existed then
        deleted = deleted + 1
        remembered.removed(c, args[i], hash)
      end
    end
    c.count = c.count - deleted
    return deleted
  end),
})

command.command("SMOVE", {
  arity = 4, flags = { "write", "fast" }, keys = { 1, 2, 1 }, access = { "RW access delete", "RW insert" },
  group = "set", since = "1.0.0", syntax = "source destination member", complexity = complexity.NAMED_MEMBERS,
  summary = "Transfers a member between two sets atomically",
  run = function(ctx, from, to, member)
    local db = ctx.db
    local source = db.collections:open(from, SET)
    if not source then
      return 0
    end
    local target = db.collections:create(to, SET)
    if not db.members:has(source.prefix, member) then
      return 0
    elseif source == target then
      return 1
    end
    local _, hash = db.members:delete(source.prefix, member)
    remembered.removed(source, member, hash)
    shrink(ctx, source, 1, "srem")
    if db.members:add(target.prefix, member, "") then
      target.count = target.count + 1
      remembered.added(db, target, member, hash)
      db.collections:changed(target)
      ctx:notify("s", "sadd", to)
    end
    return 1
  end,
})

command.command("SISMEMBER", {
  arity = 3, flags = FAST_READ, keys = KEY, access = "RO", group = "set", since = "1.0.0",
  views = true, member = 2, syntax = "key member", complexity = complexity.NAMED_MEMBERS,
  summary = "Says whether a set has a member",
  run = function(ctx, key, member)
    local db = ctx.db
    local there, is_one = db.get_packed(db.sets, db.now, key, member)
    if there then
      db.hits = db.hits + 1
      return is_one and 1 or 0
    end
    local c = db.collections:read(words(key), SET)
    return c and db.members:has(c.prefix, member) and 1 or 0
  end,
})

local function one()
  return 1
end

command.command("SMISMEMBER", {
  arity = -3, variadic = true, flags = FAST_READ, keys = KEY, access = "RO access", group = "set", since = "6.2.0",
  syntax = "key member...", complexity = complexity.NAMED_MEMBERS,
  summary = "Says for each of several members whether a set has it",
  run = function(ctx, args)
    return members.find(ctx, args, SET, 0, one)
  end,
})

command.command("SCARD", {
  arity = 2, flags = FAST_READ, keys = KEY, access = "RO", group = "set", since = "1.0.0", syntax = "key",
  complexity = complexity.META_ROWS, summary = "Counts the members of a set",
  run = function(ctx, key)
    return ctx.db.collections:count(key, SET)
  end,
})

command.command("SMEMBERS", {
  arity = 2, flags = { "readonly" }, keys = KEY, access = "RO access", group = "set", since = "1.0.0",
  tips = UNORDERED,
  views = true, syntax = "key", complexity = complexity.COLLECTION, summary = "Returns a whole set",
  run = function(ctx, key)
    local db = ctx.db
    local reply = db.reply_packed(db.sets, db.now, key)
    if reply then
      db.hits = db.hits + 1
      return reply
    end
    local c = db.collections:read(words(key), SET)
    return c and members.reply(db, c, "keys", "set") or resp.set {}
  end,
})

command.command("SSCAN", {
  arity = -3, variadic = true, flags = { "readonly" }, keys = KEY, access = "RO access", group = "set",
  since = "2.8.0", tips = RANDOM, cost = costs.scan, syntax = "key cursor [MATCH pattern] [COUNT count]",
  complexity = complexity.SCAN, summary = "Returns the next batch of a set's members, with a cursor",
  run = function(ctx, args)
    return members.scan(ctx, args, SET, "")
  end,
})

-- ---- chance

local parse_count = grammar.new("count", { count = members.COUNT })

command.command("SRANDMEMBER", {
  arity = -2, flags = { "readonly" }, keys = KEY, access = "RO access", group = "set", since = "1.0.0", tips = RANDOM,
  syntax = "key [count]", complexity = complexity.SAMPLE,
  summary = "Picks members of a set at random, and leaves them in it",
  run = function(ctx, key, count, excess)
    if excess then
      return errors.SYNTAX
    end
    local wanted = count and parse_count(count)
    local few = members.random_small(ctx, key, SET, wanted, false)
    if few then
      return few
    end
    local c = ctx.db.collections:read(key, SET)
    if not count then
      return c and (members.pick(ctx, c.prefix, c.count, "keys", c))
    end
    return c and members.random(ctx, c.prefix, c.count, wanted, "keys", c) or {}
  end,
})

local function pop_several(ctx, key, count)
  local wanted, db = numbers.parse(count), ctx.db
  if not wanted or wanted < 0 then
    return errors.NOT_POSITIVE
  end
  local c = db.collections:open(key, SET)
  if not c or wanted == 0 then
    return resp.set {}
  elseif wanted >= c.count then
    local reply = members.reply(db, c, "keys", "set")
    ctx:notify("s", "spop", key)
    db:delete(key)
    ctx:notify("g", "del", key)
    return reply
  end
  local list = members.sample(ctx, c.prefix, c.count, wanted, "keys", c)
  for i = 1, #list do
    local _, hash = db.members:delete(c.prefix, list[i], true)
    remembered.removed(c, list[i], hash)
  end
  shrink(ctx, c, #list, "spop")
  return resp.set(list)
end

local function pop(ctx, key)
  local member, left = members.take_small(ctx, key)
  if member then
    small.took(ctx, "s", "spop", key, left)
    return member
  end
  local c = ctx.db.collections:open(words(key), SET)
  if not c then
    return nil
  end
  member = members.take(ctx, c)
  shrink(ctx, c, 1, "spop")
  return member
end

command.command("SPOP", {
  arity = -2, flags = { "write", "fast" }, keys = KEY, access = "RW access delete", group = "set", since = "1.0.0",
  tips = RANDOM,
  views = true, frees = true, syntax = "key [count]", complexity = complexity.SAMPLE,
  summary = "Takes members out of a set at random",
  run = function(ctx, key, count, excess)
    if excess then
      return errors.SYNTAX
    elseif count then
      return pop_several(ctx, words(key, count))
    end
    return pop(ctx, key)
  end,
})

-- ---- several sets

local function is_smaller(a, b)
  return a.count < b.count
end

-- Those at args[first … last] as the store walks over them: {prefix, count, …}; nil: the result is empty. And
-- how many members it has at most. Raises WRONGTYPE.
local function open_all(db, how, args, first, last)
  local sets, all, is_sorted = { nil, nil }, true, true
  for i = first, last do
    local set = packed.input(db, args[i], SET)
    is_sorted = is_sorted and not (set and sets[1] and set.count < sets[#sets].count)
    sets[#sets + 1] = set
    if i == first and how == "difference" then
      all = set ~= nil
    elseif how == "intersection" then
      all = all and set ~= nil
    end
  end
  if how == "intersection" and not is_sorted then -- the smallest set is walked over, and the others are asked
    table.sort(sets, is_smaller)
  end
  local list, most = { nil, nil, nil, nil }, 0
  for i = 1, #sets do
    local set = sets[i]
    list[2 * i - 1], list[2 * i] = set.rows, set.known
    most = most + ((i == 1 or how == "union") and set.count or 0)
  end
  return all and list or nil, most
end

-- Stores a result that fits into one row, and returns its count; nil: it does not, and nothing is written.
local function store_small(db, key, how, sets)
  local weighted = { nil, nil, nil, nil, nil, nil }
  for i = 1, #sets // 2 do
    weighted[3 * i - 2], weighted[3 * i - 1], weighted[3 * i] = sets[2 * i - 1], sets[2 * i], 1
  end
  local result <close> = db.store:scored()
  result:combine(how, weighted)
  local count = result:count()
  local value = count > 0 and packed.value(db, SET, result:pack())
  if value then
    db:make_way(key)
    packed.put(db, key, value)
  end
  return (value or count == 0) and count or nil
end

local function store_large(db, key, how, sets)
  local c = db.collections:make(key, SET)
  c.count = db.store:combine(how, sets, c.prefix)
  if c.count > 0 then
    db:make_way(key)
    db.collections:changed(c)
  end
  return c.count
end

-- In place of what `key` held, which may be one of the sets.
local function store(ctx, key, how, event, sets, most)
  local db = ctx.db
  local is_small = db.small_results and most <= keys.MOST_PACKED
  local count = sets and (is_small and store_small(db, key, how, sets) or store_large(db, key, how, sets)) or 0
  if count > 0 then
    ctx:notify("s", event, key)
  elseif db:delete(key) then
    ctx:notify("g", "del", key)
  end
  return count
end

for name, entry in pairs {
  INTER = { "intersection", "RW update", "Returns the members that all of the sets have" },
  UNION = { "union", "OW update", "Returns the members that any of the sets has" },
  DIFF = { "difference", "OW update", "Returns the members of the first set that no other set has" },
} do
  local how, access, summary = table.unpack(entry)
  local event = "s" .. name:lower() .. "store"
  command.command("S" .. name, {
    arity = -2, variadic = true, flags = { "readonly" }, keys = ALL, access = "RO access", group = "set",
    since = "1.0.0", tips = UNORDERED, cost = costs[how], syntax = "key...", complexity = complexity.SETS,
    summary = summary,
    run = function(ctx, args)
      local db = ctx.db
      local sets = open_all(db, how, args, 1, #args)
      return sets and db.store:combine(how, sets) or resp.set {}
    end,
  })
  command.command("S" .. name .. "STORE", {
    arity = -3, variadic = true, flags = { "write", "denyoom" }, keys = ALL, access = { access, "RO access" },
    group = "set", since = "1.0.0", cost = costs[how], syntax = "destination key...", complexity = complexity.SETS,
    summary = ("Stores the result of S%s under a key"):format(name),
    run = function(ctx, args)
      return store(ctx, args[1], how, event, open_all(ctx.db, how, args, 2, #args))
    end,
  })
end

command.command("SINTERCARD", {
  arity = -3, variadic = true, flags = { "readonly" }, numkeys = { 1, "RO access" }, group = "set", since = "7.0.0",
  cost = costs.intersection, syntax = "numkeys key... [LIMIT limit]", complexity = complexity.SETS,
  summary = "Counts the members that all of the sets have, up to a limit",
  run = function(ctx, args)
    local count = numbers.parse(args[1])
    if not count or count < 1 then
      return errors.BAD_NUMKEYS
    elseif count > #args - 1 then
      return TOO_MANY_KEYS
    end
    local db, limit = ctx.db, small.limit(args, count + 2)
    local sets = open_all(db, "intersection", args, 2, count + 1)
    return sets and db.store:combine("intersection", sets, false, limit ~= 0 and limit or nil) or 0
  end,
})
