-- The spec of each template of `lunode new` passes in the simulator, on real processes and under `busted`.

local kit = require "spec.test.kit"
local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local real = require "spec.support.real"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"

local SEEDS = tier.is_full and 2 or 1

kit.prepare()

for _, kind in ipairs { "server", "node", "service" } do
  describe("the spec of a new " .. kind, function()
    local count = kind == "server" and 4 or 1
    local dir
    before_each(function()
      assert.equal(0, (lunode.run { "new", kind, "app", cwd = kit.dir }))
      dir = kit.dir .. "/app"
      local with_seeds = ('", { seeds = %d }, function(world)'):format(SEEDS)
      tmp.write(dir .. "/app_spec.lua", (tmp.read(dir .. "/app_spec.lua"):gsub('", function%(world%)', with_seeds)))
    end)

    local function passes(expected, ...)
      local code, out, err = lunode.run { cwd = dir, env = kit.env(), seconds = 200, "test", ... }
      assert.equal(0, code, out .. err)
      kit.has(("\n%d passed, 0 failed"):format(expected), out)
    end

    it("passes in the simulator", function()
      passes(count, "--pedantic")
    end)

    it("passes on real processes", function()
      real.require_sandbox()
      passes(math.min(count, 3), "--real", "--pedantic") -- a step of the clock needs the simulator
    end)

    it("passes luacheck", function()
      assert.equal(0, (lunode.run { "new", kind, "inventory", cwd = kit.dir }))
      local code, out = process.run { cwd = kit.dir .. "/inventory", "luacheck", "." }
      assert.equal(0, code, out)
    end)

    it("passes under busted", function()
      local env = { PATH = lunode.bin:match "^(.*)/" .. ":" .. os.getenv "PATH", LUNODE_FULL = false }
      local code, out, err = process.run { cwd = dir, seconds = 200, env = env, "busted" }
      assert.equal(0, code, out .. err)
      kit.has(count .. " success", out)
    end)
  end)
end

describe("the spec of a new server", function()
  it("fails if the commits are not synced", function()
    assert.equal(0, (lunode.run { "new", "server", "app", cwd = kit.dir }))
    local path = kit.dir .. "/app/app.lua"
    local text, count = tmp.read(path):gsub("store.open%(dir%)", "store.open(dir, { group_commit = false })")
    assert.equal(1, count)
    local hook = 'require("lunode.loop").before_sleep(function() if not pcall(db.commit, db) then os.exit(1) end end)'
    tmp.write(path, text .. hook)
    local code, out = lunode.run { cwd = kit.dir .. "/app", env = kit.env(), seconds = 200, "test" }
    assert.equal(1, code, out)
    kit.has("is not linearizable", out)
  end)
end)

describe("a property that needs the simulator", function()
  local SPEC = [[%s("a", function(world)
    local cluster = world:cluster("app.lua", 1)
    world:always("inside", function() return cluster:get "n1" ~= false end)
    world:sometimes("there", function() return cluster:get "n1" end)
    world:run(0.1)
    %s
  end)]]
  before_each(function()
    real.require_sandbox()
    tmp.write(kit.dir .. "/app.lua", 'return require("lunode.node").define { name = "a", start = function() end }')
  end)

  it("is skipped alone under --real, with a note", function()
    local out = kit.passes(SPEC:format("sim_it", "assert.truthy(world)"), "1 passed", { "--real", "--strict" })
    kit.has('always "inside" was skipped on real processes: cluster.get needs the simulator', out)
    assert.not_matches("no seed reached", out)
  end)

  it("skips a test that fails because it relies on what the property records", function()
    kit.fails(SPEC:format("sim_it", [[local seen
      world:always("records " .. tostring(world.is_real), function() seen = cluster:get "n1" or seen end)
      world:run(0.1)
      assert(seen, "no member")]]), "the spec relies on", "0 passed, 0 failed, 1 skipped", { "--real" })
  end)

  it("excuses no violated history, however the spec asserts it", function()
    kit.fails(SPEC:format("sim_it", [[local seen = 0
      world:always("records", function() seen = cluster:get "n1" and 1 or seen return true end)
      world:run(0.1)
      local h = require("lunode.sim.history").new { world = world }
      h:ok(h:invoke("ann", "write", "x", 1))
      h:ok(h:invoke("ann", "read", "x"), seen)
      assert.is_true((h:check "register"))]]), "FAILED", "0 passed, 1 failed", { "--real" })
  end)

  it("excuses no other failure", function()
    kit.fails(SPEC:format("sim_it", [[local seen
      world:always("records", function() seen = cluster:get "n1" or seen end)
      world:run(0.1)
      assert(not world.is_real, "only here")
      assert(seen)]]), "only here", "0 passed, 1 failed", { "--real" })
    kit.fails(SPEC:format("sim_it", 'world:always("next", function() return false end) world:run(1)'), "is violated",
      "0 passed, 1 failed", { "--real" })
    kit.fails(SPEC:format("sim_it", [[local h = require("lunode.sim.history").new { world = world }
      h:ok(h:invoke("ann", "read", "x"), 1) assert(h:check "register")]]), "linearizable", "0 passed, 1 failed",
      { "--real" })
    kit.fails(SPEC:format("sim_it", 'world:node("a", { "false" }) world:run(30)'), "exited with code 1",
      "0 passed, 1 failed", { "--real" })
  end)

  it("skips a test that has no other check, and fails a real_it", function()
    kit.fails(SPEC:format("sim_it", ""), "no test has run", "0 passed, 0 failed, 1 skipped", { "--real" })
    kit.fails(SPEC:format("real_it", "assert.truthy(world)"), "needs the simulator", "0 passed, 1 failed")
  end)
end)
