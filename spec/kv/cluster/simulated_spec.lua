-- A cluster of key-value nodes, unmodified, where everything around it fails: what its replies promise holds, whichever
-- member gave them, and its members never differ. That these worlds find what is wrong is shown by bugs put back.

local bugs = require "spec.kv.cluster.bugs"
local mutation = require "spec.support.mutation"
local worlds = require "spec.kv.cluster.worlds"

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

describe("a cluster of key-value nodes", function()
  sim_it("is linearizable on whichever member, where nothing fails", { seeds = 1, full = 30 }, function(world)
    local _, told = worlds.linearizable(world, 3)
    assert.equal(0, told.ann.unknown + told.bob.unknown + told.cleo.unknown + told.ann.refused)
  end)

  for what, kinds in pairs { processes = worlds.PROCESSES, disks = worlds.DISKS, networks = worlds.NETWORK } do
    sim_it(("is linearizable where %s fail"):format(what), { seeds = 2, full = 100 }, function(world)
      add(worlds.linearizable(world, 3, kinds))
    end)
  end

  sim_it("of five is linearizable where all of that fails", { seeds = 1, full = 100 }, function(world)
    add(worlds.linearizable(world, 5, worlds.ALL, { log_keep = 1000 }))
  end)

  sim_it("is linearizable while all its members are exchanged, one by one", { seeds = 1, full = 100 }, function(world)
    add(worlds.linearizable(world, 3, { "latency", "reset", "crash", "pause" }, { exchange = true, log_keep = 1000 }))
  end)

  sim_it("comes to the same state on all members, whatever the commands", { seeds = 2, full = 100 }, function(world)
    add(worlds.alike(world, 3, worlds.ALL, { log_keep = 1000 }))
  end)

  it("has met there what it is to be proven against", function()
    if totals.lives == 0 then
      pending "it sums up the tests above, which did not run"
    end
    for name, least in pairs { ok = 1000, unknown = 5, refused = 10, lives = 50, compared = 3000, replaced = 1 } do
      assert.is_true(totals[name] >= least, ("%s: %d"):format(name, totals[name]))
    end
  end)
end)

mutation.describe("the cluster simulations detect the injected bug:", bugs)
