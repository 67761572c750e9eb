-- The option `available` of a workload: each call must succeed, unless a fault affects its member or its client.
-- A partition between members is no excuse.

local anomaly = require "lunode.sim.history.anomaly"
local collections = require "lunode.util.collections"
local effects = require "lunode.sim.effects"
local kinds = require "lunode.sim.kinds"
local warnings = require "lunode.sim.warnings"

local M = {}

local PARTITIONS = collections.set_of(kinds.names(function(kind) return kind.cuts and not kind.cuts_clients end))
local GRACE = 1 -- seconds for a member to recover after a fault, or to start
local UNTESTED = warnings.declare {
  scope = "no seed", severity = "strict",
  text = "no call reached a member during a partition, which `available` is meant to test",
}

---@class lunode.sim.availability
---@field anomaly lunode.sim.history.anomaly?  the first call that has failed without an excuse
---@field private world lunode.sim.world
---@field private lives table<lunode.sim.node, { boot: integer, down_at: number }>
local methods = {}
local metatable = { __index = methods }

---@param world lunode.sim.world
---@param members lunode.sim.node[]
---@return lunode.sim.availability
function M.new(world, members)
  local lives = {}
  for _, node in ipairs(members) do
    lives[node] = { boot = node.boot, down_at = world.now }
  end
  world.warnings:note(UNTESTED, true)
  return setmetatable({ world = world, lives = lives }, metatable)
end

---Whether a fault has affected the calls of a client to a member at some time after `since`.
---@param client lunode.sim.node
---@param member lunode.sim.node
---@param since number
---@return boolean
function methods:is_disturbed(client, member, since)
  local world, life = self.world, self.lives[member]
  if member.state ~= "up" or member.boot ~= life.boot or member.member and member.member.is_stopping then
    life.boot, life.down_at = member.boot, world.now
  end
  for _, fault in ipairs(world.fault_log) do
    if (fault.ended_at or math.huge) >= since and (collections.index_of(fault.names, client.name)
      or not PARTITIONS[fault.kind] and collections.index_of(fault.names, member.name)) then
      return true
    end
  end
  return life.down_at >= since or since < (world.traffic.slow_until or -math.huge)
end

---Judges a call that has just ended.
---@param client lunode.sim.node
---@param member lunode.sim.node
---@param op lunode.sim.history.call
---@param err any
function methods:observe(client, member, op, err)
  if self:is_disturbed(client, member, op.called_at - (err and GRACE or 0)) then
    return
  end
  for _, fault in ipairs(self.world.net.active) do
    self.world.warnings:note(UNTESTED, not PARTITIONS[fault.kind])
    for _, link in ipairs(PARTITIONS[fault.kind] and not fault.effect.has_hit and fault.links or {}) do
      if (link.from.node == member or link.to.node == member) and effects.is_running(link) then
        effects.hit(self.world, fault.effect) -- the member may pass because it sends nothing
      end
    end
  end
  if err and not self.anomaly then
    local sentence = ("%s was up and its client could reach it, but a call failed (%s)"):format(member.name, err)
    self.anomaly = anomaly.new("unavailable", (sentence:gsub("%%", "%%%%")), { op })
  end
end

return M
