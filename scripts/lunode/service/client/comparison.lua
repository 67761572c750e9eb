-- Moves a client's new calls to another member if its own member, or the link to it, is much slower. It sends only
-- pings, and only after a call has been slow. liveness.lua decides about the calls in flight.

local liveness = require "lunode.service.client.liveness"
local loop = require "lunode.loop"
local task = require "lunode.task"

local M = {}

local SLOW = 0.1 -- seconds of a call or a ping
local FACTOR = 10 -- by which another member's ping must be faster
local PINGS, PING_TIMEOUT = 3, 0.4 -- all must be slow; seconds
local MIN_REST, MAX_REST = 1, 60 -- seconds between two comparisons; each move doubles them

---@class lunode.service.comparison
---@field private target lunode.service.target
---@field private ask fun(peer: lunode.rpc.peer, method: string, args: any[], options: table): any, lunode.rpc.error?
---@field private sampled number?  when the unanswered call began that stands for all
---@field private due number
---@field private rest number
---@field private moved_at number
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.comparison" }

---@param target lunode.service.target
---@param ask function  makes an authenticated call
---@return lunode.service.comparison
function M.new(target, ask)
  return setmetatable({
    target = target, ask = ask, sampled = nil, due = target.peers[2] and 0 or math.huge, rest = MIN_REST,
    moved_at = -math.huge,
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
  if seconds < SLOW and not own.slow then
    return nil
  end
  local count, limit = #self.target.peers, own.slow and PING_TIMEOUT or seconds / FACTOR
  for step = 1, count - 1 do
    local other = (at + step - 1) % count + 1
    local other_seconds, progress = ping(self, other, limit)
    if other_seconds < limit and progress.working and not progress.slow then
      return other
    end
  end
end

local function compare(self)
  local target, at = self.target, self.target.at
  local faster = find_faster(self, at)
  local now = loop.clock()
  self.due = now + MIN_REST
  if faster and target.at == at then
    target.at = faster
    liveness.note_move(target.peers[at], target.peers[faster])
    -- The client's own load may make each member slow in turn.
    self.rest = now > self.moved_at + 2 * MAX_REST and MIN_REST or math.min(2 * self.rest, MAX_REST)
    self.moved_at, self.due = now, now + self.rest
  end
end

---A call begins that does not wait on purpose.
---@param now number
function methods:note_call(now)
  if self.sampled and now > self.sampled + SLOW then
    self.sampled = nil
    if now > self.due then
      self.due = math.huge
      task.spawn(compare, self)
    end
  end
  self.sampled = self.sampled or now
end

---A call has ended. If it was slow, the next call starts a comparison, so an idle client makes none.
---@param began number
function methods:note_end(began)
  if began == self.sampled and loop.clock() < began + SLOW then
    self.sampled = nil
  end
end

return M
