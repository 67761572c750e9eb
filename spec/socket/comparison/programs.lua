-- Draws sequences of socket calls, and of what their server does meanwhile. runner.lua runs them.
--
-- No result depends on time. A receive either has a timeout of a millisecond, and all that it can get has arrived
-- before it starts; or it has a long one, and the server then sends enough for any pattern, or ends the connection.
-- The programs hold constant: one connection at a time, loopback, no TLS, and sends that fit into the kernel's buffer.

local random = require "lunode.sim.random"

local M = {}

local STEPS = 16
local FRAGMENTS = { "a", "bc", "\0", "\r", "\n", "\r\n", "-", "--", "--x", "-x", "0123456789" }
local SEPARATORS = { "\n", "\r\n", "--x", "-", "a--" }
local ENOUGH = ("z"):rep(40) .. "a--x\r\n" -- completes each pattern but "*a"
local ENDINGS = { "close", "shutdown", "reset" }

local function text(rng)
  local parts = {}
  for i = 1, rng:integer(1, 8) do
    parts[i] = rng:pick(FRAGMENTS)
  end
  return table.concat(parts)
end

local function pattern(rng)
  return rng:pick { "*l", "*l", "*a", rng:integer(0, 3), rng:integer(1, 30), tostring(rng:integer(1, 9)), 2.5 }
end

-- Each generator returns a step: the name of a method, and its arguments.
local CALLS = { cosocket = {}, luasocket = {} }
local READS = { cosocket = {}, luasocket = {} }

local function add(list, weight, generator)
  for _ = 1, weight do
    list[#list + 1] = generator
  end
end

for kind, calls in pairs(CALLS) do
  add(READS[kind], 1, function() return { "receive" } end)
  add(READS[kind], 3, function(rng) return { "receive", pattern(rng) } end)
  add(calls, 4, function(rng) return { "send", rng:pick { text(rng), text(rng), "", 42, 1.5 } } end)
  add(calls, 1, function() return { "close" } end)
  add(calls, 1, function(rng) return { "receive", rng:pick { "line", "*x", -1, true } } end)
  add(calls, 1, function(rng)
    return { "setoption", rng:pick { "keepalive", "reuseaddr", "unknown" }, rng:pick { true, false } }
  end)
end

add(READS.cosocket, 3, function(rng)
  return { "receiveuntil", rng:pick(SEPARATORS), { inclusive = rng:pick { true, false } } }
end)
add(CALLS.cosocket, 2, function(rng) return { "receiveany", rng:pick { 1, 4, 1000, 0 } } end)
add(CALLS.cosocket, 1, function(rng) return { "send", rng:pick { { "a", { 1, -2.5, {} } }, true, { true }, {} } } end)
add(CALLS.cosocket, 3, function() return { "setkeepalive" } end)
add(CALLS.cosocket, 1, function() return { "getreusedtimes" } end)

add(READS.luasocket, 2, function(rng) return { "receive", pattern(rng), text(rng) } end)
add(CALLS.luasocket, 2, function(rng) return { "send", text(rng), rng:integer(-9, 9), rng:pick { -1, 3, "5" } } end)
add(CALLS.luasocket, 1, function(rng) return { "shutdown", rng:pick { "send", "send", "sideways" } } end)
add(CALLS.luasocket, 1, function(rng) return { "getoption", rng:pick { "keepalive", "reuseaddr", "unknown" } } end)
add(CALLS.luasocket, 1, function(rng) return { rng:pick { "getfamily", "gettimeout" } } end)

-- A receive that waits while the server answers in pieces.
local function waiting_read(rng, kind)
  local step, actions = rng:pick(READS[kind])(rng), {}
  for i = 1, rng:integer(0, 3) do
    actions[i] = { "write", text(rng) }
  end
  if step[2] == "*a" or rng:integer(1, 4) == 1 then
    actions[#actions + 1] = { rng:pick(ENDINGS) }
  else
    actions[#actions + 1] = { "write", ENOUGH }
  end
  step.meanwhile = actions
  return step
end

---@param kind "cosocket"|"luasocket"
---@param seed integer
---@return table[] steps
function M.draw(kind, seed)
  local rng, steps = random.new(seed, kind), {}
  for i = 1, STEPS do
    local dice, previous = rng:integer(1, 24), steps[i - 1]
    local needs_connection = not previous or previous[1] == "close" or previous[1] == "setkeepalive"
    if dice == 1 or needs_connection and dice <= 18 then
      steps[i] = { "connect", is_refused = rng:integer(1, 10) == 1 }
    elseif dice <= 5 then
      steps[i] = { server = { { "write", text(rng) } } }
    elseif dice <= 7 then
      steps[i] = { server = { { "write", rng:pick { "", "line\n", text(rng) } }, { rng:pick(ENDINGS) } } }
    elseif dice <= 10 then
      steps[i] = waiting_read(rng, kind)
    elseif dice <= 15 then
      steps[i] = rng:pick(READS[kind])(rng)
    else
      steps[i] = rng:pick(CALLS[kind])(rng)
    end
  end
  return steps
end

---Writes steps as Lua source that LuaJIT can read too.
---@param value any
---@return string
function M.source(value)
  if type(value) ~= "table" then
    return type(value) == "string" and ("%q"):format(value) or tostring(value)
  end
  local fields = {}
  for key, item in pairs(value) do -- each field names its key, so the order does not matter
    fields[#fields + 1] = ("[%q] = %s"):format(key, M.source(item))
  end
  return "{ " .. table.concat(fields, ", ") .. " }"
end

return M
