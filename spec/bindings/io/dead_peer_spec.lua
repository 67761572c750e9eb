-- A peer whose machine has gone says nothing at all: user_timeout notices. On a network that can be cut.

local cleanup = require "lunode.test.cleanup"
local loop = require "lunode.loop"
local lunode = require "spec.support.lunode"
local networks = require "spec.support.networks"
local tcp_client = require "lunode.tcp_client"
local wait = require "lunode.test.wait"

local missing = networks.missing()

describe("user_timeout", function()
  -- An echo on another machine, and a connection to it; what closes it comes to be in `closed`.
  local function connect(closed)
    local net = networks.new(1)
    local server = lunode.start {
      "run", "examples/echo_server.lua", net:host "n1" .. ":7000", wrapper = net:wrapper "n1",
    }
    wait.till(function()
      return server:stdout():find "listening"
    end)
    local got = 0
    local conn = tcp_client.connect(net:host "n1", 7000, {
      user_timeout = 0.5,
      on_read = function(_, data)
        got = got + #data
      end,
      on_close = function(_, _, code)
        closed.code = code or "in good order"
      end,
    })
    cleanup.add(function()
      conn:abort()
    end)
    conn:write "hello"
    wait.till(function()
      return got == 5
    end)
    return conn, net
  end

  it("ends a connection whose peer answers no more, and no idle one", function()
    if missing then
      return pending(missing)
    end
    local closed = {}
    local conn, net = connect(closed)
    net:cut("n254", "n1")
    loop.timer(1, function()
      closed.idle = conn:is_open()
      conn:write "are you there?"
    end)
    wait.till(function()
      return closed.code
    end, 10)
    assert.same({ idle = true, code = "ETIMEDOUT" }, closed)
  end)
end)
