-- PFADD PFCOUNT PFMERGE: about how many different elements a set has. It is kept in a string, as Redis keeps it, so one
-- can be carried over by GET and SET. The registers themselves are lunode.hll.
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local costs = require "lunode.kv.commands.script_costs"
local dispatching = require "lunode.dispatching"
local hll = require "lunode.hll"
local keys = require "lunode.kv.keys"
local resp = require "lunode.resp"
local strings = require "lunode.kv.data.strings"

local words = resp.words

local NONE_THERE = resp.error("WRONGTYPE Key is not a valid HyperLogLog string value.")
local DAMAGED = resp.error("INVALIDOBJ Corrupted HLL object detected")

-- The row of one without elements, and without an estimate: sparse, all registers are zeros.
local EMPTY = keys.string_value("HYLL\1" .. ("\0"):rep(10) .. "\x80\x7f\xff")

local DENSE = 0

-- Where one begins in the value of a key's row. Raises where there is none.
local function start_in(db, value)
  local at = db:payload_start(value)
  return hll.test(value, at) and at or error(NONE_THERE, 0)
end

local function add(ctx, args)
  local db, key = ctx.db, args[1]
  local row, old = db:find(key)
  local value = strings.inline(db, old) or EMPTY
  local changed, damaged = hll.add(value, start_in(db, value), args, 2)
  local is_written = changed or not old
  if is_written then
    db:put(row, old, changed or value)
  end
  if damaged then
    return DAMAGED -- as in Redis, the earlier elements stay, and there is no event
  elseif is_written then
    ctx:notify("$", "pfadd", key)
  end
  return is_written and 1 or 0
end

command.command("PFADD", {
  arity = -2, variadic = true, flags = { "write", "denyoom", "fast" }, keys = { 1, 1, 1 }, access = "RW insert",
  group = "hyperloglog", since = "2.8.9",
  views = true, cost = costs.measured, syntax = "key [element...]",
  complexity = "Linear in the number of elements, plus the size of the sketch: at most 12 KiB",
  summary = "Records elements in a HyperLogLog sketch",
  run = function(ctx, args)
    local db, changed, created = ctx.db
    if db.chunked_strings and not (ctx.notifies and ctx:wants "$") then
      changed, created = db.rows:hll_add(args, keys.STRING)
    end
    if changed == nil then -- it has an expiry, or there is something wrong with it
      return add(ctx, dispatching.list(args))
    elseif changed then
      db:wrote(args, created)
    end
    return changed and 1 or 0
  end,
})

-- Takes up the elements of a key.
local function merge(db, registers, value)
  if value and not registers:merge(value, start_in(db, value)) then
    error(DAMAGED, 0)
  end
end

-- The estimate of one key is kept with it until it changes.
local function count_one(db, key)
  local row, old = db:find(key)
  local value = strings.inline(db, old)
  if not value then
    return 0
  end
  local at = start_in(db, value)
  local estimate = hll.cached(value, at)
  if not estimate then
    local registers = hll.registers()
    merge(db, registers, value)
    estimate = registers:estimate()
    if db.writing then
      db:put(row, old, hll.cache(value, at, estimate))
    end
  end
  return estimate
end

local function count(ctx, first, args)
  local db, estimate, changed = ctx.db
  if not args then
    if db.writing and db.chunked_strings then
      estimate, changed = db.rows:hll_count(first, keys.STRING)
    end
    if changed then
      db:wrote(first)
    end
    return estimate or count_one(db, words(first))
  end
  local registers = hll.registers()
  for _, key in ipairs(args) do
    merge(db, registers, strings.inline(db, select(2, db:find(key))))
  end
  return registers:estimate()
end

command.command("PFCOUNT", {
  arity = -2, flags = { "readonly" }, effect = "write", keys = { 1, -1, 1 }, access = "RW access",
  notes = "A standalone node caches the estimate in the value",
  group = "hyperloglog", since = "2.8.9", cost = costs.all_keys, syntax = "key...", complexity = complexity.REGISTERS,
  summary = "Estimates how many distinct elements one or more sketches have recorded",
  grammar = "view ...", run = count,
})

command.command("PFMERGE", {
  arity = -2, variadic = true, flags = { "write", "denyoom" }, keys = { 1, -1, 1 },
  access = { "RW access insert", "RO access" }, group = "hyperloglog", since = "2.8.9",
  listed = false, cost = costs.all_keys, syntax = "destkey sourcekey...", complexity = complexity.REGISTERS,
  summary = "Stores the union of HyperLogLog sketches",
  run = function(ctx, args)
    local db, registers, dense = ctx.db, hll.registers(), false
    for _, key in ipairs(args) do
      local value = strings.inline(db, select(2, db:find(key)))
      merge(db, registers, value)
      dense = dense or value and value:byte(db:payload_start(value) + 4) == DENSE
    end
    local row, old = db:find(args[1])
    local value = strings.inline(db, old) or EMPTY
    db:put(row, old, registers:write(value, start_in(db, value), dense))
    ctx:notify("$", "pfadd", args[1])
    return resp.OK
  end,
})
