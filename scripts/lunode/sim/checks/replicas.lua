-- Compares the replicas of a world: members that have applied the same log entry must have the same rows. A real member
-- cannot afford a hash of its whole store after each entry; a simulated one can, so a divergence fails at once.

local difference = require "lunode.sim.checks.difference"
local hash = require "lunode.hash"
local mirrors = require "lunode.sim.checks.mirror"
local sorted = require "lunode.sorted"

local M = {}

local GENERATION = 50000 -- entries; between one and two generations are remembered
local WEIGHT = 10 -- a script's machine has a snapshot or rows in its record, which so counts as several
local NAMED = 5 -- rows in a message

---@class lunode.sim.replicas
---@field traits table<integer, lunode.sim.machine_traits>  for machines.lua
---@field machines table<string, lunode.sim.machine_check>  the latest of each node and directory
---@field private recent table<integer, table>  by the hash of an entry
---@field private older table<integer, table>
---@field private count integer  of `recent`
---@field private diverged boolean
---@field private mirrors table<lunode.store_handle, lunode.sim.mirror>
local methods = {}
local metatable = { __index = methods, __name = "lunode.sim.replicas" }

---@return lunode.sim.replicas
function M.new()
  return setmetatable({
    recent = {}, older = {}, count = 0, diverged = false, mirrors = setmetatable({}, { __mode = "k" }), traits = {},
    machines = {},
  }, metatable)
end

---Returns the table in which the first member notes what it had after an entry.
---@param id integer  a hash of the entry. Its random seed tells the logs of different clusters apart
---@param weight? integer
---@return table
function methods:record(id, weight)
  if not (self.recent[id] or self.older[id]) then
    if self.count >= GENERATION then
      self.older, self.recent, self.count = self.recent, {}, 0
    end
    self.recent[id], self.count = {}, self.count + (weight or WEIGHT)
  end
  return self.recent[id] or self.older[id]
end

---Fails the run, but only once, because all later entries would differ too.
---@param node lunode.sim.node
---@param text string
function methods:fail(node, text)
  if not self.diverged then
    self.diverged = true
    node:note("error", text)
    node.world:take_failure(node, text, true)
  end
end

---The test has ended.
function methods:finish()
  for _, key in ipairs(sorted.keys(self.machines)) do
    self.machines[key]:check_last()
  end
end

local function names(keys)
  local list = {}
  for i = 1, math.min(#keys, NAMED) do
    list[i] = difference.show(keys[i])
  end
  list[#list + 1] = #keys > NAMED and ("and %d more"):format(#keys - NAMED) or nil
  return list[1] and "the rows " .. table.concat(list, ", ") or "no rows"
end

---A member of kv or of a service has applied a command.
---@param node lunode.sim.node
---@param entry lunode.raft.entry
---@param store lunode.store_handle
function methods:compare(node, entry, store)
  local mirror = mirrors.update(self.mirrors[store], store)
  self.mirrors[store] = mirror
  if not mirror then
    return
  end
  local first = self:record(hash.of(entry.index, entry.term, entry.payload), 1)
  if not first.sum then
    first.sum, first.node = mirror.sum, node.name
  elseif first.sum ~= mirror.sum then
    self:fail(node, ("members have diverged: after entry %d, %s has other data than %s had; the entry changed %s on %s")
      :format(entry.index, node.name, first.node, names(sorted.keys(mirror.last.old)), node.name))
  end
end

return M
