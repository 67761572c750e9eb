-- Compares the replicas of a world: members that have applied the same log entry must have the same rows. A real member
-- cannot afford a hash of its whole store after each entry; a simulated one can, so a divergence fails at once.

local hash = require "lunode.hash"

local M = {}

local GENERATION = 50000 -- entries; between one and two generations are remembered
local NAMED = 5 -- rows in a message

---@class lunode.sim.replicas
---@field private recent table<integer, { sum: integer, node: string }>  by the hash of an entry
---@field private older table<integer, { sum: integer, node: string }>
---@field private count integer  of `recent`
---@field private diverged boolean
local methods = {}
local metatable = { __index = methods, __name = "lunode.sim.replicas" }

---@return lunode.sim.replicas
function M.new()
  return setmetatable({ recent = {}, older = {}, count = 0, diverged = false }, metatable)
end

local function names(keys)
  local list = {}
  for i = 1, math.min(#keys, NAMED) do
    list[i] = '"' .. keys[i]:gsub('[%c"\\\128-\255]', function(char)
      return ("\\x%02x"):format(char:byte())
    end) .. '"'
  end
  list[#list + 1] = #keys > NAMED and ("and %d more"):format(#keys - NAMED) or nil
  return list[1] and "the rows " .. table.concat(list, ", ") or "no rows"
end

---A node has applied a command. Its payload contains a random seed, which tells the logs of different clusters apart.
---@param node lunode.sim.node
---@param entry lunode.raft.entry
---@param rows lunode.sim.rows
function methods:compare(node, entry, rows)
  local id, sum, written = hash.of(entry.index, entry.term, entry.payload), rows:checksum()
  local first = self.recent[id] or self.older[id]
  if not first then
    if self.count == GENERATION then
      self.older, self.recent, self.count = self.recent, {}, 0
    end
    self.recent[id], self.count = { sum = sum, node = node.name }, self.count + 1
  elseif first.sum ~= sum and not self.diverged then
    self.diverged = true -- all later entries would differ, too
    local text = ("members have diverged: after entry %d, %s has other data than %s had; the entry changed %s on %s")
      :format(entry.index, node.name, first.node, names(written), node.name)
    node:note("error", text)
    node.world:take_failure(node, text, true)
  end
end

return M
