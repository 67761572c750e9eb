-- A cluster of key-value nodes, unmodified, where everything around it fails: what its replies promise holds, whichever
-- member gave them, and its members never differ. That these worlds find what is wrong is shown by bugs put back.

local body = require "lunode.test.body"
local bugs = require "spec.kv.cluster.bugs"
local mutation = require "spec.support.mutation"
local sim = require "lunode.sim"
local tier = require "spec.support.tier"
local worlds = require "spec.kv.cluster.worlds"

local LEAST = { ok = 1000, unknown = 5, refused = 10, lives = 50, compared = 3000, replaced = 1 }
local MAX_EXTRA_SEEDS = 20

local totals = { ok = 0, unknown = 0, refused = 0, lives = 0, compared = 0, replaced = 0 }

local function add(cluster, told)
  for _, counts in pairs(told or {}) do
    for name, count in pairs(counts) do
      totals[name] = totals[name] + count
    end
  end
  totals.compared = totals.compared + cluster.told.compared
  for _, state in pairs(cluster.states) do
    totals.lives = totals.lives + state.lives
    totals.replaced = totals.replaced + state.replaced
  end
end

local function is_enough()
  for name, least in pairs(LEAST) do
    if totals[name] < least then
      return false
    end
  end
  return true
end

-- Few seeds may miss refusals and unknown outcomes. Faults of all members at once cause them.
local function provoke(world)
  local all = { "n1", "n2", "n3" }
  for _, fault in ipairs {
    { 2, "disk_enospc", 3 },
    { 6, "disk_stall", 1 }, { 6.8, "crash", 0.2 },
    { 9, "disk_stall", 1 }, { 9.8, "kill", 0.2 },
  } do
    world:at(fault[1], function()
      world:fault { kind = fault[2], nodes = all, duration = fault[3] }
    end)
  end
  add(worlds.linearizable(world, 3, { "isolate" }, { log_keep = 1000 }))
end

describe("a cluster of key-value nodes", function()
  sim_it("is linearizable on whichever member, where nothing fails", { seeds = 1, full = 30 }, function(world)
    local _, told = worlds.linearizable(world, 3)
    assert.equal(0, told.ann.unknown + told.bob.unknown + told.cleo.unknown + told.ann.refused)
  end)

  local full_sim_it = tier.full_only(sim_it) -- The next test has all of these faults.
  for what, kinds in pairs { processes = worlds.PROCESSES, disks = worlds.DISKS, networks = worlds.NETWORK } do
    full_sim_it(("is linearizable where %s fail"):format(what), { seeds = 1, full = 100 }, function(world)
      add(worlds.linearizable(world, 3, kinds))
    end)
  end

  sim_it("of five is linearizable where all of that fails", { seeds = 1, full = 100 }, function(world)
    add(worlds.linearizable(world, 5, worlds.ALL, { log_keep = 1000 }))
  end)

  sim_it("is linearizable while all its members are exchanged, one by one", { seeds = 1, full = 100 }, function(world)
    add(worlds.linearizable(world, 3, { "latency", "reset", "crash", "pause" }, { exchange = true, log_keep = 1000 }))
  end)

  sim_it("comes to the same state on all members, whatever the commands", { seeds = 1, full = 100 }, function(world)
    add(worlds.alike(world, 3, worlds.ALL, { log_keep = 1000 }))
  end)

  it("has met there what it is to be proven against", function()
    if totals.lives == 0 then
      pending "it sums up the tests above, which did not run"
    end
    for seed = 1, MAX_EXTRA_SEEDS do
      if not is_enough() then
        body.extend()
        provoke(sim.new { seed = seed })
      end
    end
    for name, least in pairs(LEAST) do
      assert.is_true(totals[name] >= least, ("%s: %d"):format(name, totals[name]))
    end
  end)
end)

mutation.describe("the cluster simulations detect the injected bug:", bugs)
