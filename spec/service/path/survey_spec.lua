-- A leader that has found no rare deduplication records skips their lookups. It must notice each way in which they
-- can come later.

local kit = require "spec.service.kit"
local requests = require "lunode.service.state.requests"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

-- `try` crashes until `repair` has run, so a retry that misses its record succeeds.
local FIELDS = [[
  keys = { add = 1, try = 1, repair = 1 },
  write = {
    add = function(ctx, key)
      ctx.store:put(key, (ctx.store:get(key) or 0) + 1)
      return ctx.store:get(key)
    end,
    repair = function(ctx) ctx.store:put("repaired", true) end,
    try = function(ctx)
      while not ctx.store:get "repaired" do end
      return "executed again"
    end,
    fill = function(ctx, text) ctx.store:put("fill", text) end,
  }]]

local function start(world, options)
  options.limits = { instructions = 10000 }
  return kit.start(world, kit.script(("sharded = %s, %s"):format(type(options.members) == "table", FIELDS)), options)
end

local function once(cluster, name, key, operation, argument)
  local result, err = cluster:call(name, "service.once", key, operation, argument)
  return result or err.code
end

local function complete_survey(cluster, name, key)
  local writer = cluster.members[name].writer
  assert.equal(1, once(cluster, name, key, "add", key))
  assert.equal("", writer.cursors.survey)
end

local function write_rare_records(cluster, name)
  assert.equal("ELIMIT", once(cluster, name, "crash", "try", "a"))
  cluster:call(name, "repair", "a")
  local since = cluster.members[name].machine.time -- a client of format 1 sends its key as a plain id
  assert.equal(1, cluster:call(name, "service.call", "add", { "a" }, requests.id_of("add", "old"), since)[2])
end

local function assert_found(cluster, name)
  for _ = 1, 2 do
    assert.equal("ELIMIT", once(cluster, name, "crash", "try", "a"))
    assert.equal(1, once(cluster, name, "old", "add", "a"))
  end
end

local function transfer(cluster, from, to)
  cluster:inside(from, function(member)
    member.driver:transfer(to, function() end)
  end)
  cluster:roles { to }
end

describe("the records of a crash and of a key without an owner", function()
  sim_it("are found by the leader that wrote them, and after its restart", { seeds = 1 }, function(world)
    local cluster = start(world, { members = 1 })
    complete_survey(cluster, cluster:settle(), "b")
    write_rare_records(cluster, "n1")
    assert_found(cluster, "n1")
    world:crash "n1"
    cluster:upgrade "n1"
    assert_found(cluster, (cluster:settle()))
  end)

  sim_it("are found after another leader has logged them", { seeds = 1 }, function(world)
    local cluster = start(world, {})
    local first, second = cluster:settle()
    complete_survey(cluster, first, "b")
    transfer(cluster, first, second)
    write_rare_records(cluster, second)
    transfer(cluster, second, first)
    assert_found(cluster, first)
  end)

  sim_it("are found after they came with a snapshot", { seeds = 1 }, function(world)
    local cluster = start(world, { is_log_short = true })
    local first, second, third = cluster:settle()
    complete_survey(cluster, first, "b")
    local partition = cluster:isolate(first)
    local successor = cluster:roles { second, third }
    write_rare_records(cluster, successor)
    for _ = 1, 30 do
      cluster:call(successor, "fill", ("x"):rep(100))
    end
    local logs = { cluster.members[first].driver.storage.log, cluster.members[successor].driver.storage.log }
    assert.is_true(logs[2]:first() > logs[1]:last() + 1)
    partition:stop()
    transfer(cluster, cluster:settle(), first)
    assert_found(cluster, first)
  end)

  sim_it("are found after they came with their slot", { seeds = 1 }, function(world)
    local cluster = start(world, { members = { g1 = 1, g2 = 1 } })
    cluster.groups:order("add-group", "g1")
    cluster:settle { "g1-1" }
    cluster:move("b", "g2")
    cluster:wait_for_moves()
    complete_survey(cluster, "g2-1", "b")
    write_rare_records(cluster, "g1-1")
    cluster:move("a", "g2")
    cluster:wait_for_moves()
    assert_found(cluster, "g2-1")
  end)
end)
