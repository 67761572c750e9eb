-- Compares the replicas of a world: members that have applied the same log entry must have the same rows. A real member
-- cannot afford a hash of its whole store after each entry; a simulated one can, so a divergence fails at once.

local difference = require "lunode.sim.report.difference"
local hash = require "lunode.hash"
local machines = require "lunode.sim.checks.machines"
local mirrors = require "lunode.sim.checks.mirror"
local sorted = require "lunode.sorted"

local M = {}

local GENERATION = 50000 -- entries; between one and two generations are remembered
local WEIGHT = 10 -- a script's machine has a snapshot or rows in its record, which so counts as several
local NAMED = 5 -- rows in a message
local DIVERGED = "members have diverged"

---@class lunode.sim.replicas
---@field traits table<integer, lunode.sim.machine_traits>  for machines.lua
---@field private machines table<string, lunode.sim.machine_check>  the latest of each node and directory
---@field private recent table<integer, table>  by the hash of an entry
---@field private older table<integer, table>
---@field private count integer  of `recent`
---@field private diverged boolean
---@field private mirrors table<lunode.store_handle, lunode.sim.mirror>
local methods = {}
local metatable = { __index = methods, __name = "lunode.sim.replicas" }

---A spec may turn this check off later, by removing it from `world.checks`.
---@param world lunode.sim.world
---@return lunode.sim.replicas?
function M.attach(world)
  if world.options.compare == false then
    return nil
  end
  local self = setmetatable({
    recent = {}, older = {}, count = 0, diverged = false, mirrors = setmetatable({}, { __mode = "k" }), traits = {},
    machines = {},
  }, metatable)
  world:on("entry", function(node, entry, store)
    return world.checks.replicas and self:compare(node, entry, store)
  end)
  world:on("last", function()
    return world.checks.replicas and self:finish()
  end)
  return self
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
---@param head? string  see lunode.sim.verdict
function methods:fail(node, text, head)
  if not self.diverged then
    self.diverged = true
    node:note("error", text)
    node.world:take_failure(node, { kind = "replica", text = text, head = head }, true)
  end
end

---A divergence shows in other fields and values under other faults, and with or without a restore.
---@param node lunode.sim.node
---@param details string
function methods:fail_diverged(node, details)
  self:fail(node, DIVERGED .. details, DIVERGED)
end

---@param node lunode.sim.node
---@param applier any  of a script's machine on that node
---@return lunode.sim.machine_check
function methods:check_machine(node, applier)
  local check = machines.new(node, applier, self)
  self.machines[node.name .. " " .. applier.options.dir] = check
  return check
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
    self:fail_diverged(node, (": after entry %d, %s has other data than %s had; the entry changed %s on %s")
      :format(entry.index, node.name, first.node, names(sorted.keys(mirror.last.old)), node.name))
  end
end

return M
