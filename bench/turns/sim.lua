-- The row `sim` of bench/turns: prints the CPU seconds of an event in the simulator, as the geometric mean of three
-- worlds.
--
-- An event is one call into a node's code: a timer that fires, bytes that arrive, a connect or close that is told.
-- The turns of loops, flushes, segments and acknowledgements under these are not counted.

local sim = require "lunode.sim"

local PAIRS = 50

local function server(address)
  local host, port = address:match "^(.+):(%d+)$"
  require("lunode.tcp_server").listen(host, tonumber(port), {
    on_read = function(conn, data) conn:write(data) end,
  })
end

-- Sends 64 bytes, and again when they are back.
local function client(address)
  local host, port = address:match "^(.+):(%d+)$"
  local message = ("x"):rep(64)
  require("lunode.tcp_client").connect(host, tonumber(port), {
    on_connect = function(conn) conn:write(message) end,
    on_read = function(conn, data) conn:write(data) end,
  })
end

local function timers()
  local loop = require "lunode.loop"
  for i = 1, 10 do
    loop.timer(i / 1000, function() end, 0.01)
  end
end

local function echo_pairs(world)
  for i = 1, PAIRS do
    world:node("s" .. i, server, { ("127.1.0.%d:7000"):format(2 * i - 1) })
    world:node("c" .. i, client, { ("127.1.0.%d:7000"):format(2 * i - 1) })
  end
end

local function one_server(world)
  world:node("s", server, { "127.1.0.1:7000" })
  for i = 1, 2 * PAIRS do
    world:node("c" .. i, client, { "127.1.0.1:7000" })
  end
end

local function only_timers(world)
  for i = 1, 100 do
    world:node("n" .. i, timers)
  end
end

local function calls_of(world)
  local sum = world.calls or 0 -- until 0.10.0
  for _, node in ipairs(world.nodes) do
    sum = sum + (node.loop.calls or 0)
  end
  return sum
end

-- Every process does the same work, which takes about a second.
local function measure(fill, seconds)
  local world = sim.new { seed = 1 }
  fill(world)
  world:run(0.1) -- all are connected
  local calls, start = calls_of(world), os.clock()
  world:run(seconds)
  return (os.clock() - start) / (calls_of(world) - calls)
end

print((measure(echo_pairs, 0.25) * measure(one_server, 0.1) * measure(only_timers, 2)) ^ (1 / 3))
