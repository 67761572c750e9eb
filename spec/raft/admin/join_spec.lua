-- Servers that ask to be added to a cluster, while it serves, and while things fail.

local kit = require "spec.raft.kit"

local SECRET = "correct horse battery staple"

local function wait_for_voters(world, cluster, names)
  local voters = table.concat(names, " ")
  assert(world:run_until(function()
    for _, name in ipairs(names) do
      local node = cluster:is_up(name)
      if not node or table.concat(node.core.config.voters, " ") ~= voters then
        return false
      end
    end
    return true
  end, 60), "they are not all voters")
end

local function follower(cluster)
  local leader = cluster:leader()
  for _, name in ipairs(cluster.names) do
    if name ~= leader then
      return name
    end
  end
end

describe("a server that asks to be added", function()
  sim_it("is a voter in the end, whomever it asks, and has what the others have", { seeds = 1 }, function(world)
    local cluster = kit.cluster(world, 3, { secret = SECRET })
    cluster:write("k", "v")
    for _, who in ipairs { cluster:leader(), follower(cluster) } do
      local name = "n" .. #cluster.names + 1
      cluster:member(name, nil, { secret = SECRET, join = who .. ":7001" })
      cluster.names[#cluster.names + 1] = name
      wait_for_voters(world, cluster, cluster.names)
    end
    cluster:write("k", "w")
    cluster:agree(cluster.names)
    assert.equal("w", cluster.state.n5.get "k")
    assert.equal(cluster.state.n1.node.storage.group, cluster.state.n5.node.storage.group)
  end)

  sim_it("makes a cluster of one a cluster of three", { seeds = 1, full = 50 }, function(world)
    local cluster = kit.cluster(world, 1)
    cluster:write("k", "v")
    for _, name in ipairs { "n2", "n3" } do
      cluster:member(name, nil, { join = "n1:7001" })
    end
    cluster.names = { "n1", "n2", "n3" }
    wait_for_voters(world, cluster, cluster.names)
    world:kill "n1"
    cluster:write("k", "w")
  end)

  sim_it("gets there although its power fails again and again, as does the leader's", { seeds = 3 }, function(world)
    local cluster = kit.cluster(world, 3)
    cluster:write("k", "v")
    cluster:member("n4", nil, { join = "n2:7001" })
    for i = 1, 6 do
      world:run(0.4)
      world:crash(i % 2 == 0 and cluster:leader() or "n4")
      world:run(0.3)
      for _, name in ipairs { "n1", "n2", "n3", "n4" } do
        if world:get(name).state ~= "up" then
          world:restart(name)
        end
      end
    end
    cluster.names[4] = "n4"
    wait_for_voters(world, cluster, cluster.names)
    cluster:write("k", "w")
    cluster:agree(cluster.names)
  end)

  sim_it("stays what others make of it later: it does not ask again", { seeds = 1, full = 30 }, function(world)
    local cluster = kit.cluster(world, 3)
    cluster:member("n4", nil, { join = "n1:7001" })
    wait_for_voters(world, cluster, { "n1", "n2", "n3", "n4" })
    world:run(2)
    local leader, outcome = cluster:leader(), nil
    cluster.state[leader].node:change({ kind = "demote", id = "n4" }, function(ok, err)
      outcome = ok or err
    end)
    assert(world:run_until(function()
      return outcome
    end, 10))
    assert.is_true(outcome)
    world:kill "n4"
    world:restart "n4"
    world:run(10)
    assert.is_false(cluster.state[leader].node.core.config.members.n4.voter)
  end)

  sim_it("is told, in one line, that its id is taken", { seeds = 1, full = 30 }, function(world)
    local cluster = kit.cluster(world, 3)
    cluster:leader()
    local other = cluster:member("stranger", nil, { id = "n2", join = "n1:7001" })
    other.address = "stranger:7001"
    world:run(20)
    assert.equal(1, kit.logged(other, "the member with that id is connected"), table.concat(other.log, "\n"))
    assert.is_true(kit.logged(cluster.state.n1, "n2 has a different disk than before") >= 1)
    cluster:write("k", "v")
  end)

  sim_it("is refused without the secret, in one line", { seeds = 1, full = 30 }, function(world)
    local cluster = kit.cluster(world, 3, { secret = SECRET })
    cluster:leader()
    local other = cluster:member("n4", nil, { join = "n1:7001", secret = "another secret, not that" })
    world:run(20)
    assert.equal(1, kit.logged(other, "does not know the secret of this cluster"), table.concat(other.log, "\n"))
    assert.equal(1, kit.logged(cluster.state.n1, "does not know the secret of this cluster"))
    assert.same({ "n1", "n2", "n3" }, cluster.state.n1.node.core.config.ids)
  end)

  sim_it("asks every address of a name but its own, beside other joiners", { seeds = 1, full = 30 }, function(world)
    local cluster = kit.cluster(world, 1)
    cluster:leader()
    for _, name in ipairs { "n2", "n3" } do
      cluster:member(name, nil, { join = "all.test:7001" })
    end
    world.net:name("all.test", { "n2", "n3" })
    world:run(3)
    world.net:name("all.test", { "n2", "n3", "n1" })
    wait_for_voters(world, cluster, { "n1", "n2", "n3" })
    assert.equal(0, kit.logged(cluster.state.n2, "the same as this member"))
  end)

  sim_it("takes a list, and is not delayed by a silent server in it", { seeds = 1, full = 30 }, function(world)
    local cluster = kit.cluster(world, 1)
    cluster:leader()
    world:crash(world:node "gone")
    local began = world.now
    cluster:member("n2", nil, { join = "gone:7001,missing.test:7001,n2:7001,n1:7001" })
    wait_for_voters(world, cluster, { "n1", "n2" })
    assert.is_true(world.now - began < 4)
  end)

  local function start_between_clusters(world, latency)
    local cluster = kit.cluster(world, 1)
    cluster:member("other", { other = "other:7001" })
    cluster.digests = setmetatable({}, { __newindex = function() end }) -- the two logs differ
    world:run(5)
    local joiner = cluster:member("n2", nil, { join = "all.test:7001" })
    world.net:between("n2", "other", { latency = latency })
    world.net:name("all.test", { "n1", "other" })
    world:run(10)
    assert.equal(1, kit.logged(joiner, "belong to several clusters"), table.concat(joiner.log, "\n"))
    assert.same({ "other" }, cluster.state.other.node.core.config.ids)
    return cluster
  end

  sim_it("joins neither of two clusters, until its name has only one", { seeds = 1, full = 30 }, function(world)
    local cluster = start_between_clusters(world, 0.05)
    assert.same({ "n1" }, cluster.state.n1.node.core.config.ids)
    world.net:name("all.test", { "n1" })
    wait_for_voters(world, cluster, { "n1", "n2" })
  end)

  sim_it("logs a second cluster that answers too late", { seeds = 1 }, function(world)
    wait_for_voters(world, start_between_clusters(world, 0.4), { "n1", "n2" })
  end)

  sim_it("waits for a resolver that has to ask its second name server", { seeds = 1 }, function(world)
    local cluster = kit.cluster(world, 1)
    cluster:leader()
    world.net.lookup_time = 5.1
    local joiner = cluster:member("n2", nil, { join = "n1:7001" })
    world:run(8)
    assert.equal(0, kit.logged(joiner, "lookup timeout"), table.concat(joiner.log, "\n"))
    world.net.lookup_time = 0.001
    wait_for_voters(world, cluster, { "n1", "n2" })
  end)

  sim_it("founds no cluster if it finds nobody, or only itself", { seeds = 1 }, function(world)
    local cluster = kit.cluster(world, 1)
    local joiner = cluster:member("n2", nil, { join = "all.test:7001" })
    world:run(10)
    world.net:name("all.test", { "n2" })
    world:run(10)
    assert.equal(1, kit.logged(joiner, "cannot contact the member at all.test:7001: name not found"))
    assert.equal(1, kit.logged(joiner, "has only this member's own address"))
    assert.same({}, joiner.node.core.config.ids)
  end)

  sim_it("waits for a cluster that is not there yet", { seeds = 1, full = 30 }, function(world)
    local cluster = kit.cluster(world, 1)
    world:kill "n1"
    cluster:member("n2", nil, { join = "n1:7001" })
    world:run(20)
    world:restart "n1"
    wait_for_voters(world, cluster, { "n1", "n2" })
  end)
end)

describe("a member that restarts at another address", function()
  local function move(world, cluster, name, port, address)
    cluster.state[name].port, cluster.state[name].address = port, address
    world:kill(name)
    world:restart(name)
  end

  local function await_address(world, cluster, name, address)
    assert(world:run_until(function()
      for _, other in ipairs(cluster.names) do
        local node = cluster:is_up(other)
        if not (node and node.core and node.core:applied_config().members[name].address == address) then
          return false
        end
      end
      return true
    end, 60), "the address was not recorded")
  end

  for size = 1, 3 do
    sim_it(("has it recorded, in a cluster of %d"):format(size), { seeds = 1, full = 30 }, function(world)
      local cluster = kit.cluster(world, size, { secret = SECRET })
      cluster:write("k", "v")
      for _, name in ipairs(cluster.names) do
        move(world, cluster, name, ":7100")
        await_address(world, cluster, name, name .. ":7100")
      end
      for _, name in ipairs(cluster.names) do
        world:crash(name)
        world:restart(name)
      end
      cluster:write("k", "w")
      cluster:agree(cluster.names)
    end)
  end

  sim_it("is refused another member's address, and recovers from a wrong one", { seeds = 1, full = 30 }, function(world)
    local cluster = kit.cluster(world, 3)
    cluster:write("k", "v")
    move(world, cluster, "n3", ":7100", "n2:7001")
    assert(world:run_until(function()
      return table.concat(cluster.state.n3.log, "\n"):find "new address: n2:7001 is the address of n2"
    end, 60))
    move(world, cluster, "n3", ":7100", "n3:7999")
    world:run(5)
    assert.equal("n3:7001", cluster.state.n1.node.core.config.members.n3.address)
    assert.matches("cannot reach n3 at n3:7999", table.concat(cluster.state.n3.log, "\n"))
    move(world, cluster, "n3", ":7100")
    await_address(world, cluster, "n3", "n3:7100")
    cluster:write("k", "w")
    cluster:agree(cluster.names)
  end)
end)
