-- /readyz against the clients' ports, for every kind of node, from the start of its process to its exit.

local cli = require "spec.support.simulated_cli"
local sim = require "lunode.sim"

local SERVICE = [[
local task = require "lunode.task"
return require("lunode.service").define { name = "app", read = { get = function() return 1 end },
  serve = function(node)
    task.sleep(0.3)
    assert(require("lunode.http").listen(node.host .. ":7080", {}))
  end,
  stop = function() task.sleep(0.3) end,
}]]

local CUSTOM = [[
return require("lunode.node").define { name = "app",
  start = function(self)
    self:serve {}
    %s
  end,
  stop = function() require("lunode.task").sleep(0.3) end,
}]]

local KINDS = {
  { name = "kv", ports = { 7000 } },
  { name = "a service", script = SERVICE, ports = { 7000, 7080 } },
  { name = "a custom node", script = CUSTOM:format "self.peers:serve {}", ports = { 7000 } },
  { name = "discovery", script = CUSTOM:format 'self.peers:discover("app", {})', ports = { 7000 } },
  { name = "Raft", script = CUSTOM:format "self:replicate { state = {}, apply = function() end }", ports = { 7000 } },
}

local function start(world, kind, id, size)
  local words = kind.script and { "run", "./app.lua" } or { "kv" }
  local node = cli.start(world, id, words, { files = { ["./app.lua"] = kind.script } })
  local options = { "--data=/data", "--listen=" .. node.address .. ":7000", "--http=" .. node.address .. ":8000" }
  table.move(options, 1, #options, #words + 1, words)
  if size > 1 or kind.name == "Raft" then
    options = { "--id=" .. id, "--cluster-listen=" .. node.address .. ":7001", "--cluster-secret=" .. ("s"):rep(32),
      "--cluster-init=a=a:7001" .. (size > 1 and ",b=b:7001" or "") }
    table.move(options, 1, #options, #words + 1, words)
  end
  return node
end

-- The main chunk of the load balancer.
local function probe(address, count_open, note)
  local http, task = require "lunode.http", require "lunode.task"
  task.spawn(function()
    while true do
      local before = count_open()
      local response = http.get(("http://%s:8000/readyz"):format(address), { timeout = 2 })
      note(response and response.status == 200, math.max(before, count_open()))
      task.sleep(0.02)
    end
  end)
end

for _, kind in ipairs(KINDS) do
  for size = 1, 2 do
    it(("/readyz of %s, with %d members, is true only while its ports are open"):format(kind.name, size), function()
      local world, changes = sim.new(), {}
      local node = start(world, kind, "a", size)
      if size > 1 then
        start(world, kind, "b", size)
      end
      local function count_open()
        local count = 0
        for _, port in ipairs(kind.ports) do
          count = count + (world.net:host(node).listeners[port] and 1 or 0)
        end
        return count
      end
      local function note(is_ready, open)
        local state = not is_ready and "not ready" or open == #kind.ports and "ready" or "ready with a closed port"
        changes[#changes + 1] = state ~= (changes[#changes] or "not ready") and state or nil
      end
      world:node("balancer", probe, { node.address, count_open, note })
      assert(world:run_until(function() return changes[1] end, 20), node:output "stderr")
      world:run(1)
      assert.same({ "ready" }, changes)
      node:signal "TERM"
      assert(world:run_until(function() return node.exit_code end, 20))
      world:run(0.1)
      assert.same({ "ready", "not ready" }, changes)
    end)
  end
end
