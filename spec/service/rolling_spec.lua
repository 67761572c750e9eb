-- Upgrades of a stopped service from release 0.1.0, whose entries have format 1.

local kit = require "spec.service.kit"

local function script()
  return kit.script([[keys = { next = 1 }, timers = { tick = 0.5 },
    write = {
      next = function(ctx, key)
        local count = (ctx.store:get(key) or 0) + 1
        ctx.store:put(key, count)
        ctx.store:put(key .. "/short-lived/" .. count, true, 0.3)
        return { count, ctx:id() }
      end,
      tick = function() end,
      clock = function() return pcall(os.time) or nil, "operations have no clock" end,
    }]])
end

describe("a simulated upgrade from entries of format 1", function()
  local function log_call(cluster, idempotency_key)
    cluster:log_format_1(function(member)
      local id = require("lunode.service.state.requests").id_of("next", idempotency_key)
      return { "call", "next", id, member.driver.applied }, { "a" }
    end)
  end

  local function start(world, members)
    local cluster = kit.start(world, script(), { is_released = true, members = members })
    cluster:log_format_1(function(member)
      return { "code" }, member.upgrades.own.packed
    end)
    return cluster
  end

  sim_it("executes each call once if the whole cluster is stopped", { seeds = 2, full = 30 }, function(world)
    local cluster = start(world, 3)
    for _, key in ipairs { "k1", "k2", "k2", "k3" } do
      log_call(cluster, key)
    end
    for _, name in ipairs(cluster.names) do
      world:crash(name)
    end
    for _, name in ipairs(cluster.names) do
      cluster:upgrade(name)
    end
    local leader, second, third = cluster:settle()
    local id = ""
    for n, name in ipairs { second, leader, third, second, leader } do
      local result = cluster:http(name, "/next", { "a" }, { ["Idempotency-Key"] = "k" .. n })
      assert.equal(n, result[1])
      assert.is_true(result[2] > id)
      id = result[2]
    end
    assert.is_true(cluster:call(leader, "clock"))
  end)

  sim_it("refuses a member that is not upgraded, and continues without it", { seeds = 1 }, function(world)
    local cluster = start(world, 3)
    log_call(cluster, "k")
    cluster:upgrade "n1"
    cluster:upgrade "n2"
    assert.equal(2, cluster:call(cluster:settle { "n1", "n2" }, "next", "a")[1])
    assert.matches("n3[^\n]* is refused: [^\n]*only consecutive releases can share a cluster", world:trace())
    cluster:upgrade "n3"
    cluster:settle()
    assert.equal(3, cluster:call("n3", "next", "a")[1])
  end)

  sim_it("remembers an idempotency key from before for a day", { seeds = 1 }, function(world)
    local cluster = start(world, 1)
    local function post()
      return cluster:http(cluster:settle(), "/next", { "a" }, { ["Idempotency-Key"] = "k" })[1]
    end
    log_call(cluster, "k")
    cluster:upgrade "n1"
    assert.equal(1, post())
    world:jump_clock("n1", 23 * 3600)
    world:run(2)
    assert.equal(1, post())
    world:jump_clock("n1", 2 * 3600)
    world:run(2)
    assert.equal(2, post())
  end)
end)
