-- Runs the `leader_task` of `self:replicate` while this member leads and has applied all earlier entries. The task has
-- its own set of resources, so the timers and tasks that it starts end with it.

local logger = require "lunode.logger"
local loop = require "lunode.loop"
local resources = require "lunode.node.code.resources"
local scheduler = require "lunode.task.scheduler"
local sorted = require "lunode.sorted"

local M = {}

local AGAIN = 1 -- seconds between two starts of a task that raises an error

---@class lunode.node.custom.leader_task
---@field private driver lunode.raft.driver
---@field private script_self lunode.node.self
---@field private fn function?  of the code that runs
---@field private argument any
---@field private code lunode.node.resources?
---@field private set lunode.node.resources?  of the task, also after it has returned
---@field private task lunode.task?
---@field private retry_at number
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.leader_task" }

---@param driver lunode.raft.driver
---@param script_self lunode.node.self
---@return lunode.node.custom.leader_task
function M.new(driver, script_self)
  return setmetatable({
    driver = driver, script_self = script_self, fn = nil, code = nil, set = nil, task = nil, retry_at = 0,
  }, metatable)
end

-- A script that keeps a timer of `wall_clock.at` in `self.state` does so to set no second one, so that timer stays.
local function spare_kept_timers(set, state)
  local queue, is_seen = { state }, { [state] = true }
  local function visit(value)
    if set.clock_timers[value] then
      set.clock_timers[value].is_spared = true
      set:forget(value)
    elseif type(value) == "table" and not is_seen[value] then
      is_seen[value], queue[#queue + 1] = true, value
    end
  end
  for _, holder in ipairs(queue) do
    for key, value in next, holder do -- in any order
      visit(key)
      visit(value)
    end
  end
end

local function warn_of_closed_timers(set)
  local positions = {}
  for timer, record in next, set.clock_timers do -- sorted below
    if timer.timer and not record.is_spared then
      positions[record.position] = true
    end
  end
  for _, position in ipairs(sorted.keys(positions)) do
    logger.warn("%s: a pending timer of wall_clock.at ends with leader_task; set it again at each start of that task, "
      .. "or keep the timer in self.state", position)
  end
end

---Ends the task. `tick` starts it again if this member leads.
function methods:cancel()
  local set, one = self.set, self.task
  self.set, self.task = nil, nil
  if set and one then
    scheduler.cancel_finally(one, "the leader's task has ended with the leadership or the script")
    if next(set.clock_timers) and type(self.script_self.state) == "table" then
      spare_kept_timers(set, self.script_self.state)
    end
    warn_of_closed_timers(set)
    set:close(0)
  end
end

---Ends the task, and uses another function from now on.
---@param fn function?  nil: none
---@param argument any
---@param code lunode.node.resources?  of the script that has the function
function methods:replace(fn, argument, code)
  self:cancel()
  self.fn, self.argument, self.code, self.retry_at = fn, argument, code, 0
end

---To be called several times a second.
function methods:tick()
  if self.task and self.task:status() == "failed" then
    self:cancel()
    self.retry_at = loop.now() + AGAIN
  elseif self.fn and not self.task and self.driver:is_established() and loop.now() >= self.retry_at then
    self.set = resources.new(self.code)
    self.set.release_name = assert(self.code).release_name
    self.set.is_term, self.set.clock_timers = true, setmetatable({}, { __mode = "k" })
    self.task = self.set:spawn(self.fn, self.argument)
  end
end

return M
