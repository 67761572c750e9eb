-- The steps of a backup of all groups: what would make its snapshots inconsistent is delayed, or else noticed.

local kv_kit = require "spec.kv.sim_kit"
local moves_kit = require "spec.kv.groups.moves_kit"
local msgpack = require "lunode.msgpack"

sim_it("a backup delays transactions and handovers, and notices those that start", { seeds = 1, full = 3 },
  function(world)
    local store = moves_kit.start(world, { g1 = 1, g2 = 1 }, { cross_slot = true })
    local function ask(...)
      return kv_kit.ask_at(world, store.places[1], { ... })[1]
    end
    local function step(group, what)
      local reply = ask("GROUPS", "EXPORT", group, what, "1")
      return type(reply) == "string" and msgpack.decode(reply)[1] or reply.err
    end

    assert.equal(1, step("g2", "HOLD"))
    assert.matches("another backup", ask("GROUPS", "EXPORT", "g2", "HOLD", "2").err)
    assert.matches("TRYAGAIN", ask("MSET", "alice", "1", "bob", "1").err)
    assert.equal(1, step("g2", "CHECK"))
    assert.equal(1, step("g2", "HOLD"))
    step("g2", "RELEASE")
    assert.same({ ok = "OK" }, ask("MSET", "alice", "1", "bob", "1"))
    assert.equal(0, step("g2", "CHECK"))
    step("g2", "CLOSE")
    assert.matches("interrupted", step("g2", "ROWS"))

    assert.equal(1, step("g1", "HOLD"))
    store:move(749, 749, "g1", "g2")
    store:run(3)
    assert.equal("g1", store.owners[749])
    store:wait() -- the delay ends by itself
    assert.equal(0, step("g1", "CHECK"))
  end)
