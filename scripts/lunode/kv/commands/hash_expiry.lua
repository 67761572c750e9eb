-- Commands on the expiry of hash fields: HEXPIRE, HTTL, HPERSIST and their variants; HSETEX, HGETEX and HGETDEL.
local builder = require("lunode.dispatching").builder
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local deadline = require "lunode.kv.data.deadline"
local deadlines = require "lunode.kv.data.field_deadlines"
local errors = require "lunode.kv.errors"
local grammar = require "lunode.kv.grammar"
local hashes = require "lunode.kv.commands.hashes"
local keys = require "lunode.kv.keys"
local numbers = require "lunode.kv.numbers"
local resp = require "lunode.resp"
local small = require "lunode.kv.commands.small"

local HASH = keys.HASH

local NO_FIELDS = resp.error("ERR Mandatory argument FIELDS is missing or not at the right position")
local BAD_EXPIRE_COUNT = resp.error("ERR Parameter `numFields` should be greater than 0")
local BAD_COUNT = resp.error("ERR Number of fields must be a positive integer")
local WRONG_COUNT = resp.error("ERR The `numfields` parameter must match the number of arguments")
local INVALID_COUNT = resp.error("ERR invalid number of fields")
local NEGATIVE_TIME = resp.error("ERR invalid expire time, must be >= 0")

-- The replies for one field.
local NO_FIELD, NO_DEADLINE, UNCHANGED, CHANGED, DELETED = -2, -1, 0, 1, 2

local function define(name, arity, flags, syntax, summary, run)
  command.command(name, {
    arity = arity, variadic = true, gated = true, flags = flags, keys = { 1, 1, 1 },
    access = flags[1] == "write" and "RW update" or "RO access", group = "hash", since = "7.4.0",
    syntax = ("key %sFIELDS numfields field..."):format(syntax), complexity = complexity.NAMED_MEMBERS,
    summary = summary, run = run,
  })
end

local parse_fields = grammar.new("[FIELDS! count] ...", { count = grammar.range(1, nil, BAD_COUNT) })
local parse_expiring = grammar.new("[FIELDS! count] ...", { count = grammar.range(1, nil, BAD_EXPIRE_COUNT) })
local parse_condition = grammar.new "[NX!|XX!|GT!|LT!] ..."

-- Whether a key is a small hash whose deadlines can be read and changed in its row, without opening it.
local function is_small(db, key)
  return db.small_hash_deadlines and db.hashes:count(db.now, key)
end

local function time_in(kind, db, at)
  return (at - (kind.relative and db.now or 0) + kind.scale - 1) // kind.scale -- rounded up, unlike TTL
end

local function report_small(db, key, field, kind)
  local _, value, at = db.get_packed(db.hashes, db.now, key, field)
  return at and time_in(kind, db, at) or value and NO_DEADLINE or NO_FIELD
end

local function report_field(db, c, field, kind)
  local at = deadlines.get(db, c, field)
  if not at then
    return db.members:has(c.prefix, field) and NO_DEADLINE or NO_FIELD
  elseif at < db.now then
    return NO_FIELD
  end
  return time_in(kind, db, at)
end

local function check_count(count, args, first)
  if not args or count ~= #args + 1 - first then
    error(count and WRONG_COUNT or NO_FIELDS, 0)
  end
  return first
end

-- Replies with the result of `act` for each field that a parser has found, and returns the greatest of these too.
local function each_field(db, c, act, a, b, count, args, first)
  check_count(count, args, first)
  if c and act ~= report_field and act ~= report_small then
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

-- Gives the fields of a list, after its key, a future deadline or none. REQUIRES: is_small.
local function write_small(ctx, list, at)
  local db, key = ctx.db, list[1]
  local count, before = db.hashes:expire(db.now, key, at or 0, list)
  if count > 0 then
    db:wrote(key)
    if at then
      deadlines.index_packed(db, key, before, at)
    end
    if ctx.notifies then
      ctx:notify("h", at and "hexpire" or "hpersist", key)
    end
  end
end

-- As `expire_field` or `persist_field` for each field of `args`, with one write. Returns their replies.
local function change_small(ctx, args, first, width, at, condition)
  local db, list, replies, is_listed = ctx.db, { args[1] }, {}, {}
  for i = first, #args, width do
    local field = args[i]
    local _, value, current = db.get_packed(db.hashes, db.now, args[1], field)
    if is_listed[field] then
      current = at
    end
    local reply = not value and NO_FIELD or not (at or current) and NO_DEADLINE
      or condition and not condition(current, at) and UNCHANGED or CHANGED
    if reply == CHANGED then
      list[#list + 1], is_listed[field] = field, true
    end
    replies[#replies + 1] = reply
  end
  write_small(ctx, list, at)
  return replies
end

local function expire(ctx, name, unit, args)
  ctx:require_change("commands_of_7_4", errors.SYNTAX)
  local db, key = ctx.db, args[1]
  local in_row = is_small(db, key)
  local c = not in_row and db.collections:open(key, HASH) -- WRONGTYPE precedes the errors of the arguments
  local at = parse_deadline(name, unit, args[2], db.now)
  local condition, _, first = parse_condition(args, 3)
  if in_row and at > db.now then
    return change_small(ctx, args, check_count(parse_expiring(args, first)), 1, at, CONDITIONS[condition])
  end
  c = in_row and db.collections:open(key, HASH) or c
  local reply, greatest = each_field(db, c, expire_field, at, CONDITIONS[condition], parse_expiring(args, first))
  if c and greatest > UNCHANGED then
    small.removed(ctx, c, "h", at > db.now and "hexpire" or "hdel")
  end
  return reply
end

for name, of in pairs {
  HEXPIRE = { "EX", "seconds", "Makes hash fields expire after a number of seconds" },
  HPEXPIRE = { "PX", "milliseconds", "Makes hash fields expire after a number of milliseconds" },
  HEXPIREAT = { "EXAT", "unix-time-seconds", "Makes hash fields expire at a Unix time in seconds" },
  HPEXPIREAT = { "PXAT", "unix-time-milliseconds", "Makes hash fields expire at a Unix time in milliseconds" },
} do
  define(name, -6, { "write", "denyoom", "fast" }, of[2] .. " [NX|XX|GT|LT] ", of[3], function(ctx, args)
    return expire(ctx, name, of[1], args)
  end)
end

local function persist_field(db, c, field)
  return not db.members:has(c.prefix, field) and NO_FIELD or deadlines.clear(db, c, field) and CHANGED or NO_DEADLINE
end

define("HPERSIST", -5, { "write", "fast" }, "", "Stops hash fields from expiring", function(ctx, args)
  local db, key = ctx.db, args[1]
  if is_small(db, key) then
    return change_small(ctx, args, check_count(parse_fields(args, 2)), 1)
  end
  local c = db.collections:open(key, HASH)
  local reply, greatest = each_field(db, c, persist_field, nil, nil, parse_fields(args, 2))
  if c and greatest == CHANGED then
    db.collections:changed(c)
    ctx:notify("h", "hpersist", key)
  end
  return reply
end)

-- ---- reading

for name, of in pairs {
  HTTL = { "EX", "Returns the seconds until hash fields expire" },
  HPTTL = { "PX", "Returns the milliseconds until hash fields expire" },
  HEXPIRETIME = { "EXAT", "Returns when hash fields expire, as Unix times in seconds" },
  HPEXPIRETIME = { "PXAT", "Returns when hash fields expire, as Unix times in milliseconds" },
} do
  local unit, summary = table.unpack(of)
  define(name, -5, { "readonly", "fast" }, "", summary, function(ctx, args)
    local db, key, kind = ctx.db, args[1], deadline.UNITS[unit]
    if is_small(db, key) then
      db.hits = db.hits + 1
      return (each_field(db, key, report_small, kind, nil, parse_fields(args, 2)))
    end
    return (each_field(db, db.collections:read(key, HASH), report_field, kind, nil, parse_fields(args, 2)))
  end)
end

-- ---- together with values

local function refuse(format, ...)
  error(errors.quoting("ERR " .. format, ...), 0)
end

-- Makes the parser of HSETEX or HGETEX, whose options may also follow the fields. `groups` has the options that exclude
-- each other, as their error lists them. The parser returns the chosen option of each group, and the deadline as `at`;
-- and a list of the key and the fields, each of which takes `width` arguments.
local function options_parser(name, width, groups)
  local group_of = {}
  for group, text in pairs(groups) do -- in any order
    for option in text:gmatch "%u+" do
      group_of[option] = group
    end
  end
  return function(args, now)
    local options, list, i = {}, nil, 2
    while args[i] do
      local word, operand = args[i], args[i + 1]
      word = (word == "FIELDS" or group_of[word]) and word or word:upper()
      local group = group_of[word]
      if word == "FIELDS" then
        if list then
          refuse "FIELDS keyword specified multiple times"
        elseif not operand then
          refuse("wrong number of arguments for '%s' command", name)
        end
        local count = numbers.at_least(operand, 1, INVALID_COUNT)
        if count > (#args - i - 1) // width then
          refuse "wrong number of arguments"
        end
        list = table.move(args, i + 2, i + 1 + count * width, 2, { args[1] })
        i = i + #list
      elseif not group then
        refuse("unknown argument: %s", args[i])
      elseif options[group] then
        refuse("Only one of %s arguments can be specified", groups[group])
      else
        options[group] = word
        if deadline.UNITS[word] then
          options.at, i = parse_deadline(name, word, operand or refuse "missing expire time", now), i + 1
        end
      end
      i = i + 1
    end
    return options, list or error(NO_FIELDS, 0)
  end
end

-- Gives the fields of a list a deadline, or none. REQUIRES: hashes.old_value has reclaimed those that have expired.
local function change_deadlines(ctx, list, width, at)
  local db, has_changed = ctx.db, false
  if (not at or at > db.now) and is_small(db, list[1]) then
    return change_small(ctx, list, 2, width, at)
  end
  local c = db.collections:open(list[1], HASH)
  for i = 2, c and #list or 0, width do
    has_changed = (at and expire_field or persist_field)(db, c, list[i], at) > UNCHANGED or has_changed
  end
  if c and has_changed then
    small.removed(ctx, c, "h", not at and "hpersist" or at > db.now and "hexpire" or "hdel")
  end
end

-- If the command deletes the fields, one that is named again has no value any more.
local function values_of(db, list, deletes)
  local values, is_gone = {}, {}
  for i = 2, #list do
    local field = list[i]
    values[i - 1] = not is_gone[field] and hashes.old_value(db, list[1], field) or resp.null
    is_gone[field] = deletes
  end
  return values
end

-- The usual HSETEX and HGETEX give a future deadline to fields of a hash in which none has expired. They need only one
-- pass over the fields.
local function is_usual(db, c, at)
  return c and at and at > db.now and (c.more == 0 or c.more >= db.now)
end

local function set_small(db, list, at)
  local added, _, created, before = db.hashes:put_expiring(db.now, list[1], at, list)
  if added then
    db:wrote(list[1], created)
    deadlines.index_packed(db, list[1], before, at)
  end
  return added
end

local function set_large(db, list, at)
  local c = db.collections:create(list[1], HASH)
  if not is_usual(db, c, at) then
    return false
  end
  for i = 2, #list, 2 do
    c.count = c.count + (db.put_member(db.members, c.prefix, list[i], list[i + 1]) and 0 or 1)
    deadlines.set(db, c, list[i], at)
  end
  db.collections:changed(c)
  return true
end

local function get_small(ctx, list, at)
  local db, key = ctx.db, list[1]
  builder.begin()
  for i = 2, #list do
    local _, value = db.get_packed(db.hashes, db.now, key, list[i])
    builder.add(value or resp.null)
  end
  local reply = builder.close()
  write_small(ctx, list, at)
  return reply
end

local function get_expiring(ctx, c, list, at)
  local db, has_changed = ctx.db, false
  builder.begin()
  for i = 2, #list do
    local value = db.get_member(db.members, c.prefix, list[i])
    builder.add(value or resp.null)
    if value then
      deadlines.set(db, c, list[i], at)
      has_changed = true
    end
  end
  local reply = builder.close()
  if has_changed then
    small.removed(ctx, c, "h", "hexpire")
  end
  return reply
end

local parse_hsetex = options_parser("hsetex", 2, {
  expiry = "EX, PX, EXAT, PXAT or KEEPTTL", fields = "FXX or FNX", key = "XX or NX",
})

command.command("HSETEX", {
  arity = -6, variadic = true, gated = "commands_of_8", flags = { "write", "denyoom", "fast" }, keys = { 1, 1, 1 },
  access = "RW update", group = "hash", since = "8.0.0",
  syntax = ("key [NX|XX] [FNX|FXX] [%s|KEEPTTL] FIELDS numfields (field value)..."):format(deadline.SYNTAX),
  complexity = complexity.NAMED_MEMBERS,
  summary = "Stores hash fields with one expiry, optionally if all or none of them exist",
  run = function(ctx, args)
    local db, key, options, list = ctx.db, args[1], parse_hsetex(args, ctx.db.now)
    if options.at and options.at > db.now and not (options.fields or options.key)
      and (db.small_hash_deadlines and set_small(db, list, options.at) or set_large(db, list, options.at)) then
      if ctx.notifies then
        ctx:notify("h", "hset", key)
        ctx:notify("h", "hexpire", key)
      end
      return 1
    end
    for i = 2, next(options) and #list or 0, 2 do
      if options.fields == (hashes.old_value(db, key, list[i]) and "FNX" or "FXX") then
        return 0
      end
    end
    if options.key and options.key == (db:expiry(key) and "NX" or "XX") then
      return 0
    end
    hashes.set_fields(ctx, key, list[2], list[3], list, nil, options.expiry and "hset") -- an event keeps deadlines
    if options.at then
      change_deadlines(ctx, list, 2, options.at)
    end
    return 1
  end,
})

local parse_hgetex = options_parser("hgetex", 1, { expiry = "EX, PX, EXAT, PXAT or PERSIST" })

command.command("HGETEX", {
  arity = -5, variadic = true, gated = "commands_of_8", flags = { "write", "fast" }, keys = { 1, 1, 1 },
  access = "RW access update", notes = "Its options change the expiry", group = "hash", since = "8.0.0",
  syntax = ("key [%s|PERSIST] FIELDS numfields field..."):format(deadline.SYNTAX),
  complexity = complexity.NAMED_MEMBERS,
  summary = "Returns the values of the named hash fields, and can change when they expire",
  run = function(ctx, args)
    local db = ctx.db
    local in_row = is_small(db, args[1])
    if not in_row then
      hashes.old_value(db, args[1], args[#args]) -- WRONGTYPE precedes the errors of the arguments
    end
    local options, list = parse_hgetex(args, db.now)
    if in_row and options.at and options.at > db.now then
      return get_small(ctx, list, options.at)
    end
    local c = options.at and db.collections:open(args[1], HASH)
    if is_usual(db, c, options.at) then
      return get_expiring(ctx, c, list, options.at)
    end
    local values = values_of(db, list, options.at and options.at <= db.now)
    if options.expiry then
      change_deadlines(ctx, list, 1, options.at)
    end
    return values
  end,
})

command.command("HGETDEL", {
  arity = -5, variadic = true, gated = "commands_of_8", flags = { "write", "fast" }, keys = { 1, 1, 1 },
  access = "RW access delete", group = "hash", since = "8.0.0", syntax = "key FIELDS numfields field...", frees = true,
  complexity = complexity.NAMED_MEMBERS, summary = "Returns the values of the named hash fields, which it deletes",
  imported = function(write, words)
    write(table.move(words, 5, #words, 3, { "HDEL", words[2] }))
  end,
  run = function(ctx, args)
    local list = table.move(args, 4, #args, 2, { args[1] })
    local values = values_of(ctx.db, list, true) -- WRONGTYPE precedes the errors of the arguments
    check_count(parse_fields(args, 2))
    hashes.delete_fields(ctx, list[1], list[2], list)
    return values
  end,
})
