-- A queue refuses no call while all of its calls would succeed, and keeps their order.

local queues = require "spec.overload.queues"
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local function sleep(seconds)
  require("lunode.task").sleep(tonumber(seconds))
  return "done"
end

local WITH_WORKERS = { workers = { job = { sleep = sleep } } }

-- Runs `fn(require, burst)` in a task, and returns its result. `burst(list, call)` calls with all elements at once, and
-- returns the code of the first failure, or "ok".
local function run(world, seconds, fn, options)
  local result
  world:node("client", function()
    local task = require "lunode.task"
    local function burst(list, call)
      local tasks, failure = {}, nil
      for i, element in ipairs(list) do
        tasks[i] = task.spawn(function()
          local ok, err, code = call(element)
          failure = failure or not ok and (code or err.code)
        end)
      end
      for _, each in ipairs(tasks) do each:join() end
      return failure or "ok"
    end
    task.spawn(function() result = fn(require, burst) end)
  end, {}, options)
  world:run(seconds)
  return result
end

local function repeated(value, count)
  local list = {}
  for i = 1, count do list[i] = value end
  return list
end

local world
before_each(function() world = sim.new { seed = 1, trace = 0 } end)

describe("with a timeout of 5 s and one slot,", function()
  local BURSTS = {
    ["a fast call follows a slow one"] = { 3, 0.01 },
    ["a burst ends just in time"] = repeated(0.24, 20),
  }
  for name, durations in pairs(BURSTS) do
    it(name .. ": workers", function()
      assert.equal("ok", run(world, 10, function(require, burst)
        local pool = require("lunode.workers").start("job", { timeout = 5 })
        return burst(durations, function(seconds) return pool:call("sleep", { seconds }) end)
      end, WITH_WORKERS))
    end)

    it(name .. ": RPC", function()
      world:node("n1", function()
        local handlers = { sleep = function(_, seconds) return sleep(seconds) end }
        require("lunode.rpc").serve("0.0.0.0:80", handlers, { concurrency = 1 })
      end)
      assert.equal("ok", run(world, 10, function(require, burst)
        local peer = require("lunode.rpc").peer("n1:80", { timeout = 5 })
        return burst({ 0.01, table.unpack(durations) }, function(seconds) return peer:call("sleep", { seconds }) end)
      end))
    end)

    it(name .. ": HTTP", function()
      world:node("n1", function()
        require("lunode.http").listen("0.0.0.0:80", { ["GET /:seconds"] = function(request)
          return sleep(request.params.seconds)
        end })
      end)
      assert.equal("ok", run(world, 10, function(require, burst)
        local client = require("lunode.http").client("http://n1:80", { max_connections = 1, timeout = 5 })
        return burst(durations, function(seconds) return client:request("GET", "/" .. seconds) end)
      end))
    end)
  end
end)

it("a pool keeps the order of a burst after cancellations that are long past", function()
  assert.equal("1 2 3", run(world, 30, function(require, burst)
    local task, order = require "lunode.task", {}
    local pool = require("lunode.workers").start("job", { count = 1 })
    pool:call("sleep", { 0 })
    local calls = {}
    for i, seconds in ipairs { 3, 20, 20, 20 } do
      calls[i] = task.spawn(pool.call, pool, "sleep", { seconds })
    end
    task.sleep(3)
    for i = 2, 4 do
      task.sleep(0.5)
      calls[i]:cancel()
    end
    task.sleep(10)
    burst({ 1, 2, 3 }, function(number)
      local result, err = pool:call("sleep", { 0 })
      order[#order + 1] = number
      return result, err
    end)
    return table.concat(order, " ")
  end, WITH_WORKERS))
end)

it("a link takes a burst after the timeout of a slow handler", function()
  world:cluster(tmp.write(tmp.dir() .. "/app.lua", [[
    local task = require "lunode.task"
    return require("lunode.node").define { name = "app", start = function(self)
      self.peers:listen { on_read = function() end }
      self.peers:serve { take = function() return true end, slow = function() task.sleep(5) end }
      self:serve { test = function()
        local payload, tasks, failure = ("x"):rep(2000), {}, nil
        self.peers:call("n2", "slow", {}, { timeout = 1 })
        task.sleep(3)
        for i = 1, 20 do
          tasks[i] = task.spawn(function()
            self.peers:write("n2", "a message before each call")
            failure = select(2, self.peers:call("n2", "take", { payload }, { timeout = 1 })) or failure
          end)
        end
        for _, each in ipairs(tasks) do each:join() end
        return failure and failure.code or "ok"
      end }
    end }]]), 2)
  assert.equal("ok", run(world, 10, function(require)
    require("lunode.task").sleep(2)
    local result, err = require("lunode.rpc").peer("n1:7000", { timeout = 20 }):call "test"
    return result or tostring(err)
  end))
end)

it("a service serves a fixed number of clients that each wait for most of their timeout", function()
  local addresses = queues.start_service(world)
  assert.equal("ok", run(world, 12, function(require, burst)
    require("lunode.task").sleep(4)
    local client = require("lunode.service").connect(addresses, { timeout = 2 })
    return burst(repeated(3, 0.7 * 2 * queues.CAPACITY), function(count)
      for _ = 2, count do
        local result, err = client:work()
        if not result then return nil, err end
      end
      return client:work()
    end)
  end))
end)

describe("a server that acknowledges each line gets those that precede a reset:", function()
  local SERVERS = {
    ["with pause and on_writable"] = function(lines)
      require("lunode.tcp_server").listen("0.0.0.0", 80, {
        decoder = "line", on_writable = function(conn) conn:resume() end,
        on_message = function(conn, line)
          lines[#lines + 1] = line
          if not conn:write "ok\n" then conn:pause() end
        end,
      })
    end,
    ["in a task"] = function(lines)
      require("lunode.task").listen("0.0.0.0", 80, {}, function(stream)
        repeat
          local line = stream:read_line()
          lines[#lines + 1] = line
        until not (line and stream:write "ok\n")
      end)
    end,
  }
  for name, server in pairs(SERVERS) do
    it(name, function()
      local lines = {}
      world:node("n1", function() server(lines) end)
      run(world, 0.25, function(require)
        local task = require "lunode.task"
        local stream = assert(task.connect("n1", 80))
        task.sleep(0.5)
        stream:write((("x"):rep(999) .. "\n"):rep(100)) -- more than one read takes
        task.sleep(0.5)
        stream.conn:reset()
      end)
      world:get("n1"):pause()
      world:run(2)
      world:get("n1"):resume()
      world:run(10)
      assert.equal(100, #lines)
    end)
  end
end)
