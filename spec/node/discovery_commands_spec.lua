-- Discovered members as simulated `lunode` processes: readiness, deploys, the status and the options.

local hosts = require "spec.workloads.discovery.hosts"
local sim = require "lunode.sim"

local ALL = { "a", "b", "c" }

local function start(names, options)
  local world = sim.new()
  local cluster = hosts.new(world)
  for _, host in ipairs(names) do
    cluster:start(host, options)
  end
  world.net:name(hosts.NAME, names)
  return world, cluster
end

local function first_ready_state(cluster, host)
  for _ = 1, 2000 do
    local state = cluster:state(host)
    if state.is_ready then
      return state
    end
    cluster.world:run(0.01)
  end
  error(host .. " is never ready")
end

describe("a new discovered member", function()
  it("is ready alone after its first search, also without a name server", function()
    local world, cluster = start { "a" }
    world:fault { kind = "dns_outage", nodes = { "a" } }
    world:run(9)
    assert.matches("searching for the other members", cluster:state("a").body)
    world:run(2)
    assert.is_true(cluster:state("a").is_ready)
  end)

  it("waits for a resolver that has to ask its second name server for several search domains", function()
    local world, cluster = start { "a" }
    cluster:agree { "a" }
    world.net.lookup_time = 20.1
    local b = cluster:start "b"
    world:run(19)
    assert.equal("m1 m2", first_ready_state(cluster, b.address).members)
  end)

  it("waits only five seconds for the resolver if it has found members without it", function()
    local world, cluster = start {}
    world.net.lookup_time = 40
    local options = { ["cluster-init"] = "m1=127.1.0.2:7001,m2=127.1.0.3:7001" }
    local a = cluster:start("a", options)
    cluster:start("b", options)
    world:run(4)
    assert.matches("searching for the other members", cluster:state(a.address).body)
    world:run(2)
    assert.is_true(cluster:state(a.address).is_ready)
  end)

  it("is soon ready if each seed is a second address of one member", function()
    local world, cluster = start(ALL, { seed = "a:7001" })
    local addresses = {}
    for i = 1, 9 do
      addresses[i] = world.net:virtual_address("nat" .. i, { ALL[i % 3 + 1] })
    end
    world.net:name(hosts.NAME, addresses)
    cluster:agree(ALL)
    cluster:start "d"
    world:run(2.5)
    assert.is_true(cluster:state("d").is_ready)
  end)

  it("does not take a lone member out of service by refusing it", function()
    for _, mistake in ipairs { { ["cluster-secret"] = ("t"):rep(32) }, { cluster = "test" } } do
      local world, cluster = start { "a" }
      world:run(3) -- nobody asks whether it is ready
      cluster:start("b", mistake)
      world.net:name(hosts.NAME, { "a", "b" })
      world:run(15)
      assert.matches("the seed .*refuses this member", world:get("a"):output "stderr")
      assert.same({ true, false }, { cluster:state("a").is_ready, cluster:state("b").is_ready })
      assert.matches("majority of its seeds", (select(2, cluster:deploy(1, { "a" }))))
    end
  end)

  it("does not do so in a fixed list either", function()
    local world, cluster = start {}
    local options = { cluster = "none", ["cluster-init"] = "m1=a:7001,m2=b:7001" }
    cluster:start("a", options)
    cluster:start("b", options)
    world:run(3)
    world:kill "b"
    options.id, options["cluster-secret"] = "m2", ("t"):rep(32)
    cluster:start("b", options)
    world:run(5)
    assert.same({ true, false }, { cluster:state("a").is_ready, cluster:state("b").is_ready })
  end)

  it("is ready only with its peers and their release, which one of them sends", function()
    local world, cluster = start(ALL)
    cluster:agree(ALL)
    assert.equal(0, (cluster:deploy(1, ALL)))
    cluster:start "d"
    for _, host in ipairs(ALL) do
      world.net:between(host, "d", { latency = 0.1 })
    end
    local records, copies = world.log:subscribe(), 0
    local state = first_ready_state(cluster, "d")
    assert.same({ "m1 m2 m3 m4", 1 }, { state.members, state.release })
    for _, record in ipairs(records) do
      if record.kind == "deliver" and (record.data or ""):find("lunode.node", 1, true) then
        copies = copies + 1
      end
    end
    assert.equal(1, copies)
  end)

  it("is not ready with the wrong secret, or with the id of a running member", function()
    local world, cluster = start(ALL)
    cluster:agree(ALL)
    cluster:start("d", { ["cluster-secret"] = ("t"):rep(32) })
    cluster:start("e", { id = "m1" })
    world:run(2)
    for _ = 1, 10 do
      world:run(1.3)
      assert.matches("does not know the secret", cluster:state("d").body)
      assert.matches("two processes have the id m1", cluster:state("e").body)
    end
    cluster:agree(ALL)
  end)

  for older, younger in pairs { c = "d", d = "c" } do
    it(("yields its id to the older %s when two partitions meet, until that ends"):format(older), function()
      local world, cluster = start { "a" }
      local seeds = { c = "shop.test:7001", d = "other.test:7001" }
      world.net:name("other.test", { "b" })
      cluster:start("b", { seed = seeds.d })
      for _, host in ipairs { older, younger } do
        world:run(2)
        cluster:start(host, { id = "twin", seed = seeds[host] })
      end
      cluster:agree { "a", "c" }
      cluster:agree { "b", "d" }
      world.net:name("other.test", { "a", "b" })
      world:run(10)
      for _ = 1, 12 do -- longer than a refusal counts
        world:run(4)
        cluster:agree({ "a", "b", older }, 0)
        assert.matches("two processes have the id twin", cluster:state(younger).body)
      end
      world:crash(older)
      cluster:agree({ "a", "b", younger }, 30)
    end)
  end

  it("leaves one of two processes ready that start at once with one id", function()
    local world, cluster = start(ALL)
    cluster:agree(ALL)
    cluster:start("d", { id = "twin", seed = "a:7001" })
    cluster:start("e", { id = "twin", seed = "b:7001" })
    world:run(5)
    local winner = cluster:state("d").is_ready and "d" or "e"
    cluster:agree({ "a", "b", "c", winner }, 10)
    assert.matches("two processes have the id twin", cluster:state(winner == "d" and "e" or "d").body)
  end)

  it("is not ready, and logs why, until a member that it reaches can connect to it", function()
    local world, cluster = start { "a" }
    cluster:agree { "a" }
    assert.equal(0, (cluster:deploy(1, { "a" })))
    local b = cluster:start("b", { ["cluster-address"] = "b:7999" })
    for _ = 1, 20 do
      world:run(1)
      assert.is_false(cluster:state("b").is_ready)
    end
    local reason = "it reaches m1, but no member has connected to it at b:7999.-%-%-cluster%-address.-firewall"
    assert.matches(reason, cluster:state("b").body)
    assert.equal(1, select(2, b:output("stderr"):gsub(reason, "")))
    assert.is_true(cluster:state("a").is_ready)
    world.net:name(hosts.NAME, { "a", "b" }) -- now the name has its real address
    assert.equal(1, first_ready_state(cluster, "b").release)
  end)

  it("stops being ready if it finds members later that cannot connect to it, until they have left", function()
    local world, cluster = start { "a" }
    cluster:start("b", { ["cluster-address"] = "b:7999" })
    world.net:name(hosts.NAME, {}, { "b" })
    cluster:agree { "b" }
    world.net:name(hosts.NAME, { "a" })
    world:run(8)
    assert.matches("no member has connected to it", cluster:state("b").body)
    world:kill "a"
    cluster:agree { "b" }
  end)

  it("stays ready while its first peer connects to it", function()
    local world, cluster = start { "a" }
    cluster:agree { "a" }
    cluster:start("b", { seed = "b:7001" })
    world.net:between("a", "b", { latency = 0.2 })
    world.net:name(hosts.NAME, { "b" })
    for _ = 1, 40 do
      world:run(0.2)
      assert.is_true(cluster:state("a").is_ready)
    end
    cluster:agree { "a", "b" }
  end)

  it("is not ready if TLS fails with its seeds", function()
    local world, cluster = start { "a" }
    cluster:start("b", { ["tls-cluster"] = "yes", ["tls-cert-file"] = "member.pem", ["tls-ca-cert-file"] = "ca.pem" })
    world:run(3)
    assert.matches("the seed 127.1.0.2:7001: .*TLS", cluster:state("b").body)
  end)

  it("takes over the id of a member whose machine has just failed", function()
    local world, cluster = start(ALL)
    cluster:agree(ALL)
    world:crash "c"
    cluster:start("d", { id = "m3" })
    cluster:agree { "a", "b", "d" }
  end)

  it("dials only loopback addresses without a secret", function()
    local world, cluster = start({ "a" }, { ["cluster-secret"] = false, ["cluster-listen"] = "127.0.0.1:7001" })
    world.net:name(hosts.NAME, { "192.0.2.1" })
    world:run(2)
    assert.matches("192.0.2.1:7001 is not a loopback address, so the members need a secret", cluster:state("a").body)
  end)

  it("does not take a name for a loopback address", function()
    local world, cluster = start {}
    local a = cluster:start("a", { ["cluster-secret"] = false, ["cluster-listen"] = "127.1.0.2:7001" })
    cluster:start("b", {
      ["cluster-secret"] = false, ["cluster-listen"] = "127.1.0.3:7001", ["cluster-address"] = "127.test:7001",
    })
    world.net:name(hosts.NAME, { "a" })
    world:run(2)
    assert.matches("127.test:7001 is not a loopback address", a:output "stderr")
  end)

  it("exits if it has seeds but no cluster options, or has --join", function()
    local world, cluster = start {}
    local alone = cluster:start("a", { id = false, ["cluster-secret"] = false, ["cluster-listen"] = false })
    local joiner = cluster:start("b", { join = "a:7001" })
    world:run(3)
    assert.matches("only a cluster member can have seeds", alone:output "stderr")
    assert.matches("--join has no effect.*peers:discover takes the seeds", joiner:output "stderr")
  end)

  it("replaces a fixed list through a rolling restart", function()
    local world, cluster = start {}
    local options = { cluster = "none", ["cluster-init"] = "m1=a:7001,m2=b:7001" }
    cluster:start("a", options)
    cluster:start("b", options)
    cluster:agree { "a", "b" }
    for i, host in ipairs { "a", "b" } do
      world:kill(host)
      cluster:start(host, { id = "m" .. i, data = "/m" .. i, ["cluster-init"] = options["cluster-init"] })
      cluster:agree { "a", "b" }
      assert.not_matches("member list", world:get("b"):output "stderr")
      local code, output = cluster:command { "cluster", "status", "--data", "/a" }
      assert.equal(0, code, output)
    end
    world.net:name(hosts.NAME, { "a" })
    cluster:start "c"
    cluster:agree(ALL)
    world:kill "b"
    world:run(1)
    assert.matches("it has no connection to m2", (select(2, cluster:command { "cluster", "status", "--data", "/a" })))
  end)
end)

describe("a seed that is one virtual address", function()
  local function start_behind(world, names, options)
    local cluster = hosts.new(world)
    for _, host in ipairs(names) do
      cluster:start(host, options)
    end
    world.net:virtual_address(hosts.NAME, names)
    return cluster
  end

  sim_it("leads members to each other's own addresses before they are ready", { seeds = 3 }, function(world)
    local cluster = start_behind(world, { "a", "b" })
    assert.equal("m1 m2", first_ready_state(cluster, "b").members)
    cluster:agree { "a", "b" }
    assert.matches('["m2","127.1.0.3:7001","connected"]', cluster:state("a", "/api/status").body, nil, true)
    assert.equal(0, (cluster:deploy(1, { "a", "b" })))
  end)

  it("is still visited after it has led only to the member itself", function()
    local world = sim.new()
    local cluster = start_behind(world, { "a" })
    cluster:agree { "a" }
    assert.equal(0, (cluster:deploy(1, { "a" })))
    cluster:start("b", { seed = "b:7001" })
    world.net:virtual_address(hosts.NAME, { "a", "b" })
    assert.equal(1, cluster:agree({ "a", "b" }, 120))
  end)

  it("lets no side of a partition accept a deploy", function()
    local world = sim.new()
    local cluster = start_behind(world, { "a", "b" })
    cluster:agree { "a", "b" }
    world:partition { { "a" }, { "b" } }
    world:run(3)
    for _, host in ipairs { "a", "b" } do
      assert.matches("majority of its seeds", (select(2, cluster:deploy(1, { host }))))
    end
  end)

  it("is dialed itself if the only member there cannot be reached otherwise", function()
    local cluster = start_behind(sim.new(), { "a" }, { ["cluster-address"] = "192.0.2.1:7001" })
    cluster:agree { "a" }
    cluster:start "b"
    assert.equal("m1 m2", first_ready_state(cluster, "b").members)
  end)
end)

describe("a deploy to discovered members", function()
  it("must name all that are running, and those of one cluster", function()
    local _, cluster = start(ALL)
    cluster:start("d", { cluster = "test", seed = "d:7001" })
    cluster:agree(ALL)
    assert.matches("m3 is running, so name its data directory too", (select(2, cluster:deploy(1, { "a", "b" }))))
    assert.matches("belongs to another cluster", (select(2, cluster:deploy(1, { "a", "b", "c", "d" }))))
  end)

  it("can be rolled back after all members have been replaced", function()
    local world, cluster = start { "a" }
    cluster:agree { "a" }
    for release = 1, 2 do
      assert.equal(0, (cluster:deploy(release, { "a" })))
    end
    for _, pair in ipairs { { "a", "b" }, { "b", "c" } } do
      cluster:start(pair[2])
      cluster:agree(pair)
      world:kill(pair[1])
      world.net:name(hosts.NAME, { pair[2] })
    end
    world:run(2)
    local code, output = cluster:command { "deploy", "--rollback", "/c" }
    assert.equal(0, code, output)
    assert.equal(1, cluster:agree { "c" })
  end)

  it("succeeds just after one of three members has stopped, if the seeds are forwarded ports", function()
    local world, cluster = start(ALL)
    local addresses = {}
    for i, host in ipairs(ALL) do
      addresses[i] = world.net:virtual_address("nat" .. i, { host })
    end
    world.net:name(hosts.NAME, addresses)
    cluster:agree(ALL)
    world:run(7)
    world:kill "c"
    local code, output = cluster:deploy(1, { "a", "b" })
    assert.equal(0, code, output)
  end)

  it("is refused by a member that reaches no seeds, and by a minority", function()
    local world, cluster = start(ALL)
    cluster:agree(ALL)
    cluster:start "d"
    local outage = world:fault { kind = "dns_outage", nodes = { "d" } }
    local partition = world:partition { { "a", "b" }, { "c" } }
    world:run(11)
    for _, host in ipairs { "c", "d" } do
      local code, output = cluster:deploy(1, { host })
      assert.equal(1, code)
      assert.matches("it does not reach a majority of its seeds.*if members have just been removed, retry", output)
      code, output = cluster:command { "cluster", "status", "--data", "/" .. host }
      assert.equal(0, code)
      assert.matches("m%d may be cut off: it does not reach a majority of its seeds", output)
    end
    assert.equal(0, (cluster:deploy(2, { "a", "b" })))
    outage:stop()
    partition:stop()
    assert.equal(2, cluster:agree({ "a", "b", "c", "d" }, 20))
  end)

  it("is refused by a member that is alone, and has lost its name server", function()
    local world, cluster = start { "a" }
    cluster:agree { "a" }
    world:fault { kind = "dns_outage", nodes = { "a" } }
    world:run(8)
    assert.matches("does not reach a majority of its seeds", (select(2, cluster:deploy(1, { "a" }))))
  end)
end)

describe("the status of discovered members", function()
  it("comes from one console, and forgets a member that has left, as the page and the metrics do", function()
    local world, cluster = start(ALL)
    cluster:agree(ALL)
    assert.equal(0, (cluster:deploy(1, ALL)))
    local code, output = cluster:command { "cluster", "status", "--data", "/b" }
    assert.equal(0, code, output)
    assert.matches("m1 +ok\nm2 +ok\nm3 +ok\ncode on m1, m2, m3: release", output)
    assert.matches('lunode_node_peer_connected{peer="m3"} 1', cluster:state("a", "/metrics").body, nil, true)
    world:get("c"):signal "TERM"
    cluster:agree { "a", "b" }
    world:run(2)
    code, output = cluster:command { "cluster", "status", "--data", "/b" }
    assert.equal(0, code, output)
    local metrics = cluster:state("a", "/metrics").body
    assert.matches("lunode_node_members 2\n", metrics)
    local page = cluster:state("a", "/api/status").body
    assert.matches('["m2","127.1.0.3:7001","connected"]', page, nil, true)
    assert.matches('["127.1.0.4:7001","Connection refused"]', page, nil, true) -- the name still has it
    assert.not_matches('"m3"', page)
    assert.not_matches("m3", output .. metrics)
  end)

  it("is not healthy if the other members' answers are missing", function()
    local world, cluster = start(ALL)
    cluster:agree(ALL)
    world:get("c"):pause()
    local code, output = cluster:command { "cluster", "status", "--data", "/b", "--timeout", "1" }
    assert.equal(1, code)
    assert.matches("problem of m2: it has not reported on the other members", output)
  end)

  it("names two members that cannot reach each other", function()
    local world, cluster = start(ALL)
    cluster:agree(ALL)
    world:partition { { "a" }, { "c" } }
    world:run(4)
    local code, output = cluster:command { "cluster", "status", "--data", "/b" }
    assert.equal(1, code)
    assert.matches("problem of m1: it has no connection to m3", output)
  end)
end)
