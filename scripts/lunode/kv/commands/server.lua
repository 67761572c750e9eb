-- Commands about the node as a whole: TIME DBSIZE FLUSHDB FLUSHALL SHUTDOWN INFO ROLE WAIT WAITAOF LOLWUT MODULE.
-- CONFIG, CLIENT, SLOWLOG, LATENCY and MEMORY have files of their own.
local blocking = require "lunode.kv.path.blocking"
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local errors = require "lunode.kv.errors"
local help = require "lunode.kv.help"
local formats = require "lunode.kv.formats"
local info = require "lunode.kv.commands.info"
local keys = require "lunode.kv.keys"
local loop = require "lunode.loop"
local numbers = require "lunode.kv.numbers"
local replication = require "lunode.kv.cluster.replication_info"
local resp = require "lunode.resp"
local version = require "lunode.version"

local NO_SHUTDOWN = resp.error("ERR No shutdown in progress.")

command.command("TIME", {
  arity = 1, flags = { "loading", "stale", "fast" }, group = "server", since = "2.6.0",
  tips = { "nondeterministic_output" }, complexity = complexity.CONSTANT,
  summary = "Returns the node's clock, in seconds and microseconds",
  run = function()
    local microseconds = math.floor(loop.time() * 1000000)
    return { tostring(microseconds // 1000000), tostring(microseconds % 1000000) }
  end,
})

command.command("DBSIZE", {
  arity = 1, flags = { "readonly", "fast" }, group = "server", acl = { "keyspace" }, since = "1.0.0",
  tips = { "request_policy:all_shards", "response_policy:agg_sum" }, complexity = complexity.CONSTANT,
  summary = "Counts the keys of the selected database",
  run = function(ctx)
    return ctx.db.keys
  end,
})

-- To delete in the background would only delay what the disk has to do.
local FLUSH_MODE = "[ASYNC!|SYNC!]"

command.command("FLUSHDB", {
  arity = -1, flags = { "write" }, group = "server", acl = { "keyspace", "dangerous" }, since = "1.0.0",
  tips = { "request_policy:all_shards", "response_policy:all_succeeded" }, frees = true, syntax = "[ASYNC|SYNC]",
  complexity = complexity.TOMBSTONES, summary = "Empties the selected database",
  touches = false, grammar = FLUSH_MODE,
  run = function(ctx)
    ctx.db:flush()
    ctx.node.changes:tell_flushed(ctx.db.number)
    return resp.OK
  end,
})

command.command("FLUSHALL", {
  arity = -1, flags = { "write" }, group = "server", acl = { "keyspace", "dangerous" }, since = "1.0.0",
  tips = { "request_policy:all_shards", "response_policy:all_succeeded" }, frees = true, syntax = "[ASYNC|SYNC]",
  complexity = complexity.TOMBSTONES, summary = "Empties every database",
  touches = false, grammar = FLUSH_MODE,
  run = function(ctx)
    ctx.db:flush(true)
    for number = 0, keys.DATABASES - 1 do
      ctx.node.changes:tell_flushed(number)
    end
    return resp.OK
  end,
})

command.command("SHUTDOWN", {
  arity = -1, flags = { "admin", "noscript", "loading", "stale", "no_multi", "allow_busy" }, group = "server",
  since = "1.0.0", syntax = "[NOSAVE|SAVE] [NOW] [FORCE] [ABORT]",
  complexity = "Linear in the amount of data that is not yet flushed", summary = "Stops the node gracefully",
  grammar = "[SAVE|NOSAVE] [NOW] [FORCE] [ABORT]",
  run = function(ctx, save, now, force, abort)
    if abort then
      return (save or now or force) and errors.SYNTAX or NO_SHUTDOWN
    elseif ctx.node.lasting and save ~= "NOSAVE" then
      return ctx.node.lasting.busy
    end
    ctx.node:close()
    ctx.session.conn:close() -- so that no reply leaves: as in Redis
    return nil
  end,
})

command.command("INFO", {
  arity = -1, flags = { "loading", "stale" }, group = "server", acl = { "dangerous" }, since = "1.0.0",
  tips = { "nondeterministic_output", "request_policy:all_shards", "response_policy:special" }, syntax = "[section...]",
  complexity = complexity.STATISTICS, summary = "Reports the node's state and counters, by section",
  run = function(ctx, ...)
    return resp.verbatim(info.text(ctx, ...))
  end,
})

-- ---- replication, as clients ask for it

local NO_TIME = resp.error("ERR timeout is not an integer or out of range")
local NEGATIVE_TIME = resp.error("ERR timeout is negative")

command.command("ROLE", {
  arity = 1, flags = { "noscript", "loading", "stale", "fast" }, group = "server", acl = { "admin", "dangerous" },
  since = "2.8.12", complexity = complexity.MEMBERS,
  summary = "Says whether this node leads or follows, and names its peers",
  run = function(ctx)
    return replication.role(ctx.node)
  end,
})

local function parse_timeout(text)
  local milliseconds = numbers.parse(text) or error(NO_TIME, 0)
  return milliseconds >= 0 and milliseconds or error(NEGATIVE_TIME, 0)
end

-- The size of a quorum, less one.
local function count_replicas(node)
  return node.cluster and #node.cluster:config().voters // 2 or 0
end

-- A write that is acknowledged is on a quorum of a cluster, so there is nothing to wait for; and where there is nobody
-- else, nothing to come.
command.command("WAIT", {
  arity = 3, flags = { "noscript" }, group = "generic", acl = { "connection" }, since = "3.0.0",
  tips = { "request_policy:all_shards", "response_policy:agg_min" }, syntax = "numreplicas timeout",
  complexity = complexity.CONSTANT, summary = "Returns at once how many other members have each acknowledged write",
  run = function(ctx, replicas, text)
    numbers.integer(replicas)
    parse_timeout(text)
    return count_replicas(ctx.node)
  end,
})

local BAD_LOCAL = resp.error("ERR value is out of range, value must between 0 and 1")

-- Blocks the client until the log of a standalone node is synced. The sync starts now, whatever `appendfsync` says.
local function wait_for_sync(node, session, milliseconds)
  local reply, finish = blocking.wait_for_end(session, milliseconds, { 0, 0 })
  local function on_synced(err)
    finish(resp.encode(err and errors.misconf(err) or { 1, 0 }))
  end
  loop.defer(function() -- outside the command, because the open entry has to end first
    if node.closed or node.failed then
      return
    elseif not node.lasting then -- a long script has ended the entry before it
      node.writes:end_entry()
    end
    local ok, err = node.replica.log:sync(on_synced)
    if not ok then
      on_synced(err)
    end
  end)
  return reply
end

-- In a cluster, an acknowledged write is synced on a quorum, which the two numbers of the reply add up to.
command.command("WAITAOF", {
  arity = 4, gated = true, flags = { "blocking" }, group = "generic", acl = { "connection" },
  since = "7.2.0", tips = { "request_policy:all_shards", "response_policy:agg_min" },
  syntax = "numlocal numreplicas timeout",
  complexity = "One sync of the log on a standalone node; constant in a cluster",
  summary = "Returns when this connection's earlier writes are on disk",
  run = function(ctx, locals, replicas, text)
    local node, session, wanted = ctx.node, ctx.session, numbers.integer(locals)
    if wanted < 0 or wanted > 1 then
      return BAD_LOCAL
    elseif (numbers.parse(replicas) or -1) < 0 then
      return errors.NOT_POSITIVE
    end
    local milliseconds, log = parse_timeout(text), node.replica.log
    if node.cluster then
      return { 1, count_replicas(node) }
    elseif log:synced() >= log:last() and node.executor.batch:commands() == 0 and not ctx.in_transaction then
      return { 1, 0 }
    elseif wanted == 0 or ctx.in_transaction or not (session and session.conn) then
      return { 0, 0 }
    end
    return wait_for_sync(node, session, milliseconds)
  end,
})

command.command("LOLWUT", {
  arity = -1, variadic = true, flags = { "readonly", "fast" }, group = "server", since = "5.0.0",
  syntax = "[VERSION version]", complexity = complexity.CONSTANT, summary = "Draws a moon and stars, with the version",
  run = function(ctx, args)
    if #args >= 2 and args[1]:upper() == "VERSION" then
      numbers.integer(args[2]) -- of whichever version: there is one picture
    end
    local lines = {}
    for row = 1, 8 do -- a moon, some stars
      local cells = {}
      for column = 1, 40 do
        local x, y = (column - 12) / 2, row - 4.5
        local lit = x * x + y * y < 14 and (x - 2) ^ 2 + (y + 0.6) ^ 2 >= 11
        cells[column] = lit and "#" or ctx:random(1, 40) == 1 and "." or " "
      end
      lines[row] = (table.concat(cells):gsub(" +$", ""))
    end
    local name = ctx:is_logged() and "lunode" or "lunode " .. version -- members can have different versions
    local signature = ctx:has_change "replies_of_7_4" and ("%s, as %s"):format(info.REDIS_VERSION, name)
      or "7.0.15, as lunode " .. formats.FIRST_VERSION
    return resp.verbatim(("%s\nRedis ver. %s has it\n"):format(table.concat(lines, "\n"), signature))
  end,
})

command.command("MODULE", {
  arity = -2, unlogged = true, group = "server", since = "4.0.0", complexity = complexity.SUBCOMMAND,
  summary = "Reports that the node has no modules",
})

command.command("MODULE|LIST", {
  arity = 2, unlogged = true, flags = { "admin", "noscript", "no_multi" }, group = "server", since = "4.0.0",
  tips = { "nondeterministic_output_order" }, complexity = complexity.CONSTANT,
  summary = "Returns an empty list, because a node loads no modules",
  run = function()
    return {}
  end,
})

help.command("MODULE", { group = "server", since = "5.0.0", unlogged = true })
