-- Commands on the expiry of hash fields: HEXPIRE, HTTL, HPERSIST and their variants.
local builder = require("lunode.dispatching").builder
local command = require "lunode.kv.command"
local deadline = require "lunode.kv.data.deadline"
local deadlines = require "lunode.kv.data.field_deadlines"
local errors = require "lunode.kv.errors"
local grammar = require "lunode.kv.grammar"
local keys = require "lunode.kv.keys"
local numbers = require "lunode.kv.numbers"
local resp = require "lunode.resp"
local small = require "lunode.kv.commands.small"

local HASH = keys.HASH

local NO_FIELDS = resp.error("ERR Mandatory argument FIELDS is missing or not at the right position")
local BAD_EXPIRE_COUNT = resp.error("ERR Parameter `numFields` should be greater than 0")
local BAD_COUNT = resp.error("ERR Number of fields must be a positive integer")
local WRONG_COUNT = resp.error("ERR The `numfields` parameter must match the number of arguments")
local NEGATIVE_TIME = resp.error("ERR invalid expire time, must be >= 0")

-- The replies for one field.
local NO_FIELD, NO_DEADLINE, UNCHANGED, CHANGED, DELETED = -2, -1, 0, 1, 2

local function define(name, arity, flags, syntax, run)
  command.command(name, {
    arity = arity, variadic = true, gated = true, flags = flags, keys = { 1, 1, 1 },
    access = flags[1] == "write" and "RW update" or "RO access", group = "hash", since = "7.4.0",
    syntax = ("key %sFIELDS numfields field..."):format(syntax), run = run,
  })
end

local parse_fields = grammar.new("[FIELDS! count] ...", { count = grammar.range(1, nil, BAD_COUNT) })
local parse_expiring = grammar.new("[FIELDS! count] ...", { count = grammar.range(1, nil, BAD_EXPIRE_COUNT) })
local parse_condition = grammar.new "[NX!|XX!|GT!|LT!] ..."

local function report_field(db, c, field, kind)
  local at = deadlines.get(db, c, field)
  if not at then
    return db.members:has(c.prefix, field) and NO_DEADLINE or NO_FIELD
  elseif at < db.now then
    return NO_FIELD
  end
  return (at - (kind.relative and db.now or 0) + kind.scale - 1) // kind.scale -- rounded up, unlike TTL
end

-- Replies with the result of `act` for each field that a parser has found, and returns the greatest of these too.
local function each_field(db, c, act, a, b, count, args, first)
  if not args or count ~= #args + 1 - first then
    error(count and WRONG_COUNT or NO_FIELDS, 0)
  elseif c and act ~= report_field then
    deadlines.reclaim_named(db, c, args, first, 1)
  end
  local greatest = NO_FIELD
  builder.begin()
  for i = first, #args do
    local reply = c and act(db, c, args[i], a, b) or NO_FIELD
    builder.add(reply)
    greatest = reply > greatest and reply or greatest
  end
  return builder.close(), greatest
end

-- ---- setting

-- A field without a deadline lives longer than any other.
local CONDITIONS = {
  NX = function(current)
    return not current
  end,
  XX = function(current)
    return current
  end,
  GT = function(current, at)
    return current and at > current
  end,
  LT = function(current, at)
    return not current or at < current
  end,
}

local function parse_deadline(name, unit, text, now)
  local n, kind = numbers.integer(text), deadline.UNITS[unit]
  local start = kind.relative and now or 0
  if n < 0 then
    error(NEGATIVE_TIME, 0)
  elseif n > (deadlines.MAX - start) // kind.scale then
    error(errors.quoting("ERR invalid expire time in '%s' command", name:lower()), 0)
  end
  return start + n * kind.scale
end

local function expire_field(db, c, field, at, condition)
  if not db.members:has(c.prefix, field) then
    return NO_FIELD
  elseif condition and not condition(deadlines.get(db, c, field), at) then
    return UNCHANGED
  elseif at > db.now then
    deadlines.set(db, c, field, at)
    return CHANGED
  end
  deadlines.clear(db, c, field)
  db.members:delete(c.prefix, field)
  c.count = c.count - 1
  return DELETED
end

local function expire(ctx, name, unit, args)
  ctx:require_7_4(errors.NOT_UPGRADED)
  local db, key = ctx.db, args[1]
  local c = db.collections:open(key, HASH)
  local at = parse_deadline(name, unit, args[2], db.now)
  local condition, _, first = parse_condition(args, 3)
  local reply, greatest = each_field(db, c, expire_field, at, CONDITIONS[condition], parse_expiring(args, first))
  if c and greatest > UNCHANGED then
    small.removed(ctx, c, "h", at > db.now and "hexpire" or "hdel")
  end
  return reply
end

for name, of in pairs {
  HEXPIRE = { "EX", "seconds" },
  HPEXPIRE = { "PX", "milliseconds" },
  HEXPIREAT = { "EXAT", "unix-time-seconds" },
  HPEXPIREAT = { "PXAT", "unix-time-milliseconds" },
} do
  define(name, -6, { "write", "denyoom", "fast" }, of[2] .. " [NX|XX|GT|LT] ", function(ctx, args)
    return expire(ctx, name, of[1], args)
  end)
end

local function persist_field(db, c, field)
  return not db.members:has(c.prefix, field) and NO_FIELD or deadlines.clear(db, c, field) and CHANGED or NO_DEADLINE
end

define("HPERSIST", -5, { "write", "fast" }, "", function(ctx, args)
  local db, key = ctx.db, args[1]
  local c = db.collections:open(key, HASH)
  local reply, greatest = each_field(db, c, persist_field, nil, nil, parse_fields(args, 2))
  if c and greatest == CHANGED then
    db.collections:changed(c)
    ctx:notify("h", "hpersist", key)
  end
  return reply
end)

-- ---- reading

for name, unit in pairs {
  HTTL = "EX",
  HPTTL = "PX",
  HEXPIRETIME = "EXAT",
  HPEXPIRETIME = "PXAT",
} do
  define(name, -5, { "readonly", "fast" }, "", function(ctx, args)
    local c = ctx.db.collections:read(args[1], HASH)
    return (each_field(ctx.db, c, report_field, deadline.UNITS[unit], nil, parse_fields(args, 2)))
  end)
end
