-- The examples with a state machine keep a large state through a reload, a clean stop and a kill, as real processes.
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local redis = require "lunode.redis"
local rpc = require "lunode.rpc"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local dir, address, cluster, member

before_each(function()
  dir, address, cluster = tmp.dir(), "127.0.0.1:" .. ports.free(), "127.0.0.1:" .. ports.free()
end)

local function start()
  member = lunode.start {
    "run", dir .. "/node.lua", "--id", "n1", "--data", dir .. "/data", "--listen", address,
    "--cluster-listen", cluster, "--cluster-init", "n1=" .. cluster,
  }
end

local function survive(example, check)
  tmp.write(dir .. "/node.lua", example .. "-- edited\n")
  local code, _, err = lunode.run { "reload", dir .. "/data" }
  assert(code == 0, err)
  check()
  for _, signal in ipairs { "TERM", "KILL" } do
    member:kill(signal)
    member:wait(60)
    start()
    check()
  end
end

tier.full_only(it)("replicated_counter.lua keeps 600,000 counters", function()
  local example, peer = tmp.read "examples/replicated_counter.lua", rpc.peer(address, { timeout = 60 })
  local function call(...)
    local name, args = ..., { select(2, ...) }
    return wait.till(function() return (peer:call(name, args)) end, 60, "an answer")
  end
  -- So many calls would take too long, so the first script begins with the counters.
  local filled = example:gsub("local counters = {}", "%0 for i = 1, 600000 do counters['k' .. i] = i end")
  tmp.write(dir .. "/node.lua", filled)
  start()
  assert.equal(7, call("get", "k7"))
  wait.till(function() -- it may time out behind the snapshot of the initial state, and must not be repeated then
    local sum, err = peer:call("add", { "k7", 1 })
    return sum or not err.definite
  end, 60, "the addition")
  wait.till(function() return call("get", "k7") == 8 end, 60, "its result")
  survive(example, function()
    assert.same({ 8, 600000 }, { call("get", "k7"), call("get", "k600000") })
  end)
  peer:close()
end)

it("expiring_store.lua keeps 50,000 keys, and expires as many", function()
  local example = tmp.read "examples/expiring_store.lua"
  local function await(key, expected)
    wait.till(function()
      local client <close> = redis.connect(address, { timeout = 60 })
      local value, err = client:call("GET", key)
      return not err and (value or false) == expected
    end, 60, key)
  end
  tmp.write(dir .. "/node.lua", example)
  start()
  await("k1", false)
  local client <close> = redis.connect(address, { timeout = 60 })
  for first = 1, 50000, 1000 do
    local commands = {}
    for i = first, first + 999 do
      commands[#commands + 1] = { "SET", "k" .. i, "v" .. i }
      commands[#commands + 1] = { "PSETEX", "brief" .. i, "500", "x" }
    end
    assert.equal("OK", assert(client:pipeline(commands))[#commands])
  end
  survive(example, function()
    await("k1", "v1")
    await("k50000", "v50000")
    await("brief50000", false)
  end)
end)
