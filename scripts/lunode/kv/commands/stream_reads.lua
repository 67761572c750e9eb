-- XREAD and XREADGROUP: what is new in streams, and what a consumer has got and not acknowledged. They may wait for
-- what is new: see kv.path.blocking.
local blocking = require "lunode.kv.path.blocking"
local builder = require("lunode.dispatching").builder
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local errors = require "lunode.kv.errors"
local getkeys = require "lunode.kv.getkeys"
local grammar = require "lunode.kv.grammar"
local groups = require "lunode.kv.data.stream_groups"
local ids = require "lunode.kv.data.stream_id"
local keys = require "lunode.kv.keys"
local resp = require "lunode.resp"
local stream = require "lunode.kv.data.stream"

local join, null_array = blocking.join, resp.null_array

local NOT_A_TIME = resp.error("ERR timeout is not an integer or out of range")
local NEGATIVE_TIME = resp.error("ERR timeout is negative")
local UNBALANCED = resp.error("ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be "
  .. "specified.")
local NO_GROUP = resp.error("ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.")
local NO_NOACK = resp.error("ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.")
local NO_NEW = resp.error("ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> "
  .. "<consumer> option.")
local NO_LAST = resp.error("ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of "
  .. "this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an "
  .. "empty result set.")
local MISSING_GROUP = resp.error("ERR Missing GROUP option for XREADGROUP")

local WAITED_COUNT = 1000 -- entries that a client gets at most that has waited, and given no COUNT; as in Redis

-- ---- arguments

---@class lunode.kv.stream_read  the arguments of a call
---@field timeout integer?  milliseconds; 0: for good; nil: it does not wait
---@field count integer?
---@field keys string[]
---@field ids string[]      from behind which entry on, for each key
---@field group string?     of XREADGROUP, as are:
---@field consumer string?
---@field unacknowledged boolean  what is read is not pending

local TIMEOUT = grammar.range(0, nil, NEGATIVE_TIME, NOT_A_TIME)

-- `at` is the position of the first argument that is no option.
---@return lunode.kv.stream_read
local function new_read(args, at, timeout, count, group, consumer, unacknowledged)
  local word = at and (args[at] == "STREAMS" and args[at] or args[at]:upper())
  if word ~= "STREAMS" or at == #args then
    error(word == "NOACK" and NO_NOACK or word == "GROUP" and args[at + 2] and NO_GROUP or errors.SYNTAX, 0)
  elseif (#args - at) % 2 == 1 then
    error(UNBALANCED, 0)
  end
  local last = (#args + at) // 2
  return {
    timeout = timeout, count = count and count > 0 and count or nil, group = group, consumer = consumer,
    keys = table.move(args, at + 1, last, 1, {}), ids = table.move(args, last + 1, #args, 1, {}),
    unacknowledged = unacknowledged ~= nil,
  }
end

-- ---- replies

-- Adds a stream to the reply, with the entries that `add` adds. RESP3 has a map, RESP2 an array of pairs.
local function add_stream(key, is_map, add, ...)
  if not is_map then
    builder.open()
  end
  builder.add(key)
  builder.open()
  add(...)
  builder.close()
  if not is_map then
    builder.close()
  end
  return true
end

-- The entries behind one, as stream.range has them; nil: there are none.
local function entries_behind(db, c, id, count)
  local list = stream.index(db, c).last > id and stream.range(db, c, ids.after(id), ids.LAST, count)
  return list and list[1] and list or nil
end

-- ---- XREAD

-- Behind which entry a client wants to read on.
local function position(db, key, text)
  local c = stream.read(db, key)
  if text == "$" then
    return c and stream.index(db, c).last or ids.ZERO
  elseif text == ">" then
    error(NO_NEW, 0)
  elseif text == "+" then -- the last entry
    local last = c and stream.range(db, c, ids.ZERO, ids.LAST, 1, true)[1]
    return last and ids.before(last) or ids.ZERO
  end
  return ids.parse(text)
end

-- The stream at a key, whatever that holds; nil: none.
local function look(db, key)
  return db:type(key) == keys.STREAM and stream.read(db, key) or nil
end

local function wait(ctx, read)
  local from = {}
  for i, key in ipairs(read.keys) do
    from[key] = from[key] or read.ids[i]
  end
  return blocking.wait(ctx, {
    name = "XREAD", type = keys.STREAM, keys = read.keys, timeout = read.timeout, ranks = from,
    wants = function(db, key)
      local c = look(db, key)
      return c ~= nil and stream.index(db, c).last > from[key]
    end,
    args = function(names, _, milliseconds)
      local behind = {}
      for i, key in ipairs(names) do
        behind[i] = ids.text(from[key])
      end
      return join({ "COUNT", tostring(read.count or WAITED_COUNT), "BLOCK", milliseconds, "STREAMS" }, names, behind)
    end,
  }, null_array)
end

command.command("XREAD", {
  arity = -4, flags = { "readonly", "blocking" }, keyword = { "STREAMS", 1, "RO access" },
  group = "stream", since = "5.0.0", syntax = "[COUNT count] [BLOCK milliseconds] STREAMS key... id...",
  complexity = complexity.STREAM_RANGE, summary = "Returns the entries of streams after given ids, or waits for some",
  grammar = { "[BLOCK timeout] [COUNT integer] ...", timeout = TIMEOUT },
  run = function(ctx, timeout, count, args, at)
    local db, read, is_map, has_reply = ctx.db, new_read(args, at, timeout, count), ctx:protocol() == 3, false
    for i, key in ipairs(read.keys) do
      read.ids[i] = position(db, key, read.ids[i])
    end
    builder.begin(is_map)
    for i, key in ipairs(read.keys) do
      local c = stream.read(db, key)
      local entries = c and entries_behind(db, c, read.ids[i], read.count)
      has_reply = entries and add_stream(key, is_map, builder.entries, entries) or has_reply
    end
    return has_reply and builder.close() or read.timeout and wait(ctx, read) or null_array
  end,
})

-- ---- XREADGROUP

local function no_such_group(key, name)
  return errors.quoting("NOGROUP No such key '%s' or consumer group '%s' in XREADGROUP with GROUP option", key, name)
end

local function open_group(db, key, name)
  local c = stream.open(db, key)
  local group = c and groups.find(db, c, name)
  if not group then
    error(no_such_group(key, name), 0)
  end
  return c, group
end

-- Gives a consumer what none of the group has got yet.
local function deliver(ctx, read, c, group, consumer, list)
  local db, given = ctx.db, { list[1] }
  for i = 3, #list, 2 do
    given[#given + 1] = list[i]
  end
  local all = table.concat(given)
  groups.advance(db, c, group, all)
  if not read.unacknowledged and not groups.may_be_pending(db, c, group, given[1]) then
    groups.give_new(db, c, group, all, consumer, ctx.now)
  elseif not read.unacknowledged then
    for _, id in ipairs(given) do
      groups.give(db, c, group, id, consumer, groups.pending(db, c, group, id), ctx.now, 1)
    end
  end
  builder.entries(list)
end

-- What the consumer has got and not acknowledged, from behind an id on. It is given once more.
local function repeat_pending(ctx, read, c, group, consumer, id)
  local db, name, given = ctx.db, read.consumer, 0
  for one, _, _, count in groups.walk(db, c, group, ids.after(id), ids.LAST, name) do
    local fields = stream.get(db, c, one)
    if fields then
      groups.give(db, c, group, one, consumer, name, ctx.now, count + 1)
      builder.entries { one, fields }
    else
      builder.tuple(ids.text(one), null_array)
    end
    given = given + 1
    if given == read.count then
      break
    end
  end
end

local function wait_for_group(ctx, read)
  return blocking.wait(ctx, {
    name = "XREADGROUP", type = keys.STREAM, keys = read.keys, timeout = read.timeout,
    takes = read.count or WAITED_COUNT, lane = read.group,
    wants = function(db, key, claimed)
      local c = look(db, key)
      local group = c and groups.find(db, c, read.group)
      if not group then
        return not c and select(2, db:find(key)) and errors.WRONGTYPE or no_such_group(key, read.group)
      end
      return stream.length(c) > claimed and stream.count_after(db, c, group.last, claimed + 1) > claimed
    end,
    args = function(names, _, milliseconds)
      local new = {}
      for i in ipairs(names) do
        new[i] = ">"
      end
      return join({
        "GROUP", read.group, read.consumer, "COUNT", tostring(read.count or WAITED_COUNT), "BLOCK", milliseconds,
      }, { read.unacknowledged and "NOACK" or nil }, { "STREAMS" }, names, new)
    end,
  }, null_array)
end

local GROUP_GRAMMAR = { "[BLOCK timeout] [COUNT integer] [GROUP string string] [NOACK] ...", timeout = TIMEOUT }
local parse_group_options = grammar.new(GROUP_GRAMMAR[1], GROUP_GRAMMAR)
local GROUP_KEYWORD = { "STREAMS", 4, "RO access" }

-- A group or a consumer may be called STREAMS, so only the parser knows where the options end.
local function keys_of_group_read(args)
  if getkeys.lacks "all_option_keys" then
    return getkeys.after_keyword(args, GROUP_KEYWORD)
  end
  local _, _, _, _, _, _, _, at = pcall(parse_group_options, args, 1)
  return getkeys.after_keyword(args, { "STREAMS", math.max(at or 0, 4), "RO access" })
end

command.command("XREADGROUP", {
  arity = -7, flags = { "write", "blocking" }, keyword = GROUP_KEYWORD, getkeys = keys_of_group_read,
  group = "stream", since = "5.0.0",
  syntax = "GROUP (group consumer) [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key... id...",
  complexity = complexity.STREAM_RANGE,
  summary = "Delivers a group's unread entries to one consumer, or repeats its pending ones",
  grammar = GROUP_GRAMMAR,
  run = function(ctx, timeout, count, name, member, unacknowledged, args, at)
    local db, read = ctx.db, new_read(args, at, timeout, count, name, member, unacknowledged)
    if not read.group then
      return MISSING_GROUP
    end
    for i, key in ipairs(read.keys) do
      open_group(db, key, read.group) -- all of them are there, or nothing is given
      local text = read.ids[i]
      if text == "$" then
        return NO_LAST
      elseif text ~= ">" then
        local id = ids.parse(text)
        read.ids[i] = id == ids.LAST and ">" or id -- as in Redis
      end
    end
    local is_map, has_reply = ctx:protocol() == 3, false
    builder.begin(is_map)
    for i, key in ipairs(read.keys) do
      local c, group = open_group(db, key, read.group)
      local id = read.ids[i]
      local entries = id == ">" and entries_behind(db, c, group.last, read.count)
      local is_served = entries or id ~= ">"
      if is_served or db.idle_consumers and not groups.consumer(db, c, group, read.consumer) then
        local consumer = groups.meet(db, c, group, read.consumer, ctx)
        local give = entries and deliver or is_served and repeat_pending
        has_reply = give and add_stream(key, is_map, give, ctx, read, c, group, consumer, entries or id) or has_reply
        groups.save(db, c, group)
        db.collections:changed(c)
      end
    end
    return has_reply and builder.close() or read.timeout and wait_for_group(ctx, read) or null_array
  end,
})
