-- Commands on keys of any type: DEL EXISTS TYPE RENAME, and the walks over all keys: RANDOMKEY KEYS SCAN.
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local costs = require "lunode.kv.commands.script_costs"
local cursors = require "lunode.kv.data.cursor"
local errors = require "lunode.kv.errors"
local glob = require "lunode.glob"
local keys = require "lunode.kv.keys"
local resp = require "lunode.resp"
local sampler = require "lunode.kv.data.sampler"

local words = resp.words
local NONE = resp.status("none")

local TYPES = {}
for number, name in pairs(keys.TYPE_NAMES) do
  TYPES[number] = resp.status(name)
end

local ALL = { 1, -1, 1 }
local SUM = { "request_policy:multi_shard", "response_policy:agg_sum" }

-- ---- single keys

local function delete(ctx, key, args)
  local db, count = ctx.db, 0
  if not (args or ctx.notifies and ctx:wants "g") and db.chunked_strings then
    local existed = db:delete_row(key)
    if existed ~= nil then
      return existed and 1 or 0
    end
  end
  for _, name in ipairs(args or { words(key) }) do
    if db:delete(name) then
      ctx:notify("g", "del", name)
      count = count + 1
    end
  end
  return count
end

command.command("DEL", {
  arity = -2, flags = { "write" }, keys = ALL, access = "RM delete", group = "generic",
  since = "1.0.0", tips = SUM, frees = true, syntax = "key...", complexity = complexity.DELETION,
  summary = "Deletes keys of any type, and counts those that existed",
  grammar = "view ...", run = delete,
})

command.command("UNLINK", {
  arity = -2, flags = { "write", "fast" }, keys = ALL, access = "RM delete", group = "generic",
  since = "4.0.0", tips = SUM, frees = true, syntax = "key...", complexity = complexity.DELETION,
  summary = "The same as DEL",
  grammar = "view ...", run = delete,
})

local function count_existing(ctx, key, args)
  local count = ctx.db:exists(key) and 1 or 0
  for i = 2, args and #args or 0 do
    count = count + (ctx.db:exists(args[i]) and 1 or 0)
  end
  return count
end

command.command("EXISTS", {
  arity = -2, flags = { "readonly", "fast" }, keys = ALL, access = "RO", group = "generic",
  since = "1.0.0", tips = SUM, syntax = "key...", complexity = complexity.LOOKUPS,
  summary = "Counts how many of the named keys exist",
  grammar = "view ...", run = count_existing,
})

command.command("TOUCH", {
  arity = -2, flags = { "readonly", "fast" }, keys = ALL, access = "RO", group = "generic",
  since = "3.2.1", tips = SUM, syntax = "key...", complexity = complexity.LOOKUPS,
  summary = "Resets the idle times of keys, and counts those that exist",
  grammar = "view ...", run = count_existing,
})

command.command("TYPE", {
  arity = 2, flags = { "readonly", "fast" }, keys = { 1, 1, 1 }, access = "RO", group = "generic", since = "1.0.0",
  views = true, syntax = "key", complexity = complexity.META_ROWS, summary = "Names the data type of a key",
  run = function(ctx, key)
    return TYPES[ctx.db:type(key)] or NONE
  end,
})

-- Moves a value with its expiry. Returns false where the target exists and may not be replaced.
local function rename(ctx, from, to, replace)
  local db = ctx.db
  local row, value = db:find(from)
  if value == nil then
    error(errors.NO_SUCH_KEY, 0)
  elseif from == to then
    return replace
  end
  local target, old = db:find(to)
  if old and not replace then
    return false
  end
  db:move(row, value, target, old)
  if old then -- it was replaced: else the store has told
    ctx:notify("n", "new", to)
  end
  ctx:notify("g", "rename_from", from)
  ctx:notify("g", "rename_to", to)
  return true
end

command.command("RENAME", {
  arity = 3, flags = { "write" }, keys = { 1, 2, 1 }, access = { "RW access delete", "OW update" }, group = "generic",
  since = "1.0.0", syntax = "key newkey", complexity = complexity.RENAME,
  summary = "Gives a value another key, and replaces what that key held",
  run = function(ctx, from, to)
    rename(ctx, from, to, true)
    return resp.OK
  end,
})

command.command("RENAMENX", {
  arity = 3, flags = { "write", "fast" }, keys = { 1, 2, 1 }, access = { "RW access delete", "OW insert" },
  group = "generic", since = "1.0.0", syntax = "key newkey", complexity = complexity.RENAME,
  summary = "Gives a value another key, unless that key exists",
  run = function(ctx, from, to)
    return rename(ctx, from, to, false) and 1 or 0
  end,
})

-- ---- walks

local NEIGHBOURS = 16 -- RANDOMKEY picks one of so many, because the first one favours wide gaps between hashes

-- Where RANDOMKEY starts, and how many keys it picks from.
local function random_start(ctx)
  local db = ctx.db
  local function random(low, high)
    return ctx:random(low, high)
  end
  if not db.writing then
    sampler.update(db)
    return NEIGHBOURS, sampler.position(db)
  elseif db.fair_random_key then
    return NEIGHBOURS, sampler.unweighted_position(db, random)
  end
  return 1, random(0, db:slots() - 1), random(0, 0xFFFFFFFF)
end

command.command("RANDOMKEY", {
  arity = 1, flags = { "readonly" }, group = "generic", since = "1.0.0",
  tips = { "request_policy:all_shards", "nondeterministic_output" }, cost = costs.walk,
  complexity = "A few short scans, amortized", summary = "Names a key of the selected database at random",
  run = function(ctx)
    local rows, count, slot, hash = {}, random_start(ctx)
    sampler.walk_around(ctx.db, slot, hash, function(row)
      rows[#rows + 1] = row
      return #rows == count
    end)
    return rows[1] and keys.key(rows[rows[2] and ctx:random(1, #rows) or 1])
  end,
})

command.command("KEYS", {
  arity = 2, flags = { "readonly" }, group = "generic", since = "1.0.0", acl = { "dangerous" },
  tips = { "request_policy:all_shards", "nondeterministic_output_order" }, cost = costs.walk, syntax = "pattern",
  complexity = "Linear in the number of keys in the database",
  summary = "Names all keys that match a glob pattern, in one reply",
  run = function(ctx, pattern)
    local list, all = {}, pattern == "*"
    ctx.db:walk(0, 0, function(row)
      local key = keys.key(row)
      if all or glob.match(pattern, key) then
        list[#list + 1] = key
      end
    end, { pattern = not all and pattern or nil, left = math.maxinteger })
    return list
  end,
})

-- The cursor is the (slot, hash) to go on from, so it needs no memory here, outlives restarts, and every key that is
-- there from the first call to the last is met: keys that share slot and hash come in one reply.
local function cursor_of(slot, hash)
  return slot << 32 | hash
end

command.command("SCAN", {
  arity = -2, variadic = true, flags = { "readonly" }, group = "generic", since = "2.8.0",
  tips = { "nondeterministic_output", "request_policy:special" }, cost = costs.walk,
  syntax = "cursor [MATCH pattern] [COUNT count] [TYPE type]", complexity = complexity.SCAN,
  summary = "Returns the next batch of keys, with a cursor that survives restarts",
  run = function(ctx, args)
    local cursor = cursors.parse(args[1])
    local count, pattern, type_name = cursors.options(args, 2, true)
    local list, filter, last, next_cursor = {}, { pattern = pattern, left = count }, nil, 0
    if cursor >= cursor_of(ctx.db:slots(), 0) then -- past the end
      return { "0", list }
    end
    ctx.db:walk(cursor >> 32, cursor & 0xFFFFFFFF, function(row, value)
      if filter.left <= 1 then
        local at = cursor_of(ctx.db:position(row))
        if filter.left < 1 and at ~= last then
          next_cursor = at
          return true
        end
        last = at
      end
      filter.left = filter.left - 1
      local key = keys.key(row)
      if (not pattern or glob.match(pattern, key))
          and (not type_name or keys.TYPE_NAMES[keys.type(value)] == type_name) then
        list[#list + 1] = key
      end
    end, filter)
    return { tostring(next_cursor), list }
  end,
})
