-- XINFO: what is known of a stream. Redis keeps its entries in nodes of a tree, and tells how many; ours are rows.
local builder = require("lunode.dispatching").builder
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local errors = require "lunode.kv.errors"
local groups = require "lunode.kv.data.stream_groups"
local help = require "lunode.kv.help"
local ids = require "lunode.kv.data.stream_id"
local numbers = require "lunode.kv.numbers"
local resp = require "lunode.resp"
local stream = require "lunode.kv.data.stream"

local null = resp.null

local NODE = 100 -- entries, in Redis

command.command("XINFO", {
  arity = -2, group = "stream", since = "5.0.0", complexity = complexity.SUBCOMMAND,
  summary = "Describes a stream, its groups and its consumers",
})

-- The first or the last entry.
local function add_edge(name, db, c, reverse)
  local list = stream.range(db, c, ids.ZERO, ids.LAST, 1, reverse)
  builder.add(name)
  builder.entries(list)
  return list[1] or builder.add(null)
end

-- How many entries a group has read.
local function read_of(group)
  return group.read ~= groups.UNKNOWN and group.read or null
end

local function describe(db, c)
  local index, length = stream.index(db, c), stream.length(c)
  local nodes = (length + NODE - 1) // NODE
  builder.begin(true)
  builder.add("length", length, "radix-tree-keys", nodes, "radix-tree-nodes", nodes + 1,
    "last-generated-id", ids.text(index.last), "max-deleted-entry-id", ids.text(index.deleted),
    "entries-added", length + index.gone, "recorded-first-entry-id", ids.text(stream.first(db, c)))
end

-- ---- FULL

local COUNT = 10 -- entries that are told of each list

-- At most so many of what a group, or one of its consumers, has pending.
local function pending(db, c, group, count, name)
  local list = {}
  for id, consumer, time, given in groups.walk(db, c, group, ids.ZERO, ids.LAST, name) do
    list[#list + 1] = name and { ids.text(id), time, given } or { ids.text(id), consumer, time, given }
    if #list == count then
      break
    end
  end
  return list
end

-- `at` is the position of the field that Redis 7.2 added. A consumer has one time, that of its last successful read or
-- claim, which stands for both of Redis's.
local function describe_consumer(ctx, fields, at)
  if not ctx:has_change "replies_of_7_4" then
    table.move(fields, at + 2, #fields + 2, at)
  end
  return resp.map(fields)
end

local function full_group(ctx, c, group, count)
  local db, total, consumers = ctx.db, 0, {}
  for i, consumer in ipairs(groups.consumers(db, c, group)) do
    total = total + consumer.pending
    consumers[i] = describe_consumer(ctx, {
      "name", consumer.name, "seen-time", consumer.seen, "active-time", consumer.seen, "pel-count", consumer.pending,
      "pending", pending(db, c, group, count, consumer.name),
    }, 5)
  end
  return resp.map {
    "name", group.name, "last-delivered-id", ids.text(group.last), "entries-read", read_of(group),
    "lag", groups.lag(db, c, group) or null, "pel-count", total, "pending", pending(db, c, group, count),
    "consumers", consumers,
  }
end

-- How many entries are wanted of each list, of what follows the key; 0: all.
local function read_count(ctx, args)
  if #args ~= 2 and #args ~= 4 or args[2]:upper() ~= "FULL" or args[3] and args[3]:upper() ~= "COUNT" then
    error(errors.subcommand_syntax(ctx, "XINFO"), 0)
  end
  local count = args[4] and numbers.integer(args[4]) or COUNT
  return count >= 0 and count or COUNT
end

command.command("XINFO|STREAM", {
  arity = -3, variadic = true, flags = { "readonly" }, keys = { 2, 2, 1 }, access = "RO access", group = "stream",
  since = "5.0.0", syntax = "key [FULL [COUNT count]]", complexity = complexity.STREAM_REPORT,
  summary = "Reports a stream's length, ids and outermost entries, or with FULL its contents",
  run = function(ctx, args)
    local db = ctx.db
    local c = stream.read(db, args[1])
    if not c then
      return errors.NO_SUCH_KEY
    end
    describe(db, c)
    if not args[2] then
      builder.add("groups", groups.count(db, c))
      add_edge("first-entry", db, c)
      add_edge("last-entry", db, c, true)
      return builder.close()
    end
    local count, all = read_count(ctx, args), {}
    for i, group in ipairs(groups.list(db, c)) do
      all[i] = full_group(ctx, c, group, count)
    end
    builder.add "entries"
    builder.open()
    builder.entries(stream.range(db, c, ids.ZERO, ids.LAST, count > 0 and count or nil))
    builder.close()
    builder.add("groups", all)
    return builder.close()
  end,
})

-- ---- groups and consumers

command.command("XINFO|GROUPS", {
  arity = 3, flags = { "readonly" }, keys = { 2, 2, 1 }, access = "RO access", group = "stream", since = "5.0.0",
  syntax = "key", complexity = complexity.STREAM_REPORT,
  summary = "Reports the position and lag of each group of a stream",
  run = function(ctx, key)
    local db, list = ctx.db, {}
    local c = stream.read(db, key)
    for i, group in ipairs(c and groups.list(db, c) or {}) do
      local consumers, total = groups.consumers(db, c, group), 0
      for _, consumer in ipairs(consumers) do
        total = total + consumer.pending
      end
      list[i] = resp.map {
        "name", group.name, "consumers", #consumers, "pending", total, "last-delivered-id", ids.text(group.last),
        "entries-read", read_of(group), "lag", groups.lag(db, c, group) or null,
      }
    end
    return c and list or errors.NO_SUCH_KEY
  end,
})

command.command("XINFO|CONSUMERS", {
  arity = 4, flags = { "readonly" }, keys = { 2, 2, 1 }, access = "RO access", group = "stream", since = "5.0.0",
  tips = { "nondeterministic_output" }, syntax = "key groupname", complexity = complexity.STREAM_REPORT,
  summary = "Reports the pending count and idle time of each consumer in a group",
  run = function(ctx, key, name)
    local db, list = ctx.db, {}
    local c = stream.read(db, key)
    local group = c and groups.find(db, c, name)
    if not group then
      return c and errors.quoting("NOGROUP No such consumer group '%s' for key name '%s'", name, key)
        or errors.NO_SUCH_KEY
    end
    for i, consumer in ipairs(groups.consumers(db, c, group)) do
      local idle = math.max(ctx.now - consumer.seen, 0)
      list[i] = describe_consumer(ctx, {
        "name", consumer.name, "pending", consumer.pending, "idle", idle, "inactive", idle,
      }, 7)
    end
    return list
  end,
})

help.command("XINFO", { group = "stream", since = "5.0.0" })
