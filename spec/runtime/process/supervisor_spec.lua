-- What a node or a plain script tells systemd, which starts it as a unit of Type=notify.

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

-- Each message has its own sender, whose buffer is therefore not the limit.
local FILLER = [[
import socket, sys
try:
    for _ in range(100000):
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK).sendto(b"other", sys.argv[1])
except BlockingIOError:
    pass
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

  describe("a plain script", function()
    local function start(text)
      local file = tmp.write(tmp.dir() .. "/s.lua", 'local loop = require "lunode.loop"\n' .. text)
      return lunode.start { "run", file, env = { NOTIFY_SOCKET = socket } }
    end

    local RAISE = 'os.execute("kill -HUP " .. loop.process().pid)\n'

    it("survives a reload, and still ends at SIGTERM", function()
      local script = start 'loop.signal("USR1", print) loop.timer(600, print)'
      told "READY=1\n"
      script:kill "HUP"
      wait.till(function() return script:stderr():find "warn SIGHUP: a plain script is not read again" end)
      script:kill "TERM"
      assert.equal(143, script:wait())
    end)

    it("finds only its own handles", function()
      local script = start 'loop.signal("HUP", print) print(#loop.handles())'
      assert.equal(0, script:wait())
      assert.equal("1\n", script:stdout())
    end)

    it("survives a reload in its main chunk", function()
      local script = start(RAISE .. 'loop.timer(0, function() end)')
      assert.equal(0, script:wait())
      assert.matches("not read again", script:stderr())
    end)

    it("keeps the reload to itself if it has a handler", function()
      local script = start([[local timer = loop.timer(600, print)
        loop.signal("HUP", function() timer:close() end)]] .. RAISE)
      assert.same({ 0, "" }, { script:wait(), script:stderr() })
    end)

    it("that returns a node leaves the reload to that", function()
      local dir = tmp.dir()
      local node = tmp.write(dir .. "/n.lua",
        'return require("lunode.node").define { name = "n", start = function() end }')
      local file = tmp.write(dir .. "/s.lua", ("return dofile %q"):format(node))
      local script = lunode.start { "run", file, "--data", dir .. "/data", env = { NOTIFY_SOCKET = socket } }
      told "READY=1\n"
      script:kill "HUP"
      told "READY=1\nRELOADING=1 MONOTONIC_USEC=N\nREADY=1\n"
      assert.not_matches("plain script", script:stderr())
    end)
  end)

  describe("whose queue is full", function()
    before_each(function()
      manager:kill "STOP"
      process.run { "python3", "-c", FILLER, socket }
    end)

    local function told_after_resuming(text)
      manager:kill "CONT"
      wait.till(function()
        return manager:stdout():gsub("other\n", ""):gsub("%d%d%d+", "N") == text
      end, 10, ("the manager to be told %q"):format(text))
    end

    it("a node serves, and sends its messages later, in order", function()
      local node = lunode.kv { env = { NOTIFY_SOCKET = socket } }
      node.process:kill "HUP"
      wait.till(function() return node.process:stderr():find "SIGHUP" end, 10, "the reload")
      told_after_resuming "READY=1\nRELOADING=1 MONOTONIC_USEC=N\nREADY=1\n"
    end)

    it("a script sends READY later", function()
      local text = 'require("lunode.loop").timer(0.2, function() print "runs" end, 600)'
      local script = lunode.start { "run", "-", stdin = text, env = { NOTIFY_SOCKET = socket } }
      wait.till(function() return script:stdout() ~= "" end, 10, "the script")
      told_after_resuming "READY=1\n"
    end)

    it("a script still ends when nothing is active", function()
      assert.same({ 0, "", "" }, { lunode.run { "run", "-", stdin = "", env = { NOTIFY_SOCKET = socket } } })
    end)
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
