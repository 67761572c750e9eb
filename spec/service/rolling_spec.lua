-- Upgrades of a stopped service from release 0.1.0, whose entries have format 1. The full run builds that release and
-- 0.2.0, and upgrades under load.

local etcd = require "spec.support.etcd"
local kit = require "spec.service.kit"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local releases = require "spec.support.releases"
local service = require "lunode.service"
local task = require "lunode.task"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local function script(is_spread)
  return kit.script("sharded = " .. tostring(is_spread) .. [[, keys = { next = 1 }, timers = { tick = 0.5 },
    write = {
      next = function(ctx, key)
        local count = (ctx.store:get(key) or 0) + 1
        ctx.store:put(key, count)
        ctx.store:put(key .. "/short-lived/" .. count, true, 0.3)
        return { count, ctx:id() }
      end,
      tick = function() end,
      clock = function() return pcall(os.time) or nil, "operations have no clock" end,
    }]])
end

-- Calls until `load.is_over`: each call counts once, and gets a greater id.
local function count_up(load, key, call, pause)
  local count, id = 0, ""
  while not load.is_over do
    local result = assert(call(key, count + 1))
    assert(result[1] == count + 1, ("call %d of %s returned %d"):format(count + 1, key, result[1]))
    assert(result[2] > id, ("the id %s came after %s"):format(result[2], id))
    count, id = result[1], result[2]
    load[key] = count
    pause()
  end
end

-- Retries at the next member as an HTTP client would, and also repeats the request before, which has been answered.
local function with_keys(hosts)
  local at = 0
  local function post(key, n)
    while true do
      at = at % #hosts + 1
      local body, status = kit.http(hosts[at], "/next", { key }, { ["Idempotency-Key"] = key .. n })
      if status == 200 then
        assert(body[1] == n, ("the request with the key %s%d returned %d"):format(key, n, body[1]))
        return body
      end
      require("lunode.task").sleep(0.05)
    end
  end
  return function(key, n)
    post(key, math.max(n - 1, 1))
    return post(key, n)
  end
end

describe("a simulated upgrade from entries of format 1", function()
  local function log_call(cluster, idempotency_key)
    cluster:log_format_1(function(member)
      local id = require("lunode.service.state.requests").id_of("next", idempotency_key)
      return { "call", "next", id, member.driver.applied }, { "a" }
    end)
  end

  local function start(world, members)
    local cluster = kit.start(world, script(false), { is_released = true, members = members })
    cluster:log_format_1(function(member)
      return { "code" }, member.upgrades.own.packed
    end)
    return cluster
  end

  sim_it("executes each call once if the whole cluster is stopped", { seeds = 2, full = 30 }, function(world)
    local cluster = start(world, 3)
    for _, key in ipairs { "k1", "k2", "k2", "k3" } do
      log_call(cluster, key)
    end
    for _, name in ipairs(cluster.names) do
      world:crash(name)
    end
    for _, name in ipairs(cluster.names) do
      cluster:upgrade(name)
    end
    local leader, second, third = cluster:settle()
    local id = ""
    for n, name in ipairs { second, leader, third, second, leader } do
      local result = cluster:http(name, "/next", { "a" }, { ["Idempotency-Key"] = "k" .. n })
      assert.equal(n, result[1])
      assert.is_true(result[2] > id)
      id = result[2]
    end
    assert.is_true(cluster:call(leader, "clock"))
  end)

  sim_it("refuses a member that is not upgraded, and continues without it", { seeds = 1 }, function(world)
    local cluster = start(world, 3)
    log_call(cluster, "k")
    cluster:upgrade "n1"
    cluster:upgrade "n2"
    assert.equal(2, cluster:call(cluster:settle { "n1", "n2" }, "next", "a")[1])
    assert.matches("n3[^\n]* is refused: [^\n]*only consecutive releases can share a cluster", world:trace())
    cluster:upgrade "n3"
    cluster:settle()
    assert.equal(3, cluster:call("n3", "next", "a")[1])
  end)

  -- The released node passes on a request's id, and neither its idempotency key nor its user.
  sim_it("recognizes a key that comes again through a released group", { seeds = 1 }, function(world)
    local cluster = kit.start(world, script(true), { members = { g1 = 1, g2 = 1 } })
    cluster.groups:order("add-group", "g1")
    assert.equal(1, cluster:http(cluster:roles { "g1-1" }, "/next", { "a" }, { ["Idempotency-Key"] = "k" })[1])
    local answer
    cluster:inside("g2-1", function(member)
      local peer <close> = require("lunode.rpc").peer "g1-1:7000"
      answer = assert(require("lunode.service.client").ask(peer, member.groups.as, "service.pass", {
        "next", { "a" }, require("lunode.service.state.requests").id_of("next", "k"), member.machine.time, false, true,
      }))
    end)
    assert.equal(1, cluster:till("the answer", function()
      return answer
    end)[2][1])
  end)

  sim_it("remembers an idempotency key from before for a day", { seeds = 1 }, function(world)
    local cluster = start(world, 1)
    local function post()
      return cluster:http(cluster:settle(), "/next", { "a" }, { ["Idempotency-Key"] = "k" })[1]
    end
    log_call(cluster, "k")
    cluster:upgrade "n1"
    assert.equal(1, post())
    world:jump_clock("n1", 23 * 3600)
    world:run(2)
    assert.equal(1, post())
    world:jump_clock("n1", 2 * 3600)
    world:run(2)
    assert.equal(2, post())
  end)
end)

if not tier.is_full then
  return
end

local function describe_upgrade(release)
  local released = releases.build(release)
  if not released then
    return pending(("needs the commit %s, and this checkout has no such history"):format(release))
  end

  local function start_group(file, count, ...)
    local dir, nodes, founders = tmp.dir(), {}, {}
    for i = 1, count do
      founders[i] = ("n%d=127.0.0.1:%d"):format(i, ports.free())
    end
    for i = 1, count do
      local node = { address = "127.0.0.1:" .. ports.free(), http = "127.0.0.1:" .. ports.free() }
      node.dir = dir .. "/" .. i
      node.words = {
        released, "run", file, "--data", node.dir, "--listen", node.address, "--http-listen", node.http,
        "--id", "n" .. i, "--cluster-listen", founders[i]:match "=(.*)", "--cluster-init", table.concat(founders, ","),
        ...,
      }
      nodes[i], node.process = node, process.start(node.words)
    end
    return nodes
  end

  local function order(node, ...)
    local code, out, err = lunode.run { "cluster", seconds = 60, env = { LUNODE_NODE = node.address }, ... }
    assert.equal(0, code, out .. err)
  end

  local function upgrade_under_load(nodes, signal, afterwards)
    local load, tasks, addresses, hosts = { a = 0, b = 0, c = 0, d = 0 }, {}, {}, {}
    for i, node in ipairs(nodes) do
      addresses[i], hosts[i] = node.address, node.http
    end
    local client <close> = service.connect(addresses, { timeout = 60 })
    for key in ("abcd"):gmatch "." do
      tasks[key] = task.spawn(count_up, load, key, key >= "c" and with_keys(hosts) or function()
        return client:next(key)
      end, function()
        task.sleep(0.005)
      end)
    end
    local function advance()
      require("lunode.test.body").extend()
      for key in ("abcd"):gmatch "." do
        local before = load[key]
        wait.till(function()
          return load[key] > before + 10
        end, 60, "progress of " .. key)
      end
    end
    advance()
    for _, node in ipairs(nodes) do
      node.process:kill(signal)
      node.process:wait(30)
    end
    for _, node in ipairs(nodes) do
      node.words[1] = lunode.bin
      node.process = process.start(node.words)
    end
    order(nodes[1], "wait")
    wait.till(function()
      return client:clock()
    end, 60, "the switch to format 2")
    afterwards()
    advance()
    load.is_over = true
    for _, one in pairs(tasks) do
      one:join()
    end
    for _, node in ipairs(nodes) do
      order(node, "verify")
    end
  end

  for position, signal in pairs { [1] = "KILL", [3] = "TERM" } do
    it("executes each call once, with the leader " .. (position == 1 and "first" or "last"), function()
      local nodes = start_group(script(false), 3)
      order(nodes[1], "wait")
      for i, node in ipairs(nodes) do
        if select(2, process.run { released, "attach", node.dir, "-e", "status().role" }):find "leader" then
          nodes[i], nodes[position] = nodes[position], node
          break
        end
      end
      upgrade_under_load(nodes, signal, function() end)
    end)
  end

  it("executes each call once in a sharded service", function()
    local file, topology = script(true), etcd.start().endpoints[1]
    local nodes = start_group(file, 3, "--topology", topology, "--group", "g1")
    nodes[4] = start_group(file, 1, "--topology", topology, "--group", "g2")[1]
    order(nodes[1], "wait")
    order(nodes[1], "add-group", "g1", "--yes")
    order(nodes[1], "add-group", "g2", "--yes")
    upgrade_under_load(nodes, "TERM", function()
      order(nodes[1], "remove-group", "g2", "--yes")
    end)
  end)
end

for _, release in ipairs { "a52a55f", "42858d0a" } do
  describe("an upgrade of a stopped cluster from " .. release, function()
    describe_upgrade(release)
  end)
end
