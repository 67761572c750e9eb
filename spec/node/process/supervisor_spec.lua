-- What a node tells systemd, which starts it as a unit of Type=notify.

local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local LISTENER = [[
import socket, sys
messages = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
messages.bind(sys.argv[1])
while True:
    print(messages.recv(1000).decode().replace("\n", " "), flush=True)
]]

describe("under systemd", function()
  local socket, manager

  before_each(function()
    socket = tmp.dir() .. "/notify"
    manager = process.start { "python3", "-c", LISTENER, socket }
    wait.till(function()
      return process.run { "test", "-S", socket } == 0
    end, 10, "the listener")
  end)

  local function told(text)
    wait.till(function()
      return manager:stdout():gsub("%d%d%d+", "N") == text
    end, 10, ("the manager to be told %q"):format(text))
  end

  it("a node tells when it serves, reads its files again and ends", function()
    local node = lunode.kv { env = { NOTIFY_SOCKET = socket } }
    told "READY=1\n"
    assert.equal("PONG", node:client():call("PING").ok)
    node.process:kill "HUP"
    told "READY=1\nRELOADING=1 MONOTONIC_USEC=N\nREADY=1\n"
    assert.equal("PONG", node:client():call("PING").ok)
    assert.equal(0, node:stop())
    told "READY=1\nRELOADING=1 MONOTONIC_USEC=N\nREADY=1\nSTOPPING=1\n"
  end)

  it("a script does once its main chunk has run", function()
    local script = tmp.write(tmp.dir() .. "/s.lua", 'print "here"')
    assert.same({ 0, "here\n", "" }, { lunode.run { "run", script, env = { NOTIFY_SOCKET = socket } } })
    told "READY=1\n"
  end)

  it("a node serves though nobody listens there, and says so", function()
    local node = lunode.kv { env = { NOTIFY_SOCKET = socket .. "/no" } }
    assert.equal("PONG", node:client():call("PING").ok)
    assert.is_truthy(node.process:stderr():find("cannot send READY=1 to the service manager: ", 1, true))
    node.process:kill "HUP"
    wait.till(function()
      return node.process:stderr():find("SIGHUP: the configuration was read again", 1, true)
    end, 10, "the reload")
    assert.equal("PONG", node:client():call("PING").ok)
    node:stop()
  end)
end)
