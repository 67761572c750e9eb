-- `lunode.log` for a simulated node: the C log, on the files of lunode.sim.os.system_files. Chooses its default sizes.

local errors = require "lunode.sim.lua.errors"
local processes = require "lunode.sim.process" --[[@as lunode.sim.process_module]]

local M = {}

-- Simulations have little data. With the default sizes they would never read a segment, or begin another one.
local MEMORIES = { 4 << 10, 64 << 10, 1 << 20 }

---The module for one life of a node.
---@param node lunode.sim.node
---@param is_guarded? boolean  return lunode.raft.guarded_log
---@return table
function M.module(node, is_guarded)
  local module = (is_guarded and processes.open_raft_guarded_log or processes.open_log)(node.loop.process)
  local open, world = module.open, node.world

  function module.open(dir, options, guard)
    local adapted = { memory = world:stream("log " .. node.name):pick(MEMORIES) }
    adapted.segment_size = world.conditions.buggify and world.conditions.buggify.value("log segment", nil, 4096, 65536)
    for name, value in next, type(options) == "table" and options or {} do
      adapted[name] = value
    end
    return errors.blame_caller(pcall(function()
      return open(dir, (options == nil or type(options) == "table") and adapted or options, guard)
    end))
  end

  return module
end

return M
