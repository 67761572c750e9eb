-- `proxy_protocol` on the listeners of services and custom nodes, through a reload.

local service = require "lunode.service"
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local SCRIPTS = {
  ["self:listen"] = [[
    return require("lunode.node").define { name = "app", start = function(self)
      self:listen { proxy_protocol = %s, decoder = "line", on_message = function(conn) return (conn:peer()) end }
    end }]],
  ["a service's protocol"] = [[
    return require("lunode.service").define { name = "app", settings = { port = 7100 }, protocol = {
      port = "port", proxy_protocol = %s, decoder = "line",
      request = function(client) return client.address:match "^[^:]*" end,
    } }]],
}

-- The main chunk of the proxy, which keeps one connection.
local function proxy(port, replies)
  local task = require "lunode.task"
  task.spawn(function()
    local stream <close> = assert(task.connect("n1", port))
    stream:write "PROXY TCP4 192.0.2.1 192.0.2.2 50000 443\r\n"
    repeat
      stream:write "who\n"
      local reply = stream:read_line()
      replies(reply or "closed")
      task.sleep(0.5)
    until not reply
  end)
end

local function start_custom(world, path)
  local cluster = world:cluster(path, 1)
  return function(new) return cluster:reload(new) end
end

local function start_service(world, path)
  local _, files = service.simulate(world, path, 1)
  return function(new)
    files.n1 = assert(tmp.read(new))
    return world:fault { kind = "reload", nodes = { "n1" } }
  end
end

for name, script in pairs(SCRIPTS) do
  it(name .. " has the client's address, also after a reload", function()
    local function file(option)
      return tmp.write(tmp.dir() .. "/app.lua", script:format(option))
    end
    local world, seen, is_custom = sim.new(), {}, name == "self:listen"
    local reload = (is_custom and start_custom or start_service)(world, file '{ "127.0.0.0/8" }')
    world:run(3)
    world:node("proxy", proxy, { is_custom and 7000 or 7100, function(reply) seen[reply] = world.now end })
    world:run(1)
    assert(reload(file '{ "127.0.0.0/8" } --[[ changed ]]'))
    world:run(3)
    assert.near(world.now, seen["192.0.2.1"], 0.6)
    local _, err = reload(file '{ "10.0.0.0/8" }')
    world:run(5)
    if is_custom then
      assert.matches("proxy_protocol.*requires a restart", err)
    else
      assert.is_truthy(seen.closed)
    end
  end)
end
