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
local handler = require "lunode.kv.custom.handler"
local msgpack = require "lunode.msgpack"
local sorted = require "lunode.sorted"

local M = {}

M.NAME = "\0recorded"
local STEP_BYTES = 16 -- for the number and the length of a step

local NONE = {}
local ONE_STEP = "\x91\x94\0\xC2\0\xDB" -- MessagePack: {{0, false, 0, step}}, up to the length of the step

---@class lunode.kv.recording
---@field mode "live"|"trial"|"replay"  "live": a standalone node runs the handlers; "trial": a leader runs them, and
---  undoes their writes; "replay": no handler runs
---@field is_declared boolean  the declarations of custom commands are logged with the command
---@field step string|false  of part 0 and call 0, which is the only one of most recordings
---@field units table<integer, table<integer, string>>  the other steps, by part and call
---@field pending table<integer, table<integer, string>>  units that are used only after `accept`
---@field [integer] boolean  whether the messages of a step were published
---@field bytes integer  size of the steps that were added
---@field has_waited boolean  a unit was obtained
---@field is_chained boolean  in a trial: earlier commands share the store's rollback mark
---@field is_void boolean  in a trial: the result may differ from that of the command on its own
local methods = { -- with the initial values: every logged custom command has a recording, and few change these
  units = NONE, pending = NONE, has_waited = false, is_chained = false, is_void = false,
}
local metatable = { __index = methods, __name = "lunode.kv.recording" }

---@param mode "live"|"trial"|"replay"
---@param is_declared boolean
---@return lunode.kv.recording
function M.new(mode, is_declared)
  return setmetatable({ mode = mode, is_declared = is_declared, step = false, bytes = 0, [0] = false }, metatable)
end

---Splits the arguments of NAME, as batch.next returns them.
---@return string declarations, string units, string name, string[] args
function M.unwrap(first, units, name, ...)
  if units then
    return first, units, name, { ... }
  end
  return first[1], first[2], first[3], table.move(first, 4, #first, 1, {})
end

---@param part integer
---@param call integer
---@return string? step
function methods:find(part, call)
  local unit = self.units[part]
  return unit and unit[call] or part | call == 0 and self.step or nil
end

---Whether a unit was recorded.
---@param part integer
---@return boolean
function methods:has(part)
  return self.units[part] ~= nil or part == 0 and self.step ~= false
end

---@private
---@param field "units"|"pending"
function methods:set_unit(field, part, steps)
  self[field] = rawget(self, field) or {}
  self[field][part] = steps
end

---Starts to use a pending unit.
---@param part integer
function methods:accept(part)
  self:set_unit("units", part, assert(self.pending[part]))
end

---@param part integer
---@param call integer
---@param step string
function methods:add(part, call, step)
  self.bytes = self.bytes + #step + STEP_BYTES
  if part | call == 0 then
    self.step = step
  else
    self:set_unit("units", part, self.units[part] or {})
    self.units[part][call] = step
  end
end

---Whether a step may publish: only the first time that it runs, and never in a trial.
---@param part integer
---@param call integer
---@return boolean
function methods:may_publish(part, call)
  local key = part << 32 | call
  if self.mode == "trial" or self[key] then
    return false
  end
  self[key] = true
  return true
end

---@param part integer
---@param is_first boolean
---@return any[] unit
function methods:unit(part, is_first)
  local steps = self.units[part]
  local list = part == 0 and self.step and { 0, is_first, 0, self.step } or { part, is_first } ---@type any[]
  for _, call in ipairs(steps and sorted.keys(steps) or NONE) do
    list[#list + 1], list[#list + 2] = call, steps[call]
  end
  return list
end

---@param unit any[]  from `unit`
function methods:load(unit)
  if unit[1] == 0 and not unit[2] and unit[3] == 0 and not unit[5] then
    self.step = unit[4]
    return
  end
  local steps = {}
  for i = 3, #unit, 2 do
    steps[unit[i]] = unit[i + 1]
  end
  self:set_unit(unit[2] and "pending" or "units", unit[1], steps)
end

---@return string units
function methods:encode()
  if self.step and self.units == NONE then
    return string.pack(">c6s4", ONE_STEP, self.step)
  end
  local list = { self.step and not self.units[0] and self:unit(0, false) or nil }
  for _, part in ipairs(sorted.keys(self.units)) do
    list[#list + 1] = self:unit(part, false)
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
