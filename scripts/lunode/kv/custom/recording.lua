-- The results of one logged command that cannot be computed again: what the handlers of custom commands did, and how
-- many subscribers a script's PUBLISH reached. Each result is a step. Runs nothing.
--
-- A unit is what can be undone as a whole: the logged command (part 0), or one command of a transaction (its position).
-- Within a unit, a step is identified by the number of the script's call, or 0 outside scripts. A script that is
-- restarted therefore finds its earlier steps.
--
--   logged command = "\0recorded" declarations units name argument...
--   declarations   = see kv.custom.declarations; "": those of the process
--   units          = MessagePack array of {part, is_first, call, step, call, step, ...}; "": none
--
-- is_first: the members of a cluster waited at this unit, see kv.cluster.recordings.
local declarations = require "lunode.kv.custom.declarations"
local handler = require "lunode.kv.custom.handler"
local msgpack = require "lunode.msgpack"
local sorted = require "lunode.sorted"

local M = {}

M.NAME = "\0recorded"
local STEP_BYTES = 16 -- for the number and the length of a step

-- Built-in commands that run other commands, in addition to scripts and those with the option `verify`.
local NESTING = { as = true, exec = true, once = true, part_commit = true }

---@class lunode.kv.recording
---@field mode "live"|"trial"|"replay"  "live": a standalone node runs the handlers; "trial": a leader runs them, and
---  undoes their writes; "replay": no handler runs
---@field is_declared boolean  the declarations of custom commands are logged with the command
---@field units table<integer, table<integer, string>>  steps by part and call
---@field pending table<integer, table<integer, string>>  units that are used only after `obtain`
---@field seen table<integer, boolean>?  steps whose messages were published
---@field bytes integer  size of the steps that were added
---@field has_waited boolean  a unit was obtained
---@field is_chained boolean  in a trial: earlier commands share the store's rollback mark
---@field is_void boolean  in a trial: the result may differ from that of the command on its own
---@field call_failed boolean  in a trial: a built-in call raised
local methods = { -- with the initial values: every logged custom command has a recording, and few change these
  pending = {}, bytes = 0, has_waited = false, is_chained = false, is_void = false, call_failed = false,
}
local metatable = { __index = methods, __name = "lunode.kv.recording" }

---@param mode "live"|"trial"|"replay"
---@param is_declared boolean
---@return lunode.kv.recording
function M.new(mode, is_declared)
  return setmetatable({ mode = mode, is_declared = is_declared, units = {}, seen = nil }, metatable)
end

---Whether a logged command may run a custom command or a script.
---@param entry lunode.kv.entry
---@return boolean
function M.may_be_needed(entry)
  return (entry.custom or entry.lasts or entry.options.verify or NESTING[entry.name]) ~= nil
end

---The arguments of NAME.
---@param entry lunode.kv.entry
---@param args string[]
---@param units string
---@return string[]
function M.wrap(entry, args, units)
  return table.move(args, 2, #args, 5, { declarations.of(entry), units, entry.log_name, args[1] })
end

---@param part integer
---@param call integer
---@return string? step
function methods:find(part, call)
  local unit = self.units[part]
  return unit and unit[call]
end

---@param part integer
---@param call integer
---@param step string
function methods:add(part, call, step)
  self.units[part] = self.units[part] or {}
  self.units[part][call], self.bytes = step, self.bytes + #step + STEP_BYTES
end

---Whether a step may publish: only the first time that it runs, and never in a trial.
---@param part integer
---@param call integer
---@return boolean
function methods:may_publish(part, call)
  local key, seen = part << 32 | call, self.seen
  if self.mode == "trial" or seen and seen[key] then
    return false
  end
  self.seen = seen or {}
  self.seen[key] = true
  return true
end

---@param part integer
---@param is_first boolean
---@return any[] unit
function methods:unit(part, is_first)
  local steps = self.units[part] or {}
  if steps[0] and next(steps) == 0 and not next(steps, 0) then -- no script
    return { part, is_first, 0, steps[0] }
  end
  local list = { part, is_first } ---@type any[]
  for _, call in ipairs(sorted.keys(steps)) do
    list[#list + 1], list[#list + 2] = call, steps[call]
  end
  return list
end

---@param unit any[]  from `unit`
function methods:load(unit)
  local steps = {}
  for i = 3, #unit, 2 do
    steps[unit[i]] = unit[i + 1]
  end
  if unit[2] then
    self.pending = rawget(self, "pending") or {}
  end
  (unit[2] and self.pending or self.units)[unit[1]] = steps
end

---@return string units
function methods:encode()
  local list = {}
  for i, part in ipairs(sorted.keys(self.units)) do
    list[i] = self:unit(part, false)
  end
  return list[1] and msgpack.encode(list) or ""
end

---@param units string  from `encode`, and not empty
function methods:decode(units)
  for _, unit in ipairs(handler.decode(units)) do
    self:load(unit)
  end
end

return M
