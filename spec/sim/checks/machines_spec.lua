-- The simulator's checks of a script's state machine, without faults; machines_search_spec.lua has those with faults.
local kit = require "spec.sim.checks.machines_kit"
local lunode = require "spec.support.lunode"
local sim = require "lunode.sim"
local sim_kit = require "spec.sim.kit"
local tmp = require "lunode.test.tmp"

local function run(parts, options)
  local world = sim.new(options)
  local cluster = world:cluster(kit.script(parts), 3)
  cluster:workload "register"
  world:run(3)
  return world, cluster
end

describe("a custom node's machine", function()
  for _, name in ipairs {
    "a list in the order of pairs", "the member's role", "a deferred write", "an iterator over the current state",
    "the member's id, behind a header", "a row that attach derives from the member", "a text of cjson",
  } do
    it("fails the run for " .. name, function()
      assert.error_matches(function() run(kit.WRONG[name]) end, kit.WRONG[name][1])
    end)
  end

  for _, name in ipairs { "os.time", "os.date", "os.clock", "math.random" } do
    it("fails the run if apply calls " .. name, function()
      assert.error_matches(function() run { kind = "table", apply = name .. "()" } end, name .. " in `apply` differs")
    end)
  end

  for _, name in ipairs { "crypto.uuid", "jwt.verify" } do
    it("fails the run if apply calls " .. name, function()
      local call = name:gsub("^(%a+)", "require('lunode.%1')") .. "()"
      assert.error_matches(function() run { kind = "table", apply = call } end, name .. " in `apply` differs")
    end)
  end

  it("may draw a token in apply, unless it stores it", function()
    local draw = "local token = require('lunode.crypto').token() "
    run { kind = "table", apply = draw }
    assert.error_matches(function() run { kind = "table", apply = draw .. "d.token = token" } end, "diverged")
  end)

  for kind, stray in pairs { table = "d.n = 5", bytes = "d.n = 5", store = "rows:put('n', '5')" } do
    it("fails the test if a " .. kind .. " machine changes after its last entry", function()
      local spec = tmp.write(tmp.dir() .. "/a_spec.lua", ([[sim_it("t", { seeds = 1 }, function(world)
        world:cluster(%q, 3)
        world:run(5)
      end)]]):format(kit.script {
        kind = kind,
        start = [[loop.timer(3, function()
          raft:propose(machine.state and { "k", "v" } or msgpack.encode { "k", "v" }, type)
        end)
        loop.timer(4, function() ]] .. stray .. " end)",
      }))
      assert.matches("changed outside apply, after entry %d+: .*5", (select(2, lunode.run { "test", spec })))
    end)
  end

  it("is not checked with compare = false", function()
    assert.same({}, run(kit.WRONG["the member's role"], { compare = false }).failures)
  end)

  it("does not diverge if only one member reloads another apply", function()
    local world, cluster = run { kind = "store", apply = "rows:put('fee', '1')" }
    assert(cluster:reload(kit.script { kind = "store", apply = "rows:put('fee', '2')" }, { id = "n1" }))
    world:run(1)
    assert.same({}, world.failures)
  end)

  it("may get another format of snapshots, with a header, in a rolling reload", function()
    local world, cluster = run { kind = "bytes" }
    for _, id in ipairs(cluster.ids) do
      assert(cluster:reload(kit.script {
        kind = "bytes", snapshot = "return msgpack.encode { by = self.id, d = d }",
        restore = "d = msgpack.decode(text) d = d.d or d",
      }, { id = id }))
      world:run(0.3)
    end
    assert.same({}, sim_kit.warnings(world))
  end)

  it("is still compared when it is large", function()
    assert.error_matches(function()
      run { kind = "table", apply = "d.pad, d.n = ('x'):rep(20000), d.n + 1 d.by = d.n > 2 and self.id" }
    end, "diverged at or before entry %d+: the state at %.by")
  end)

  it("opens the prompt at the entry", function()
    local spec = tmp.write(tmp.dir() .. "/a_spec.lua", ([[sim_it("t", { seeds = 1 }, function(world)
      world:cluster(%q, 3):workload "register"
      world:run(60)
    end)]]):format(kit.script { kind = "table", apply = "d.by = entry.index == 9 and self.id" }))
    local _, out = lunode.run { "test", "--seed", "1", "--repl", spec, stdin = "world.now < 5\n" }
    assert.matches("diverged at entry 9: the state at %.by.*true", out)
  end)
end)

for kind, machine in pairs {
  table = "state = {}, apply = function(state) state.by = id end",
  store = "attach = function(s) rows = s return true end, apply = function() rows:put('by', id) end",
  bytes = "snapshot = function() return rows or '' end, restore = function(pieces) rows = pieces() end, "
    .. "apply = function() rows = id end",
} do
  it("a bare driver's " .. kind .. " machine is checked", function()
    local world, path = sim.new(), tmp.write(tmp.dir() .. "/node.lua", ([[local id, rows = ...
      local raft = assert(require("lunode.raft.driver").open { id = id, cluster = "c", dir = "d", on_role = type,
        listen = "0.0.0.0:7001", members = { n1 = "n1:7001", n2 = "n2:7001" }, machine = { %s } })
      require("lunode.loop").timer(1, function() raft:propose("", type) end, 1)]]):format(machine))
    world:node("n1", path, { "n1" })
    world:node("n2", path, { "n2" })
    assert.error_matches(function() world:run(10) end, 'members have diverged at entry %d+: .* is "n%d" on n%d')
  end)
end
