-- Reports the lines of the user's scripts that the nodes of a world run.
--
-- A service's operations and kv's custom commands have a hook that counts their instructions and suspends them, so
-- debug.sethook would change the run. The process's counter of lines shares that hook, and is also faster. It reports a
-- line without its coroutine, so this module keeps all coroutines, and finds the one that is at that line.

local limit = require "lunode.limit"
local line_counts = require "lunode.util.line_counts"
local patches = require "lunode.sim.patches"
local probe = require "lunode.probe"
local source_lines = require "lunode.repl.source_lines"

local M = {}

local MIN_INSTRUCTIONS, MIN_BYTES = 1000, 32 << 20 -- of limit.call
M.MAX_REPEATS = 10000 -- reports in one event; a long loop would exceed the event's CPU time
local WEAK_KEYS = { __mode = "k" }

---Called before a line, whose function is at level 0 of the thread. Without a thread, the line has run, and was the
---last one of a handler. It may return false if it does not need the line's further passes.
---@alias lunode.repl.on_line fun(file: string, line: integer, thread: thread?): boolean?

---@class lunode.repl.sim_lines
---@field is_runner table<thread, true>  the coroutines in which handlers run
---@field has_skipped boolean  since `watch`, an event has had MAX_REPEATS reports, and then only one of each line
---@field private repeats integer  in this event
---@field private fn lunode.repl.on_line?
---@field private world lunode.sim.world
---@field private driver thread  runs the world, and its callbacks
---@field private threads table<thread, lunode.sim.node|true>  true: of any node
---@field private latest thread?  that has run a line
---@field private counting table?  closing it ends the reports
local methods = {}
local metatable = { __index = methods, __name = "lunode.repl.sim_lines" }

local function is_limited(thread)
  local hook, _, count = debug.gethook(thread)
  return hook == "external hook" and count > 0
end

-- The nodes are compared, because another node may have a handler that is suspended at the same line.
local function is_at(self, thread, file, line)
  local node = self.threads[thread]
  local info = (node == true or node == self.world.cpu.node) and coroutine.status(thread) == "normal"
    and debug.getinfo(thread, 0, "Sl")
  return info and info.currentline == line and info.source:sub(2) == file
end

local function find_thread(self, file, line)
  if self.latest and is_at(self, self.latest, file, line) then
    return self.latest
  end
  for thread in pairs(self.threads) do -- in any order: only one of them runs
    if is_at(self, thread, file, line) then
      self.latest = thread
      return thread
    end
  end
end

local function count_lines(self, fn)
  local runner, last_file, last_line
  return line_counts.borrow(function(file, line)
    if runner and not is_limited(runner) then
      runner = nil
      pcall(fn, last_file, last_line)
    end
    if not source_lines.is_script(file) then
      return false
    end
    local thread = self.world.cpu.node and find_thread(self, file, line)
    if not thread then
      return true
    end
    runner, last_file, last_line = self.is_runner[thread] and thread or runner, file, line
    local _, is_needed = pcall(fn, file, line, thread) -- an error would leave the line counted, and so hide it
    if is_needed == false then
      return false
    end
    self.repeats = self.repeats + 1
    self.has_skipped = self.has_skipped or self.repeats > M.MAX_REPEATS
    return self.repeats <= M.MAX_REPEATS
  end)
end

local function restart(self)
  do
    local _ <close> = self.counting
  end
  self.counting = self.fn and count_lines(self, self.fn)
end

---Starts the reports, or without a function ends them.
---@param fn? lunode.repl.on_line
function methods:watch(fn)
  self.fn, self.repeats, self.has_skipped = fn, 0, self.has_skipped and not fn
  restart(self)
end

---Call it before each event.
function methods:renew()
  if self.repeats > M.MAX_REPEATS then
    restart(self)
  end
  self.repeats = 0
  if self.counting then
    probe.attach(self.driver) -- the watchdog removes the hook when a node exits
  end
end

local function thread_of(runner)
  for i = 1, math.maxinteger do
    local value, exists = debug.getuservalue(runner, i)
    if type(value) == "thread" or not exists then
      return value
    end
  end
end

---Follows another world from now on. REQUIRES: it has no nodes yet.
---@param world lunode.sim.world
---@param driver thread
function methods:attach(world, driver)
  local _, top_level = limit.call(MIN_INSTRUCTIONS, MIN_BYTES, coroutine.running) -- where services load
  self.world, self.driver, self.latest = world, driver, nil
  self.threads = setmetatable({ [driver] = true, [top_level] = true }, WEAK_KEYS)
  world:on("thread", function(thread)
    self.threads[thread] = is_limited(thread) and world.cpu.node or true
  end)
  patches.watch_runners(world, function(node, runner)
    local thread = thread_of(runner)
    self.threads[thread], self.is_runner[thread] = node, true
  end)
  self:renew()
end

---Until the result is closed, calls `fn` before each line and after each call outside handlers, in place of `watch`.
---@param fn fun(file: string, line: integer)
---@return table
function methods:follow_returns(fn)
  local world = self.world
  local hook = source_lines.hook(function(file, line)
    if world.cpu.node then
      fn(file, line)
    end
  end)
  local function set_hooks(new)
    for thread in pairs(self.threads) do -- in any order
      if not (self.is_runner[thread] or is_limited(thread)) then
        debug.sethook(thread, new, "lr")
      end
    end
  end
  local function on_thread()
    set_hooks(hook)
  end
  world:on("thread", on_thread)
  set_hooks(hook)
  return setmetatable({}, { __close = function()
    world:off("thread", on_thread)
    set_hooks(nil)
  end })
end

---@return lunode.repl.sim_lines
function M.new()
  return setmetatable({
    threads = {}, repeats = 0, has_skipped = false, is_runner = setmetatable({}, WEAK_KEYS),
  }, metatable)
end

return M
