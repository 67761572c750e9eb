-- A server, and probes that a fault of it should disturb. spec/sim/kinds_spec.lua runs them in nodes, in a workload's
-- client and in the test's body, so each function requires its modules itself.

local M = {}

local PORT = 7000
local PADDING = (" "):rep(2000) -- so that a narrow link takes long

-- ---------------------------------------------------------------- the server

-- Each opens only what it needs, and returns the function that answers a request.
local services = {}

function services.echo()
  return function() return "ok" end
end

function services.write()
  local db = assert(require("lunode.store").open "data")
  return function()
    db:put("k", "v")
    return db:commit(true) and "ok"
  end
end

function services.read()
  local log = assert(require("lunode.log").open "log")
  for _ = 1, 50 do
    log:append(1, "entry")
  end
  assert(log:flush())
  log:close() -- it has its last entries in memory
  log = assert(require("lunode.log").open "log")
  return function() return log:read(1) and "ok" end
end

-- The number of ticks that its disk has kept.
function services.ticks()
  local db = assert(require("lunode.store").open "data")
  require("lunode.loop").timer(0.1, function()
    db:put("n", tostring((db:get "n" or 0) + 1))
    db:commit(true)
  end, 0.1)
  return function() return db:get "n" or "0" end
end

function services.clock()
  local loop = require "lunode.loop"
  local offset = loop.time() - loop.now()
  return function() return math.abs(loop.time() - loop.now() - offset) < 0.1 and "ok" end
end

function services.hangup()
  local is_reloaded = false
  require("lunode.loop").signal("HUP", function() is_reloaded = true end)
  return function() return not is_reloaded and "ok" end
end

function services.lookup()
  return function() return require("lunode.dns").lookup "server" and "ok" end
end

function services.worker()
  local pool = require("lunode.workers").start "job"
  return function()
    for _ = 1, 10 do
      if not pool:call("run", {}) then
        return false
      end
    end
    return "ok"
  end
end

function M.serve(name)
  local answer = services[name]()
  assert(require("lunode.task").listen("0.0.0.0", PORT, {}, function(stream)
    while stream:read_line() do
      local ok, reply = pcall(answer)
      stream:write((ok and reply or "failed") .. "\n")
    end
  end))
  assert(require("lunode.udp").bind("0.0.0.0", PORT, { on_message = function(socket, ...) socket:send(...) end }))
end

-- ---------------------------------------------------------------- the probes

-- Each prepares itself before the fault, and returns a function that says whether the server is undisturbed.
M.probes = {}

local function connect()
  return require("lunode.task").connect("server", PORT)
end

local function ask(stream)
  return stream and stream:write(PADDING .. "\n") and stream:read_line()
end

local function ask_once()
  local stream <close> = connect()
  return ask(stream)
end

function M.probes.connection()
  local stream = assert(connect())
  assert(ask(stream) == "ok")
  return function()
    local _ <close> = stream
    return ask(stream) == "ok"
  end
end

function M.probes.new_connection()
  return function() return ask_once() == "ok" end
end

function M.probes.ticks()
  local before = assert(tonumber((ask_once())))
  return function() return (tonumber((ask_once())) or 0) >= before + 15 end
end

function M.probes.datagram()
  return function()
    local reply = require("lunode.task").event()
    local socket <close> = assert(require("lunode.udp").bind("0.0.0.0", 0, {
      on_message = function() reply:resolve(true) end,
    }))
    socket:send("ping", "127.1.0.1", PORT)
    return reply:wait()
  end
end

---Runs a probe in a task, and returns "undisturbed" or "disturbed".
---@param name string
---@param await_fault fun(): number  returns once the fault has begun, with the seconds that the probe may take
function M.run(name, await_fault)
  local check = M.probes[name]()
  return require("lunode.task").with_timeout(await_fault(), check) and "undisturbed" or "disturbed"
end

---Runs a probe twice in a node. It prints "ready" before each round, which begins at SIGUSR1.
---@param name string
---@param timeouts number[]
function M.run_in_node(name, timeouts)
  local task = require "lunode.task"
  local signals = task.channel(2)
  require("lunode.loop").signal("USR1", function() signals:try_send(true) end)
  require("lunode.loop").timer(1e6, function() end)
  task.spawn(function()
    for _, timeout in ipairs(timeouts) do
      print(M.run(name, function()
        print "ready"
        return signals:receive() and timeout
      end))
    end
  end)
end

return M
