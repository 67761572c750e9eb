-- spec/service/mailbox.lua in a simulated world, with clients that run as tasks.

local service = require "lunode.service"
local tmp = require "lunode.test.tmp"

local M = {}

M.SCRIPT = "spec/service/mailbox.lua"

function M.sharded_script()
  return tmp.write(tmp.dir() .. "/mailbox.lua", (tmp.read(M.SCRIPT):gsub("sharded = false", "sharded = true")))
end

---Starts the service, and waits until it has a leader.
---@return string[] addresses, table files, table? groups
function M.simulate(world, members)
  local script = type(members) == "table" and M.sharded_script() or M.SCRIPT
  local addresses, files, groups = service.simulate(world, script, members)
  if groups then
    groups:order("add-group", "g1")
  end
  M.run(world, addresses, function(client)
    assert(not select(2, client:put("k", "started", true)))
  end)
  return addresses, files, groups
end

---Runs `fn(client, task)` on a node of its own. The result's `done` and `value` show its outcome.
function M.spawn(world, addresses, fn, options)
  local state = { done = false, name = "client" .. #world.nodes }
  world:node(state.name, function()
    local task = require "lunode.task"
    task.spawn(function()
      local client <close> = require("lunode.service").connect(addresses, options or { timeout = 300 })
      state.value = fn(client, task)
      state.done = true
    end)
  end)
  return state
end

---Runs the world until a client is done, and returns its result.
function M.await(world, state, seconds)
  assert(world:run_until(function()
    return state.done
  end, seconds or 60), state.name .. " has not finished")
  return state.value
end

function M.run(world, addresses, fn, options)
  return M.await(world, M.spawn(world, addresses, fn, options))
end

---Runs a fault swarm, and then the world until `is_done()`.
function M.swarm(world, nodes, is_done)
  world:swarm { duration = 20, nodes = nodes }
  repeat
    world:run(2)
    for _, node in ipairs(world.nodes) do
      if node.exit_code == 1 then -- its disk had failed
        world:restart(node)
      end
    end
  until is_done() or world.now > 400
end

---Starts a standalone member in this process, with every protocol. In a task.
---@return lunode.service.member member, string redis, string http
function M.start(dir)
  local member = assert(service.start(M.SCRIPT, {
    dir = dir or tmp.dir() .. "/data", listen = "127.0.0.1:0", redis_listen = "127.0.0.1:0",
    http_listen = "127.0.0.1:0",
  }))
  return member, member.servers[2]:address(), member.servers[3]:address()
end

return M
