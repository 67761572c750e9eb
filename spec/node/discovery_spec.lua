-- `peers:discover` as a script and its spec see it. discovery_commands_spec.lua has readiness, deploys and the status.

local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local function script(body)
  return tmp.write(tmp.dir() .. "/node.lua", ([[
return require("lunode.node").define { name = "test", start = function(self)
  local events = self.state.events or {}
  self.state.events = events
  self.peers:listen {
    on_connect = function(id) events[#events + 1] = "connect " .. id end,
    on_close = function(id) events[#events + 1] = "close " .. id end,
    on_members = function(ids, previous)
      events[#events + 1] = table.concat(previous, ",") .. " to " .. table.concat(ids, ",")
    end,
  }
  require("lunode.loop").signal("USR1", function()
    require("lunode.task").spawn(self.state.job)
  end)
  %s
end }]]):format(body))
end

local BY_NAME = 'self.peers:discover("shop", { "shop.test:7001" })'

local function start(count, body, answer)
  local world = sim.new()
  local cluster = world:cluster(script(body or BY_NAME), count)
  world.net:name("shop.test", answer or cluster.ids)
  return world, cluster
end

local function agree(cluster, ids)
  local sorted = table.move(ids, 1, #ids, 1, {})
  table.sort(sorted)
  for _, id in ipairs(ids) do
    local member = cluster:get(id)
    if not member or table.concat(member.members, " ") ~= table.concat(sorted, " ") then
      return false, ("%s has %s"):format(id, member and table.concat(member.members, " "))
    end
  end
  return true
end

local function meet(world, cluster, ids, seconds)
  world:eventually("they meet", function() return agree(cluster, ids or cluster.ids) end, seconds or 5)
end

-- Runs `fn(self)` in a task of a member, and returns what pcall does.
local function run(world, cluster, id, fn)
  local result
  cluster:get(id).state.job = function() result = table.pack(pcall(fn, cluster:get(id))) end
  world:get(id):signal "USR1"
  assert(world:run_until(function() return result end, 10))
  return table.unpack(result, 1, result.n)
end

-- Runs the world, and counts the connections of n1 to ports without a listener.
local function count_attempts(world, seconds)
  local records, count = world.log:subscribe(), 0
  world:run(seconds)
  for _, record in ipairs(records) do
    if record.kind == "refused" and record.node == "n1" then
      count = count + 1
    end
  end
  world.log:unsubscribe(records)
  return count
end

describe("discovered members", function()
  it("meet through one seed within five seconds, fifty of them", function()
    local world = sim.new { trace = 0 }
    local cluster = world:cluster(script 'self.peers:discover("shop", { "n1:7001" })', 50)
    repeat
      world:run(0.1)
    until agree(cluster, cluster.ids) or world.now >= 5
    assert(agree(cluster, cluster.ids))
  end)

  it("come and go, and the script hears of each connection before the new list", function()
    local world, cluster = start(3)
    meet(world, cluster)
    world:run(1)
    local events = cluster:get("n1").state.events
    assert.same({ 3, "n1 to n1,n2,n3" }, { #events, events[3] })
    assert.equal("n4", cluster:add()) -- the name does not have it
    meet(world, cluster)
    world:run(1)
    cluster:remove "n2"
    meet(world, cluster, { "n1", "n3", "n4" })
    world:run(1)
    assert.same({ "connect n4", "n1,n2,n3 to n1,n2,n3,n4", "close n2", "n1,n2,n3,n4 to n1,n3,n4" },
      { table.unpack(events, 4) })
    assert.equal("ENOTCONN", select(3, run(world, cluster, "n1", function(self)
      return self.peers:call("n2", "any")
    end)).code)
  end)

  it("stay if the answer is partial, empty or late, and heal a partition without it", function()
    local world, cluster = start(4)
    meet(world, cluster)
    world:run(1)
    local before = #cluster:get("n1").state.events
    world.net:name("shop.test", { "n1" })
    world:run(8)
    world.net:name("shop.test", {})
    world:run(8)
    world:fault { kind = "dns_outage", nodes = cluster.ids }
    world:run(12)
    assert.equal(before, #cluster:get("n1").state.events)
    local partition = world:partition { { "n1", "n2" }, { "n3", "n4" } }
    world:run(60)
    assert(agree(cluster, { "n3", "n4" }))
    partition:stop()
    meet(world, cluster, nil, 15)
  end)

  it("meet through a name that was set before they existed", function()
    local world = sim.new()
    world.net:name("shop.test", { "n2" })
    meet(world, world:cluster(script(BY_NAME), 2))
  end)

  it("merge two groups that had different answers", function()
    local world, cluster = start(4, nil, { "n1" })
    world.net:name("shop.test", { "n3" }, { "n3", "n4" })
    world:run(5)
    assert(agree(cluster, { "n1", "n2" }))
    assert(agree(cluster, { "n3", "n4" }))
    world.net:name("shop.test", { "n1" }, { "n4" })
    meet(world, cluster, nil, 7)
  end)

  it("introduce two members again that could not connect for a long time", function()
    local world, cluster = start(3, nil, { "n1" })
    local partition = world:partition { { "n2" }, { "n3" } }
    world:run(700)
    partition:stop()
    meet(world, cluster, nil, 15)
  end)

  it("take new seeds at any time, and at a reload that succeeds", function()
    local world, cluster = start(3, 'self.peers:discover("shop", {})')
    world:run(1)
    assert.is_nil(cluster:reload(script 'self.peers:discover("shop", { "n1:7001" }) error "no"'))
    world:run(3)
    assert(agree(cluster, { "n1" }))
    assert(run(world, cluster, "n2", function(self) self.peers:discover("shop", "gone:7001,n1:7001") end))
    meet(world, cluster, { "n1", "n2" })
    assert(cluster:reload(script(BY_NAME)))
    assert(agree(cluster, { "n1", "n2" }))
    meet(world, cluster)
  end)

  it("keep apart from a cluster with another name, and say so once", function()
    local world, cluster = start(4, 'self.peers:discover(self.id < "n3" and "live" or "test", { "shop.test:7001" })')
    world:run(40)
    assert(agree(cluster, { "n1", "n2" }))
    assert(agree(cluster, { "n3", "n4" }))
    local log = world:get("n1"):output()
    assert.matches("one member discovers the cluster 'test', and the other 'live'.*and 1 more", log)
    assert.equal(1, select(2, log:gsub("peers: the seed", "")))
  end)

  it("forget a member that has left", function()
    local world, cluster = start(3, nil, { "n1" })
    meet(world, cluster)
    cluster:remove "n3"
    world:run(100)
    assert.near(3, count_attempts(world, 33), 1)
    world:run(490)
    assert.equal(0, count_attempts(world, 30))
  end)

  it("try at most 16 addresses a second, and all of them in the end", function()
    local world, cluster = start(2, [[
      local seeds = { "n2:7001" }
      for port = 1, 100 do seeds[#seeds + 1] = "n2:" .. port end
      self.peers:discover("shop", self.id == "n1" and seeds or {})]])
    assert.equal(3 * 16, count_attempts(world, 2.5))
    meet(world, cluster)
  end)
end)

describe("peers:discover", function()
  it("needs a count for a quorum", function()
    local world, cluster = start(2, BY_NAME .. " self.peers:serve { id = function() return self.id end }")
    meet(world, cluster)
    local function quorum(count)
      return run(world, cluster, "n1", function(self) return self.peers:quorum("id", {}, { count = count }) end)
    end
    assert.matches("discovered members have no majority", (select(2, quorum(nil))))
    assert.equal(2, #select(2, quorum(2)))
    assert.equal("ENOQUORUM", select(3, quorum(3)).code)
  end)

  it("refuses mistakes with the reason", function()
    local replicate = "self:replicate { state = {}, apply = function() end }"
    for body, reason in pairs {
      [BY_NAME .. replicate] = "cannot call both peers:discover and self:replicate",
      [replicate .. BY_NAME] = "cannot call both peers:discover and self:replicate",
      ['self.peers:discover { "n1:7001" }'] = "the cluster's name must be a string",
      ['self.peers:discover("shop")'] = "the seeds must be a list",
      ['self.peers:discover("shop", "n1:7001, n2:0")'] = "the seed n2:0 needs the port",
      ['self.peers:discover("shop", { n1 = "n1:7001" })'] = "must be a list, but have the key n1",
      ['self.peers:discover("shop", { "n1" })'] = 'peers:discover: an address must be "HOST:PORT"',
      [BY_NAME .. 'self.peers:discover("other", {})'] = "must name the same cluster",
    } do
      assert.error_matches(function() start(1, body):run(1) end, reason)
    end
  end)

  it("cannot be added, removed or given another name by a reload", function()
    for _, case in ipairs { { "", BY_NAME }, { BY_NAME, "" }, { BY_NAME, 'self.peers:discover("other", {})' } } do
      local world, cluster = start(2, case[1])
      meet(world, cluster)
      assert.matches("requires a restart", (select(2, cluster:reload(script(case[2])))))
      assert(agree(cluster, cluster.ids))
    end
  end)

  it("fails a spec in which no member finds another", function()
    local function finish(world)
      world:run(3)
      require("lunode.sim.events").run(world.listeners.last)
    end
    assert.matches("no member has discovered another one: the seed shop.test:7001: name not found",
      (select(2, pcall(finish, (start(3, nil, {}))))))
    finish((start(1, nil, {})))
    finish((start(3)))
  end)
end)
