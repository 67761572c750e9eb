-- A UDP socket on the wildcard address of a machine with several addresses. All of 127.0.0.0/8 is local.

local barrier = require "lunode.barrier"
local task = require "lunode.task"
local udp = require "lunode.udp"

describe("a UDP reply leaves from the address that the client has used", function()
  local function sources(on_message, hosts)
    local arrived = task.channel(#hosts)
    local server <close> = assert(udp.bind("0.0.0.0", 0, { on_message = on_message }))
    local client <close> = assert(udp.bind("127.0.0.1", 0, {
      on_message = function(_, _, host) arrived:try_send(host) end,
    }))
    for _, host in ipairs(hosts) do
      assert(client:send("ping", host, (select(2, server:sock()))))
    end
    local seen = {}
    for i = 1, #hosts do
      seen[i] = arrived:receive()
    end
    return seen
  end

  local HOSTS = { "127.0.0.2", "127.0.0.3", "127.0.0.1" }

  it("if it is sent at once", function()
    assert.same(HOSTS, sources(function(socket, ...) socket:send(...) end, HOSTS))
  end)

  it("if it is held until a commit", function()
    assert.same(HOSTS, sources(function(socket, ...)
      local mark = barrier.hold()
      socket:send(...)
      barrier.after_iteration(function() barrier.release(mark) end)
    end, HOSTS))
  end)

  it("if a task sends it later", function()
    local hosts = { "127.0.0.2" }
    assert.same(hosts, sources(function(socket, ...) task.spawn(socket.send, socket, ...) end, hosts))
  end)
end)
