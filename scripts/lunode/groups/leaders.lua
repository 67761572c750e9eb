-- Who leads the other groups. The leader of a group follows that in etcd, and tells the other members: so a change
-- goes from etcd to a node of each group, not to all. Who has not heard of one yet is told by the group itself, with
-- MOVED. While etcd is unreachable, the leader asks the other groups directly.
local facts = require "lunode.raft.links.facts"
local loop = require "lunode.loop"
local sorted = require "lunode.sorted"
local task = require "lunode.task"

local M = {}

local KIND = "leaders"
local AGAIN = 0.5 -- seconds between two times that the others are told, as many groups may change at once
local POLL, MAX_POLLED = 1, 10 -- without etcd: seconds between two rounds, and groups that are asked in each

---@class lunode.groups.leaders
---@field private topology lunode.groups.topology
---@field private facts lunode.raft.facts
---@field private told integer?    the state of the topology that the others know
---@field private tell_at number
---@field private place lunode.groups.place
---@field private poll_at number
---@field private polled integer  how many groups were asked so far
---@field private polls table<string, lunode.task>  in progress, by group
local methods = {}
local metatable = { __index = methods, __name = "lunode.groups.leaders" }

local function poll(self, name)
  local reply = self.place.moves:ask(name, "LEADER", 0)
  if self.topology.reachable == false then
    local down = {}
    for id in (reply and reply[2] or ""):gmatch "%S+" do
      down[#down + 1] = id
    end
    self.topology:set_polled(name, { leader = reply and reply[1], health = down[1] and { down = down } })
  end
  self.polls[name] = nil
end

local function poll_some(self)
  local names = self.place:names()
  for _ = 1, math.min(#names, MAX_POLLED) do
    self.polled = self.polled + 1
    local name = names[self.polled % #names + 1]
    if name ~= self.place.name and not self.polls[name] then
      self.polls[name] = task.spawn(poll, self, name)
    end
  end
end

function methods:close()
  for _, name in ipairs(sorted.keys(self.polls)) do
    self.polls[name]:cancel()
  end
end

---To be called several times in an election timeout.
function methods:tick()
  local topology, now = self.topology, loop.now()
  if topology.reachable == false and topology.host.leads() and now >= self.poll_at then
    self.poll_at = now + POLL
    poll_some(self)
  end
  local changes = topology.host.leads() and topology.changes + self.place.map.version or nil -- both only grow
  if not changes then
    self.told = nil
  elseif changes ~= self.told and now >= self.tell_at then
    self.told, self.tell_at = changes, now + AGAIN
    self.facts:tell_all()
  end
  self.facts:tick()
end

local function hear(topology, ids, health)
  local statuses = {}
  for name, id in pairs(type(ids) == "table" and ids or {}) do
    statuses[name] = type(id) == "string" and { leader = id, health = health[name] } or nil
  end
  if next(statuses) and not topology.host.leads() then
    topology:hear(statuses)
  end
end

---@param place lunode.groups.place
---@param driver lunode.raft.driver
---@param topology lunode.groups.topology
---@return lunode.groups.leaders
function M.new(place, driver, topology)
  local self = setmetatable({
    place = place, topology = topology, facts = nil, told = nil, tell_at = 0, poll_at = 0, polled = 0, polls = {},
  }, metatable)
  self.facts = facts.listen(driver, KIND, function()
    local ids, health = {}, {}
    for name in pairs(topology.host.leads() and place.map.groups or {}) do -- in any order
      local status = topology:status_of(name)
      ids[name], health[name] = status.leader, status.health and next(status.health) and status.health or nil
    end
    return ids, health
  end, function(_, ids, health)
    hear(topology, ids, type(health) == "table" and health or {})
  end)
  return self
end

return M
