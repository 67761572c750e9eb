-- Checks in a simulated world that a call fails with `definite = true` only if it has no effect, then or later.
--
-- A call is identified by its request id, or by its own table while it has none. Calls with an idempotency key are
-- not checked, because another call with the same key may succeed. Neither are entries of format 1.

local patches = require "lunode.sim.patches"

local M = {}

local VIOLATION = "a call of %s took effect, although its caller got the definite error %s: %s"

---@class lunode.service.simulated_ledger
---@field world lunode.sim.world
---@field batches table<string, any[]>  the calls whose handlers succeeded, by the write set that is not applied yet
---@field committed table<any, boolean>
---@field denied table<any, string>  the violation, should the call commit
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.simulated_ledger" }

local function compare(self, node, identity)
  if self.committed[identity] and self.denied[identity] then
    node:note("error", self.denied[identity])
    self.world:take_failure(node, { kind = "outcome", text = self.denied[identity] }, true)
  end
end

---A restored backup may repeat the name of a batch that its original never applied.
---@param batch string
function methods:begin_batch(batch)
  self.batches[batch] = nil
end

---@param batch string
---@param identity any  of a call whose handler has succeeded
function methods:add_call(batch, identity)
  self.batches[batch] = self.batches[batch] or {}
  table.insert(self.batches[batch], identity)
end

---@param node lunode.sim.node  that has applied the batch
---@param batch string
function methods:commit(node, batch)
  for _, identity in ipairs(self.batches[batch] or {}) do
    self.committed[identity] = true
    compare(self, node, identity)
  end
  self.batches[batch] = nil
end

---@param node lunode.sim.node
---@param identity any  of a call; false or nil if it is not checked
---@param name string  its operation
---@param err lunode.rpc.error?  that its caller gets
function methods:answer(node, identity, name, err)
  if identity and err and err.definite then
    self.denied[identity] = VIOLATION:format(name, err.code, err.message)
    compare(self, node, identity)
  end
end

---Checks the members and clients that start in this world from now on.
---@param world lunode.sim.world
function M.check(world)
  if not world.checks.outcomes then
    world.checks.outcomes = setmetatable({ world = world, batches = {}, committed = {}, denied = {} }, metatable)
    patches.watch_services(world, world.checks.outcomes)
  end
end

return M
