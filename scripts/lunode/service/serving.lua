-- Runs the service's `serve` function on this member: starts it for the code that runs, restarts it after a failure,
-- and closes what it opened when the code is replaced or the member stops.

local logger = require "lunode.logger"
local loop = require "lunode.loop"
local nodes = require "lunode.service.node"
local resources = require "lunode.node.resources"
local task = require "lunode.task"

local M = {}

local MIN_BACKOFF, MAX_BACKOFF = 1, 30 -- seconds until `serve` runs again after a failure

---@class lunode.service.serving
---@field member lunode.service.member
---@field code lunode.service.code?  whose `serve` should run
---@field set lunode.node.resources?  what it has opened; nil: it is not running
---@field starts_at number
---@field backoff number
---@field failures integer
---@field is_stopped boolean
---@field is_draining boolean
---@field opening lunode.task?
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.serving" }

---@param member lunode.service.member
---@return lunode.service.serving
function M.new(member)
  return setmetatable({
    member = member, code = nil, set = nil, starts_at = 0, backoff = MIN_BACKOFF, failures = 0,
    is_stopped = false, is_draining = false, opening = nil,
  }, metatable)
end

local function close_set(self)
  local set = self.set
  self.set = nil
  return set and set:close()
end

local function describe(err)
  return task.is_interrupt(err) and err or debug.traceback(tostring(err), 2)
end

local function run(self, set, serve)
  local started = loop.now()
  local ok, err = xpcall(serve, describe, nodes.new(self.member))
  if ok or task.is_interrupt(err) and self.set ~= set then
    return
  elseif self.set ~= set then
    return logger.traceback("serve failed while it was being stopped: " .. tostring(err))
  end
  self.backoff = loop.now() - started > MAX_BACKOFF and MIN_BACKOFF or self.backoff
  logger.traceback(("serve failed; its listeners and connections were closed, "
    .. "and it runs again in %d s: %s"):format(self.backoff,
    tostring(err)))
  self.failures, self.starts_at = self.failures + 1, loop.now() + self.backoff
  self.backoff = math.min(2 * self.backoff, MAX_BACKOFF)
  close_set(self)
end

---Brings `serve` in line with the code that runs. To be called when that changes, and several times a second.
function methods:look()
  local member = self.member
  local code, own = member.machine.code, member.upgrades.own
  if self.is_stopped or not member.gate.is_open then -- until then, the log may be replaying earlier code
    return
  elseif code ~= self.code then
    close_set(self)
    self.code, self.starts_at, self.backoff = code, 0, MIN_BACKOFF
  end
  resources.close_unused(own.definition.name, code and code.resources, own.resources)
  local serve = code and code.definition.serve
  if serve and not self.set and loop.now() >= self.starts_at and member.machine.has_write_sets then
    self.set = resources.new()
    self.set:spawn(run, self, self.set, serve)
  end
end

---Looks as soon as the member takes calls.
function methods:look_soon()
  if self.opening or self.is_stopped then
    return
  end
  self.opening = task.spawn(function()
    self.member.gate.opened:wait()
    self.opening = nil
    self:look()
  end)
end

---Ends `serve` permanently. Its requests in progress can still call operations.
---@param on_end? fun()  called later, if the result is false
---@return boolean has_ended
function methods:stop(on_end)
  self.is_stopped = true
  if self.opening then
    self.opening:cancel()
  end
  if self.member.upgrades then
    resources.close_unused(self.member.upgrades.own.definition.name)
  end
  local closing = close_set(self)
  if closing and on_end then
    self.is_draining = true
    task.spawn(function()
      closing:join()
      self.is_draining = false
      on_end()
    end)
  end
  return not self.is_draining
end

---@param writer { put: function }  of metrics
function methods:collect(writer)
  if self.member:definition().serve then
    writer:put("lunode_service_serve_up", "gauge", "Whether serve is running on this member", self.set and 1 or 0)
    writer:put("lunode_service_serve_failures_total", "counter", "Failures of serve", self.failures)
    writer:put("lunode_service_serve_tasks", "gauge", "Tasks of serve, including those of its connections",
      self.set and #self.set:running() or 0)
  end
end

return M
