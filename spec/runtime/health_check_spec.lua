-- A load balancer's TCP check, which connects and then closes or resets at once, on every port of every kind of node.

local certificate = require "spec.support.certificate"
local http = require "lunode.http"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local function check(words, listeners)
  local numbers = {}
  table.move({ "--data", tmp.dir() .. "/data", "--id", "n1" }, 1, 4, #words + 1, words)
  for i, option in ipairs { "--http", "--cluster-listen", "--listen", table.unpack(listeners) } do
    numbers[i] = ports.free()
    words[#words + 1] = option .. (option:find "port$" and "=" or "=127.0.0.1:") .. numbers[i]
  end
  words[#words + 1] = "--cluster-init=n1=127.0.0.1:" .. numbers[2]
  local node = process.start(words)
  local function await_ready()
    wait.till(function()
      assert(node:is_alive(), node:stderr())
      return (http.get(("http://127.0.0.1:%d/readyz"):format(numbers[1])) or {}).status == 200
    end, 60)
  end
  await_ready()
  local before = #node:stderr()
  node:kill "STOP" -- so that each connection has ended before it is accepted
  for _, number in ipairs(numbers) do
    assert(task.connect("127.0.0.1", number)).conn:reset()
    assert(task.connect("127.0.0.1", number)):abort()
  end
  wait.turns(2)
  node:kill "CONT"
  await_ready()
  node:kill "TERM"
  assert.equal(0, node:wait(60))
  local log = node:stderr():sub(before + 1)
  assert.is_nil(log:find "Z error" or log:find "Z warn" or log:find "traceback", log)
end

describe("a TCP health check logs no error or warning", function()
  local SERVICE = { "--redis-listen", "--http-listen" }

  it("at a service", function()
    check({ lunode.bin, "run", "spec/service/mailbox.lua" }, SERVICE)
  end)

  it("at a key-value node", function()
    check({ lunode.bin, "kv" }, {})
  end)

  it("with TLS", function()
    local path = certificate.make "node"
    local secret = tmp.write(tmp.dir() .. "/secret", ("s"):rep(32))
    local tls = {
      "--tls-cluster=yes", "--tls-cert-file", path, "--tls-ca-cert-file", path, "--cluster-secret-file", secret,
    }
    check({ lunode.bin, "run", "spec/service/mailbox.lua", table.unpack(tls) }, SERVICE)
    check({ lunode.bin, "kv", table.unpack(tls) }, { "--tls-port" })
  end)
end)
