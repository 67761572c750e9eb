-- The project's tests on real processes, which are skipped where the host forbids user namespaces.
--
--   local real = require "spec.support.real"
--   real.it("survives a partition", function(world) … end)     -- as real_it
--   it("…", function() real.require_sandbox() … end)           -- for a test that runs `lunode test --real`

local busted = require "busted"
local sandbox = require "lunode.test.real.sandbox"
local test = require "lunode.test"

local M = {}

local function missing()
  return not require("lunode.test.options").sandbox and sandbox.missing()
end

function M.require_sandbox()
  local why = missing()
  if why then
    require("lunode.test.harness").skip(why)
  end
end

---@param allow? string[]  as the option of `real_it`
function M.it(name, fn, allow)
  if missing() then
    busted.it(name, M.require_sandbox)
  else
    test.real_it(name, { full = 1, allow = allow }, fn)
  end
end

---The address that the node nN gets if it is the world's Nth.
function M.address(name)
  return "127.1.0." .. name:match "%d+$"
end

---Starts a command as the node nN, or starts that node again, for kits that wait by themselves.
---@return lunode.test.process
function M.start(world, name, command)
  if world.by_name[name] then
    world:restart(name)
  else
    local node = world:node(name, { table.unpack(command) }, { env = command.env })
    assert(node.address == M.address(name), name .. " is made out of order")
  end
  world:run(0)
  return world:get(name).program.process
end

return M
