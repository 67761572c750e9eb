-- What every node of a sharded deployment knows of the whole: the source of the status page and the metrics.
local json = require "lunode.json"
local kit = require "spec.groups.placed_kit"
local kv_kit = require "spec.kv.sim_kit"
local overviews = require "lunode.groups.overview"

local function overview_of(store, group, id)
  local node = assert(store.groups[group]:is_up(id))
  return overviews.of(node.groups, node.topology)
end

local function metrics_of(overview)
  local values = {}
  overviews.collect(overview, { put = function(_, name, _, _, value, labels)
    values[name:gsub("^lunode_shard_", "") .. (labels and ":" .. labels.group or "")] = value
  end })
  return values
end

-- Waits until every member of g1, leader or not, reports exactly these problems. Returns the metrics of the last one.
local function expect_problems(store, expected)
  local overview
  for _, id in ipairs(store.groups.g1.names) do
    for _ = 1, 60 do
      overview = overview_of(store, "g1", id)
      if table.concat(overview.problems, "; ") == expected then
        break
      end
      store:run(0.5)
    end
    assert.equal(expected, table.concat(overview.problems, "; "), id)
  end
  return metrics_of(overview), overview
end

-- The nodes learn of a migration's end from etcd, a moment after it has been recorded there.
local function wait_for_map(store)
  store:wait()
  store:run(1)
end

local function follower_of(group)
  return group.names[group.names[1] == group:leader() and 2 or 1]
end

local function count_addresses(store)
  local count = 0
  for _, range in ipairs(store:ask("g1", { "CLUSTER", "SLOTS" })[1]) do
    count = count + #range - 2
  end
  return count
end

describe("the overview of a sharded deployment", function()
  sim_it("follows dead members, a dead group and an etcd outage on every node", { seeds = 1 }, function(world)
    local store = kit.start(world, { g1 = 3, g2 = 3 })
    store:order("move", "0-99", "g2")
    wait_for_map(store)
    local metrics = expect_problems(store, "")
    assert.same({ 1, 2, 6, 16284, 0, 1 }, { metrics.healthy, metrics.groups, metrics.members, metrics["slots:g1"],
      metrics.slots_unavailable, metrics.etcd_reachable })

    local dead = follower_of(store.groups.g2)
    world:kill(dead)
    metrics = expect_problems(store, dead .. " of g2 is down")
    assert.same({ 0, 1, 1, 5 }, { metrics.healthy, metrics.members_down, metrics["group_unhealthy:g2"],
      count_addresses(store) })
    assert.same({ down = { dead } }, json.decode(store.etcd:get "/lunode/shop/health/g2"))
    world:restart(dead)
    expect_problems(store, "")

    for i = 1, 3 do
      world:kill("etcd" .. i)
    end
    assert.equal(0, expect_problems(store, "etcd is unreachable").etcd_reachable)
    dead = follower_of(store.groups.g2)
    world:kill(dead)
    expect_problems(store, "etcd is unreachable; " .. dead .. " of g2 is down")
    world:restart(dead)
    for i = 1, 3 do
      world:restart("etcd" .. i)
    end
    expect_problems(store, "")
    assert.equal(6, count_addresses(store))

    for _, id in ipairs(store.groups.g2.names) do
      world:kill(id)
    end
    for _, place in ipairs(store.groups.g1.places) do -- a failed request makes a node guess another leader
      kv_kit.ask_at(world, place, { "GET", require("spec.kv.groups.moves_kit").key(0) })
    end
    metrics = expect_problems(store, "g2 has no leader")
    assert.same({ 1, 100 }, { metrics.groups_without_leader, metrics.slots_unavailable })
  end)

  sim_it("shows a blocked migration, and a deployment without slots", { seeds = 1 }, function(world)
    local store = kit.new(world)
    for _, name in ipairs { "g1", "g2", "g3" } do
      store:add(name, 1)
    end
    store:run(1)
    assert.equal(16384, expect_problems(store, "no group has slots").slots_unavailable)
    store:order("add-group", "g2")
    store:wait()
    world:kill "g2-1"
    store:order("move", "0-9", "g3")
    store:run(20)
    local overview = overview_of(store, "g1", "g1-1")
    assert.same({ { id = 2, from = "g2", to = "g3", first = 0, last = 9, percent = 0, state = "blocked" } },
      overview.moves)
    assert.matches("slot migration to g3 is blocked: ", table.concat(overview.problems, "; "))
    local metrics = metrics_of(overview)
    assert.same({ 1, 1, 10 }, { metrics.migrations, metrics.migrations_blocked, metrics.slots_migrating })
    world:restart "g2-1"
    wait_for_map(store)
    assert.equal(0, expect_problems(store, "").migrations)
  end)

  sim_it("counts slots that a transaction has locked", { seeds = 1 }, function(world)
    local store = kit.start(world, { g1 = 1 })
    store.groups.g1:is_up("g1-1").groups.ownership.served[5] = nil -- as a lock does
    assert.equal(16384, json.decode(store:ask("g1", { "GROUPS", "SELF" })[1]).slots)
  end)
end)
