-- Commands that read, on a member of a cluster: they wait for a read index (Ongaro's dissertation, 6.4), all of a turn
-- for one, and run here. Each has a number, in the order in which they came. Those of a connection that has a proposal
-- on its way run behind that, so that replies keep the order of the commands.

local committed = require "lunode.kv.path.committed"
local errors = require "lunode.kv.errors"
local loop = require "lunode.loop"

local M = {}

---@class lunode.kv.reads
---@field arrived integer  the number of the last one
---@field private next integer  that of the first one that waits
---@field private asked integer  up to this one, the leader was asked
---@field private questions integer  read index requests in flight
---@field private fails boolean  there was no read index to be had
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.reads" }

---@param node lunode.kv.node
---@param driver lunode.raft.driver
---@return lunode.kv.reads
function M.new(node, driver)
  return setmetatable({
    node = node, driver = driver, arrived = 0, next = 1, asked = 0, questions = 0, fails = false,
    requests = {}, -- by number
  }, metatable)
end

---@param request lunode.kv.request
---@param bound lunode.kv.proposal?  behind which it runs
---@param patience number  seconds
function methods:add(request, bound, patience)
  self.arrived = self.arrived + 1
  self.requests[self.arrived] = request
  request.bound, request.expires = bound, loop.now() + patience
end

---The one that has come last, while it waits.
---@return lunode.kv.request?
function methods:last()
  return self.requests[self.arrived]
end

---@return integer
function methods:count()
  return self.arrived - self.next + 1
end

---Whether any up to a number wait.
---@param upto integer
---@return boolean
function methods:has(upto)
  return self.next <= upto
end

---Those up to a number may run.
---@param upto integer
function methods:run(upto)
  while self.next <= upto do
    local request = self.requests[self.next]
    self.requests[self.next] = nil
    self.next = self.next + 1
    local bound = request.bound
    if bound and not bound.done then
      bound.behind = bound.behind or {}
      bound.behind[#bound.behind + 1] = request
    else
      committed.answer(self.node, request)
    end
  end
end

---Those up to a number are not to be had.
---@param upto integer
function methods:fail(upto)
  while self.next <= upto do
    local request = self.requests[self.next]
    self.requests[self.next], self.next = nil, self.next + 1
    committed.refuse(self.node, request, errors.DOWN)
  end
end

-- Runs those that a read index covers, over several turns if they are slow, so that heartbeats continue.
local function run_confirmed(self, upto, ok)
  if not ok or self.node.lasting then -- the store then has writes that must not be seen yet
    self.asked = math.min(self.asked, self.next - 1)
    return
  end
  local applier = self.node.writes.applier
  repeat
    self:run(math.min(self.next, upto))
  until self.next > upto or applier:is_late()
  self.node.dispatcher.end_turn()
  if self.next <= upto then
    loop.defer(function()
      run_confirmed(self, upto, not self.driver.closed)
    end)
  end
end

---Asks for a read index, for all that have come.
---@param again? boolean  also where the last one could not be had: to be said now and then
function methods:ask(again)
  if self.asked >= self.arrived or self.next > self.arrived or self.fails and not again then
    return
  elseif self.questions > 0 and self.node.writes:leads() then
    return -- a leader confirms one round at a time, so asking now would only cost more
  end
  local upto = self.arrived
  self.asked, self.questions = upto, self.questions + 1
  self.driver:read(function(ok)
    self.fails, self.questions = not ok, self.questions - 1
    run_confirmed(self, upto, ok)
  end)
end

---Gives up what has waited for too long while nothing goes on.
---@param now number
---@param behind boolean  this member does not learn for now what is committed
function methods:expire(now, behind)
  while (self.fails or behind) and self:count() > 0 and self.requests[self.next].expires <= now do
    self:fail(self.next)
  end
end

return M
