-- Which groups the controller replaces without a command, where the slots go, and what the operator is told.

local controller = require "lunode.groups.controller"
local json = require "lunode.json"
local maps = require "lunode.groups.map"
local replacement = require "lunode.groups.replacement"
local shown = require "lunode.cli.groups_table"

local LOW, HIGH = { { 0, 8191 } }, { { 8192, 16383 } }

local function two_groups()
  local map = maps.register(maps.register(maps.new "shop", "g1", "a", "10.0.0.1:1"), "g2", "b", "10.0.0.2:1")
  return maps.finish(maps.add_group(maps.finish(maps.add_group(map, "g1"), 1), "g2"), 2)
end

local function restored()
  local map = two_groups()
  return maps.with(map, { restoring = map.version })
end

-- etcd's keys: a group has a leader, or a candidate with these fields, for which it is down.
local function rows_of(map, groups)
  local rows = {}
  for name, given in pairs(groups) do
    if given == "leads" or given.leads then
      rows["leaders/" .. name] = { value = "x" }
    end
    if given ~= "leads" then
      local number = map.groups[name].number
      rows["candidates/" .. name .. "/d"] = { value = json.encode(maps.with({
        disk = "new " .. name, nodes = { r = "10.0.1.1:1" }, number = given.backup and number, refused = number,
      }, given)) }
    end
  end
  return rows
end

local function plan(map, groups)
  return assert(maps.decode(maps.encode(controller.plan(map, rows_of(map, groups)))))
end

describe("the controller", function()
  it("replaces the groups of a restored map by their own backups, under new numbers", function()
    local map = plan(restored(), { g1 = { backup = LOW }, g2 = { backup = HIGH } })
    assert.same({ number = 3, nodes = { r = "10.0.1.1:1" }, replacement = "new g2" }, map.groups.g2)
    assert.same({ "g1@0", "g2@1" }, map.retired)
  end)

  local G1 = { backup = LOW }
  for why, case in pairs {
    ["the group may be restarting"] = { two_groups, g1 = "leads", g2 = { backup = HIGH } },
    ["all groups may be restarting"] = { two_groups, g1 = G1, g2 = { backup = HIGH } },
    ["the group has a lease"] = { two_groups, g1 = "leads", g2 = { backup = HIGH, leads = true } },
    ["the group may be partitioned"] = { restored, g1 = G1, g2 = { backup = HIGH, refused = false } },
    ["the candidate is empty"] = { restored, g1 = G1, g2 = {} },
    ["the backup is of an earlier group of that name"] = { restored, g1 = G1, g2 = { backup = HIGH, number = 7 } },
    ["the backup is of another deployment"] = { restored, g1 = G1, g2 = { backup = HIGH, deployment = "other" } },
    ["another group is silent"] = { restored, g2 = { backup = HIGH } },
  } do
    it("only lists a candidate if " .. why, function()
      local map = plan(case[1](), { g1 = case.g1, g2 = case.g2 })
      assert.is_nil(map.retired)
      assert.equal("new g2", map.groups.g2.waiting.disk)
      assert.is_nil(plan(map, { g1 = "leads" }).groups.g2.waiting)
    end)
  end

  it("does not delete slots from a backup if their owner may have been restored without them", function()
    local map = replacement.replace(plan(two_groups(), { g1 = {} }), { "g1" })
    assert.same({ "g1@0" }, plan(map, { g1 = "leads", g2 = { backup = { { 8000, 16383 } } } }).retired)
  end)

  it("gives each slot to a restored group that holds it", function()
    local map = maps.move(two_groups(), { { 0, 99 } }, "g2")
    map = plan(map, { g1 = { backup = { { 50, 9000 } } }, g2 = { backup = { { 0, 59 }, { 9001, 16383 } } } })
    map = replacement.replace(map, { "g1", "g2" })
    assert.same({ { 0, 59, "g2" }, { 60, 9000, "g1" }, { 9001, 16383, "g2" } }, map.slots)
    assert.same({}, map.moves)
  end)

  it("ignores what a replaced cluster writes", function()
    local map = replacement.replace(plan(two_groups(), { g1 = "leads", g2 = { backup = HIGH } }), { "g2" })
    assert.equal(map, controller.plan(map, {
      ["nodes/g2/r"] = { value = "10.0.0.2:1", mod_revision = 1 },
      ["reports/g2"] = { value = json.encode { members = { "b" }, slots = LOW } },
    }))
  end)
end)

describe("replace-group", function()
  it("needs a candidate", function()
    assert.matches("no other cluster is waiting to replace group g2",
      select(2, replacement.replace(two_groups(), { "g2" })))
    assert.matches("there is no group g3", select(2, replacement.replace(two_groups(), { "g3" })))
  end)

  it("says what is lost", function()
    local before = plan(maps.move(two_groups(), { { 0, 9 } }, "g2"), { g2 = { backup = { { 8000, 16000 } } } })
    assert.equal([[
g2 is replaced by a restored backup (r at 10.0.1.1:1)
  lost: all writes to g2 since that backup
  lost: all keys of 383 slots (16001-16383), which start empty
  deleted from the restored copy: 192 slots (8000-8191) that other groups own now
  move 3 from g1 is cancelled; the slots that it has handed over are lost, unless the backup holds them
  the old g2 is not responding. It is fenced when it reaches etcd; make sure that it is stopped]],
      shown.replacement(before, replacement.replace(before, { "g2" }), { "g2" }, {}))
  end)
end)

describe("a new group that has no map in its log yet", function()
  local function role_with(listed)
    local config = require("lunode.raft.core.config").decode "voter a 10.0.0.1:1\nremoved b 10.0.0.2:1\n"
    local driver = setmetatable({
      id = "a", applier = { term = 1 }, core = { role = "leader", term = 1, config = config },
    }, { __index = require "lunode.raft.driver.queries" })
    local place = { name = "g1", ownership = { ranges = {} }, map = maps.new "shop" }
    local map = maps.register(maps.new "shop", "g1", listed, "10.0.0.2:1")
    return require("lunode.groups.admission").new(place, driver, {}):judge(map)
  end

  it("takes only an unknown node in etcd's map for another cluster, and not one that it has removed", function()
    assert.same({ "candidate", "member" }, { role_with "stranger", role_with "b" })
  end)
end)
