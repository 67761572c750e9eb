-- XCLAIM and XAUTOCLAIM: a consumer takes over what others have got and not acknowledged.
local builder = require("lunode.dispatching").builder
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local errors = require "lunode.kv.errors"
local grammar = require "lunode.kv.grammar"
local groups = require "lunode.kv.data.stream_groups"
local ids = require "lunode.kv.data.stream_id"
local resp = require "lunode.resp"
local stream = require "lunode.kv.data.stream"

local KEY = { 1, 1, 1 }

-- The type of an integer whose error names the argument.
local function integer(what, name)
  return grammar.range(nil, nil, resp.error(("ERR Invalid %s argument for %s"):format(what, name)))
end

local function open(db, key, name)
  local c = stream.open(db, key)
  local group = c and groups.find(db, c, name)
  if not group then
    error(errors.quoting("NOGROUP No such key '%s' or consumer group '%s'", key, name), 0)
  end
  return c, group
end

---@class lunode.kv.stream_claim
---@field consumer string
---@field idle integer      milliseconds that an entry was with its consumer, at least
---@field time integer      when it counts as given
---@field count integer?    how often it counts as given (default: once more, unless just ids are wanted)
---@field just_ids string?
---@field force string?     also what is not pending

-- From keys format 5 on, the consumer is created even if it claims nothing.
local function create_consumer(ctx, c, group, name)
  if ctx.db.idle_consumers and not groups.consumer(ctx.db, c, group, name) then
    groups.meet(ctx.db, c, group, name, ctx)
  end
end

-- Gives an entry to the consumer. Returns true if it is in the reply; nil: it is not to be had; false: it is gone.
local function claim(ctx, c, group, id, how)
  local db = ctx.db
  local owner, time, count = groups.pending(db, c, group, id)
  local fields = stream.get(db, c, id)
  if owner and not fields then
    groups.release(db, c, group, id)
    return false
  elseif not fields or not owner and not how.force or owner and how.idle > 0 and ctx.now - time < how.idle then
    return nil
  end
  local consumer = groups.meet(db, c, group, how.consumer, ctx)
  count = how.count or (count or 1) + (how.just_ids and 0 or 1)
  groups.give(db, c, group, id, consumer, owner, how.time, count)
  if how.just_ids then
    builder.add(ids.text(id))
  else
    builder.entries { id, fields }
  end
  return true
end

-- ---- XCLAIM

local parse_idle = grammar.new("idle ...", { idle = integer("min-idle-time", "XCLAIM") })
local parse_options = grammar.new("[IDLE idle/TIME time] [RETRYCOUNT count] [LASTID id] [FORCE] [JUSTID] ...", {
  idle = integer("IDLE option", "XCLAIM"), time = integer("TIME option", "XCLAIM"),
  count = integer("RETRYCOUNT option", "XCLAIM"), id = ids.parse,
})

-- The ids, and what follows them.
local function read_claim(ctx, args)
  local idle, list, i = parse_idle(args, 4), {}, 5
  while i <= #args do
    local id, open_id = ids.read(args[i])
    if not id or open_id then
      break
    end
    list[#list + 1], i = id, i + 1
  end
  local unit, time, count, last, force, just_ids, _, unknown = parse_options(args, i)
  if unknown then
    error(errors.quoting("ERR Unrecognized XCLAIM option '%s'", args[unknown]), 0)
  end
  time = unit == "IDLE" and ctx.now - time or time
  return {
    consumer = args[3], idle = idle, time = time and time >= 0 and time <= ctx.now and time or ctx.now,
    count = count and count >= 0 and count or nil, just_ids = just_ids, force = force, last = last or ids.ZERO,
  }, list
end

command.command("XCLAIM", {
  arity = -6, variadic = true, flags = { "write", "fast" }, keys = KEY, access = "RW update", group = "stream",
  since = "5.0.0", tips = { "nondeterministic_output" }, touches = false,
  syntax = "key group consumer min-idle-time id... [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] "
    .. "[JUSTID] [LASTID id]",
  complexity = complexity.STREAM_IDS, summary = "Assigns the named pending entries to another consumer",
  run = function(ctx, args)
    local db = ctx.db
    local c, group = open(db, args[1], args[2])
    local how, wanted = read_claim(ctx, args)
    local before = c.count
    create_consumer(ctx, c, group, how.consumer)
    if how.last > group.last then
      group.last, group.dirty = how.last, true
    end
    builder.begin()
    for i = 1, #wanted do
      claim(ctx, c, group, wanted[i], how)
    end
    if group.dirty or group.changed[1] or c.count ~= before then
      groups.save(db, c, group)
      db.collections:changed(c)
    end
    return builder.close()
  end,
})

-- ---- XAUTOCLAIM

local BAD_COUNT = resp.error("ERR COUNT must be > 0")

local COUNT = 100 -- entries that are claimed at most
local ATTEMPTS = 10 -- entries that are looked at for each of these
local MOST = math.maxinteger // 16

command.command("XAUTOCLAIM", {
  arity = -6, flags = { "write", "fast" }, keys = KEY, access = "RW delete", group = "stream",
  since = "6.2.0", tips = { "nondeterministic_output" }, touches = false,
  syntax = "key group consumer min-idle-time start [COUNT count] [JUSTID]", complexity = complexity.PENDING,
  summary = "Assigns the pending entries that have been idle too long to another consumer",
  grammar = {
    "string string string idle start [COUNT count] [JUSTID]", idle = integer("min-idle-time", "XAUTOCLAIM"),
    count = grammar.range(1, MOST, BAD_COUNT),
    start = function(text)
      return ids.bound(text, false)
    end,
  },
  run = function(ctx, key, name, consumer, idle, from, count, just_ids)
    local db, gone, most = ctx.db, {}, count or COUNT
    local how = { consumer = consumer, idle = idle, time = ctx.now, just_ids = just_ids }
    local c, group = open(db, key, name)
    local attempts, following = most * ATTEMPTS, ids.ZERO
    create_consumer(ctx, c, group, how.consumer)
    builder.begin()
    for id in groups.walk(db, c, group, from, ids.LAST, nil, most + 1) do
      if attempts == 0 or most == 0 then
        following = id
        break
      end
      local claimed = claim(ctx, c, group, id, how)
      attempts, most = attempts - 1, claimed == nil and most or most - 1
      gone[#gone + 1] = claimed == false and ids.text(id) or nil
    end
    if group.changed[1] then
      groups.save(db, c, group)
      db.collections:changed(c)
    end
    return { ids.text(following), builder.close(), gone }
  end,
})
