-- The members of a scenario as nodes of `cluster.world`. See cluster.lua.

local clusters = require "spec.guarantees.cluster"
local service = require "lunode.service"
local tmp = require "lunode.test.tmp"

local M = setmetatable({}, { __index = clusters })

local INIT = { n1 = "n1:7001", n2 = "n2:7001", n3 = "n3:7001" }

function M.new(kind, world)
  local self = clusters.new(kind, M)
  self.world, self.stream = world, world:stream "scenario"
  return self
end

local function kv_main(id, init)
  local logger, loop = require "lunode.logger", require "lunode.loop"
  logger.sink = print
  local node, err = require("lunode.kv").start {
    host = "0.0.0.0", port = 7000, dir = "data", id = init and id,
    cluster = init and { listen = "0.0.0.0:7001", address = init[id], init = init, election_timeout = 1 },
  }
  if not node then
    logger.error("%s", err)
    os.exit(1)
  end
  loop.signal("TERM", function()
    node:close()
  end)
  loop.run()
  os.exit(node.failed and 1 or 0)
end

-- `service.simulate` has no port for Redis clients.
local function service_main(id, script, init)
  local logger = require "lunode.logger"
  logger.sink = print
  local member, err = require("lunode.service.member").start(function(purpose)
    return require("lunode.service.code").load("map.lua", script, nil, purpose)
  end, {
    dir = "data", listen = "0.0.0.0:7000", redis_listen = "0.0.0.0:6379", http_listen = "0.0.0.0:80", id = init and id,
    cluster = init and { listen = "0.0.0.0:7001", address = init[id], init = init, election_timeout = 1 },
  })
  if not member then
    logger.error("%s", err)
    os.exit(1)
  end
  require("lunode.loop").run()
  os.exit(member.failed and 1 or 0)
end

-- All have an election timeout of one second.
function M:create()
  local world, family, size = self.world, self.kind.family, self.kind.size
  local prelude = family == "driver" and 'require("lunode.logger").sink = print ' or ""
  local file = self.script and tmp.write(tmp.dir() .. "/map.lua", prelude .. self.script)
  if family == "service" and not self.has_all_protocols then
    service.simulate(world, file, size, { election_timeout = 1 })
  elseif family == "custom" then
    world:cluster(file, size)
  end
  for i = 1, size do
    local id = "n" .. i
    self[i] = { id = id, address = id .. ":7000" }
    if family == "kv" then
      world:node(id, kv_main, { id, size > 1 and INIT or nil })
    elseif family == "service" and self.has_all_protocols then
      world:node(id, service_main, { id, self.script, size > 1 and INIT or nil })
    elseif family == "driver" then
      world:node(id, file, {
        "--id", id, "--data", "data", "--listen", "0.0.0.0:7000", "--cluster-listen", "0.0.0.0:7001",
        "--cluster-init", "n1=n1:7001,n2=n2:7001,n3=n3:7001", "--election-timeout", "1000",
      })
    end
  end
  self.client = world:node("client", function()
    require("lunode.loop").timer(86400, function() end)
  end)
  self:pause()
end

function M:start(member)
  self.world:restart(member.id)
end

function M:signal(member, name)
  if name == "KILL" then
    return self.world:kill(member.id)
  end
  self.world:get(member.id):signal(name)
end

function M:is_running(member)
  return self.world:get(member.id).state == "up"
end

function M:exit_code(member)
  return self.world:get(member.id).exit_code
end

function M:log(member)
  return self.world:get(member.id):output()
end

---Injects a fault of `world:fault` into a member.
function M:inject(member, kind, duration)
  return self.world:fault { kind = kind, nodes = { member.id }, duration = duration }
end

---Cuts the power of all members, and starts them again.
function M:cut_power()
  for _, member in ipairs(self) do
    self.world:crash(member.id)
  end
  for _, member in ipairs(self) do
    self:start(member)
  end
end

function M:require(name)
  return self.client:require(name)
end

function M:spawn(fn)
  self:require("lunode.loop").defer(function()
    self:require("lunode.task").spawn(fn)
  end)
end

function M:random(n)
  return self.stream:integer(1, n)
end

function M:now()
  return self.world.now
end

function M:pause(is_over)
  if is_over then
    return self.world:run_until(is_over, 60)
  end
  self.world:run(0.05)
end

return M
