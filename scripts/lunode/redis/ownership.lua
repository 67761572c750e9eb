-- Keeps a transaction to its caller when tasks share a Redis client. From WATCH on, other callers' transactions wait;
-- from MULTI on, all their commands do. Callers get their turns in the order of their calls.
--
-- A WATCH that has lasted for the client's timeout is revoked when another transaction waits. The EXEC of its caller
-- then returns nil, as if a watched key had changed. A task that returns instead fails, because whoever joins it may
-- rely on the WATCH.

local list = require "lunode.task.list"
local loop = require "lunode.loop"
local resp = require "lunode.resp"
local scheduler = require "lunode.task.scheduler"
local sessions = require "lunode.redis.session"
local task = require "lunode.task"

local M = {}

local OPENS = { MULTI = true, WATCH = true, EXEC = false, DISCARD = false, RESET = false }

local REMEDY = "a task must end its MULTI or WATCH soon, with EXEC, DISCARD or UNWATCH, or have a client of its own"
local NOT_SENT = "not sent, because the transaction of another task occupies the connection; " .. REMEDY
local LOST_WATCH = "the task has returned with a Redis WATCH that was ended for another task's transaction; " .. REMEDY

---@class lunode.redis.ownership
---@field private server lunode.redis.link|lunode.redis.cluster
---@field private timeout number
---@field private owner table?  the caller whose transaction is open, or about to be
---@field private is_owner_task boolean
---@field private is_closed boolean?
---@field private yields_at number  from when the owner's WATCH can be revoked
---@field private revoked table<table, table>  the callers whose next EXEC must fail, each with its cleanup
---@field private is_exclusive boolean  the commands of other callers would be queued by the server
---@field private own_calls integer  the owner's calls in progress
---@field private other_calls integer  all other calls in progress
---@field private drained lunode.task.event?  resolved when `other_calls` reaches 0
---@field private waiting table  a lunode.task.list of calls
---@field private cleanup table  frees the connection if the owner's task ends first
local methods = {}
local metatable = { __index = methods, __name = "lunode.redis.ownership" }

-- Returns whether the commands concern a transaction, and whether they leave one open.
local function classify(commands)
  local is_transaction, opens = false, false
  for _, command in ipairs(commands) do
    local name = sessions.keyword(command)
    if OPENS[name] ~= nil then
      is_transaction, opens = true, OPENS[name]
    elseif name == "UNWATCH" then
      is_transaction = true
    end
  end
  return is_transaction, opens
end

local function try_to_enter(self, call)
  if self.owner and self.owner ~= call.caller and (self.is_exclusive or call.is_transaction) then
    return false
  end
  if call.opens then
    if not self.owner then
      self.yields_at = self.revoked[call.caller] and -math.huge or loop.clock() + self.timeout
      self.is_owner_task = call.is_task
      if call.is_task then
        scheduler.add_cleanup(call.caller, self.cleanup)
      end
    end
    self.owner, self.is_exclusive = call.caller, true
  end
  call.counter = self.owner == call.caller and "own_calls" or "other_calls"
  self[call.counter] = self[call.counter] + 1
  return true
end

local function revoke(self)
  local owner = self.owner
  self.server:abort_transaction()
  if self.revoked[owner] then
    return
  end
  self.revoked[owner] = { close = function()
    self.revoked[owner] = nil
    if owner:status() == "done" and not self.is_closed then
      scheduler.fail_at_end(owner, LOST_WATCH)
    end
  end }
  if self.is_owner_task then
    scheduler.add_cleanup(owner, self.revoked[owner])
  end
end

-- Follows the state of the connection, and admits the calls that no longer have to wait.
local function settle(self)
  if self.owner and self.waiting.first and self.server:transaction() == "watch" and loop.clock() >= self.yields_at then
    revoke(self)
  end
  local state = self.server:transaction()
  self.is_exclusive = state == "multi"
  if not state then
    self.owner = nil
    list.remove(self.cleanup)
  end
  local call = self.waiting.first
  while call do
    local following = call.next
    if try_to_enter(self, call) then
      list.remove(call)
      call.admitted:resolve(true)
    end
    call = following
  end
end

local call_metatable = {
  __close = function(call)
    local self = call.ownership
    if not call.counter then
      return list.remove(call)
    end
    self[call.counter] = self[call.counter] - 1
    if call.counter == "own_calls" and self.own_calls == 0 then
      settle(self)
    elseif self.drained and self.other_calls == 0 then
      self.drained:resolve(true)
      self.drained = nil
    end
  end,
}

local function await_admission(self, call, give_up)
  call.admitted = task.completion()
  list.append(self.waiting, call)
  local yields_at = self.yields_at -- never after `give_up`, because the owner came first
  if call.admitted:wait(math.max(0, yields_at - loop.clock())) then
    return true
  end
  if self.yields_at == yields_at then
    self.yields_at = -math.huge -- the clock may be a rounding error behind the timer
    if self.own_calls == 0 then -- otherwise the end of the owner's call settles
      settle(self)
    end
  end
  return call.admitted:wait(math.max(0, give_up - loop.clock()))
end

local function await_turn(self, call)
  local give_up = loop.clock() + self.timeout
  if not try_to_enter(self, call) and not await_admission(self, call, give_up) then
    return false
  end
  -- An earlier call may still wait for the connection, and would then be sent after MULTI.
  if call.counter == "own_calls" and self.is_exclusive and self.other_calls > 0 then
    self.drained = self.drained or task.completion()
    return self.drained:wait(math.max(0, give_up - loop.clock()))
  end
  return true
end

-- Returns the position of the first command that ends a WATCH.
local function find_end_of_watch(commands, is_in_multi)
  for i, command in ipairs(commands) do
    local name = sessions.keyword(command)
    if name == "RESET" or name == "UNWATCH" and not is_in_multi or OPENS[name] == false and is_in_multi then
      return i
    end
    is_in_multi = is_in_multi or name == "MULTI"
  end
end

-- As `server:ask`, but the transaction that follows a revoked WATCH is discarded.
local function ask_revoked(self, commands, caller)
  local at = find_end_of_watch(commands, self.server:transaction() == "multi")
  local is_exec = at and sessions.keyword(commands[at]) == "EXEC"
  if is_exec then
    commands = table.move(commands, 1, #commands, 1, {})
    commands[at] = { "DISCARD" }
  end
  local replies, err, code = self.server:ask(commands)
  if replies and at then
    list.remove(self.revoked[caller] or {})
    self.revoked[caller] = nil
    if is_exec then
      replies[at] = resp.null
    end
  end
  return replies, err, code
end

---Sends commands when it is their caller's turn, and waits for their replies.
---@param commands lunode.redis.command[]
---@param caller? table  for a caller that outlives its tasks (default: the running task, or its field `caller`)
---@return any[]? replies
---@return string? err, lunode.code? code
function methods:ask(commands, caller)
  local current = scheduler.runner "a command of a Redis client"
  local is_transaction, opens = classify(commands)
  caller = caller or current.caller
  local call <close> = setmetatable({
    ownership = self, caller = caller or current, is_task = not caller,
    is_transaction = is_transaction, opens = opens, counter = nil, admitted = nil,
  }, call_metatable)
  if not await_turn(self, call) then
    if opens and call.is_task then -- a task that ignored this failure would run its commands outside a transaction
      error("the transaction cannot begin, because other tasks occupy the connection; " .. REMEDY, 0)
    end
    return nil, NOT_SENT, "ETIMEDOUT"
  end
  if is_transaction and self.revoked[call.caller] then
    return ask_revoked(self, commands, call.caller)
  end
  local replies, err, code = self.server:ask(commands)
  return replies, err, code
end

local function abort(self)
  self.server:abort_transaction()
  settle(self)
end

---Aborts the open transaction, if there is one. No other will follow.
function methods:close()
  self.is_closed = true
  abort(self)
end

-- A task that returns may have read the keys for its caller, whose EXEC would lose an update without the WATCH.
local function end_with_owner(self)
  if self.owner:status() == "done" and self.server:transaction() == "watch" then
    self.owner = nil
    settle(self)
  else
    abort(self)
  end
end

---@param server lunode.redis.link|lunode.redis.cluster
---@param timeout number  seconds for which a call waits for its turn
---@return lunode.redis.ownership
function M.new(server, timeout)
  local self = setmetatable({
    server = server, timeout = timeout, owner = nil, is_exclusive = false, own_calls = 0, other_calls = 0,
    drained = nil, waiting = {}, cleanup = {}, is_owner_task = false, yields_at = 0,
    revoked = setmetatable({}, { __mode = "k" }),
  }, metatable)
  function self.cleanup.close()
    end_with_owner(self)
  end
  return self
end

return M
