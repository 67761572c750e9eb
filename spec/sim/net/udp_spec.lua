-- Datagrams between simulated hosts: what faults and swarms do to them.

local sim = require "lunode.sim"
local swarm = require "lunode.sim.swarm"

local COUNT = 400

-- Prints each datagram, and its counters on SIGUSR1.
local function receiver()
  local socket = assert(require("lunode.udp").bind("0.0.0.0", 7000, {
    on_message = function(_, data, host) print(data:match "%d+", host) end,
  }))
  require("lunode.loop").signal("USR1", function() io.stderr:write(socket:stats().dropped) end)
end

-- Sends COUNT numbered datagrams, 100 per second, and prints the code of each failure.
local function sender(host, padding)
  local socket, count = assert(require("lunode.udp").bind("0.0.0.0", 0, {})), 0
  require("lunode.loop").timer(0.01, function(timer)
    count = count + 1
    local sent, _, code = socket:send(count .. (" "):rep(tonumber(padding)), host, 7000)
    if not sent then print(code) end
    if count == COUNT then timer:close() end
  end, 0.01)
end

local function pair(options, padding)
  local world = sim.new(options or { seed = 1 })
  local b = world:node("b", receiver)
  return world, world:node("a", sender, { b.address, tostring(padding or 0) }), b
end

-- Returns the numbers of distinct, repeated and overtaken datagrams.
local function tally(node)
  local seen, distinct, repeated, late, highest = {}, 0, 0, 0, 0
  for text in node:output():gmatch "(%d+)\t" do
    local number = tonumber(text)
    if seen[number] then
      repeated = repeated + 1
    else
      seen[number], distinct, late = true, distinct + 1, late + (number < highest and 1 or 0)
    end
    highest = math.max(highest, number)
  end
  return distinct, repeated, late
end

local function under(fault)
  local world, _, b = pair()
  fault.kind, fault.nodes = "udp", { "a", "b" }
  world:fault(fault)
  world:run(5)
  return tally(b)
end

describe("simulated UDP", function()
  it("delivers each datagram once on a healthy link, with the sender's address", function()
    local world, a, b = pair()
    world:run(5)
    assert.same({ COUNT, 0, 0 }, { tally(b) })
    assert.equal("1\t" .. a.address, b:output():match "[^\n]*")
    assert.equal("1 UDP socket", a:active())
  end)

  it("loses, duplicates and reorders at the given probabilities", function()
    local distinct, repeated, late = under { loss = 0.25 }
    assert.near(0.75 * COUNT, distinct, 40)
    assert.same({ 0, 0 }, { repeated, late })
    distinct, repeated, late = under { duplicate = 0.25 }
    assert.near(0.25 * COUNT, repeated, 40)
    assert.same({ COUNT, 0 }, { distinct, late })
    distinct, repeated, late = under { reorder = 0.25 }
    assert.near(0.25 * COUNT, late, 40)
    assert.same({ COUNT, 0 }, { distinct, repeated })
    assert.near(COUNT - 100, under { loss = 1, duration = 1 }, 1)
  end)

  it("reorders on a link whose latency varies", function()
    local world, _, b = pair { seed = 1, latency = { min = 0, max = 0.1 } }
    world:run(5)
    assert.is_true(select(3, tally(b)) > 100)
  end)

  it("refuses a fault without a valid probability", function()
    assert.error_matches(function() under { loss = 25 } end, "'udp' needs loss to be a probability from 0 to 1")
    assert.error_matches(function() under {} end, "'udp' needs a probability above 0")
  end)

  it("loses datagrams in a partition's direction, including those in flight, and never resends", function()
    for _, case in ipairs { { { "a", "b" }, COUNT - 150 }, { { "b", "a" }, COUNT } } do
      local world, _, b = pair { seed = 1, latency = 0.5 }
      world:run(1)
      world:partition { one_way = case[1], duration = 1 }
      world:run(5)
      assert.near(case[2], tally(b), 2)
    end
  end)

  it("frees the port and loses datagrams while the receiver is down", function()
    for _, kind in ipairs { "kill", "crash" } do
      local world, _, b = pair()
      world:run(1)
      world:fault { kind = kind, nodes = { "b" }, duration = 1 }
      world:run(5)
      assert.near(COUNT - 100, tally(b), 2)
      assert.same({}, world.failures)
    end
  end)

  it("fills the receive buffer of a paused node", function()
    local world, _, b = pair()
    world:run(0.5)
    world:fault { kind = "pause", nodes = { "b" }, duration = 4 }
    world:run(5)
    b:signal "USR1"
    world:run(1)
    assert.near(50 + 254, tally(b), 2)
    assert.equal(COUNT - tally(b), tonumber(b:output "stderr"))
    assert.matches("lost udp: receive buffer full", world:trace { kinds = { "lost" } })
  end)

  it("refuses sends that exceed a narrow link's send buffer", function()
    local world, a, b = pair({ seed = 1, bandwidth = 50000 }, 2000)
    world:run(10)
    local refused = select(2, a:output():gsub("EAGAIN", ""))
    assert.is_true(refused > 100)
    assert.equal(COUNT - refused, (tally(b)))
  end)

  it("does not route from a loopback address, or to an unknown one", function()
    local world, _, b = pair()
    local udp = world:node("c"):require "lunode.udp"
    assert.equal("EINVAL", select(3, udp.bind("127.0.0.1", 0, {}):send("x", b.address, 7000)))
    assert.equal("ENETUNREACH", select(3, udp.bind("0.0.0.0", 0, {}):send("x", "192.0.2.1", 7000)))
    assert.equal("EADDRNOTAVAIL", select(3, udp.bind(b.address, 0, {})))
  end)
end)

describe("a swarm", function()
  local OPTIONS = { duration = 4, quiet = 0, intensity = 15 }

  local function run(options)
    local world, _, b = pair(options)
    world:swarm(OPTIONS)
    world:run(5)
    return world, b
  end

  it("adds UDP faults only to worlds that use UDP, and leaves the other faults unchanged", function()
    local without = sim.new { seed = 3 }
    without:node("b", function() end)
    without:node("a", function() end)
    without:swarm(OPTIONS)
    without:run(5)
    local schedule = run({ seed = 3 }).schedule
    assert.same({ 6, 8 }, { #without.schedule, #schedule })
    assert.equal(swarm.format(without.schedule), swarm.format { table.unpack(schedule, 1, 6) })
    assert.same({ "udp", "udp" }, { schedule[7].kind, schedule[8].kind })
  end)

  it("repeats UDP faults from the seed, and applies only those that `keep` names", function()
    assert.equal(run({ seed = 3 }):trace_hash(), run({ seed = 3 }):trace_hash())
    assert.same({ COUNT, 0, 0 }, { tally(select(2, run { seed = 3, keep = {} })) })
    assert.not_same({ COUNT, 0, 0 }, { tally(select(2, run { seed = 3, keep = { 7, 8 } })) })
  end)

  it("draws UDP faults only on request if `kinds` is given", function()
    for _, kind in ipairs { "udp", "pause" } do
      local world = pair()
      world:swarm { duration = 4, intensity = 15, kinds = { kind } }
      world:run(5)
      assert.equal(6, #world.schedule)
      for _, entry in ipairs(world.schedule) do assert.equal(kind, entry.kind) end
    end
  end)
end)
