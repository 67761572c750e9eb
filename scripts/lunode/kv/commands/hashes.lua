-- Commands on hashes: HSET and its kin. A hash whose `more` is not 0 has field deadlines (kv.data.field_deadlines).
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local costs = require "lunode.kv.commands.script_costs"
local deadlines = require "lunode.kv.data.field_deadlines"
local dispatching = require "lunode.dispatching"
local errors = require "lunode.kv.errors"
local keys = require "lunode.kv.keys"
local longdouble = require "lunode.longdouble"
local members = require "lunode.kv.data.members"
local numbers = require "lunode.kv.numbers"
local resp = require "lunode.resp"
local small = require "lunode.kv.commands.small"

local null, words = resp.null, resp.words
local HASH = keys.HASH

local NOT_INTEGER = resp.error("ERR hash value is not an integer")
local NOT_FLOAT = resp.error("ERR hash value is not a float")
local HSET_ARITY = resp.error("ERR wrong number of arguments for 'hset' command")
local HMSET_ARITY = resp.error("ERR wrong number of arguments for 'hmset' command")
local OVERFLOW = resp.error("ERR increment or decrement would overflow")
local INFINITE = resp.error("ERR value is NaN or Infinity")
local NAN = resp.error("ERR increment would produce NaN or Infinity")

local FAST_READ = { "readonly", "fast" }
local FAST_WRITE = { "write", "denyoom", "fast" }
local KEY = { 1, 1, 1 }
local UNORDERED = { "nondeterministic_output_order" }
local RANDOM = { "nondeterministic_output" }

-- ---- fields

-- The fields that a command is about to overwrite or delete lose their deadlines.
local function clear_deadlines(db, c, args, step)
  deadlines.reclaim_named(db, c, args, 2, step)
  for i = 2, #args, step do
    deadlines.clear(db, c, args[i])
  end
end

-- Sets one field, or all of `args`: the key, then fields and values. Returns how many are new. An increment has its own
-- event, and keeps the field's deadline.
local function set_fields(ctx, key, field, value, args, _, event)
  local db = ctx.db
  if args and #args % 2 == 0 then
    error(HSET_ARITY, 0)
  end
  local added, created
  if event and db.small_hash_deadlines then
    added, _, created = db.hashes:put_expiring(db.now, key, nil, args or field, value)
  else
    added, _, created = db.put_packed(db.hashes, db.now, key, args or field, value)
  end
  if added then
    db:wrote(key, created)
  else
    local c = db.collections:create(words(key), HASH)
    if c.more ~= 0 and not event then
      clear_deadlines(db, c, args or dispatching.list(key, field), 2)
    end
    added = db.put_member(db.members, c.prefix, field, value) and 0 or 1
    for i = 4, args and #args or 0, 2 do
      added = added + (db.put_member(db.members, c.prefix, args[i], args[i + 1]) and 0 or 1)
    end
    c.count = c.count + added
    db.collections:changed(c)
  end
  if ctx.notifies then
    ctx:notify("h", event or "hset", key)
  end
  return added
end

local function get(ctx, key, field)
  local db = ctx.db
  local there, value = db.get_packed(db.hashes, db.now, key, field)
  if there then
    db.hits = db.hits + 1
    return value
  end
  local c = db.collections:read(words(key), HASH)
  if not c or c.more ~= 0 and deadlines.has_expired(db, c, (words(field))) then
    return nil
  end
  return db.get_member(db.members, c.prefix, field)
end

-- As `get`, for a command that writes.
local function old_value(db, key, field)
  local there, value = db.get_packed(db.hashes, db.now, key, field)
  if there ~= nil then
    return value
  end
  local c = db.collections:open(key, HASH)
  if c and c.more ~= 0 then
    deadlines.reclaim_named(db, c, { field }, 1, 1)
  end
  return c and db.members:get(c.prefix, field)
end

command.command("HSET", {
  arity = -4, flags = FAST_WRITE, keys = KEY, access = "RW update", group = "hash", since = "2.0.0",
  syntax = "key (field value)...", complexity = complexity.NAMED_MEMBERS,
  summary = "Writes fields of a hash, and counts the new ones",
  grammar = "view view view ...", member = 2, run = set_fields,
})

command.command("HMSET", {
  arity = -4, flags = FAST_WRITE, keys = KEY, access = "RW update", group = "hash", since = "2.0.0",
  deprecated = { since = "4.0.0", replaced_by = "`HSET`" }, syntax = "key (field value)...",
  complexity = complexity.NAMED_MEMBERS, summary = "As HSET, but replies with OK",
  grammar = "view view view ...", member = 2,
  run = function(ctx, key, field, value, args)
    if args and #args % 2 == 0 then
      error(HMSET_ARITY, 0)
    end
    set_fields(ctx, key, field, value, args)
    return resp.OK
  end,
})

command.command("HSETNX", {
  arity = 4, flags = FAST_WRITE, keys = KEY, access = "RW insert", group = "hash", since = "2.0.0",
  syntax = "key field value", complexity = complexity.NAMED_MEMBERS, summary = "Writes a hash field, unless it exists",
  run = function(ctx, key, field, value)
    return old_value(ctx.db, key, field) and 0 or set_fields(ctx, key, field, value)
  end,
})

command.command("HGET", {
  arity = 3, flags = FAST_READ, keys = KEY, access = "RO access", group = "hash", since = "2.0.0", syntax = "key field",
  complexity = complexity.NAMED_MEMBERS, summary = "Returns the value of one hash field",
  views = true, member = 2, run = get,
})

command.command("HMGET", {
  arity = -3, variadic = true, flags = FAST_READ, keys = KEY, access = "RO access", group = "hash", since = "2.0.0",
  syntax = "key field...", complexity = complexity.NAMED_MEMBERS,
  summary = "Returns the values of the named hash fields",
  run = function(ctx, args)
    return members.find(ctx, args, HASH, null)
  end,
})

command.command("HEXISTS", {
  arity = 3, flags = FAST_READ, keys = KEY, access = "RO", group = "hash", since = "2.0.0",
  views = true, member = 2, syntax = "key field", complexity = complexity.NAMED_MEMBERS,
  summary = "Says whether a hash has a field",
  run = function(ctx, key, field)
    return get(ctx, key, field) and 1 or 0
  end,
})

command.command("HSTRLEN", {
  arity = 3, flags = FAST_READ, keys = KEY, access = "RO", group = "hash", since = "3.2.0", syntax = "key field",
  complexity = complexity.NAMED_MEMBERS, summary = "Counts the bytes of a hash field's value",
  run = function(ctx, key, field)
    return #(get(ctx, key, field) or "")
  end,
})

command.command("HLEN", {
  arity = 2, flags = FAST_READ, keys = KEY, access = "RO", group = "hash", since = "2.0.0", syntax = "key",
  complexity = "One row, plus the expired fields that are not deleted yet", summary = "Counts the fields of a hash",
  run = function(ctx, key)
    return ctx.db.collections:count(key, HASH)
  end,
})

local delete_fields = small.remover(HASH, "h", "hdel", function(db, c, args)
  if c.more ~= 0 then
    clear_deadlines(db, c, args, 1)
  end
  local deleted = 0
  for i = 2, #args do
    deleted = deleted + (db.members:delete(c.prefix, args[i]) and 1 or 0)
  end
  c.count = c.count - deleted
  return deleted
end)

command.command("HDEL", {
  arity = -3, flags = { "write", "fast" }, keys = KEY, access = "RW delete", group = "hash",
  since = "2.0.0", frees = true, syntax = "key field...", complexity = complexity.NAMED_MEMBERS,
  summary = "Deletes fields of a hash",
  grammar = "string view ...", run = delete_fields,
})

-- ---- all of them

-- Appends the items of a list of fields, or of fields and values, whose fields have not expired.
local function append_live(db, c, from, width, list)
  for i = 1, #from, width do
    if not deadlines.has_expired(db, c, from[i]) then
      table.move(from, i, i + width - 1, #list + 1, list)
    end
  end
  return list
end

local function all_live(db, c, what)
  if what == "keys" then
    return append_live(db, c, members.all(db, c.prefix, "keys"), 1, {})
  end
  local list = append_live(db, c, members.all(db, c.prefix, "both"), 2, {})
  if what == "both" then
    return list
  end
  local values = {}
  for i = 2, #list, 2 do
    values[i // 2] = list[i]
  end
  return values
end

local function all(what, kind, empty)
  return function(ctx, key)
    local db = ctx.db
    local reply = db.reply_packed(db.hashes, db.now, key, 0, -1, what)
    if reply then
      db.hits = db.hits + 1
      return reply
    end
    local c = db.collections:read(words(key), HASH)
    if c and deadlines.count_expired(db, c) > 0 then
      return kind == "map" and resp.map(all_live(db, c, what)) or all_live(db, c, what)
    end
    return c and members.reply(db, c, what, kind) or empty
  end
end

command.command("HGETALL", {
  arity = 2, flags = { "readonly" }, keys = KEY, access = "RO access", group = "hash", since = "2.0.0",
  tips = UNORDERED, syntax = "key", complexity = complexity.COLLECTION, summary = "Returns a whole hash",
  views = true, run = all("both", "map", resp.map {}),
})

command.command("HKEYS", {
  arity = 2, flags = { "readonly" }, keys = KEY, access = "RO access", group = "hash", since = "2.0.0",
  tips = UNORDERED, syntax = "key", complexity = complexity.COLLECTION, summary = "Returns the field names of a hash",
  views = true, run = all("keys", "array", {}),
})

command.command("HVALS", {
  arity = 2, flags = { "readonly" }, keys = KEY, access = "RO access", group = "hash", since = "2.0.0",
  tips = UNORDERED, syntax = "key", complexity = complexity.COLLECTION,
  summary = "Returns the values of a hash, without their field names",
  views = true, run = all("values", "array", {}),
})

command.command("HSCAN", {
  arity = -3, variadic = true, flags = { "readonly" }, keys = KEY, access = "RO access", group = "hash",
  since = "2.8.0", tips = RANDOM, cost = costs.scan, syntax = "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
  complexity = complexity.SCAN, summary = "Returns the next batch of a hash's fields and values, with a cursor",
  run = function(ctx, args)
    return members.scan(ctx, args, HASH, "", tostring)
  end,
})

-- ---- chance

-- As members.random, for a hash with expired fields.
local function random_live(ctx, c, wanted, what)
  local db, width, list = ctx.db, what == "both" and 2 or 1, {}
  local expired = deadlines.count_expired(db, c)
  if wanted >= 0 then -- a sample with that many more has enough live fields
    append_live(db, c, members.sample(ctx, c.prefix, c.count, math.min(wanted, c.count) + expired, what), width, list)
    return table.move(list, 1, math.min(wanted, #list // width) * width, 1, {})
  elseif expired * 2 > c.count then -- most draws would fail
    return members.draw_from(ctx, all_live(db, c, what), -wanted, width)
  end
  while #list // width < -wanted do
    append_live(db, c, members.draw(ctx, c.prefix, c.count, -wanted - #list // width, what), width, list)
  end
  return list
end

command.command("HRANDFIELD", {
  arity = -2, flags = { "readonly" }, keys = KEY, access = "RO access", group = "hash", since = "6.2.0",
  tips = RANDOM, syntax = "key [count [WITHVALUES]]", complexity = complexity.SAMPLE,
  summary = "Picks fields of a hash at random",
  grammar = { "string count [WITHVALUES!]", count = members.COUNT },
  run = function(ctx, key, wanted, option)
    local few = members.random_small(ctx, key, HASH, wanted, option ~= nil)
    if few then
      return option and ctx:protocol() == 3 and small.pairs(few) or few
    end
    local c = ctx.db.collections:read(key, HASH)
    local has_expired, what = c and deadlines.count_expired(ctx.db, c) > 0, option and "both" or "keys"
    if not wanted and has_expired then
      return random_live(ctx, c, -1, what)[1]
    elseif not wanted then
      return c and (members.pick(ctx, c.prefix, c.count, "keys"))
    elseif not c then
      return {}
    end
    local list = has_expired and random_live(ctx, c, wanted, what)
      or members.random(ctx, c.prefix, c.count, wanted, what)
    return option and ctx:protocol() == 3 and small.pairs(list) or list
  end,
})

-- ---- counters

command.command("HINCRBY", {
  arity = 4, flags = FAST_WRITE, keys = KEY, access = "RW access update", group = "hash", since = "2.0.0",
  syntax = "key field increment", complexity = complexity.NAMED_MEMBERS,
  summary = "Adds an amount to the integer in a hash field",
  run = function(ctx, key, field, by)
    local n = numbers.integer(by)
    local old = old_value(ctx.db, key, field)
    local number = old and numbers.parse(old) or not old and 0
    if not number then
      return NOT_INTEGER
    end
    local sum = numbers.add(number, n)
    if not sum then
      return OVERFLOW
    end
    set_fields(ctx, key, field, tostring(sum), nil, nil, "hincrby")
    return sum
  end,
})

command.command("HINCRBYFLOAT", {
  arity = 4, flags = FAST_WRITE, keys = KEY, access = "RW access update", group = "hash", since = "2.6.0",
  syntax = "key field increment", complexity = complexity.NAMED_MEMBERS,
  summary = "Adds an amount to the decimal number in a hash field",
  run = function(ctx, key, field, by)
    local addend = longdouble.parse(by)
    if not addend then
      return errors.NOT_FLOAT
    elseif not longdouble.add(addend, longdouble.parse "0") then
      return INFINITE
    end
    local old = old_value(ctx.db, key, field)
    local number = longdouble.parse(old or "0")
    if not number then
      return NOT_FLOAT
    end
    local sum = longdouble.add(number, addend)
    if not sum then
      return NAN
    end
    local text = longdouble.format(sum)
    set_fields(ctx, key, field, text, nil, nil, "hincrbyfloat")
    return text
  end,
})

return { set_fields = set_fields, delete_fields = delete_fields, old_value = old_value }
