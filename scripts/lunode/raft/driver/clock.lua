-- The wall clock that a member puts into the log: its own, unless that is far from the median of the voters' clocks.
-- Time in the log expires keys and starts scheduled work, which a later correction of the clock cannot undo.
--
-- Clocks are kept as offsets from this member's monotonic clock, so they are asked for only when a connection is new,
-- when a clock has changed, and once a minute.
--
--   {"clock", monotonic time of the sender, whether its own clock has changed}      {"clock", that time, wall time}

local buggify = require "lunode.buggify"
local cores = require "lunode.raft.core"
local logger = require "lunode.logger"
local loop = require "lunode.loop"

local M = {}

local TOLERANCE = 1 -- seconds that a clock may be off; also the longest round trip that gives a sample
local CHANGE = TOLERANCE / 4
-- Seconds; a host's two clocks drift together, so only a new comparison shows that they have
local REFRESH = buggify.value("raft clock refresh", 60, 0.3)
local MAX_SEARCHED = 100 -- entries without a time at the end of the log
local COMMAND, HEAD = cores.COMMAND, cores.HEAD

---@class lunode.raft.clock
---@field control lunode.raft.control
---@field send fun(id: string, frame: any[]): boolean
---@field own number  the offset of this member's clock
---@field offsets table<string, number>  upper bounds of the other members' offsets
---@field lower table<string, number>  their lower bounds, which are less by the round trip
---@field doubted table<string, number>  the agreed offset, in place of a sample that awaits confirmation
---@field asked table<string, number>  when the questions were sent that are not answered yet
---@field agreed number  the offset that is in use
---@field config table?  whose voters have agreed on it
---@field changed_at number
---@field refresh_at number
---@field has_compared boolean
---@field has_warned boolean
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.clock" }

---@param control lunode.raft.control
---@param send fun(id: string, frame: any[]): boolean
---@return lunode.raft.clock
function M.new(control, send)
  local own = loop.time() - loop.clock()
  return setmetatable({
    control = control, send = send, own = own, offsets = {}, lower = {}, doubted = {}, asked = {}, agreed = own,
    changed_at = -math.huge, refresh_at = loop.clock() + REFRESH, has_warned = false, has_compared = false,
    config = nil,
  }, metatable)
end

-- After a crash, the state machine is only at its last flush, whereas the log has the later entries.
local function time_of_log(self)
  local log, time = self.control.core.log, self.control.time()
  for index = log.last, math.max(log.first, log.last - MAX_SEARCHED), -1 do
    local entry = (log:entries(index, 1, index) or {})[1]
    if entry and entry.type == COMMAND then
      return math.max(time, (HEAD:unpack(entry.payload)))
    end
  end
  return time
end

local function median_of(self, offsets)
  local config, votes = self.config, {}
  for _, id in ipairs(config and config.ids or {}) do
    local vote = id == self.control.id and self.own or self.doubted[id] or offsets[id]
    votes[#votes + 1] = config:is_voter(id) and vote or nil
  end
  if #votes > 0 and #votes % 2 == 0 then -- a tie leaves the time as it was; after a start, that is the log's
    votes[#votes + 1] = self.has_compared and self.agreed or time_of_log(self) / 1000 - loop.clock()
  end
  table.sort(votes)
  return votes[#votes // 2 + 1] or self.own, #votes
end

local function agree(self)
  local low, high, count = median_of(self, self.lower), median_of(self, self.offsets)
  self.has_compared = self.has_compared or count > 1
  self.agreed = self.own > high + TOLERANCE and high or self.own < low - TOLERANCE and low or self.own
end

local function is_far(self, id, offset)
  return self.offsets[id] and (offset > self.offsets[id] + TOLERANCE or offset < self.lower[id] - TOLERANCE)
end

local function others(self)
  local ids, control = {}, self.control
  for _, id in ipairs(control.core and not control.closed and control.core.config.ids or {}) do
    ids[#ids + 1] = id ~= control.id and id or nil
  end
  return ids
end

-- A clock that was wrong may have been corrected since, so it forms a majority with a new jump only if a new sample
-- confirms it.
local function confirm_others(self, jumped)
  for _, id in ipairs(others(self)) do
    if id ~= jumped and (self.doubted[id] or is_far(self, id, self.agreed)) then
      self.doubted[id] = self.agreed
      self:ask(id)
    end
  end
end

---Asks another member for its clock.
---@param id string
---@param has_changed? boolean  this member's own clock has, so the other one asks, too
function methods:ask(id, has_changed)
  local now = loop.clock()
  self.asked[id] = self.send(id, { "clock", now, has_changed or false }) and now or nil
end

---@param from string
---@param frame any[]
---@param reply fun(frame: any[])
---@param report table?  see pace.lua
function methods:was_asked(from, frame, reply, report)
  reply { "clock", frame[2], loop.time(), report }
  if frame[3] and self.offsets[from] then
    self:ask(from)
  end
end

---@param from string
---@param frame any[]
function methods:was_answered(from, frame)
  local sent, time = frame[2], frame[3]
  if sent ~= self.asked[from] or type(time) ~= "number" or loop.clock() - sent > TOLERANCE then
    return
  end
  if is_far(self, from, time - sent) then
    confirm_others(self, from)
  end
  self.asked[from], self.doubted[from] = nil, nil
  self.offsets[from], self.lower[from] = time - sent, time - loop.clock()
  agree(self)
end

---Repeats the questions that have got no timely answer, or an old one. To be called several times a second.
function methods:tick()
  local is_off = not self:is_checking() and self.agreed ~= self.own
  if is_off and not self.has_warned then
    logger.warn("raft: this member's clock is %.0f s %s the other members' clocks, so it uses theirs",
      math.abs(self.own - self.agreed), self.own > self.agreed and "ahead of" or "behind")
  end
  self.has_warned = is_off
  local now = loop.clock()
  local is_due = now >= self.refresh_at
  self.refresh_at = is_due and now + REFRESH or self.refresh_at
  for _, id in ipairs(self.config and self.config.ids or {}) do
    if self.asked[id] and now > self.asked[id] + TOLERANCE then
      self:ask(id, true)
    elseif is_due and self.offsets[id] and not self.asked[id] then
      self:ask(id)
    end
  end
end

---@return integer milliseconds  since the epoch
function methods:now()
  local core, time, now = self.control.core, loop.time(), loop.clock()
  local config, change = core and core.config, time - now - self.own
  if change > CHANGE or change < -CHANGE then
    self.own, self.changed_at, self.config = time - now, now, config
    confirm_others(self, self.control.id)
    for _, id in ipairs(others(self)) do
      self:ask(id, true)
    end
    agree(self)
  elseif config ~= self.config then
    self.config = config
    agree(self)
  end
  return math.floor((self.agreed ~= self.own and now + self.agreed or time) * 1000)
end

---Whether this member's clock has just jumped, and the others may yet confirm that. Work that needs the time waits.
---@return boolean
function methods:is_checking()
  self:now()
  return self.agreed ~= self.own and next(self.asked) ~= nil and loop.clock() < self.changed_at + TOLERANCE
end

return M
