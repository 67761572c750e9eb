-- The map of groups: what its plans keep, whatever people ask for, and what is wrong with a document.
local json = require "lunode.json"
local maps = require "lunode.groups.map"
local prng = require "spec.support.prng"

-- Finishes all moves.
local function settled(map)
  for _, move in ipairs(map.moves) do
    map = maps.finish(map, move.id)
  end
  return map
end

local function owner(map, slot)
  for _, range in ipairs(map.slots) do
    if slot >= range[1] and slot <= range[2] then
      return range[3]
    end
  end
end

local function with_groups(count)
  local map = maps.new "shop"
  for i = 1, count do
    map = assert(maps.register(map, "g" .. i, "n1", "10.0.0.1:" .. 6000 + i))
  end
  return settled(maps.add_group(map, "g1"))
end

-- Slots that a plan moves.
local function moved(before, after)
  local count = 0
  for _, move in ipairs(after.moves) do
    count = count + (move.id >= before.next_move and move.last - move.first + 1 or 0)
  end
  return count
end

-- The fewest slots that must move for equal shares: those above them, where larger groups keep what is left over.
local function fewest(map)
  local counts, sum = {}, 0
  for _, count in pairs((maps.counts(map))) do
    counts[#counts + 1] = count
  end
  table.sort(counts, function(a, b) return a > b end)
  for i, count in ipairs(counts) do
    sum = sum + math.max(0, count - maps.SLOTS // #counts - (i <= maps.SLOTS % #counts and 1 or 0))
  end
  return sum
end

local function refused(words, map, err)
  assert.is_nil(map)
  assert.is_truthy(err:find(words, 1, true), err)
end

describe("the map of groups", function()
  it("gives all slots to the first group that is added, and none to those that only come", function()
    local map = assert(maps.register(maps.new "shop", "g1", "n1", "10.0.0.1:6380"))
    assert.same({ {}, {} }, { map.slots, map.moves })
    refused("no group has slots yet", maps.rebalance(map))
    refused("no group has slots yet", maps.move(map, { { 0, 10 } }, "g1"))
    map = maps.add_group(map, "g1")
    assert.same({ { 0, 16383, "g1" } }, map.slots)
    assert.same({ { id = 1, first = 0, last = 16383, to = "g1" } }, map.moves)
    map = assert(maps.register(settled(map), "g2", "n1", "10.0.0.2:6380"))
    assert.same({}, map.moves)
    assert.same({ g1 = 16384, g2 = 0 }, (maps.counts(map)))
    assert.equal("g1", owner(map, 16383))
  end)

  it("takes the new address of a node, and is the same map where nothing is new", function()
    local map = with_groups(1)
    assert.equal(map, maps.register(map, "g1", "n1", "10.0.0.1:6001"))
    local changed = maps.register(map, "g1", "n1", "10.0.0.9:6001")
    assert.equal("10.0.0.9:6001", changed.groups.g1.nodes.n1)
    assert.equal("10.0.0.1:6001", map.groups.g1.nodes.n1)
    assert.equal(map.version + 1, changed.version)
    assert.same({}, maps.forget_node(changed, "g1", "n1").groups.g1.nodes)
  end)

  it("uses no number of a group again", function()
    local map = settled(maps.remove_group(with_groups(2), "g2"))
    map = maps.forget_group(map, "g2")
    assert.is_nil(map.groups.g2)
    map = maps.register(maps.decode(maps.encode(map)), "g2", "n1", "10.0.0.2:6380")
    assert.equal(2, map.groups.g2.number)
  end)

  it("gives a new group its share, and the share back when it goes", function()
    local map = settled(maps.add_group(with_groups(2), "g2"))
    assert.same({ g1 = 8192, g2 = 8192 }, (maps.counts(map)))
    map = maps.register(map, "g3", "n1", "10.0.0.3:6380")
    local added = maps.add_group(map, "g3")
    assert.equal(16384 // 3, moved(map, added))
    local removed = maps.remove_group(settled(added), "g3")
    assert.equal(16384 // 3, moved(added, removed))
    assert.equal(removed, maps.forget_group(removed, "g3")) -- its slots go first
    assert.same({ g1 = 8192, g2 = 8192, g3 = 0 }, (maps.counts(settled(removed))))
  end)

  it("gives a group a larger share where that is asked for, and keeps that", function()
    local map = settled(maps.rebalance(with_groups(3), { g2 = 2 }))
    assert.same({ g1 = 4096, g2 = 8192, g3 = 4096 }, (maps.counts(map)))
    assert.same({}, maps.rebalance(map).moves)
  end)

  it("moves the slots that people name, from whoever has them", function()
    local map = settled(maps.rebalance(with_groups(2)))
    local plan = maps.move(map, assert(maps.ranges "9000,8190-8193"), "g1")
    assert.same({
      { id = 3, first = 8192, last = 8193, from = "g2", to = "g1" },
      { id = 4, first = 9000, last = 9000, from = "g2", to = "g1" },
    }, plan.moves)
    assert.same({ "g2", "g1" }, { owner(plan, 9000), owner(settled(plan), 9000) })
    refused("in move " .. plan.moves[1].id, maps.move(plan, { { 0, 9000 } }, "g1"))
    refused("no group g9", maps.move(map, { { 0, 10 } }, "g9"))
  end)

  it("leaves the slots of a cancelled move where they are by then", function()
    local map = with_groups(2)
    local plan = maps.cancel(maps.remove_group(settled(maps.rebalance(map)), "g2"))
    local move = plan.moves[1]
    assert.is_true(move.cancelled)
    assert.is_nil(plan.groups.g2.removing)
    local ended = maps.finish(plan, move.id, 16)
    assert.same({ "g1", "g2" }, { owner(ended, move.first + 15), owner(ended, move.first + 16) })
    assert.equal(ended, maps.finish(ended, move.id))
    refused("no slots are moving", maps.cancel(map))
    refused("no move 77", maps.cancel(map, 77))
  end)

  it("is a whole one after whatever people ask for, and each plan moves the fewest slots", function()
    for seed = 1, 60 do
      local random = prng.new(seed)
      local map, count = with_groups(1), 1
      local function any()
        return random:pick(maps.names(map))
      end
      for _ = 1, 30 do
        local what = random:int(1, 8)
        local plan
        if what == 1 then
          count = count + 1
          plan = maps.register(map, "g" .. count, "n1", "10.0.0.1:6380")
        elseif what == 2 then
          plan = maps.add_group(map, any())
        elseif what == 3 then
          plan = maps.remove_group(map, any())
        elseif what == 4 then
          local first = random:int(0, 16383)
          plan = maps.move(map, { { first, random:int(first, 16383) } }, any())
        elseif what == 5 then
          plan = maps.cancel(map)
        elseif what == 6 and #map.moves > 0 then
          local move = random:pick(map.moves)
          plan = maps.finish(map, move.id, move.cancelled and random:int(0, move.last - move.first + 1) or nil)
        elseif what == 7 then
          plan = maps.forget_group(map, any())
        else
          map = settled(map)
          plan = maps.rebalance(map)
          local removing = false
          for _, group in pairs(map.groups) do
            removing = removing or group.removing
          end
          if not removing then
            assert.equal(fewest(map), moved(map, plan), "seed " .. seed)
            assert.equal(0, fewest(settled(plan)), "seed " .. seed)
          end
        end
        if plan then -- reading checks that each slot has one owner, and is in one move at most
          assert.same(plan, assert(maps.decode(maps.encode(plan))))
          map = plan
        end
      end
    end
  end)

  it("comes to the same plan everywhere", function()
    local map = with_groups(40)
    assert.equal(maps.encode(maps.rebalance(map)), maps.encode(maps.rebalance(maps.decode(maps.encode(map)))))
  end)

  it("stays small, and is planned at once, with a thousand groups of ten nodes", function()
    local groups = {}
    for i = 0, 999 do
      local nodes = {}
      for node = 1, 10 do
        nodes["n" .. node] = ("10.%d.%d.%d:6380"):format(i // 250, i % 250, node)
      end
      groups["g" .. i] = { number = i, nodes = nodes }
    end
    local map = assert(maps.decode(json.encode { name = "shop", groups = groups, slots = { { 0, 16383, "g0" } } }))
    map = settled(maps.rebalance(map))
    assert.equal(16, maps.counts(map).g999)
    local plan = maps.remove_group(map, "g500")
    assert.equal(16, moved(map, plan))
    assert.is_true(#maps.encode(plan) < 400000) -- etcd takes 1.5 MB
  end)

  it("takes a file that people write, and says what is wrong in one", function()
    local map = assert(maps.decode([=[{ "name": "shop",
      "groups": { "g1": { "number": 0, "nodes": { "n1": "10.0.0.1:6380" } }, "g2": { "number": 1 } },
      "slots": [[8192, 16383, "g2"], [0, 8000, "g1"], [8001, 8191, "g1"]] }]=]))
    assert.same({ { 0, 8191, "g1" }, { 8192, 16383, "g2" } }, map.slots)
    assert.same({ 1, 2, 1 }, { map.version, map.next_group, map.next_move })
    for text, words in pairs {
      ["{"] = "not valid JSON",
      ["[]"] = "a store name must be",
      ['{"name": "a b"}'] = "a store name must be",
      ['{"name": "a"}'] = "groups is missing",
      ['{"name": "a", "groups": {"g1": {}}}'] = 'no number; give each group a unique one, such as "number": 0',
      ['{"name": "a", "groups": {"g1": {"number": 0, "nodes": {"n1": "x"}}}}'] = "HOST:PORT",
      ['{"name": "a", "groups": {"g1": {"number": 0, "nodes": {"n1": "0.0.0.0:1"}}}}'] = "at which others reach it",
      ['{"name": "a", "groups": {"g1": {"number": 0}, "g2": {"number": 0}}}'] = "the same number 0",
      ['{"name": "a", "groups": {"g1": {"number": 0}}, "slots": [[0, 16384, "g1"]]}'] = "0 to 16383",
      ['{"name": "a", "groups": {"g1": {"number": 0}}, "slots": [[0, 16383, "g2"]]}'] = "which is not in groups",
      ['{"name": "a", "groups": {"g1": {"number": 0}}, "slots": [[0, 9, "g1"], [11, 16383, "g1"]]}'] = "slots 10 to 10",
      ['{"name": "a", "groups": {"g1": {"number": 0}}, "slots": [[0, 9, "g1"], [9, 16383, "g1"]]}'] = "two groups",
    } do
      refused(words, maps.decode(text))
    end
    refused("got \"1-\"", maps.ranges "1-")
    refused("slot 7 is named twice", maps.ranges "0-10,7")
    refused("must be 1 to 1000", maps.add_group(map, "g1", 0))
  end)
end)

describe("the samples of the etcd map", function()
  for format = 1, 2 do
    it(("of format %d are read without loss"):format(format), function()
      local text = require("lunode.test.tmp").read(("spec/formats/etcd-map/%d.json"):format(format))
      assert.same(json.decode(text), json.decode(maps.encode(assert(maps.decode(text)))))
    end)
  end
end)
