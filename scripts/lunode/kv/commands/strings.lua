-- Commands on strings: GET SET and their kin, counters, ranges.
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local costs = require "lunode.kv.commands.script_costs"
local deadline = require "lunode.kv.data.deadline"
local dispatching = require "lunode.dispatching"
local errors = require "lunode.kv.errors"
local keys = require "lunode.kv.keys"
local longdouble = require "lunode.longdouble"
local numbers = require "lunode.kv.numbers"
local resp = require "lunode.resp"
local strings = require "lunode.kv.data.strings"

local OK, null = resp.OK, resp.null
local string_value, expiry_of = keys.string_value, keys.expiry
local integer, words = numbers.integer, resp.words

local LONGEST = 512 * 1024 * 1024 -- proto-max-bulk-len

local OVERFLOW = resp.error("ERR increment or decrement would overflow")
local DECREMENT_OVERFLOW = resp.error("ERR decrement would overflow")
local NAN = resp.error("ERR increment would produce NaN or Infinity")
local BAD_OFFSET = resp.error("ERR offset is out of range")

local FAST_READ = { "readonly", "fast" }
local FAST_WRITE = { "write", "denyoom", "fast" }
local WRITE = { "write", "denyoom" }

local KEY, STRING = { 1, 1, 1 }, keys.STRING

-- ---- whole values

command.command("GET", {
  arity = 2, flags = FAST_READ, keys = KEY, access = "RO access", group = "string", since = "1.0.0",
  views = true, syntax = "key", complexity = complexity.STRINGS, summary = "Returns the string that a key holds",
  run = function(ctx, key)
    local db = ctx.db
    local text, value = db.get_row(db.rows, key, STRING, db.now) -- as db:get begins, without that call
    if text then
      db.hits = db.hits + 1
      return text
    end
    return db:get_other(key, value)
  end,
})

local TIMES = deadline.GRAMMAR

local function set(ctx, key, text, condition, expected, get, unit, time)
  local db, expiry, previous = ctx.db, nil, nil
  if expected then
    ctx:require_change("options_of_7_4", errors.SYNTAX)
  end
  if time then
    expiry = deadline.parse("set", unit, time, ctx.now)
  end
  if get or expected then
    previous = db:get((words(key))) or null
  end
  if expected and previous ~= expected then
    return get and previous
  elseif unit == "KEEPTTL" or condition and not expected then
    local exists, current = db:expiry(key)
    if condition == (exists and "NX" or "XX") then
      return previous -- nil, the null, without GET
    end
    expiry = expiry or unit and current
  end
  db:set(key, text, expiry)
  if ctx.notifies then
    ctx:notify("$", "set", key)
    if time then
      ctx:notify("g", "expire", key)
    end
  end
  return get and previous or OK
end

-- How a call of SET uses its key.
local function keys_of_set(args)
  local access = "OW update"
  for i = 3, #args do
    local word = args[i]:upper()
    access = (word == "GET" or word == "IFEQ") and "RW access update" or access -- a comparison reveals the value
  end
  return { { at = 1, access = access } }
end

command.command("SET", {
  arity = -3, flags = WRITE, keys = KEY, access = "RW access update variable_flags", group = "string",
  getkeys = keys_of_set,
  notes = "With GET, the previous value is read",
  since = "1.0.0",
  syntax = "key value [NX|XX|IFEQ comparison-value] [GET] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT "
    .. "unix-time-milliseconds|KEEPTTL]",
  complexity = complexity.STRINGS, summary = "Stores a string under a key, optionally with a condition and an expiry",
  grammar = "view view [NX|XX|IFEQ! string] [GET] [KEEPTTL|" .. TIMES .. "]",
  run = function(ctx, key, text, condition, expected, get, unit, time)
    if condition or get or unit or ctx.notifies and ctx:wants "$" then
      return set(ctx, key, text, condition, expected, get, unit, time)
    end
    ctx.db:set(key, text)
    return OK
  end,
})

command.command("SETNX", {
  arity = 3, flags = FAST_WRITE, keys = KEY, access = "OW insert", group = "string", since = "1.0.0",
  views = true, syntax = "key value", complexity = complexity.STRINGS,
  summary = "Stores a string, unless the key exists",
  run = function(ctx, key, text)
    local db = ctx.db
    if db:expiry(key) then
      return 0
    end
    db:set(key, text)
    ctx:notify("$", "set", key)
    return 1
  end,
})

for name, entry in pairs {
  SETEX = { "EX", "2.0.0", syntax = "key seconds value",
    summary = "Stores a string that expires after a number of seconds" },
  PSETEX = { "PX", "2.6.0", syntax = "key milliseconds value",
    summary = "Stores a string that expires after a number of milliseconds" },
} do
  local unit, since = table.unpack(entry)
  local lower = name:lower()
  command.command(name, {
    arity = 4, flags = WRITE, keys = KEY, access = "OW update", group = "string", since = since,
    views = true, syntax = entry.syntax, complexity = complexity.STRINGS, summary = entry.summary,
    imported = function(write, given)
      write { "SET", given[2], given[4], unit, given[3] }
    end,
    run = function(ctx, key, time, text)
      ctx.db:set_expiry(key, deadline.parse(lower, unit, time, ctx.now), text)
      if ctx.notifies then
        ctx:notify("$", "set", key)
        ctx:notify("g", "expire", key)
      end
      return OK
    end,
  })
end

command.command("GETSET", {
  arity = 3, flags = FAST_WRITE, keys = KEY, access = "RW access update", group = "string", since = "1.0.0",
  deprecated = { since = "6.2.0", replaced_by = "`SET key value GET`" }, views = true, syntax = "key value",
  complexity = complexity.STRINGS, summary = "Replaces a string and returns the previous one",
  run = function(ctx, key, text)
    local previous = ctx.db:get(key)
    ctx.db:set(key, text)
    ctx:notify("$", "set", key)
    return previous
  end,
})

command.command("GETDEL", {
  arity = 2, flags = { "write", "fast" }, keys = KEY, access = "RW access delete", group = "string", since = "6.2.0",
  views = true, frees = true, syntax = "key", complexity = complexity.STRINGS,
  summary = "Returns a string and deletes its key",
  run = function(ctx, key)
    local text = ctx.db:get(key)
    if text then
      ctx.db:delete_row(key)
      ctx:notify("g", "del", key)
    end
    return text
  end,
})

local function get_and_expire(ctx, key, unit, time)
  local db = ctx.db
  local text, event = db:get(key), "expire"
  if text == nil then
    return nil
  elseif unit == "PERSIST" then
    event = select(2, db:expiry(key)) and "persist"
    if event then
      db:set_expiry(key, nil)
    end
  elseif unit then
    local expiry = deadline.parse("getex", unit, time, ctx.now)
    if expiry > ctx.now then
      db:set_expiry(key, expiry)
    else
      db:delete((words(key)))
      event = "del"
    end
  end
  if unit and event then
    ctx:notify("g", event, key)
  end
  return text
end

command.command("GETEX", {
  arity = -2, flags = { "write", "fast" }, keys = KEY, access = "RW access update", group = "string",
  notes = "Its options change the expiry",
  since = "6.2.0",
  syntax = "key [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST]",
  complexity = complexity.STRINGS, summary = "Returns a string and changes when its key expires",
  grammar = "view [PERSIST|" .. TIMES .. "]", run = get_and_expire,
})

-- ---- several keys

command.command("MGET", {
  arity = -2, variadic = true, flags = FAST_READ, keys = { 1, -1, 1 }, access = "RO access", group = "string",
  tips = { "request_policy:multi_shard" }, since = "1.0.0",
  views = true, syntax = "key...", complexity = complexity.STRINGS, summary = "Returns the strings of several keys",
  run = function(ctx, args)
    local db = ctx.db
    local reply = db.rows:reply(args, keys.STRING, ctx:protocol(), db.now)
    if reply then
      return reply
    end
    local values = {}
    for i, key in ipairs(dispatching.list(args)) do
      local _, value = db:find(key)
      values[i] = value and keys.type(value) == keys.STRING and db:text(value) or null
    end
    return values
  end,
})

-- Of a list, or of a view of one.
local function check_pairs(name, args)
  if resp.count(args) % 2 ~= 0 then
    error(resp.error(("ERR wrong number of arguments for '%s' command"):format(name)), 0)
  end
end

local function set_pairs(ctx, args)
  local db = ctx.db
  if not ctx:wants "$" then
    return db:set_list(args)
  end
  args = dispatching.list(args)
  for i = 1, #args, 2 do
    db:set(args[i], args[i + 1])
    ctx:notify("$", "set", args[i])
  end
end

command.command("MSET", {
  arity = -3, variadic = true, flags = WRITE, keys = { 1, -1, 2 }, access = "OW update", group = "string",
  tips = { "request_policy:multi_shard", "response_policy:all_succeeded" }, since = "1.0.1",
  views = true, syntax = "(key value)...", complexity = complexity.STRINGS,
  summary = "Stores strings under several keys atomically",
  run = function(ctx, args)
    check_pairs("mset", args)
    set_pairs(ctx, args)
    return OK
  end,
})

command.command("MSETNX", {
  arity = -3, variadic = true, flags = WRITE, keys = { 1, -1, 2 }, access = "OW insert", group = "string",
  tips = { "request_policy:multi_shard", "response_policy:agg_min" }, since = "1.0.1", syntax = "(key value)...",
  complexity = complexity.STRINGS, summary = "Stores strings under several keys, unless one of those exists",
  run = function(ctx, args)
    check_pairs("msetnx", args)
    for i = 1, #args, 2 do
      if ctx.db:expiry(args[i]) then
        return 0
      end
    end
    set_pairs(ctx, args)
    return 1
  end,
})

-- ---- parts of values

local length = strings.length

command.command("STRLEN", {
  arity = 2, flags = FAST_READ, keys = KEY, access = "RO", group = "string", since = "2.2.0",
  views = true, cost = costs.measured, syntax = "key", complexity = complexity.META_ROWS,
  summary = "Counts the bytes of a string",
  run = function(ctx, key)
    return length((strings.find(ctx.db, key, true)))
  end,
})

command.command("APPEND", {
  arity = 3, flags = FAST_WRITE, keys = KEY, access = "RW insert", group = "string", since = "2.0.0",
  cost = costs.measured, syntax = "key value", complexity = complexity.STRING_RANGE,
  summary = "Extends a string at its end",
  run = function(ctx, key, text)
    local db = ctx.db
    local old, row = strings.find(db, key)
    local size = length(old) + #text
    if old and size > LONGEST then
      return errors.TOO_LONG
    end
    strings.write(db, row, old, { size - #text, text })
    ctx:notify("$", "append", key)
    return size
  end,
})

local function get_range(ctx, key, from, to)
  local first, last = integer(from), integer(to)
  local value = strings.find(ctx.db, key)
  local size = length(value)
  if first < 0 and last < 0 and first > last then
    return ""
  end
  -- both ends are clamped to the string's start, so (-100, -50) is its first byte: as Redis does
  first = first >= 0 and first or math.max(size + first, 0)
  last = last >= 0 and last or math.max(size + last, 0)
  return first < size and strings.read(ctx.db, value, first, (last < size and last + 1 or size) - first) or ""
end

for name, about in pairs {
  GETRANGE = { since = "2.4.0", summary = "Returns the bytes of a string between two offsets" },
  SUBSTR = { since = "1.0.0", deprecated = { since = "2.0.0", replaced_by = "`GETRANGE`" },
    summary = "An older name of GETRANGE" },
} do
  command.command(name, {
    arity = 4, flags = { "readonly" }, keys = KEY, access = "RO access", group = "string", since = about.since,
    deprecated = about.deprecated, cost = costs.measured, syntax = "key start end",
    complexity = complexity.STRING_RANGE, summary = about.summary,
    run = get_range,
  })
end

command.command("SETRANGE", {
  arity = 4, flags = WRITE, keys = KEY, access = "RW update", group = "string", since = "2.2.0", cost = costs.measured,
  syntax = "key offset value", complexity = complexity.STRING_RANGE,
  summary = "Replaces the bytes of a string from an offset on, and pads with zeros",
  run = function(ctx, key, at, text)
    local db, offset = ctx.db, integer(at)
    if offset < 0 then
      return BAD_OFFSET
    end
    local old, row = strings.find(db, key)
    local size = length(old)
    if #text == 0 then
      return size
    elseif offset > LONGEST - #text then
      return errors.TOO_LONG
    end
    strings.write(db, row, old, { offset, text })
    ctx:notify("$", "setrange", key)
    return math.max(size, offset + #text)
  end,
})

-- ---- counters

for name, of in pairs {
  INCR = { 2, 1, syntax = "key", summary = "Adds 1 to the integer that a key holds" },
  DECR = { 2, -1, syntax = "key", summary = "Subtracts 1 from the integer that a key holds" },
  INCRBY = { 3, 1, syntax = "key increment", summary = "Adds an amount to the integer that a key holds" },
  DECRBY = { 3, -1, syntax = "key decrement", summary = "Subtracts an amount from the integer that a key holds" },
} do
  local sign = of[2]
  command.command(name, {
    arity = of[1], flags = FAST_WRITE, keys = KEY, access = "RW access update", group = "string", since = "1.0.0",
    views = true, syntax = of.syntax, complexity = "One row", summary = of.summary,
    run = function(ctx, key, amount)
      local db, by = ctx.db, amount and sign * integer(amount) or sign
      if amount and sign < 0 and by == math.mininteger then -- it has no negative
        return DECREMENT_OVERFLOW
      end
      local sum = db:add(key, by)
      if sum == nil then -- it has expired, or there is something wrong with it
        local row, old = db:find((words(key)))
        sum = numbers.add(old and integer(db:text(old)) or 0, by)
        if sum == nil then
          return OVERFLOW
        end
        db:put(row, old, string_value(tostring(sum), old and expiry_of(old)))
      end
      if ctx.notifies then
        ctx:notify("$", "incrby", key)
      end
      return sum
    end,
  })
end

command.command("INCRBYFLOAT", {
  arity = 3, flags = FAST_WRITE, keys = KEY, access = "RW access update", group = "string", since = "2.6.0",
  syntax = "key increment", complexity = "One row", summary = "Adds an amount to the decimal number that a key holds",
  run = function(ctx, key, by)
    local db = ctx.db
    local row, old = db:find(key)
    local value = longdouble.parse(old and db:text(old) or "0")
    local addend = value and longdouble.parse(by)
    if not addend then
      return errors.NOT_FLOAT
    end
    local sum = longdouble.add(value, addend)
    if not sum then
      return NAN
    end
    local text = longdouble.format(sum)
    db:put(row, old, string_value(text, old and expiry_of(old)))
    ctx:notify("$", "incrbyfloat", key)
    return text
  end,
})
