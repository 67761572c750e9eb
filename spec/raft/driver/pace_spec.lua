-- What spec/overload/slow_members_spec.lua does not draw: what an operator sees and decides, and repeated faults.

local cluster_table = require "lunode.cli.cluster_table"
local clusters = require "spec.overload.clusters"

local c, world, first

local function start(options)
  options = options or {}
  options.election_timeout, options.heartbeat = 2, 0.4 -- few heartbeats make a cheap run
  c = clusters.start { kind = "kv", cluster = options }
  world, first = c.world, c:leader()
end

local function slow_disk(id, duration)
  world:fault { kind = "disk_latency", nodes = id, seconds = 0.5, duration = duration }
end

local function slow_link(id, duration)
  world:fault { kind = "latency", nodes = id, latency = 0.2, duration = duration }
end

local function is_replaced(seconds)
  local leader = c:leader()
  world:run(seconds)
  return c:leader() ~= leader
end

local function map(list)
  local fields = {}
  for i = 1, #list, 2 do
    fields[list[i]] = list[i + 1]
  end
  return fields
end

local function row_of(id)
  local status
  c:on(c:leader(), function(driver) driver.admin:status(function(result) status = result end, map) end)
  assert(world:run_until(function() return status end, 5))
  return status.members[tonumber(id:sub(2))]
end

local function gauge_of(id)
  local values = {}
  require("lunode.metrics.parts").raft({ put = function(_, name, _, _, value) values[name] = value end }, c.drivers[id])
  return values.lunode_raft_slow
end

it("a slow leader hands over, and is reported until it has recovered", function()
  start()
  c:client("client", c:others(first))
  slow_disk(first, 15)
  assert.is_true(is_replaced(14))
  assert.not_matches("starting an election", world:get(c:leader()):output())
  local row = row_of(first)
  assert.same({ "ok", "" }, { row.state, row.problem }) -- exit codes follow these, also those of older commands
  assert.matches(first .. " is slow: its syncs take %d+ ms", row.warning)
  cluster_table.mark_slow { row }
  assert.equal("slow", row.state)
  assert.same({ 1, 0 }, { gauge_of(first), gauge_of(c:leader()) })
  assert.is_false(is_replaced(25))
  assert.same({ "no", 0 }, { row_of(first).slow, gauge_of(first) })
  assert.equal(1, select(2, world:get(first):output():gsub("is slow: its syncs take", "")))
  assert.matches("no longer finds this member slow", world:get(first):output())
end)

it("replace_slow_leader = false only reports a slow leader", function()
  start { replace_slow_leader = false }
  slow_link(first)
  assert.is_false(is_replaced(30))
  assert.equal(1, gauge_of(first))
end)

it("a transfer to a slow member holds until that has recovered", function()
  start()
  local chosen = c:others(first)[1]
  slow_link(chosen, 45)
  world:run(12)
  c:transfer(chosen)
  assert.is_false(is_replaced(60))
  slow_link(chosen)
  assert.is_true(is_replaced(25))
end)

it("a transfer to a member that has only just become slow holds too", function()
  start()
  local chosen = c:others(first)[1]
  slow_link(chosen)
  world:run(1)
  c:transfer(chosen)
  assert.is_false(is_replaced(25))
end)

it("a transfer does not protect a member that becomes slow right after it", function()
  start()
  local chosen, other = table.unpack(c:others(first))
  slow_link(other, 1) -- so that the members are probing
  world:run(3)
  c:transfer(chosen)
  slow_link(chosen)
  assert.is_true(is_replaced(25))
end)

it("a leader that stops prefers a successor that is not slow", function()
  start()
  local slow, fast = table.unpack(c:others(first))
  world:fault { kind = "latency", nodes = slow, latency = 0.05 }
  world:run(12)
  assert.equal(fast, c.drivers[first].core:successor(0))
end)

it("a successor that is slow at once stays", function()
  start()
  c:every(1, function() slow_link(c:leader() or first, 1) end)
  assert.is_true(is_replaced(25))
  assert.is_false(is_replaced(70))
end)

it("slowness that follows the leadership causes ever fewer elections", function()
  start()
  local times, last = {}, first
  c:every(1, function()
    if c:leader() and c:leader() ~= last then
      times[#times + 1], last = world.now, c:leader()
    end
    if world.now > (times[#times] or 0) + 6 then
      slow_link(last, 1)
    end
  end)
  world:run(340)
  assert.equal(3, #times)
  assert.near(60, times[2] - times[1], 5)
  assert.near(240, times[3] - times[2], 5)
end)

for name, is_alone in pairs { ["is replaced"] = true, ["stays if the idle links are as narrow"] = false } do
  it("a leader whose links are full " .. name, function()
    start()
    c:client("client", { first })
    for _, id in ipairs(c:others(first)) do
      world:fault { kind = "bandwidth", nodes = is_alone and { first, id } or c.ids, bandwidth = 12000 }
    end
    assert.equal(is_alone, is_replaced(25))
  end)
end

it("a leader that computes for most of the time stays", function()
  start()
  c:every(0.5, function()
    c:on(first, function(_, node) node.loop.lag = 0.45 end)
  end)
  assert.is_false(is_replaced(40))
end)

it("the members probe each other only after a doubt", function()
  start()
  local transport, probes = c.drivers[first].transport, 0
  local send = transport.send
  function transport:send(id, frame, ...)
    probes = probes + (frame[1] == "clock" and 1 or 0)
    return send(self, id, frame, ...)
  end
  world:run(10)
  assert.equal(0, probes)
  slow_link(first, 1)
  world:run(20)
  assert(probes > 0)
  probes = 0
  world:run(10)
  assert.equal(0, probes)
end)

it("the proposals that wait behind a replaced leader's link do not cause refusals", function()
  c = clusters.start { kind = "machine" }
  world, first = c.world, c:leader()
  local followers = c:others(first)
  local calls = c:client("client", { followers[1] })
  world:fault { kind = "bandwidth", nodes = first, bandwidth = 8000 }
  assert(world:run_until(function() return c:leader() and c:leader() ~= first end, 25))
  assert(calls[#calls - 2].err or calls[#calls - 3].err, "the link is not overloaded")
  world:run(0.5)
  local count = #calls
  world:run(3)
  for i = count + 1, #calls do
    assert.is_nil(calls[i].err)
  end
end)

-- Through its own slow link, the leader finds all members equally fast.
it("a slow leader does not hand over to a member that the others find slow", function()
  c = clusters.start { kind = "kv", size = 5, cluster = { election_timeout = 2, heartbeat = 0.4 } }
  world, first = c.world, c:leader()
  local second = c.drivers[first].core:successor(0)
  slow_link(first)
  slow_link(second)
  assert(world:run_until(function() return (c:leader() or first) ~= first end, 25))
  assert.not_equal(second, (c:leader()))
end)

-- The voters would take a handover to the slow member for an operator's choice.
describe("the slow member does not take over", function()
  local slow, fast

  local function start_with_slow_follower()
    c = clusters.start { kind = "machine" }
    world, first = c.world, c:leader()
    slow, fast = table.unpack(c:others(first))
    slow_link(slow)
    world:run(12)
  end

  local function next_leader()
    assert(world:run_until(function() return (c:leader() or first) ~= first end, 10))
    return (c:leader())
  end

  local function reboot(id)
    world:fault { kind = "terminate", nodes = id, duration = 22 }
    world:run(22)
  end

  it("in a rolling restart, after the other follower was down for long", function()
    start_with_slow_follower()
    reboot(fast)
    world:run(1.5)
    world:fault { kind = "terminate", nodes = first }
    assert.equal(fast, next_leader())
  end)

  it("in a rolling restart, a few seconds after its own reboot", function()
    start_with_slow_follower()
    reboot(slow)
    world:run(5)
    world:fault { kind = "terminate", nodes = first }
    assert.equal(fast, next_leader())
  end)

  it("from a leader whose disk is full", function()
    start_with_slow_follower()
    c:client("client", { first })
    world:fault { kind = "disk_enospc", nodes = first }
    assert.equal(fast, next_leader())
  end)
end)

it("a link that was slow before the members started is found", function()
  start()
  slow_link(first)
  for _, id in ipairs(c.ids) do
    world:crash(id)
    world:restart(id)
  end
  world:run(25)
  assert.equal(1, gauge_of(first))
end)
