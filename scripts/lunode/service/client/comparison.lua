-- Moves a client's new calls to another member if its own member, or the link to it, is much slower. It sends only
-- pings, and only after a call has been slow. New calls wait until those in flight have ended, so that they keep their
-- order.

local loop = require "lunode.loop"
local task = require "lunode.task"

local M = {}

local SLOW = 0.1 -- seconds of a call or a ping
local FACTOR = 10 -- by which another member's ping must be faster
local PINGS, PING_TIMEOUT = 3, 0.4 -- all must be slow; seconds
local MIN_REST, MAX_REST = 1, 60 -- seconds between two comparisons; each move doubles them
local STALE_MEMORY = 60 -- seconds after a stale read
local POLL = 0.005 -- seconds

---@class lunode.service.comparison
---@field private target lunode.service.target
---@field private ask fun(peer: lunode.rpc.peer, method: string, args: any[], options: table): any, lunode.rpc.error?
---@field private sampled number?  when the unanswered call began that stands for all
---@field private in_flight integer  calls that do not wait on purpose
---@field private deadline number  the latest of those calls
---@field private turnstile lunode.task.semaphore  a move holds it; then the calls that have waited pass it in order
---@field private drained lunode.task.event?  during a move
---@field private destination integer?  of that move
---@field private due number
---@field private rest number
---@field private moved_at number
---@field stale_read_at number  when the client last began a stale read
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.comparison" }

---@param target lunode.service.target
---@param ask function  makes an authenticated call
---@return lunode.service.comparison
function M.new(target, ask)
  return setmetatable({
    target = target, ask = ask, sampled = nil, due = target.peers[2] and 0 or math.huge, rest = MIN_REST,
    moved_at = -math.huge, in_flight = 0, deadline = 0, turnstile = task.semaphore(1), drained = nil,
    stale_read_at = -math.huge,
  }, metatable)
end

-- Returns the seconds of the first fast ping, or else of the fastest, and what the member says of itself.
local function ping(self, at, fast)
  local least, progress = PING_TIMEOUT, {}
  for _ = 1, PINGS do
    local began = loop.clock()
    local answer = self.ask(self.target.peers[at], "$/ping", { "progress" }, { timeout = PING_TIMEOUT })
    if type(answer) == "table" then
      least, progress = math.min(least, loop.clock() - began), answer
    end
    if least < fast then
      break
    end
  end
  return least, progress
end

local function find_faster(self, at)
  local seconds, own = ping(self, at, SLOW)
  -- A slow follower answers stale reads by itself, and is probably the nearest member.
  local is_member_slow = own.slow and loop.clock() > self.stale_read_at + STALE_MEMORY
  if seconds < SLOW and not is_member_slow then
    return nil
  end
  local count, limit = #self.target.peers, is_member_slow and PING_TIMEOUT or seconds / FACTOR
  for step = 1, count - 1 do
    local other = (at + step - 1) % count + 1
    local other_seconds, progress = ping(self, other, limit)
    if other_seconds < limit and progress.working and not progress.slow then
      return other
    end
  end
end

local function move(self, from, to)
  self.turnstile:acquire()
  if self.in_flight > 0 then
    self.drained, self.destination = task.completion(), to
    -- Calls that hang until their deadline must not take the new ones with them.
    self.drained:wait(math.max(self.deadline - loop.clock(), 0) / 2)
    self.drained = nil
  end
  if self.target.at == from then -- a call that has failed may have found a member already
    self.target.at = to
  end
  self.turnstile:release()
end

local function compare(self)
  local target, at = self.target, self.target.at
  local faster = find_faster(self, at)
  if faster and target.at == at then
    move(self, at, faster)
    local now = loop.clock()
    -- The client's own load may make each member slow in turn.
    self.rest = now > self.moved_at + 2 * MAX_REST and MIN_REST or math.min(2 * self.rest, MAX_REST)
    self.moved_at, self.due = now, now + self.rest
  else
    self.due = loop.clock() + MIN_REST
  end
end

local function is_full(target)
  local connection = (target.peers[target.at] --[[@as table]]).connection
  return connection and connection.full
end

---Lets a move proceed without the calls in flight. After a failed call there is no order left to keep.
function methods:end_wait()
  if self.drained then
    self.drained:resolve()
  end
end

---Waits for the end of a move, for up to half of the call's time. The calls in flight may wait for a commit, and not
---for the link, so the call then goes ahead alone, and the others keep their order.
---@param ends number  the call's deadline
---@return integer? at  the member to ask; nil if the deadline has come first
function methods:await_move(ends)
  if self.turnstile:available() > 0 then
    return self.target.at
  end
  local permit <close> = self.turnstile:acquire(math.max(ends - loop.clock(), 0) / 2)
  if not permit and self.drained then
    return loop.clock() < ends and self.destination or nil
  end
  -- The calls that have waited come at once. A full send queue would refuse some, and their retries have no order.
  while is_full(self.target) and loop.clock() < ends do
    task.sleep(POLL)
  end
  return loop.clock() < ends and self.target.at or nil
end

---A call begins that does not wait on purpose.
---@param now number
---@param ends number  its deadline
---@return lunode.service.comparison self  the caller closes it when the call has ended, or its task is cancelled
function methods:note_call(now, ends)
  if self.sampled and now > self.sampled + SLOW then
    self.sampled = nil
    if now > self.due then
      self.due = math.huge
      task.spawn_unowned(compare, self)
    end
  end
  self.sampled = self.sampled or now
  if self.in_flight == 0 or ends > self.deadline then
    self.deadline = ends
  end
  self.in_flight = self.in_flight + 1
  return self
end

function metatable:__close()
  self.in_flight = self.in_flight - 1
  if self.in_flight == 0 then
    self:end_wait()
  end
end

---A call has ended. If it was slow, the next call starts a comparison, so an idle client makes none.
---@param began number
function methods:note_end(began)
  if began == self.sampled and loop.clock() < began + SLOW then
    self.sampled = nil
  end
end

return M
