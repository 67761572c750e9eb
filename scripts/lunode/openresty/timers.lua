-- `ngx.timer.at`. As in nginx, the pending timers run early when their code is replaced or stopped, so that a library
-- can send what it has buffered. A library shares a timer among its callers, so it does not end with the work that has
-- set it.

local list = require "lunode.task.list"
local loop = require "lunode.loop"
local scheduler = require "lunode.task.scheduler"

local M = {}

local MAX_PENDING = 1024 -- as lua_max_pending_timers

---@class lunode.openresty.pending_timer
---@field callback function
---@field arguments table
---@field timer lunode.timer?

---@class lunode.openresty.timers
---@field spawn fun(fn: function, ...: any)  starts the task of a callback
---@field pending table  a lunode.task.list of lunode.openresty.pending_timer
---@field count integer  of those
---@field is_exiting boolean
local methods = {}
local metatable = { __index = methods, __name = "lunode.openresty.timers" }

---@param spawn? fun(fn: function, ...: any)  (default: scheduler.spawn)
---@return lunode.openresty.timers
function M.new(spawn)
  return setmetatable({ spawn = spawn or scheduler.spawn, pending = {}, count = 0, is_exiting = false }, metatable)
end

---@param self lunode.openresty.timers
---@param one lunode.openresty.pending_timer
---@param is_premature boolean
local function start(self, one, is_premature)
  list.remove(one)
  self.count = self.count - 1
  one.timer:close()
  self.spawn(one.callback, is_premature, table.unpack(one.arguments, 1, one.arguments.n))
end

---@param seconds number|string
---@param callback fun(is_premature: boolean, ...: any)
---@param ... any
---@return 1? ok
---@return string? err
function methods:at(seconds, callback, ...)
  local delay = tonumber(seconds)
  if not delay or delay ~= delay then
    error(("bad argument #1 to 'at' (number expected, got %s)"):format(type(seconds)), 2)
  elseif type(callback) ~= "function" then
    error("bad argument #2 to 'at' (Lua function expected)", 2)
  elseif self.is_exiting and delay > 0 then
    return nil, "process exiting"
  elseif self.count >= MAX_PENDING then
    return nil, "too many pending timers"
  elseif self.is_exiting then -- the code's last tasks must exist before the node stops waiting for them
    self.spawn(callback, false, ...)
    return 1
  end
  local one = { callback = callback, arguments = table.pack(...) } ---@type lunode.openresty.pending_timer
  one.timer = loop.unowned_timer(math.max(delay, 0), function() start(self, one, false) end)
  list.append(self.pending, one)
  self.count = self.count + 1
  return 1
end

---Runs the pending timers now, and refuses later ones that have a delay. Idempotent.
function methods:close()
  self.is_exiting = true
  while self.pending.first do
    start(self, self.pending.first, true)
  end
end

return M
