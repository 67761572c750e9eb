-- Helpers for specs that run under `lunode test`: resources with automatic cleanup, and two ways to use the simulator.
-- `expect`, `describe_both`, `sim_it` and `real_it` are global in spec files. Guide: docs/testing.md.
--
--   local test = require "lunode.test"
--   it("answers", function()
--     local server <close> = assert(tcp_server.listen("127.0.0.1", 0, { on_connect = expect(function(conn) … end) }))
--     …
--     test.till(function() return #seen == 3 end, 5, "three messages")
--   end)
--
-- `test.process` is the module lunode.test.process, which starts programs.

local cleanup = require "lunode.test.cleanup"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local M = {
  GLOBALS = { "describe_both", "expect", "sim_it" },
  cleanup = cleanup.add,
  dir = tmp.dir,
  port = ports.free,
  process = process,
  settled = wait.settled,
  till = wait.till,
  turns = wait.turns,
}

---Wraps a callback to count its calls. The test fails immediately if there are too many, and at its end if there are
---too few. Garbage is collected after each call, which exposes objects that only a callback kept alive.
---@param fn? fun(...): ...
---@param n? integer  calls (default 1; 0: never)
---@return fun(...): ...
function M.expect(fn, n)
  return require "lunode.test.expect"(fn, n)
end

---Compares a string with a golden file in testdata/ next to the spec. `lunode test --rewrite` updates the file; review
---the change before you commit it.
---@param name string  the file's name
---@param text string
function M.golden(name, text)
  return require "lunode.test.golden"(name, text)
end

---Runs the block twice: with the real I/O modules, and with the simulated ones.
---@param name string
---@param block fun(world: lunode.test.world)
function M.describe_both(name, block)
  return require("lunode.test.both").describe(name, block)
end

---Defines a test that runs with many seeds, each in its own deterministic simulation. After a failure, its faults are
---reduced to those needed to reproduce it. The report shows the seed, those faults, a part of the transcript, and the
---command that replays it. `before_each` and `after_each` run for each seed.
---@param name string
---@param options? lunode.test.sim_options
---@param fn fun(world: lunode.sim.world)
function M.sim_it(name, options, fn)
  if require("lunode.test.options").sandbox then
    return require("lunode.test.real.seeds").it("sim_it", name, options, fn)
  end
  return require("lunode.test.seeds").it(name, options, fn)
end

---Defines a test that runs on real processes, in a network of its own. It has the options of `sim_it`, and one seed by
---default. Its world also takes any command: `world:node(name, words, options)`, and
---`world:cluster(function(node, members) return words end, count, options)`. Guide: docs/guide/real.md.
---@param name string
---@param options? lunode.test.sim_options
---@param fn fun(world: lunode.test.real.world)
function M.real_it(name, options, fn)
  return require("lunode.test.real.seeds").it("real_it", name, options, fn)
end

---Starts a simulated cluster as `lunode repl --sim` does, and returns the globals of that prompt. The specs that its
---`save` writes begin with this. Declare the result with `<close>`, which ends the simulation. Without a script, it
---returns the globals of `lunode repl`, whose clients connect to real peers until the result is closed.
---@param script? string  the path of a custom node or a service, or "kv"
---@param options? lunode.test.prompt_options
---@return table globals
function M.prompt(script, options)
  local names = { "event", "keep", "members", "seed", "test" }
  require("lunode.errors.suggest").check("test.prompt", options or {}, names, 2)
  if script == nil and options == nil then
    return require("lunode.test.saved.prompt").globals()
  end
  ---@cast script string
  local backend = require("lunode.test.cluster_prompt").open(script, options or {}, function() end)
  getmetatable(backend.session.env).__close = function()
    backend.timeline:close()
  end
  return backend.session.env
end

return M
