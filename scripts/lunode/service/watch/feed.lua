-- The changes under all prefixes that one connection of a `protocol` watches, as one queue in the order of the log. The
-- versions of its session's row are in the queue too, and show where its replies belong. feeds.lua fills it.

local changes = require "lunode.service.watch.changes"
local list = require "lunode.task.list"
local msgpack = require "lunode.msgpack"
local rows = require "lunode.service.state.rows"
local sorted = require "lunode.sorted"
local watchers = require "lunode.service.watch.watchers"

local M = {}

local MAX_REUSED = 64 -- elements of a queue that is kept when it is empty

---@class lunode.service.feed_watch
---@field feed lunode.service.feed
---@field prefix string|false  false for the session's row
---@field caller lunode.service.caller?
---@field map lunode.prefix_map?  that has its topic
---@field since integer  it gets the entries after this one
---@field is_ending boolean?  an unwatch waits for the earlier replies
---@field list table|false|nil  its topic, until it is removed

---@class lunode.service.feed
---@field owner lunode.service.feeds
---@field row string  of the session
---@field wake fun()
---@field watches table<string, lunode.service.feed_watch>  by prefix
---@field queue any[]  from `head` to `tail`: a change, then its watch
---@field head integer
---@field tail integer
---@field bytes integer
---@field after integer|false  it has fallen behind, and has got the entries up to this one
---@field version integer  of the service at the entry `after`
---@field touched integer  the last entry that had something for it
---@field epoch integer  of the member, in which its watches were permitted
---@field err lunode.rpc.error?  why it has ended
---@field list table|false|nil  the owner's list in which it waits
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.feed" }

---@param owner lunode.service.feeds
---@param row string  of the session
---@param wake fun()  is called when `peek` may have a new result
---@return lunode.service.feed
function M.open(owner, row, wake)
  local self = setmetatable({
    owner = owner, row = row, wake = wake, watches = {}, queue = {}, head = 1, tail = 0, bytes = 0, after = false,
    version = 0, touched = 0, epoch = owner.member.epoch, err = nil, list = false,
  }, metatable)
  local topic = { first = false, last = false }
  list.append(topic, { feed = self, prefix = false, since = 0 })
  owner.topics.sessions[row] = topic
  owner:mark_applied()
  return self
end

---Adds the later changes under a prefix. REQUIRES: the watch is new and permitted, and no entry is being applied.
---@param prefix string
---@param caller lunode.service.caller
---@param has_conversions boolean?
function methods:add(prefix, caller, has_conversions)
  local member, topics = self.owner.member, self.owner.topics
  local map = has_conversions and topics.states or topics.messages
  local topic = map.values[rows.PREFIX .. prefix] or { first = false, last = false }
  self.watches[prefix] = { feed = self, prefix = prefix, caller = caller, map = map, since = member.driver.applied }
  map:set(rows.PREFIX .. prefix, topic)
  list.append(topic, self.watches[prefix])
  member.watchers.count = member.watchers.count + 1
end

---Ends a watch, and drops its queued changes.
---@param prefix string
function methods:remove(prefix)
  local member, watch = self.owner.member, self.watches[prefix]
  local topic = assert(watch.list) --[[@as table]]
  list.remove(watch)
  if not topic.first then
    watch.map:set(rows.PREFIX .. prefix, nil)
  end
  self.watches[prefix] = nil
  member.watchers.count = member.watchers.count - 1
end

function methods:close()
  for prefix in pairs(self.watches) do -- only removes
    self:remove(prefix)
  end
  list.remove(self)
  list.take(self.owner.topics.sessions[self.row])
  self.owner.topics.sessions[self.row] = nil
end

---@param err lunode.rpc.error
function methods:fail(err)
  self.err = self.err or err
  self.wake()
end

local function check_permissions(self, member)
  for _, prefix in ipairs(sorted.keys(self.watches)) do
    local _, err = watchers.permit(member, self.watches[prefix])
    if err then
      self.err = err
      return
    end
  end
  self.epoch = member.epoch
end

---Returns the first change. Without one, `wake` follows when there is one, or when the feed has reached `index`; or it
---has set `err`.
---@param index integer?
---@return lunode.service.change?
---@return lunode.service.feed_watch?
function methods:peek(index)
  local owner = self.owner
  local member = owner.member
  if member.health.refusal then -- its users may be out of date
    return owner:wake_later(self)
  elseif self.epoch ~= member.epoch then
    check_permissions(self, member)
  end
  while self.head < self.tail and not self.err do
    local change, watch = self.queue[self.head], self.queue[self.head + 1]
    if not watch.list then
      self:shift()
    elseif change.is_too_large then
      self.err = changes.too_large()
    else
      return change, watch
    end
  end
  if self.after then
    owner:catch_up(self)
  elseif index and not self:has_reached(index) then
    owner:wake_later(self)
  end
end

---Whether all changes up to an entry have been taken.
---@param index integer
---@return boolean
function methods:has_reached(index)
  if self.head < self.tail then
    return self.queue[self.head].index > index
  end
  return index <= (self.after or self.owner.member.driver.applied)
end

---Removes the first change.
function methods:shift()
  local queue, head = self.queue, self.head
  self.bytes = self.bytes - queue[head].bytes
  queue[head], queue[head + 1] = nil, nil
  if head + 1 < self.tail then
    self.head = head + 2
  else
    self.queue = head < MAX_REUSED and queue or {}
    self.head, self.tail = 1, 0
  end
end

---@param change lunode.service.change
---@return string key
---@return any value
function M.decode(change)
  if change.key then
    return change.key --[[@as string]], change.value
  end
  local key, value = change.row:sub(#rows.PREFIX + 1), nil
  if change.stored then
    value = msgpack.decode_own(rows.packed_of(change.stored))
  end
  if type(value) ~= "table" then -- each client gets a table of its own, which `push` may change
    change.key, change.value = key, value
  end
  return key, value
end

return M
