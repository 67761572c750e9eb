-- Knows which keys have writes that are not on disk yet. With sync "always", a standalone node holds all output until
-- its log is synced. The reply to a read of other keys shows none of those writes, so it may pass the sync.
--
-- The keys come from kv.path.changes. Whenever they are unknown, all keys count as unsynced, and no reply passes.
local dispatching = require "lunode.dispatching"
local loop = require "lunode.loop"

local first_word, list = dispatching.first_word, dispatching.list

local M = {}

local LINGER = 10 -- seconds after the last write during which reads are checked; a read-only load does not pay for that
local BULK_WRITES = 1000 -- in one tick without any read; such a load does not pay for recording its keys

-- Readers that never wait make each loop iteration longer, and a write needs about three iterations. So only as many
-- clients pass in one iteration as can be served in a part of a sync's duration. The others wait for the sync, which
-- is then shorter than the queue in front of them.
local SYNC_SECONDS_PER_CLIENT = 50e-6
local MIN_CLIENTS = 2

-- Changes of consumer groups are reported to no listener, and these commands show them.
local SHOWS_CONSUMER_GROUPS = { dump = true, xpending = true }

---@class lunode.kv.unsynced: lunode.kv.change_listener
---@field is_active boolean  there have been writes lately, so `may_pass` is worth a call
---@field private node lunode.kv.node
---@field private synced integer  the last entry that is on disk
---@field private newest integer  the last entry that has changed a key
---@field private any_key integer  the last entry that may have changed any key
---@field private young table<string, integer>  by key, in any database: the last entry that has changed it
---@field private old table<string, integer>  the same for the entries up to `old_end`; dropped when that one is on disk
---@field private old_end integer
---@field private max_clients integer  whose reads may pass in one loop iteration
---@field private clients integer  that have asked in this iteration
---@field private client lunode.kv.session|false  the last of them
---@field private was_asked boolean  since the last tick
---@field private changes integer  `db.changes` at the last tick
---@field private written_at number  the time of the last tick that has seen a write
local methods = {}
local metatable = { __name = "lunode.kv.unsynced", __index = methods }

---@param node lunode.kv.node
---@return lunode.kv.unsynced
function M.new(node)
  return setmetatable({
    node = node, count = 0, is_active = false,
    synced = 0, newest = 0, any_key = 0, young = {}, old = {}, old_end = 0,
    max_clients = MIN_CLIENTS, clients = 0, client = false, was_asked = false, changes = 0, written_at = 0,
    may_pass = methods.may_pass, touch = methods.touch, -- without a lookup in the metatable
  }, metatable)
end

-- By command definition: the positions of its keys (first, last, step), if its reply depends on nothing but those keys.
-- Scripts and custom commands can read other keys, and the subcommands of OBJECT, MEMORY and XINFO show other state.
local keys_of = setmetatable({}, { __mode = "k", __index = function(self, entry)
  local options = entry.options
  local reads_more = entry.custom or entry.lasts or entry.pattern_option or options.getkeys or options.numkeys
    or options.keyword or options.more_keys or options.behind or options.access == "not_key"
  local shows_more = SHOWS_CONSUMER_GROUPS[entry.name] or entry.name:find "|"
  self[entry] = entry.reads and not (entry.write or reads_more or shows_more) and options.keys or false
  return self[entry]
end })

-- A command runs before its entry is appended, so that is the next one.

---@param key string
function methods:touch(key)
  local index = self.node.replica.applied + 1
  self.young[key], self.newest, self.is_active = index, index, true
end

function methods:touch_all()
  if self.count > 0 then
    local index = self.node.replica.applied + 1
    self.any_key, self.newest, self.is_active = index, index, true
  end
end

---@private
---@param is_on boolean
function methods:listen(is_on)
  if is_on ~= (self.count > 0) then
    local replica = self.node.replica
    self.count, self.young, self.old = is_on and 1 or 0, {}, {}
    self.any_key = replica.applied + (self.node.writes.batch:commands() > 0 and 1 or 0)
    self.newest, self.synced = self.any_key, math.max(self.synced, replica.log:synced())
    self.node.changes:update()
  end
end

---Call it when the replica's mode of syncing has changed.
function methods:follow_sync()
  self.is_active = false
  self:listen(self.node.replica.sync == "always")
  self:touch_all() -- within a transaction, the earlier writes are neither recorded here nor in the batch
end

---@param index integer  the entries up to it are on disk
function methods:release(index)
  self.synced = index
  if index >= self.old_end and self.count > 0 then
    self.old, self.young, self.old_end = self.young, {}, self.newest
  end
end

---@param self lunode.kv.unsynced
---@param key string
---@return boolean
local function is_synced(self, key)
  return (self.young[key] or self.old[key] or 0) <= self.synced
end

---@param self lunode.kv.unsynced
---@param keys integer[]  see `keys_of`
---@return boolean
local function are_synced(self, keys, a, b, c)
  if self.any_key > self.synced then
    return false
  elseif keys[1] == 1 and keys[2] == 1 then
    return is_synced(self, first_word(a))
  end
  local args, last = list(a, b, c), keys[2]
  for i = keys[1], last < 0 and #args + 1 + last or math.min(last, #args), keys[3] do
    if not is_synced(self, args[i]) then
      return false
    end
  end
  return true
end

---Whether the reply of a command that has just run may leave before the next sync. The arguments may have any form
---that a handler gets.
---@param session lunode.kv.session
---@param entry lunode.kv.entry
---@return boolean
function methods:may_pass(session, entry, a, b, c)
  local keys = keys_of[entry]
  if not keys then
    return false
  elseif session ~= self.client then
    self.client, self.clients, self.was_asked = session, self.clients + 1, true
    if self.count == 0 then
      self:listen(true)
    end
  end
  return self.clients <= self.max_clients and (self.newest <= self.synced or are_synced(self, keys, a, b, c))
end

---Call it at the end of each loop iteration.
function methods:end_turn()
  self.clients, self.client = 0, false
end

---Adapts to the load and to the disk. Call it at the start, and then about ten times a second.
function methods:tick()
  local replica, changes = self.node.replica, self.node.db.changes
  if replica.sync ~= "always" then
    return
  end
  local writes = changes - self.changes
  self:listen(self.was_asked or writes < BULK_WRITES)
  self.changes, self.was_asked = changes, false
  if writes > 0 or self.newest > self.synced then
    local seconds = math.max(replica.log:stats().last_sync_seconds, loop.clock() - replica:syncing_since())
    self.max_clients = math.max(MIN_CLIENTS, math.floor(seconds / SYNC_SECONDS_PER_CLIENT))
    self.written_at = loop.now()
  end
  self.is_active = loop.now() < self.written_at + LINGER
end

return M
