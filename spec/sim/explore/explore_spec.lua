-- world:explore and lunode.buggify: what seeds draw, and that it ends, replays and can be left out.
local sim = require "lunode.sim"

local NAMES = { "a", "b", "c" }

-- Each node stores a number and tells the next node, five times a second.
local function busy(next_name)
  local loop, tcp_client = require "lunode.loop", require "lunode.tcp_client"
  local db, conn = assert(require("lunode.store").open "data"), nil
  require("lunode.tcp_server").listen("0.0.0.0", 7000, { on_read = function() end })
  loop.timer(0.2, function()
    db:put("count", tostring((db:get "count" or 0) + 1))
    if not db:commit(true) then os.exit(1) end
    conn = conn or tcp_client.connect(next_name, 7000, { on_close = function() conn = nil end })
    conn:write "counted"
  end, 0.2)
end

local function explored(options, explore)
  local world = sim.new(options)
  for i, name in ipairs(NAMES) do
    world:node(name, busy, { NAMES[i % #NAMES + 1] })
  end
  world:explore(explore or { duration = 4 })
  world:run(6)
  return world
end

local function begun(world)
  local list = {}
  for _, record in ipairs(world:records()) do
    list[#list + 1] = record.phase == "begin" and record or nil
  end
  return list
end

-- Runs a function on two nodes for each of 20 seeds, without faults.
local function each_seed(fn, after)
  for seed = 1, 20 do
    local world = sim.new { seed = seed }
    local a, b = world:node("a", fn), world:node("b", fn)
    world:explore { duration = 2, kinds = {} }
    world:run(3)
    after(a, b, world)
  end
end

describe("world:explore", function()
  it("ends healed, after calm and stormy runs in which faults follow syncs and sends", function()
    local fewest, most, texts = math.huge, 0, {}
    for seed = 1, 70 do
      local world = explored { seed = seed }
      for _, node in ipairs(world.nodes) do
        assert.equal("up", node.state)
      end
      assert.same({ 0, 0 }, { #world.faults, #world.net.active })
      local faults = begun(world)
      for _, record in ipairs(faults) do
        assert.is_true(record.t <= 3)
        texts[#texts + 1] = record.text
      end
      fewest, most = math.min(fewest, #faults), math.max(most, #faults)
    end
    assert.is_true(fewest <= 1 and most >= 20)
    for _, pattern in ipairs { "power cut of (%a),[^\n]* after %1 syncs", 'sends "counted"', "a, b, c killed" } do
      assert.matches(pattern, table.concat(texts, "\n"))
    end
  end)

  it("fires a requested kind in one of each two seeds, also if no event triggers it", function()
    for first = 1, 39, 2 do
      local boots = 0
      for seed = first, first + 1 do
        local world = sim.new { seed = seed }
        local idle = world:node("a", function() require("lunode.loop").timer(100, print) end)
        world:explore { duration = 2, kinds = { "crash" } }
        world:run(2)
        boots = boots + idle.boot
      end
      assert.is_true(boots > 2)
    end
  end)

  it("replays a seed, and applies only the entries in keep", function()
    for seed = 1, 6 do
      local whole = explored { seed = seed }
      assert.equal(whole:trace_hash(), explored({ seed = seed }):trace_hash())
      local keep = {}
      for id = 2, #whole.schedule, 2 do
        keep[#keep + 1] = id
      end
      local part = explored { seed = seed, keep = keep }
      assert.equal(#whole.schedule, #part.schedule)
      for _, record in ipairs(begun(part)) do
        assert.equal(0, record.fault % 2)
        assert.equal(whole.schedule[record.fault].kind, part.schedule[record.fault].kind)
      end
      assert.same({}, begun(explored { seed = seed, keep = {} }))
    end
  end)

  it("cuts off whichever node broadcasts, one at a time, and delivers the messages that it has held", function()
    local function take_turns(number) -- a broadcasts for two seconds, and then b; c only listens
      local loop, udp, count = require "lunode.loop", require "lunode.udp", 0
      local socket = assert(udp.bind("0.0.0.0", 7000, { on_message = function(_, data) print(data) end }))
      loop.timer(0.05, function()
        count = count + 1
        for other = 1, count // 40 + 1 == number and number < 3 and 3 or 0 do
          assert(other == number or socket:send("tick", "127.1.0." .. other, 7000))
        end
      end, 0.05)
    end
    local subjects = {}
    for seed = 1, 12 do
      local world, active = sim.new { seed = seed }, {}
      for number, name in ipairs(NAMES) do
        world:node(name, take_turns, { number })
      end
      world:explore { duration = 5, kinds = { "latency" } }
      world:run(8)
      for _, record in ipairs(world:records()) do
        local subject = record.kind == "fault" and record.text:match "^messages %a+ (%a) are held$"
        if subject then
          subjects[subject], active[record.fault] = true, record.phase == "begin" or nil
          assert.is_nil(next(active, (next(active))))
        end
      end
      assert.equal(("tick\n"):rep(79), world:get("c"):output())
    end
    assert.same({ a = true, b = true }, subjects)
  end)

  it("restarts a node that exits after a disk error, and no other", function()
    local restarts = 0
    for seed = 1, 5 do
      local world = explored({ seed = seed }, { duration = 4, kinds = { "disk_eio" } })
      for _, node in ipairs(world.nodes) do
        assert.equal("up", node.state)
        restarts = restarts + node.boot - 1
      end
    end
    assert.is_true(restarts > 0)
    each_seed(function() os.exit(1) end, function(a) assert.equal(1, a.boot) end)
  end)

  it("damages the disk of one node only, and only on request", function()
    local hits = 0
    for seed = 1, 10 do
      local victim
      local world = explored({ seed = seed }, { duration = 4, kinds = {}, also = { "disk_lost", "disk_rollback" } })
      for _, record in ipairs(begun(world)) do
        victim, hits = victim or record.nodes[1], hits + 1
        assert.same({ victim }, record.nodes)
      end
    end
    assert.is_true(hits > 0)
  end)

  it("gives each host a monotonic clock by which no timer is early, and some are late", function()
    local apart, late = false, false
    each_seed(function()
      local loop = require "lunode.loop"
      local started, count = loop.now(), 0
      loop.timer(0.1, function()
        count = count + 1
        assert(loop.now() - started >= count * 0.1 - 1e-9)
        print(started, loop.now() - started - count * 0.1)
      end, 0.1)
    end, function(a, b)
      apart = apart or a:output():match "%S+" ~= b:output():match "%S+"
      for seconds in a:output():gmatch "\t(%S+)" do
        late = late or tonumber(seconds) > 0.001
      end
      local ticks = select(2, a:output():gsub("\n", ""))
      assert.is_true(ticks >= 27 and ticks <= 32)
    end)
    assert.is_true(apart and late)
  end)

  it("varies the order of pairs and next between nodes, but not that of a list", function()
    local differ = false
    each_seed(function()
      local map, keys = { "x", "y", "z", ann = 1, bob = 1, cleo = 1, dan = 1 }, {}
      for key in pairs(map) do
        assert(next(map, keys[#keys]) == key)
        keys[#keys + 1] = key
      end
      assert(#keys == 7)
      print(table.concat(keys, " "))
    end, function(a, b)
      assert.matches("^1 2 3 ", a:output())
      differ = differ or a:output() ~= b:output()
    end)
    assert.is_true(differ)
  end)

  it("splits writes without changing their bytes", function()
    local is_split = false
    for seed = 1, 20 do
      local world, reads = sim.new { seed = seed }, {}
      world:node("a", function()
        require("lunode.tcp_server").listen("0.0.0.0", 1, { on_read = function(_, data) reads[#reads + 1] = data end })
      end)
      world:node("b", function()
        local conn = require("lunode.tcp_client").connect("a", 1, {})
        require("lunode.loop").timer(0.5, function() conn:write "abcdefgh" end, 0.5)
      end)
      world:explore { kinds = {} }
      world:run(15)
      assert.equal("", (table.concat(reads):gsub("abcdefgh", "")):sub(8))
      for _, data in ipairs(reads) do
        is_split = is_split or #data % 8 ~= 0
      end
    end
    assert.is_true(is_split)
  end)

  it("explains mistakes in its options", function()
    local world = sim.new()
    assert.error_matches(function() world:explore() end, "there are no nodes")
    world:node("a", function() end)
    assert.error_matches(function() world:explore { intensity = 3 } end, "unknown option 'intensity'")
    assert.error_matches(function() world:explore { duration = -1 } end, "duration must be a number")
    assert.error_matches(function() world:explore { quiet = 11 } end, "quiet must not be longer")
    assert.error_matches(function() world:explore { also = "bit_rot" } end, "also must be a list")
    assert.error_matches(function() world:explore { also = { "rot" } } end, "there is no fault 'rot'")
    assert.error_matches(function() world:explore { kinds = { "split" } } end, "needs 2 nodes")
  end)
end)

describe("lunode.buggify", function()
  local function report()
    local buggify, taken = require "lunode.buggify", 0
    for _ = 1, 500 do
      taken = taken + (buggify "branch" and 1 or 0)
    end
    print(buggify.value("size", 1000, 1, 2), taken)
  end

  it("changes nothing in production, or in a world that is not explored", function()
    local buggify = require "lunode.buggify"
    assert.same({ 1000, false }, { buggify.value("size", 1000, 1), buggify "branch" })
    local world = sim.new()
    local node = world:node("a", report)
    world:swarm()
    world:run(0)
    assert.equal("1000\t0\n", node:output())
  end)

  it("gives all nodes of a seed the same value, takes branches in some seeds, and says so in the schedule", function()
    local values, branches = {}, {}
    each_seed(report, function(a, b, world)
      local value, taken = a:output():match "(%d+)\t(%d+)"
      assert.equal(value, (b:output():match "%d+"))
      local is_taken = taken ~= "0"
      values[value], branches[is_taken] = true, true
      local last = world.schedule[#world.schedule]
      assert.equal(value ~= "1000", last ~= nil and last.text:find("size = " .. value, 1, true) ~= nil)
    end)
    assert.same({ ["1"] = true, ["2"] = true, ["1000"] = true }, values)
    assert.same({ [true] = true, [false] = true }, branches)
  end)
end)
