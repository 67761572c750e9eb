-- The results of one logged command that cannot be computed again: what the handlers of custom commands did, and how
-- many subscribers a script's PUBLISH reached. Each result is a step. Runs nothing.
--
-- A unit is what can be undone as a whole: the logged command (part 0), or one command of a transaction (its position).
-- Within a unit, a step is identified by the number of the script's call, or 0 outside scripts. A script that is
-- restarted therefore finds its earlier steps.
--
--   logged command = "\0recorded" declarations units name argument...
--   declarations   = see kv.custom.declarations; "": see command.UNDECLARED
--   units          = MessagePack array of {part, is_first, call, step, call, step, ...}, ordered by call; "": none
--
-- is_first: the members of a cluster waited at this unit, see kv.cluster.recordings.
local collections = require "lunode.util.collections"
local handler = require "lunode.kv.custom.handler"
local msgpack = require "lunode.msgpack"

local M = {}

M.NAME = "\0recorded"
local ONE_STEP = "\x91\x94\x00\xC2\x00\xDB" -- {{0, false, 0, step}} up to the step's length
local STEP_BYTES = 16 -- for the number and the length of a step

---@class lunode.kv.recording
---@field entry lunode.kv.entry?  the command that a sequence replays with it
---@field mode "live"|"trial"|"replay"  "live": a standalone node runs the handlers; "trial": a leader runs them, and
---  undoes their writes; "replay": no handler runs
---@field is_declared boolean  the declarations of custom commands are logged with the command
---@field [integer] any[]|false  the units by part, as they are logged. One with is_first is used only after `accept`
---@field first integer  the lowest part above 0
---@field last integer  the highest part
---@field published table<integer, true>|false|nil  the steps whose messages were published
---@field bytes integer  size of the steps that were added
---@field has_waited boolean  a unit was obtained
---@field is_chained boolean  in a trial: earlier commands share the store's rollback mark
---@field is_void boolean  in a trial: the result may differ from that of the command on its own
local methods = { -- with the initial values: every script in a cluster has a recording, and few change these
  first = 1, last = 0, has_waited = false, is_chained = false, is_void = false,
}
local metatable = { __index = methods, __name = "lunode.kv.recording" }

---@param mode "live"|"trial"|"replay"
---@param is_declared boolean
---@return lunode.kv.recording
function M.new(mode, is_declared)
  return setmetatable({ mode = mode, is_declared = is_declared, bytes = 0, [0] = false }, metatable)
end

---As `new`, for many commands in turn: it has all fields and methods without a lookup in the metatable.
---@param mode "live"|"trial"|"replay"
---@param is_declared boolean
---@return lunode.kv.recording
function M.reusable(mode, is_declared)
  return collections.merge(M.new(mode, is_declared), methods)
end

---Empties the recording for another command, which is cheaper than making a new one.
function methods:reset()
  for part = self.first, self.last do
    self[part] = nil
  end
  self[0], self.last, self.bytes, self.published = false, 0, 0, false
end

---Raises, and ends a trial before the command that runs.
function methods:void()
  self.is_void = true
  error("the command is run again on its own", 0)
end

---Splits the arguments of NAME, as batch.next returns them.
---@return string declarations, string units, string name, string[] args
function M.unwrap(first, units, name, ...)
  if units then
    return first, units, name, { ... }
  end
  return first[1], first[2], first[3], table.move(first, 4, #first, 1, {})
end

-- The position of a call in a unit, or the position at which it belongs.
---@param unit any[]
---@param call integer
---@return integer
local function seek(unit, call)
  local low, high = 3, #unit + 1
  while low < high and unit[low] < call do
    local middle = (low + high) // 2 - 1 | 1 -- calls are at odd positions
    if unit[middle] < call then
      low = middle + 2
    else
      high = middle
    end
  end
  return low
end

---@param part integer
---@param call integer
---@return string? step
function methods:find(part, call)
  local unit = self[part]
  if not unit or unit[2] then
    return nil
  end
  local at = seek(unit, call)
  return unit[at] == call and unit[at + 1] or nil
end

---Whether a unit was recorded, and is in use.
---@param part integer
---@return boolean
function methods:has(part)
  return self[part] and not self[part][2] or false
end

---Starts to use a unit at which the members have waited.
---@param part integer
function methods:accept(part)
  self[part][2] = false
end

---Returns the unit of a part, which is added without steps if it is missing.
---@param part integer
---@return any[]
function methods:unit(part)
  if not self[part] then
    self[part] = { part, false, nil, nil } -- so that it need not grow
    if part > self.last then
      self.first, self.last = self.last > 0 and self.first or part, part
    end
  end
  return self[part] --[[@as any[] ]]
end

---@param part integer
---@param call integer
---@param step string
function methods:add(part, call, step)
  local unit, at = self[part], 3
  self.bytes = self.bytes + #step + STEP_BYTES
  if unit then
    at = seek(unit, call)
    if unit[at] ~= call then
      table.move(unit, at, #unit, at + 2)
    end
  else
    unit = self:unit(part)
  end
  unit[at], unit[at + 1] = call, step
end

---Whether a step may publish: only the first time that it runs, and never in a trial.
---@param part integer
---@param call integer
---@return boolean
function methods:may_publish(part, call)
  local key, published = part << 32 | call, self.published or {}
  if self.mode == "trial" or published[key] then
    return false
  end
  self.published, published[key] = published, true
  return true
end

---The units of a custom command that is logged by itself.
---@param step string
---@return string
function M.of_step(step)
  return string.pack(">c6s4", ONE_STEP, step)
end

---@return string units  those that `add` has made
function methods:encode()
  local list = { self[0] or nil }
  for part = self.first, self.last do
    list[#list + 1] = self[part]
  end
  return list[1] and msgpack.encode(list) or ""
end

---@param units string  from `encode`, and not empty
function methods:decode(units)
  for _, unit in ipairs(handler.decode(units)) do
    self[unit[1]] = unit
  end
end

return M
