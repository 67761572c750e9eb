-- A state machine whose code a reload has replaced. Handlers of that code may still be running, and they see its
-- variables, which no entry changes any more. So their reads succeed only if those variables have what the read needs.

local collections = require "lunode.util.collections"
local errors = require "lunode.rpc.errors"
local hash = require "lunode.hash"
local pieces = require "lunode.raft.storage.pieces"

local M = {}

local MAX_COMPARED = 64 << 20 -- bytes of snapshots, which block the loop, for all reads of one replaced machine
local REPLACED = "a reload has replaced this handler's code, and its state machine is out of date; call again"

---@class lunode.node.custom.replaced_machine
---@field private driver lunode.raft.driver
---@field private callbacks lunode.node.machine?
---@field private store lunode.store_handle?  that it was given last
---@field private applied integer  the last entry that its variables are known to have
---@field private digest integer?  of its snapshot at the switch
---@field private changes integer  the number of changes of the state that it is known to have
---@field private fields table<any, table>  see `find_fields`; empty once they cannot be brought up to date
---@field private refreshed integer?  the number of changes at which they last were
---@field private compared integer  bytes
---@field private is_shared boolean?  whether its state follows that of the new machine; nil: not known yet
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.replaced_machine" }

local function digest_of(parts)
  return hash.of(0, table.concat(parts))
end

---The fields of `self.state` whose tables are also variables of a machine's `snapshot`.
---@param callbacks lunode.node.machine
---@param state table
---@return table<any, table>
function M.find_fields(callbacks, state)
  local variables, fields = collections.upvalues(callbacks.snapshot), {}
  for key, value in pairs(state) do -- into another table
    if type(value) == "table" and collections.index_of(variables, value) then
      fields[key] = value
    end
  end
  return fields
end

---@param driver lunode.raft.driver
---@param callbacks lunode.node.machine  that is not a table, because the old table becomes a view of the new one
---@param reload lunode.node.custom.machine_reload
---@param changes integer  a count of the commands that were applied, and of the snapshots that were installed
---@return lunode.node.custom.replaced_machine
function M.new(driver, callbacks, reload, changes)
  return setmetatable({
    driver = driver, callbacks = callbacks, store = driver.store, digest = reload.own and digest_of(reload.own),
    applied = driver.applied, changes = changes, is_shared = nil, fields = reload.fields or {}, refreshed = nil,
    compared = 0,
  }, metatable)
end

-- Both machines may keep their data in one place, such as `self.state`. Then the old one's snapshot has changed too.
-- It stays undecided if the commands since the switch have changed nothing. Raises the machines' errors.
---@private
---@return boolean? is_shared
function methods:compare()
  local current = digest_of(self.driver:read_snapshot())
  local own = digest_of(pieces.read_whole(assert(self.callbacks)))
  if own == self.digest and own == current then
    return nil
  end
  return own ~= self.digest
end

-- Returns what the target had.
local function refill(target, source)
  local before = {}
  for key, value in next, target do -- in any order
    before[key] = value
    rawset(target, key, rawget(source, key))
  end
  for key, value in next, source do -- in any order
    rawset(target, key, value)
  end
  return before
end

-- The new `start` has put its own tables into `self.state`. A handler may use those or the old ones, so the old ones
-- get the same contents. Equal snapshots show that the machine has no other data. Raises the new machine's errors.
---@private
---@param state table
---@return boolean is_current
function methods:refresh(state)
  local current, before = table.concat(self.driver:read_snapshot()), {}
  for key, old in pairs(self.fields) do -- independent of each other
    if type(state[key]) == "table" then
      before[old] = before[old] or refill(old, state[key])
    end
  end
  self.compared = self.compared + #current
  local ok, own = pcall(pieces.read_whole, self.callbacks)
  if ok and table.concat(own) == current then
    return true
  end
  for old, contents in pairs(before) do -- independent of each other
    refill(old, contents)
  end
  return false
end

---@private
---@param changes integer
---@param state table
---@return boolean is_current
function methods:catch_up(changes, state)
  if self.refreshed ~= changes and next(self.fields) and self.compared < MAX_COMPARED then
    local ok, is_current = pcall(self.refresh, self, state)
    if ok and is_current then
      self.refreshed = changes
    else
      self.fields = {}
    end
  end
  return self.refreshed == changes
end

---Why a read of this machine's code must fail.
---@param changes integer  as for `new`, now
---@param index integer  the read index
---@param state table  `self.state`
---@return lunode.rpc.error?
function methods:refusal(changes, index, state)
  if index <= self.applied and self.store == self.driver.store then
    return nil -- the later commands are concurrent with the read
  end
  if self.digest and self.is_shared == nil and changes ~= self.changes then
    local ok, is_shared = pcall(self.compare, self)
    self.changes, self.is_shared = changes, ok and is_shared
  end
  local is_stale = self.is_shared == false and not self:catch_up(changes, state)
  if is_stale or self.store ~= self.driver.store then
    return errors.definite("ECANCELED", REPLACED)
  end
end

---Frees the machine's state, once its handlers have ended.
function methods:release()
  if self.digest and not self.is_shared then
    self.is_shared = false
  end
  self.callbacks, self.fields = nil, {}
end

return M
