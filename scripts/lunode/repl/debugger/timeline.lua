-- A deterministic run that can be moved to any of its events. It runs in a coroutine that pauses after each event, and
-- goes back by starting again. Prints nothing; the commands are in lunode.repl.debugger.
--
-- Whatever a prompt does with the objects of a run may change it, so a run that was `touched` is never continued: the
-- next move replays it. Only `act` changes the future, and its actions are part of every replay.

local collections = require "lunode.util.collections"
local sim_lines = require "lunode.repl.debugger.lines"
local source_lines = require "lunode.repl.source_lines"
local task = require "lunode.task"

local M = {}

local MAX_FRAMES = 14 -- between the body of a test and the world
local BETWEEN_YIELDS = 2000 -- events; Ctrl-C arrives through the loop

---Creates a world, passes it to `attach` and runs it. Returns the text of its failure, if it has one.
---@alias lunode.repl.run fun(attach: fun(world: lunode.sim.world), keep: integer[]?): string?

---@class lunode.repl.timeline
---@field world lunode.sim.world  of the current replay
---@field at integer  the position: the number of events that have run. The end of the run counts as one
---@field ended boolean
---@field failure string?  of a run that has ended
---@field touched boolean  objects of this replay were handed out
---@field locked boolean  an expression is being evaluated for `scan`
---@field keep integer[]?  the scheduled faults that are applied; nil: all
---@field times number[]  virtual times by position, as far as an untouched replay has come
---@field private hashes integer[]  the trace's hashes by position
---@field private actions table<integer, function[]>  by position
---@field private run lunode.repl.run
---@field thread thread?
---@field test_variables table<string, any>  the local variables of the test, when it last ran the world
---@field branch integer  changes whenever the future does
---@field lines lunode.repl.sim_lines
---@field private records lunode.sim.record[]?  of the current event, during `replay`
local methods = {}
local metatable = { __index = methods, __name = "lunode.repl.timeline" }

-- The first check of a world. Actions run in here, because the prompt's coroutine would pass its hook on to theirs.
local function pause(self, thread)
  if self.thread == thread and coroutine.running() == thread and coroutine.isyieldable() then
    local action = coroutine.yield()
    while action do
      action = coroutine.yield(pcall(action, self.world))
    end
  end
  if self.thread ~= thread then
    error("the prompt has abandoned this run", 0)
  end
end

---Unwinds the current replay.
function methods:close()
  local thread = self.thread
  self.thread = nil
  if thread and coroutine.status(thread) == "suspended" then
    coroutine.resume(thread)
  end
end

metatable.__close = methods.close

local function perform(self, action)
  local _, ok, err = coroutine.resume(self.thread, action)
  if not ok then
    self.touched = true
    error(type(err) == "string" and err:gsub("^[^\n]-%.lua:%d+: ", "") or err, 0)
  end
end

local function next_event(self)
  self.lines:renew()
  local ok, failure = coroutine.resume(self.thread)
  local at = self.at + 1
  self.at, self.ended = at, coroutine.status(self.thread) == "dead"
  self.failure = self.ended and failure and tostring(failure) or nil
  if not ok then
    error(failure, 0)
  end
  for _, action in ipairs(not self.ended and self.actions[at] or {}) do
    perform(self, action)
  end
  local hash = self.world.log.hash
  if not self.touched and (self.hashes[at] or hash) ~= hash then
    self.touched = true
    error(("the replay differs at event %d: a script has been edited, or the test depends on something outside its "
      .. "world; reset() starts again"):format(at), 0)
  elseif not self.touched then
    self.hashes[at], self.times[at] = hash, self.world.now
  end
end

local function check_unlocked(self)
  if self.locked then
    error("an expression that is evaluated after each event cannot move the run, inject faults or use clients", 0)
  end
end

local function attach(self, world, thread)
  self.world, self.test_variables = world, {}
  self.records = self.records and world.log:subscribe()
  world:on("step", function()
    pause(self, thread)
  end)
  self.lines:attach(world, thread)
  world:on("run", function() -- at the end of the run, the test's stack is gone
    for level = coroutine.running() == thread and MAX_FRAMES or 0, 2, -1 do
      collections.merge(self.test_variables, (source_lines.variables(thread, level, {})))
    end
  end)
end

local function rewind(self)
  check_unlocked(self)
  self:close()
  local thread
  thread = coroutine.create(function()
    return self.run(function(world)
      attach(self, world, thread)
    end, self.keep)
  end)
  debug.sethook(thread) -- the prompt's budget would slow it several times
  self.thread, self.at, self.touched = thread, 0, false
  next_event(self)
end

local function advance(self, has_arrived)
  check_unlocked(self)
  while not has_arrived() and not self.ended do
    next_event(self)
    if self.at % BETWEEN_YIELDS == 0 and task.current() then
      task.yield()
    end
  end
end

---Goes to a position, or to the end if that is earlier. The run is untouched afterwards.
---@param position number
function methods:go(position)
  if self.touched or position < self.at then
    rewind(self)
  end
  advance(self, function()
    return self.at >= position
  end)
end

---Goes to the first event at or after a virtual time.
---@param time number
function methods:go_to_time(time)
  if self.touched or time < self.world.now then
    rewind(self)
  end
  advance(self, function()
    return self.world.now >= time - 1e-9
  end)
end

---Goes forward until `has_arrived()`, which is called first and after each event. It may touch the run; if the trace
---shows an effect of that, this raises an error instead of reporting on a run that the seed does not have.
---@param has_arrived fun(): any
function methods:scan(has_arrived)
  self:go(self.at)
  local hash
  advance(self, function()
    hash = self.world.log.hash
    return has_arrived()
  end)
  if self.hashes[self.at] ~= hash then
    self:go(self.at)
    if self.world.log.hash ~= hash then
      error("the expression changes the run, so it cannot be evaluated after each event; let it only read", 0)
    end
  end
end

---Reports the lines that the nodes' scripts run, until the result is closed.
---@param fn? lunode.repl.on_line
---@return table
function methods:watch(fn)
  self.lines:watch(fn)
  return setmetatable({}, { __close = function() self.lines:watch(nil) end })
end

---Runs again from the start to a position, and calls `on_event` with the trace records of each event.
---@param position number
---@param on_event fun(records: lunode.sim.record[])
---@param on_line? lunode.repl.on_line  as for `watch`
function methods:replay(position, on_event, on_line)
  check_unlocked(self)
  local _ <close> = self:watch(on_line)
  local _ <close> = setmetatable({}, { __close = function()
    self.records, self.touched = nil, true -- its world still has the subscription
  end })
  self.records = {}
  rewind(self)
  local records = self.records or {}
  advance(self, function()
    on_event(records)
    table.move(records, #records + 1, 2 * #records, 1)
    return self.at >= position
  end)
end

---Whether the trace shows that the run was changed at this position, other than by `act`.
---@return boolean
function methods:is_altered()
  return (self.hashes[self.at] or self.world.log.hash) ~= self.world.log.hash
end

local function forget_after(self, position)
  self.branch = self.branch + 1
  for at = #self.hashes, position + 1, -1 do
    self.hashes[at], self.times[at] = nil, nil
  end
  for at in pairs(self.actions) do
    self.actions[at] = at <= position and self.actions[at] or nil
  end
end

---Branches the run: calls `action(world)` now, and at this position of each replay. Later actions are forgotten.
---@param action fun(world: lunode.sim.world)
function methods:act(action)
  self:go(self.at)
  if self.ended then
    error("the run has ended; go back first", 0)
  end
  perform(self, action)
  forget_after(self, self.at)
  self.actions[self.at] = self.actions[self.at] or {}
  table.insert(self.actions[self.at], action)
  self.hashes[self.at] = self.world.log.hash
end

---Starts again without any actions, and with these of the scheduled faults.
---@param keep integer[]?
function methods:reset(keep)
  check_unlocked(self)
  forget_after(self, 0)
  self.keep = keep
  rewind(self)
end

---@param run lunode.repl.run
---@param keep? integer[]
---@return lunode.repl.timeline  at the first event
function M.new(run, keep)
  local self = setmetatable({
    run = run, keep = keep, world = nil, thread = nil, at = 0, ended = false, failure = nil, touched = false,
    locked = false, times = {}, hashes = {}, actions = {}, branch = 0, lines = sim_lines.new(), test_variables = {},
  }, metatable)
  rewind(self)
  return self
end

return M
