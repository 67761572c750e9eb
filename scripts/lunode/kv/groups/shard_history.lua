-- The recent SPUBLISH messages and slot handovers of this member's group, in memory. Another node resumes a
-- subscription from them after a failover or a migration (kv.groups.shard_subscriptions).
--
-- All members apply the same log, so a position in a channel is valid on each of them. It has one of two forms:
--
--   index, count   after all entries up to `index`, and after `count` more of the channel's messages
--   move           where the channel's slot arrived in that migration
local loop = require "lunode.loop"
local slot_of = require("lunode.slot").of

local M = {}

M.MAX_AGE = 30 -- seconds
M.MAX_BYTES = 16 << 20
local RECORD_BYTES = 200 -- the cost of a record, besides its strings

---@class lunode.kv.shard_position  empty: the present
---@field index integer?
---@field count integer?
---@field move integer?

---The outcome, the missed messages, and two values that depend on the outcome:
---
---    "current", messages, index, count   the position after these messages
---    "moved", messages, group, move      the slot has left after these messages
---    "behind"                            this member has not reached the position yet
---    "lost"                              this member no longer has the position
---@alias lunode.kv.shard_replay [string, string[]?, any, integer?]

---@class lunode.kv.shard_record  a message, or a handover
---@field index integer  of its log entry
---@field time number
---@field bytes integer
---@field channel string?
---@field message string?
---@field first integer?  slot
---@field last integer?
---@field move integer?
---@field to string?  the group that has taken the slots; nil: they have arrived here

---@alias lunode.kv.shard_queue {first: integer, last: integer, [integer]: lunode.kv.shard_record}

---@class lunode.kv.shard_history
---@field private groups lunode.kv.groups
---@field private all lunode.kv.shard_queue
---@field private handovers lunode.kv.shard_queue
---@field private channels table<string, lunode.kv.shard_queue>
---@field private bytes integer
---@field private floor integer?  the records of all later entries are present; nil: nothing was applied yet
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.shard_history" }

---@return lunode.kv.shard_queue
local function new_queue()
  return { first = 1, last = 0 }
end

---@param queue lunode.kv.shard_queue
---@param record lunode.kv.shard_record
local function push(queue, record)
  queue.last = queue.last + 1
  queue[queue.last] = record
end

---@param queue lunode.kv.shard_queue
local function pop(queue)
  queue[queue.first], queue.first = nil, queue.first + 1
end

---@param groups lunode.kv.groups
---@return lunode.kv.shard_history
function M.new(groups)
  return setmetatable({
    groups = groups, all = new_queue(), handovers = new_queue(), channels = {}, bytes = 0, floor = nil,
  }, metatable)
end

---@private
---@return integer
function methods:applied()
  local applied = self.groups:driver().applied
  self.floor = self.floor or applied
  return applied
end

---Drops the records that exceed the limits.
function methods:expire()
  local oldest, record = loop.now() - M.MAX_AGE, self.all[self.all.first]
  while record and (self.bytes > M.MAX_BYTES or record.time < oldest) do
    local queue = record.channel and self.channels[record.channel] or self.handovers
    pop(self.all)
    pop(queue)
    if record.channel and queue.first > queue.last then
      self.channels[record.channel] = nil
    end
    self.floor, self.bytes = record.index, self.bytes - record.bytes
    record = self.all[self.all.first]
  end
end

---@private
---@param queue lunode.kv.shard_queue
---@param record table
---@param bytes integer
function methods:add(queue, record, bytes)
  record.index, record.time, record.bytes = self:applied() + 1, loop.now(), RECORD_BYTES + bytes
  self.bytes = self.bytes + record.bytes
  push(queue, record)
  push(self.all, record)
  self:expire()
end

---REQUIRES: a log entry is being applied.
---@param channel string
---@param message string
function methods:add_message(channel, message)
  self.channels[channel] = self.channels[channel] or new_queue()
  self:add(self.channels[channel], { channel = channel, message = message }, #channel + #message)
end

---Records that slots have just arrived or gone. REQUIRES: a log entry is being applied.
---@param first integer
---@param last integer
function methods:add_handover(first, last)
  local part = self.groups.ownership.parts[first]
  local to = part.state == "gone" and part.group or nil
  self:add(self.handovers, { first = first, last = last, move = part.move, to = to }, 0)
end

---The present position in all channels, with a count of 0.
---@return integer? index  nil: an entry is partly applied
function methods:position()
  local applied, last = self:applied(), self.all[self.all.last]
  return (not last or last.index <= applied) and self.floor <= applied and applied or nil
end

---@private
---@param slot integer
---@param matches fun(handover: lunode.kv.shard_record): any
---@return lunode.kv.shard_record?
function methods:find_handover(slot, matches)
  for i = self.handovers.first, self.handovers.last do
    local handover = self.handovers[i]
    if handover.first <= slot and slot <= handover.last and matches(handover) then
      return handover
    end
  end
end

---The messages of a channel in the entries after `after`, up to `through`.
---@private
---@param channel string
---@param after integer
---@param through number
---@return string[]
function methods:messages(channel, after, through)
  local queue, list = self.channels[channel] or new_queue(), {}
  for i = queue.first, queue.last do
    local record = queue[i]
    list[#list + 1] = record.index > after and record.index <= through and record.message or nil
  end
  return list
end

---Returns what has happened in a channel since a position.
---@param channel string
---@param position lunode.kv.shard_position
---@return lunode.kv.shard_replay
function methods:replay(channel, position)
  local slot, applied, index, count = slot_of(channel), self:applied(), position.index, position.count or 0
  local present = #self:messages(channel, applied, math.huge)
  if position.move then
    local arrival = self:find_handover(slot, function(handover)
      return not handover.to and handover.move == position.move
    end)
    if not arrival then
      local part = self.groups.ownership.parts[slot]
      local has_arrived = part and (part.state == "here" or part.state == "leaving" or part.move > position.move)
      return { has_arrived and "lost" or "behind" }
    end
    index = arrival.index - 1
  elseif not index then
    return { "current", {}, applied, present }
  end
  if index < self.floor then
    return { "lost" }
  end
  local departure = self:find_handover(slot, function(handover)
    return handover.to and handover.index > index
  end)
  local messages = self:messages(channel, index, departure and departure.index or math.huge)
  if index > applied or count > #messages then
    return { "behind" }
  end
  messages = table.move(messages, count + 1, #messages, 1, {})
  return departure and { "moved", messages, departure.to, departure.move } or { "current", messages, applied, present }
end

return M
