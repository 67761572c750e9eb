-- The proposals for which a script's tasks wait. A proposal stays in the log when its task times out, so under overload
-- those with a deadline are refused before they are appended.

local congestion = require "lunode.rpc.congestion"
local errors = require "lunode.rpc.errors"
local loop = require "lunode.loop"
local scheduler = require "lunode.task.scheduler"
local table_machine = require "lunode.raft.driver.table_machine"
local task = require "lunode.task"

local M = {}

local MIN_BACKLOG = 8 -- proposals
local DELAY = 1 / 2 -- of a timeout: the delay that proposals have under overload
local ENTRY = require("lunode.raft.driver.requests").ENTRY

---@alias lunode.raft.propose fun(payload: any, fn: function?, context: any, prefix: string?): any, any, any

---@class lunode.raft.backlog
---@field private submit lunode.raft.propose
---@field private congestion lunode.rpc.congestion
---@field private pending integer
---@field private bytes integer  of the pending proposals
---@field private done integer  bytes of those that have ended
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.backlog" }

---@param submit lunode.raft.propose
---@return lunode.raft.backlog
function M.new(submit)
  return setmetatable({
    submit = submit, congestion = congestion.new(DELAY), pending = 0, bytes = 0, done = 0,
  }, metatable)
end

---As the driver's `propose` without a callback.
---@param payload any
---@param context any
---@param prefix string?
---@return any result, lunode.rpc.error? err, any code
function methods:propose(payload, context, prefix)
  local current = scheduler.current()
  local deadline = current and current.scope and current.scope.deadline or math.huge
  if deadline == math.huge then
    return self.submit(payload, nil, context, prefix)
  end
  scheduler.check_wait()
  if self.congestion:refuses(self.done, self.bytes, deadline - loop.clock(), self.pending < MIN_BACKLOG) then
    task.sleep(0) -- the caller may retry in a loop
    return nil, errors.definite("EBUSY", ("%d proposals are waiting, so this one would time out"):format(self.pending))
  end
  local event, bytes = task.event(), 0
  self.submit(payload, function(result, err, code)
    self.pending, self.bytes, self.done = self.pending - 1, self.bytes - bytes, self.done + bytes
    event:resolve(result, err, code)
  end, context, prefix)
  bytes = ENTRY + (type(payload) == "string" and #payload or table_machine.last_size)
  self.pending, self.bytes = self.pending + 1, self.bytes + bytes
  local result, err, code = event:wait()
  if code then
    return nil, err, code
  elseif err then
    return nil, err
  end
  return result
end

return M
