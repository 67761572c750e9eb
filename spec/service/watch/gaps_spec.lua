-- A watch neither misses changes nor ends, whatever the cluster does meanwhile.

local kit = require "spec.service.kit"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local service = require "lunode.service"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"

local sim_it = tier.directed(sim_it)

local FIELDS = [[
  watch = { "" }, keys = { enter = 1, fill = 1, plan = 1 },
  write = {
    enter = function(ctx) for i = 1, 200 do ctx.store:put("here/" .. i, true, i / 20) end end,
    fill = function(ctx, _, row, bytes) ctx.store:put(row, ("x"):rep(bytes)) end,
    plan = function(ctx, key, count) for _ = 1, count do ctx:after(0, "fill", { key, "doc", 100000 }) end end,
  },
]]

-- Collects changes in the background: { key, value }, …
local function follow(cluster, prefix, options, addresses)
  local seen = {}
  cluster:spawn(function(client)
    local watch = assert(client:watch(prefix, options))
    while true do
      local batch, err = watch:next()
      seen.err, seen.cursor = err, watch.cursor
      if not batch then
        return
      end
      table.move(batch.changes, 1, #batch.changes, #seen + 1, seen)
    end
  end, addresses)
  cluster:till("the first batch", function()
    return seen.cursor
  end)
  return seen
end

describe("a watch", function()
  sim_it("reports each expiry once while the slot moves", { seeds = 1, full = 20 }, function(world)
    local cluster = kit.start(world, kit.script("sharded = true," .. FIELDS), { members = { g1 = 1, g2 = 1 } })
    cluster.groups:order("add-group", "g1")
    cluster:wait_for_moves()
    for i = 1, 20 do
      cluster:call("g1-1", "fill", "k", "log/" .. i, 60000)
    end
    local seen = follow(cluster, "here/", { key = "k" })
    world:fault { kind = "latency", nodes = { "g1-1", "g2-1" }, latency = 0.1 }
    cluster:call("g1-1", "enter", "k")
    local ends, moves = world.now + 10, 0
    while world.now < ends do
      cluster:move("k", moves % 2 == 0 and "g2" or "g1")
      cluster:wait_for_moves()
      moves = moves + 1
    end
    world:run(5)
    assert.same({ 400 }, { #seen, seen.err })
  end)

  sim_it("continues when many calls write more than its limit together", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script(FIELDS), { members = 1 })
    local name = cluster:settle()
    local seen = follow(cluster, "doc")
    cluster:run(function()
      local peer <close> = require("lunode.rpc").peer(name .. ":7000")
      peer:call("plan", { "k", 100 })
      for _ = 1, 100 do
        peer:notify("fill", { "k", "doc", 100000 })
      end
      peer:call("fill", { "k", "doc", (8 << 20) - 1000 })
    end)
    cluster:till("the changes", function()
      return seen.err or #seen == 201
    end)
    assert.is_nil(seen.err)
  end)

  sim_it("continues on a member that got a snapshot, while another has the entries", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script(FIELDS), { is_log_short = true })
    local leader, away, keeper = cluster:settle()
    cluster.members[keeper].driver.state.keep = 64 << 20
    local cursor = cluster:call(leader, "service.watch", "doc").cursor
    world:kill(away)
    for i = 1, 30 do
      cluster:call(leader, "fill", "k", "doc" .. i, 2000)
    end
    world:run(5)
    world:restart(away)
    cluster:settle()
    assert.is_true(cluster.members[away].driver.storage.log:first() > tonumber(cursor:match "%d+") + 1)
    local seen = follow(cluster, "doc", { after = cursor }, { away .. ":7000" })
    cluster:call(leader, "fill", "k", "doc31", 1)
    world:run(1)
    assert.same({ 31, "doc1", "doc31" }, { #seen, seen[1].key, seen[31].key, seen.err })
  end)

  it("refuses the cursors of another history after a restore, also while the original runs on", function()
    local dir, script = tmp.dir(), kit.script(FIELDS)
    local function start(name)
      local address = "127.0.0.1:" .. ports.free()
      process.start { lunode.bin, "run", script, "--data", dir .. "/" .. name, "--listen", address }
      return service.connect({ address }, { timeout = 60 })
    end
    local function write(client, cursors)
      for _ = 1, 6 do
        assert.is_nil(select(2, client:fill("k", "doc", 1)))
        cursors[#cursors + 1] = assert(client:watch "doc"):next().cursor
      end
    end
    local original <close>, foreign, own = start "original", {}, {}
    write(original, {})
    assert.equal(0, (lunode.run { "backup", dir .. "/original", dir .. "/copy" }))
    local restored <close> = start "copy"
    write(restored, own)
    write(original, foreign)
    for i, cursor in ipairs(foreign) do
      assert.equal("ECURSOR", (select(2, restored:watch("doc", { after = cursor })) or {}).code)
      assert.is_truthy(restored:watch("doc", { after = own[i] }))
    end
  end)
end)
