-- `lunode test` in projects that busted's defaults or a .busted file describe.

local fs = require "lunode.util.fs"
local kit = require "spec.test.kit"
local lunode = require "spec.support.lunode"
local posix = require "lunode.posix"
local tmp = require "lunode.test.tmp"

local PASSES, FAILS = 'it("a", function() end)', 'it("b", function() error "ran" end)'

local function run(contents, ...)
  for path, text in pairs(contents) do
    assert(fs.make_directories((kit.dir .. "/" .. path):match "^.*/"))
    tmp.write(kit.dir .. "/" .. path, text)
  end
  local code, out, err = lunode.run { cwd = kit.dir, env = kit.env(), "test", ... }
  return ("%d %s%s"):format(code, err, out)
end

describe("lunode test", function()
  kit.prepare()

  it("runs a new project's spec beside spec/, also if the lunode that wrote it is gone", function()
    assert.equal(0, (lunode.run { "new", "node", "app", cwd = kit.dir }))
    kit.dir = kit.dir .. "/app"
    assert.matches("^1 .*FAILED app_spec.lua.*\n1 passed", run {
      [".busted"] = tmp.read(kit.dir .. "/.busted"):gsub("/bin'", "/gone'"),
      ["app.lua"] = "this is not Lua",
      ["spec/unit_spec.lua"] = PASSES,
    })
  end)

  it("names an option of .busted that must be a list of strings", function()
    for _, option in ipairs { 'ROOT = "spec"', "ROOT = { {} }", "pattern = { true }" } do
      assert.matches("^1 .*busted: " .. option:match "%a+" .. " must be a list of strings", run {
        [".busted"] = ("return { default = { %s } }"):format(option),
        ["spec/x_spec.lua"] = PASSES,
      })
    end
  end)

  it("finds modules in src/, but takes lunode's from this binary", function()
    assert.matches("^0 .*\n1 passed", run {
      ["src/two.lua"] = "return 2",
      ["src/lunode/etcd.lua"] = 'error "another installation"',
      ["spec/x_spec.lua"] = 'require "lunode.etcd" it("a", function() assert.equal(2, (require "two")) end)',
    })
  end)

  it("lets a simulated script find a module in src/ last, which the test must allow", function()
    local function script(ending)
      return 'print((require "prices"), (require "taxes")) ' .. ending
    end
    local out = run {
      ["src/prices.lua"] = "return 'src'",
      ["src/taxes.lua"] = "return 'src'",
      ["bin/taxes.lua"] = "return 'bin'",
      ["bin/plain.lua"] = script "",
      ["bin/node.lua"] = script 'return require("lunode.node").define { name = "a", start = function() end }',
      ["bin/service.lua"] = script 'return require("lunode.service").define { name = "a", read = { get = print } }',
      ["spec/x_spec.lua"] = [[
        for name, start in pairs {
          plain = function(world) world:node("n1", "bin/plain.lua") end,
          node = function(world) world:cluster("bin/node.lua", 1) end,
          service = function(world) require("lunode.service").simulate(world, "bin/service.lua", 1) end,
        } do
          sim_it(name, { seeds = 1, allow = { "found the module" } }, function(world)
            start(world)
            world:run(0.1)
            assert.matches("src\tbin", world:get("n1"):output())
          end)
        end]],
    }
    assert.matches("^0 .*\n3 passed", out)
    assert.equal(3, select(2, out:gsub("found the module 'prices' in src/prices.lua, where `lunode run` does not", "")))
  end)

  it("uses the configured files, paths and helper, and keeps the specs in spec/", function()
    assert.matches("^0 .*\n2 passed", run {
      [".busted"] = 'return { default = { ROOT = { "t" }, pattern = "^test_", lpath = "l/?.lua", helper = "h" } }',
      ["l/h.lua"] = 'require "lunode.test.busted" HELPED = true',
      ["t/test_a.lua"] = 'it("a", function() assert(HELPED) end)',
      ["t/test_a.txt"] = FAILS,
      ["t/other.lua"] = FAILS,
      ["spec/x_spec.lua"] = PASSES,
    })
  end)

  it("names the configured exclusions, which the command line overrides", function()
    assert.matches("^0 .*exclude%-pattern: old.*exclude%-tags: slow.*\n1 passed", run {
      [".busted"] = 'return { _all = { ["exclude-tags"] = "slow", ["exclude-pattern"] = "old" } }',
      ["spec/old_spec.lua"] = FAILS,
      ["spec/x_spec.lua"] = 'it("#db", function() end) it("#db #slow", error)',
    })
    assert.matches("^1 .*\n0 passed, 1 failed", run({}, "--tags", "slow"))
    assert.matches("^0 .*exclude%-tags: slow.*\n1 passed", run({}, "--tags", "db"))
    assert.matches("^0 .*\n1 passed", run({
      [".busted"] = 'return { _all = { ["exclude-tags"] = "long%-running" } }',
      ["spec/old_spec.lua"] = 'it("#long-running", function() end)',
    }, "--tags", "long-running"))
  end)

  it("skips the libraries in a project, unless the command names them", function()
    assert.matches("^0 .*skipped as libraries: lib/order_specials.lua, lib/rock, vendor; test a .*\n4 passed", run {
      [".busted"] = 'return { _all = { ROOT = { "." } } }',
      ["spec/vendor/x_spec.lua"] = PASSES,
      ["tests/vendor/x_spec.lua"] = PASSES,
      ["external/own_spec.lua"] = PASSES,
      ["lib/own_specs.lua"] = PASSES,
      ["lib/order_specials.lua"] = FAILS,
      ["lib/rock/rock-1-1.rockspec"] = "",
      ["lib/rock/spec/rock_spec.lua"] = FAILS,
      ["vendor/inspect/spec/inspect_spec.lua"] = FAILS,
    })
    assert.matches("^1 .*\n0 passed, 1 failed", run({}, "vendor"))
  end)

  it("runs the specs of the project's own packages and submodules", function()
    assert.matches("^1 .*\n0 passed, 2 failed", run {
      [".busted"] = 'return { _all = { ROOT = { "." } } }',
      ["packages/client/client-1-1.rockspec"] = "",
      ["packages/client/spec/client_spec.lua"] = FAILS,
      ["server/.git"] = "",
      ["server/server_spec.lua"] = FAILS,
    })
  end)

  it("runs the working directory's specs without spec/, each once, and no hidden ones", function()
    assert(os.remove(kit.dir .. "/spec"))
    assert(posix.symlink(".", kit.dir .. "/loop"))
    assert.matches("^0 .*\n2 passed", run { ["a_spec.lua"] = PASSES, ["b/c_spec.lua"] = PASSES, ["._spec.lua"] = "?" })
  end)

  it("fails for a broken configuration or helper", function()
    assert.matches("^1 .*%.busted", run { [".busted"] = "return 1", ["spec/x_spec.lua"] = PASSES })
    assert.matches("^1 .*the helper gone of", run { [".busted"] = 'return { _all = { helper = "gone" } }' })
  end)
end)
