-- Lets the leader ask the other members when they last used some rows, because each member serves reads itself and
-- eviction must respect all of them. A member that is slow, down or of release 0.1.0 has no say.
--
--   {"idle", number, rows}   → {"idle", number, times}
local loop = require "lunode.loop"

local M = {}

local MAX_WAIT = 0.1 -- seconds

---@class (partial) lunode.kv.node
---@field idle_times lunode.kv.idle_times?  of a member of a cluster
---@field eviction lunode.kv.eviction?

---@class lunode.kv.idle_times
---@field private node lunode.kv.node
---@field private driver table  lunode.raft.driver, with the methods of raft.peers
---@field private number integer  of the last question
---@field private silent table<string, true>  members that did not answer in time, and are not waited for
---@field private open {times: integer[], awaited: table<string, true>, timer: lunode.timer, fn: function}?
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.idle_times" }

---@param node lunode.kv.node
---@param driver lunode.raft.driver
---@return lunode.kv.idle_times
function M.new(node, driver)
  return setmetatable({ node = node, driver = driver, number = 0, silent = {}, open = nil }, metatable)
end

---@private
function methods:finish()
  local open = assert(self.open)
  self.open = nil
  open.timer:close()
  for id in pairs(open.awaited) do -- in any order
    self.silent[id] = true
  end
  if not self.driver.closed then
    open.fn()
  end
end

---Lowers each time to the least that a member reports, and then calls `fn`. An open question is dropped.
---@param rows string[]
---@param times integer[]  how long each row has been idle here
---@param fn fun()
function methods:ask(rows, times, fn)
  if self.open then
    self.open.timer:close()
  end
  self.number = self.number + 1
  local awaited = {}
  for _, id in ipairs(self.driver:config().ids) do
    if id ~= self.driver.id and self.driver:tell(id, { "idle", self.number, rows }) and not self.silent[id] then
      awaited[id] = true
    end
  end
  local timer = loop.timer(next(awaited) and MAX_WAIT or 0, function()
    self:finish()
  end)
  self.open = { times = times, awaited = awaited, fn = fn, timer = timer }
end

---@param _ string
---@param what any[]
---@param answer fun(what: any[])
function methods:was_told(_, what, answer)
  local eviction = self.node.eviction
  answer { "idle", what[2], eviction and eviction:idle_times(what[3]) or {} }
end

---@param from string
---@param what any[]
function methods:was_answered(from, what)
  local open = self.open
  self.silent[from] = nil
  if not open or what[2] ~= self.number then
    return
  end
  for i, time in ipairs(what[3]) do
    open.times[i] = math.min(open.times[i], time)
  end
  open.awaited[from] = nil
  if next(open.awaited) == nil then
    self:finish()
  end
end

return M
