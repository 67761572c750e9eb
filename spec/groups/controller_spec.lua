-- What the controller makes of what nodes tell, and what people may ask for.

local controller = require "lunode.groups.controller"
local json = require "lunode.json"
local maps = require "lunode.groups.map"
local orders = require "lunode.groups.orders"

-- Rows of etcd, in the order in which they were written.
local function rows_of(list)
  local rows = {}
  for i, row in ipairs(list) do
    local value = type(row[2]) == "table" and json.encode(row[2]) or row[2]
    rows[row[1]] = { value = value, mod_revision = i }
  end
  return rows
end

local function order(map, ...)
  return assert(orders.read { ... })(map)
end

describe("the controller of the groups", function()
  local NODES = {
    { "nodes/late/n1", "10.0.0.2:6380" }, { "nodes/early/n1", "10.0.0.1:6380" }, { "nodes/early/n2", "10.0.0.3:6380" },
  }
  local map

  before_each(function()
    map = order(controller.plan(maps.new "shop", rows_of(NODES)), "add-group", "late")
  end)

  it("numbers groups in the order in which they came, and has nothing to do twice", function()
    assert.same({ "late", "early" }, maps.names(map))
    assert.same({ n1 = "10.0.0.1:6380", n2 = "10.0.0.3:6380" }, map.groups.early.nodes)
    assert.equal(map, controller.plan(map, rows_of(NODES)))
  end)

  it("keeps the address of a node that is down, and not of one that is no member", function()
    assert.equal(map, controller.plan(map, {}))
    local rows = rows_of { NODES[2], NODES[3], { "reports/early", { members = { "n2" } } } }
    local changed = controller.plan(map, rows)
    assert.same({ n2 = "10.0.0.3:6380" }, changed.groups.early.nodes)
    assert.equal(changed, controller.plan(changed, rows)) -- though the other one runs on
  end)

  it("ends a move once its target has all slots, or those that it had when it was cancelled", function()
    local function told(what)
      return rows_of { { "reports/early", { members = { "n1", "n2" }, moves = { what } } } }
    end
    map = controller.plan(map, rows_of { { "reports/late", { moves = { { id = 1, taken = 16384 } } } } })
    assert.same({}, map.moves)
    map = order(map, "move", "0-9", "early")
    assert.equal(map, controller.plan(map, told { id = 2, taken = 9 }))
    assert.equal(10, maps.counts(controller.plan(map, told { id = 2, taken = 10 })).early)
    assert.equal(4, maps.counts(controller.plan(order(map, "cancel"), told { id = 2, taken = 4, ended = true })).early)
  end)

  it("believes the groups' logs, where it has begun with an old map", function()
    map = maps.finish(map, 1) -- late has all slots; since the backup, early has got some, and a third group was there
    local function told(...)
      local rows = {}
      for i, report in ipairs { ... } do
        rows[i] = { "reports/" .. report[1], { slots = report[2], number = report[3], last_move = report[4] } }
      end
      return rows_of(rows)
    end
    local changed = controller.plan(map,
      told({ "late", { { 0, 8191 } }, 0, 7 }, { "early", { { 8192, 16383 } }, 5, 9 }))
    assert.same({ { 0, 8191, "late" }, { 8192, 16383, "early" } }, changed.slots)
    assert.same({ 6, 10 }, { changed.next_group, changed.next_move })
    assert.equal(map, controller.plan(map, told { "early", { { 8192, 16383 } }, 1, 1 })) -- until late has told, too
    assert.equal(map, controller.plan(map, -- 5 to 9 change hands just now
      told({ "late", { { 0, 16383 } }, 0, 1 }, { "early", { { 5, 9 } }, 1, 1 })))
    map = order(order(map, "move", "0-9", "early"), "move", "20-29", "early") -- though early has the first ones
    changed = controller.plan(map, told({ "late", { { 10, 16383 } }, 0, 1 }, { "early", { { 0, 9 } }, 1, 1 }))
    assert.same({ { 20, 29 } }, { { changed.moves[1].first, changed.moves[1].last } })
    assert.same({ 0, 9, "early" }, changed.slots[1])
  end)

  it("forgets a removed group when it has no slots, and no nodes", function()
    map = order(maps.finish(map, 1), "remove-group", "early")
    assert.is_table(controller.plan(map, rows_of(NODES)).groups.early)
    assert.is_nil(controller.plan(map, rows_of { NODES[1] }).groups.early)
  end)

  it("is asked in words, and says what is wrong with them", function()
    assert.matches("try again", select(2, order(map, "rebalance"))) -- the first group has no slots yet
    map = maps.finish(map, 1)
    assert.equal(5000, order(map, "rebalance", "early=2", "rate", "5000").rate)
    assert.is_nil(order(order(map, "rebalance", "rate", "5000"), "rebalance", "rate", "0").rate)
    for words, err in pairs {
      ["move 1"] = "move wants SLOTS", ["turn left"] = "give one of", ["rebalance x rate many"] = "rate: bytes",
    } do
      local list = {}
      for word in words:gmatch "%S+" do
        list[#list + 1] = word
      end
      assert.matches(err, select(2, orders.read(list)))
    end
    assert.matches("not of the form GROUP=WEIGHT", select(2, order(map, "rebalance", "early")))
    assert.matches("no move soon", select(2, order(map, "cancel", "soon")))
  end)
end)
