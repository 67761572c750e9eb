-- The queues that capacity_spec.lua overloads. Each has a modeled cost that allows CAPACITY calls a second.
--
-- `open(world)` starts the servers. It returns a function that runs on the client's node, and makes the function that
-- performs one call with TIMEOUT. That returns whether it has succeeded, and whether a failure is definite.

local service = require "lunode.service"
local tmp = require "lunode.test.tmp"

local M = { CAPACITY = 20, TIMEOUT = 1 }

local TIMEOUT, SLOTS = M.TIMEOUT, 4
local SECONDS = SLOTS / M.CAPACITY -- for which a call occupies a slot
local BYTES = 2000 -- of a call that is limited by a link
local BANDWIDTH = (BYTES + 100) * M.CAPACITY -- with room for headers and heartbeats

local function work()
  require("lunode.task").sleep(SECONDS)
  return "done"
end

local WITH_WORKERS = { workers = { job = { work = work } } }

local function outcome(result, err)
  return result ~= nil, err and err.definite
end

local function rpc_client()
  local peer = require("lunode.rpc").peer("n1:7000", { timeout = TIMEOUT })
  return function() return outcome(peer:call "work") end
end

local function http_client(options)
  return function()
    local client = require("lunode.http").client("http://n1:80", options)
    return function()
      local response, _, _, is_unsent = client:request("GET", "/")
      return response and response.status == 200, is_unsent
    end
  end
end

local function limit_links(world, count)
  for i = 1, count do
    for j = i + 1, count do
      world.net:between("n" .. i, "n" .. j, { bandwidth = BANDWIDTH })
    end
  end
end

local function custom_node(world, count, start)
  local script = ([[
    local payload = ("x"):rep(%d)
    return require("lunode.node").define { name = "app", start = function(self) %s end }]]):format(BYTES, start)
  world:cluster(tmp.write(tmp.dir() .. "/app.lua", script), count)
  limit_links(world, count)
end

-- The empty loop lets the runner look at the clock, and end its time slice, as it does in real work.
local SERVICE = [[
  local function work(ctx)
    for _ = 1, 5 do
      require("lunode.loop").compute(%g)
      for _ = 1, 3000 do end
    end
    ctx.store:put("last", ctx.now)
    return "done"
  end
  return require("lunode.service").define {
    name = "app", settings = { port = 9000 }, write = { work = work },
    protocol = { port = "port", decoder = "line", request = function(client) client:call "work" end },
  }]]

function M.start_service(world)
  local addresses = service.simulate(world, tmp.write(tmp.dir() .. "/app.lua", SERVICE:format(1 / M.CAPACITY / 5)))
  for _, node in ipairs(world.nodes) do
    function node.loop.module.compute(seconds)
      node.loop.lag = node.loop.lag + seconds
    end
  end
  return addresses
end

-- A protocol has no deadlines, so its backpressure ends at the client: a call fails if no connection is free.
local function protocol_client()
  local task, free = require "lunode.task", {}
  for i = 1, 8 do
    free[i] = assert(task.connect("n" .. i % 3 + 1, 9000))
  end
  return function()
    local stream = table.remove(free)
    if not stream then
      return false, true
    end
    stream:write "work\n"
    local line = task.with_timeout(TIMEOUT, stream.read_line, stream)
    free[#free + 1] = line and stream
    return line == "done", false
  end
end

M.list = {
  {
    name = "workers", limit = "4 workers", client = WITH_WORKERS,
    open = function()
      return function()
        local pool = require("lunode.workers").start("job", { count = SLOTS, timeout = TIMEOUT })
        return function() return outcome(pool:call "work") end
      end
    end,
  },
  {
    name = "RPC server", limit = "`concurrency = 4`",
    open = function(world)
      world:node("n1", function(seconds)
        local function sleep()
          require("lunode.task").sleep(seconds)
          return "done"
        end
        assert(require("lunode.rpc").serve("0.0.0.0:7000", { work = sleep }, { concurrency = SLOTS }))
      end, { SECONDS })
      return rpc_client
    end,
  },
  {
    name = "HTTP client", limit = "`max_connections = 4`",
    open = function(world)
      world:node("n1", function()
        assert(require("lunode.http").listen("0.0.0.0:80", { ["GET /"] = function()
          require("lunode.task").sleep(SECONDS)
          return "done"
        end }))
      end)
      return http_client { max_connections = SLOTS, timeout = TIMEOUT }
    end,
  },
  {
    name = "HTTP server", limit = "4 workers; clients hang up",
    open = function(world)
      world:node("n1", function()
        local pool = require("lunode.workers").start("job", { count = SLOTS })
        assert(require("lunode.http").listen("0.0.0.0:80", { ["GET /"] = function() return (pool:call "work") end }))
      end, {}, WITH_WORKERS)
      return http_client { max_connections = 1000, timeout = TIMEOUT }
    end,
  },
  {
    name = "`peers:call`", limit = "the link to the peer",
    open = function(world)
      custom_node(world, 2, [[
        self.peers:serve { take = function() return "done" end }
        self:serve { work = function() return self.peers:call("n2", "take", { payload }) end }]])
      return rpc_client
    end,
  },
  {
    name = "`propose`", limit = "the links to the followers",
    open = function(world)
      custom_node(world, 3, [[
        local raft = self:replicate { forward = true, state = {}, apply = function() return "done" end }
        self:serve { work = function() return raft:propose { payload } end }]])
      return rpc_client
    end,
  },
  {
    name = "service", limit = "the leader's CPU",
    open = function(world)
      local addresses = M.start_service(world)
      return function()
        local client = require("lunode.service").connect(addresses, { timeout = TIMEOUT })
        return function() return outcome(client:work()) end
      end
    end,
  },
  {
    name = "protocol", limit = "the leader's CPU; 8 connections",
    open = function(world)
      M.start_service(world)
      return protocol_client
    end,
  },
}

return M
