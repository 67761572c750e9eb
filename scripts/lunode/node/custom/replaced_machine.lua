-- A state machine whose code a reload has replaced. Handlers of that code may still be running, and they see its
-- variables, which no entry changes any more. So their reads succeed only if those variables have what the read needs.

local errors = require "lunode.rpc.errors"
local hash = require "lunode.hash"
local pieces = require "lunode.raft.storage.pieces"

local M = {}

local REPLACED = "a reload has replaced this handler's code, and its state machine is out of date; call again"

---@class lunode.node.custom.replaced_machine
---@field private driver lunode.raft.driver
---@field private callbacks lunode.node.machine?
---@field private store lunode.store_handle?  that it was given last
---@field private applied integer  the last entry that its variables are known to have
---@field private digest integer?  of its snapshot at the switch
---@field private changes integer  the number of changes of the state that it is known to have
---@field private is_shared boolean?  whether its state follows that of the new machine; nil: not known yet
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.replaced_machine" }

local function digest_of(parts)
  return hash.of(0, table.concat(parts))
end

---@param driver lunode.raft.driver
---@param callbacks lunode.node.machine  that is not a table, because the old table becomes a view of the new one
---@param parts string[]?  its snapshot, unless it is a store
---@param changes integer  a count of the commands that were applied, and of the snapshots that were installed
---@return lunode.node.custom.replaced_machine
function M.new(driver, callbacks, parts, changes)
  return setmetatable({
    driver = driver, callbacks = callbacks, store = driver.store, digest = parts and digest_of(parts),
    applied = driver.applied, changes = changes, is_shared = nil,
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

---Why a read of this machine's code must fail.
---@param changes integer  as for `new`, now
---@param index integer  the read index
---@return lunode.rpc.error?
function methods:refusal(changes, index)
  if index <= self.applied and self.store == self.driver.store then
    return nil -- the later commands are concurrent with the read
  end
  if self.digest and self.is_shared == nil and changes ~= self.changes then
    local ok, is_shared = pcall(self.compare, self)
    self.changes, self.is_shared = changes, ok and is_shared
  end
  if self.is_shared == false or self.store ~= self.driver.store then
    return errors.definite("ECANCELED", REPLACED)
  end
end

---Frees the machine's state, once its handlers have ended.
function methods:release()
  if self.digest and not self.is_shared then
    self.is_shared = false
  end
  self.callbacks = nil
end

return M
