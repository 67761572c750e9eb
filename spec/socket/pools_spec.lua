-- Generated callers of a database client, in a service that is reloaded: they overlap, raise, time out, leave, and drop
-- their connection at any step. Each must get its own reply or an error, and no connection or slot may be lost.
--
-- It holds constant: one member, a network without faults, and no TLS. A simulated node has no garbage collector, so
-- tcp_spec.lua drops LuaSocket's objects.

local service = require "lunode.service"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"

local sim_it = tier.directed(sim_it)

local SIZE, CALLERS = 3, 120

-- Each client defines `query(request, step)`. It calls `step` wherever its user's code could run.
local CLIENTS = {}

-- As redis-lua's examples do. It connects again after an error. Like pgmoon, it ignores the result of `send`.
CLIENTS["one shared connection"] = [[
require("lunode.socket").install()
local socket, shared = require "socket.core", nil
local function query(request, step)
  local db = shared or assert(socket.connect("db", 5432))
  if shared and shared ~= db then
    db:close()
  end
  shared = shared or db
  step()
  db:send(request)
  local head = db:receive()
  local row = head and db:receive()
  if not row and shared == db then
    shared = nil
  end
  step()
  return row
end]]

-- It expects that no socket call raises.
CLIENTS["a LuaSocket library's pool"] = [[
require("lunode.socket").install()
local socket, idle, used = require "socket.core", {}, 0
local function query(request, step)
  step()
  if used == SIZE then
    return nil
  end
  used = used + 1
  local db = table.remove(idle) or socket.connect("db", 5432)
  local row = db and db:settimeout(2) and db:send(request) and db:receive() and db:receive()
  used = used - 1
  if row then
    table.insert(idle, db)
  elseif db then
    db:close()
  end
  step()
  return row
end]]

-- It returns its connection to the pool even after a timeout, and never closes it.
CLIENTS["OpenResty's pool"] = [[
require("lunode.openresty").install()
local function query(request, step)
  local db = ngx.socket.tcp()
  db:settimeouts(5000, 1000, 500)
  if not db:connect("db", 5432, { pool_size = SIZE, backlog = 10 }) then
    return nil
  end
  step()
  db:send(request)
  step()
  local head = db:receive()
  step()
  local row = head and db:receive()
  db:setkeepalive(0)
  step()
  return row
end]]

local SERVICE = [[
local task = require "lunode.task"
local function answer(id, delay, limit, last_step)
  local steps = 0
  local function step()
    steps = steps + 1
    assert(steps ~= last_step, "the caller fails")
  end
  local ok, row = pcall(task.with_timeout, limit, query, ("%s %s\n"):format(id, delay), step)
  if not ok and task.is_interrupt(row) then
    error(row, 0)
  end
  return ok and row or "error"
end
return require("lunode.service").define { name = "shop", read = { none = function() end }, serve = function()
  assert(require("lunode.http").listen("0.0.0.0:80", { ["GET /:id/:delay/:limit/:step"] = function(request)
    local given = request.params
    return answer(given.id, given.delay, tonumber(given.limit), tonumber(given.step))
  end }))
end }]]

local function start_database(world)
  local counts = { open = 0 }
  world:node("db", function()
    local task = require "lunode.task"
    assert(task.listen("0.0.0.0", 5432, {}, function(stream)
      counts.open = counts.open + 1
      for line in function() return stream:read_line() end do
        local id, delay = line:match "(%S+) (%S+)"
        for _, reply in ipairs { "head\n", "row of " .. id .. "\n" } do
          task.sleep(delay / 2)
          stream:write(reply)
        end
      end
      counts.open = counts.open - 1
    end))
  end)
  return counts
end

-- Starts callers, and returns their replies by id. `plan` gives the start, the database's delay, the handler's time
-- limit, the step at which it raises, and the client's timeout.
local function call(world, name, count, plan)
  local replies = {}
  world:node(name, function()
    local http, task = require "lunode.http", require "lunode.task"
    for i = 1, count do
      task.spawn(function()
        local id, start, delay, limit, step, timeout = name .. i, plan(math.random)
        task.sleep(start)
        local client <close> = http.client "http://n1"
        local response = client:get(("/%s/%f/%f/%d"):format(id, delay, limit, step), { timeout = timeout })
        replies[id] = response and response.status == 200 and response.body or "error"
      end)
    end
  end)
  return replies
end

local function any_fate(random)
  local function seldom(value, usual)
    return random(5) == 1 and value or usual
  end
  return random() * 12, seldom(random() * 3, random() / 20), seldom(random() / 10, 60), seldom(random(4), 0),
    seldom(0.01 + random() / 10, 60)
end

for _, name in ipairs(require("lunode.sorted").keys(CLIENTS)) do
  sim_it(name .. " gives each caller its own reply, and recovers", { seeds = 4 }, function(world)
    local path, counts = tmp.dir() .. "/shop.lua", start_database(world)
    tmp.write(path, ("local SIZE = %d\n%s\n%s"):format(SIZE, CLIENTS[name], SERVICE))
    local _, files = service.simulate(world, path, 1)
    local function reload()
      files.n1 = files.n1 .. " -- changed"
      world:get("n1"):signal "HUP"
    end
    world:run(3)
    local replies, answered = call(world, "caller", CALLERS, any_fate), 0
    world:run(3)
    reload()
    world:run(30)
    for i = 1, CALLERS do
      local reply = replies["caller" .. i]
      assert(reply == "error" or reply == "row of caller" .. i, ("caller%d got %s"):format(i, reply))
      answered = answered + (reply == "error" and 0 or 1)
    end
    assert.is_true(answered > 0 and answered < CALLERS)

    local together = name:find "pool" and SIZE or 1
    call(world, "first", 1, function() return 0, 0, 60, 0, 60 end) -- it may find the shared connection closed
    world:run(1)
    replies = call(world, "later", together, function() return 0, 0.2, 60, 0, 60 end)
    world:run(1)
    for i = 1, together do
      assert.equal("row of later" .. i, replies["later" .. i])
    end
    assert.equal(together, counts.open)
    reload()
    world:run(10)
    assert.equal(0, counts.open)
  end)
end
