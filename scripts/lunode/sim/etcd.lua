-- A simulated etcd cluster. Its nodes answer the real lunode.etcd client and are subject to the world's faults. Raft
-- itself is not simulated, only its effects on clients: reads and writes need a majority, an election takes time, and
-- requests in flight during one have an unknown outcome. It has no authentication.

local fields = require "lunode.sim.fields"
local member = require "lunode.sim.etcd.member"
local stores = require "lunode.sim.etcd.store"

local M = {}

local CLUSTER_ID = "14841639068965178418"
local LOST = "etcdserver: request timed out, possibly due to previous leader failure"

---The options of a simulated etcd cluster.
---@class lunode.sim.etcd.options
---@field members? integer    (default 3)
---@field compaction? number  seconds for which events are kept (default 30)

---A simulated etcd cluster.
---@class lunode.sim.etcd
---@field endpoints string[]  for etcd.connect
---@field nodes lunode.sim.node[]  its members
---@field store lunode.sim.etcd.store
---@field private world lunode.sim.world
---@field private chance lunode.sim.random
---@field private leader integer?    a member's number
---@field private term integer
---@field private election number?   when another leader is there
---@field private applied integer[]  the revision up to which each member has heard
---@field private late table[]       writes that are done though their clients heard of an error
---@field private marks { at: number, revision: integer }[]  for compaction
---@field private compaction number  seconds for which events are kept
---@field private links table<integer, lunode.sim.link[]>  between the members
---@field private telling boolean    the members are about to hear of a write
local methods = {}
local metatable = { __index = methods, __name = "lunode.sim.etcd" }

---Adds an etcd cluster to a world.
---@param world lunode.sim.world
---@param name string
---@param options? lunode.sim.etcd.options
---@return lunode.sim.etcd
function M.new(world, name, options)
  options = options or {}
  fields.check("etcd.simulate", options, fields.set "members compaction", 3)
  local count = options.members or 3
  local self = setmetatable({
    endpoints = {}, nodes = {}, store = stores.new(), world = world, chance = world:stream("etcd " .. name), leader = 1,
    term = 2, election = nil, applied = {}, late = {}, marks = {}, compaction = options.compaction or 30,
    links = {}, telling = false,
  }, metatable)
  for i = 1, count do
    local node = count == 1 and name or name .. i
    self.endpoints[i], self.applied[i] = ("http://%s:2379"):format(node), 1
    self.nodes[i] = world:node(node, member.main, { self, i, stores.PATHS })
  end
  return self
end

-- ---------------------------------------------------------------- who leads

-- Both directions between two members, once for all: this is asked for each request.
local function links_between(self, from, to)
  local key = from * #self.nodes + to
  local links = self.links[key]
  if not links then
    local net = self.world.net
    local here, there = net:host(self.nodes[from]), net:host(self.nodes[to])
    links = { net:link(here, there), net:link(there, here) }
    self.links[key] = links
  end
  return links[1], links[2]
end

local function reaches(self, from, to)
  if self.nodes[from].state ~= "up" or self.nodes[to].state ~= "up" then
    return false
  elseif from == to then
    return true
  end
  local there, back = links_between(self, from, to)
  return there:carries() and back:carries()
end

local function has_majority(self, number)
  local count = 0
  for other = 1, #self.nodes do
    count = count + (reaches(self, number, other) and 1 or 0)
  end
  return count > #self.nodes // 2
end

---Whether a member hears of a leader that a majority follows.
---@param number integer
---@return boolean
function methods:has_leader(number)
  local leader = self.leader
  return leader ~= nil and reaches(self, number, leader) and has_majority(self, leader)
end

local function elect(self)
  local now = self.world.now
  if self.leader and has_majority(self, self.leader) then
    self.election = nil
  elseif not self.election then
    self.election = now + self.chance:between(0.5, 2)
  elseif self.election <= now then
    for number = 1, #self.nodes do
      if has_majority(self, number) then
        self.leader, self.term, self.election = number, self.term + 1, nil
        self.store:extend_leases(now)
        return
      end
    end
  end
end

-- The members hear of a write a moment later.
local function tell_members(self)
  if not self.telling then
    self.telling = true
    self.world:at(self.world.now + self.chance:between(0.0002, 0.002), function()
      self.telling = false
      for _, node in ipairs(self.nodes) do
        if node.state == "up" then
          node.loop:signal "WINCH"
        end
      end
    end)
  end
end

local function write(self, path, request)
  local before = self.store.revision
  local answer, refusal, status = self.store:handle(path, request, self.world.now)
  if self.store.revision ~= before then
    tell_members(self)
  end
  return answer, refusal, status
end

local function compact(self)
  local marks, now = self.marks, self.world.now
  local last = marks[#marks]
  if not last or last.at + self.compaction / 4 <= now then
    marks[#marks + 1] = { at = now, revision = self.store.revision }
  end
  if marks[1].at + self.compaction <= now then
    self.store:compact(table.remove(marks, 1).revision)
  end
end

---What goes on by itself: each member calls it now and then.
---@param number integer
---@return boolean has_leader
function methods:tick(number)
  elect(self)
  if not self:has_leader(number) then
    return false
  end
  for _, late in ipairs(self.late) do
    write(self, late.path, late.request)
  end
  self.late = {}
  local before = self.store.revision
  self.store:end_leases(self.world.now)
  if self.store.revision ~= before then
    tell_members(self)
  end
  compact(self)
  return true
end

-- ---------------------------------------------------------------- requests

---@param number integer  of the member that answers
---@return table
function methods:header(number)
  return {
    cluster_id = CLUSTER_ID, member_id = ("%d"):format(number), revision = ("%d"):format(self.applied[number]),
    raft_term = ("%d"):format(self.term),
  }
end

local function fail(text)
  return { error = text, message = text, code = 14 }, 503
end

---How long a member needs for a request: its disk, and the others'.
---@return number seconds
function methods:delay()
  return self.chance:between(0.0005, 0.003)
end

---A write that comes while nobody leads waits, or it is given up. Then it may be done later all the same.
---@param path string
---@param request table
---@return boolean lost
function methods:is_lost(path, request)
  if stores.is_read(path) or self.chance:chance(0.5) then
    return false
  elseif self.chance:chance(0.5) then
    self.late[#self.late + 1] = { path = path, request = request }
  end
  return true
end

---Answers a request that has been under way since a term. `lost` ones are not done here.
---@param number integer
---@param path string
---@param request table
---@param term integer
---@param lost boolean
---@return table answer, integer? status
function methods:answer(number, path, request, term, lost)
  if lost then
    return fail(LOST)
  elseif not self:has_leader(number) then
    return fail "etcdserver: request timed out"
  elseif term ~= self.term and stores.is_read(path) then
    return fail "etcdserver: leader changed"
  end
  local answer, refusal, status = write(self, path, request)
  self.applied[number] = self.store.revision
  if term ~= self.term then
    return fail(LOST)
  elseif not answer then
    return refusal, status
  end
  answer.header = self:header(number)
  return path == "/v3/lease/keepalive" and { result = answer } or answer
end

-- ---------------------------------------------------------------- watches

---A member learns what the leader has.
---@param number integer
function methods:catch_up(number)
  if self:has_leader(number) then
    self.applied[number] = self.store.revision
  end
end

---The next message of a watch, which goes on behind it.
---@param number integer
---@param watch { next: integer, first: string, ends: string, term: integer }
---@return table? message  nil: nothing has happened
function methods:next_message(number, watch)
  local store, applied = self.store, self.applied[number]
  if watch.next < store.compacted then
    return { canceled = true, compact_revision = ("%d"):format(store.compacted), header = self:header(number) }
  elseif watch.term ~= self.term then -- what it has sent comes a second time
    watch.term = self.term
    watch.next = math.max(watch.next - self.chance:integer(0, 1), store.compacted, watch.start)
  end
  local events = {}
  while watch.next <= applied do
    store:events(watch.next, watch.first, watch.ends, events)
    watch.next = watch.next + 1
  end
  return #events > 0 and { header = self:header(number), events = events } or nil
end

-- ---------------------------------------------------------------- for tests

---Returns a key's committed value.
---@param key string
---@return string? value
function methods:get(key)
  return self.store:get(key)
end

---Compacts all events up to now, so that a disconnected watcher has to list the keys again.
function methods:compact()
  self.store:compact(self.store.revision)
end

---Deletes all data, as if an operator had recreated the etcd cluster.
function methods:forget()
  self.store, self.term = stores.new(), 2
  for number = 1, #self.nodes do
    self.applied[number] = 1
  end
  self.late, self.marks = {}, {}
end

---Forces a leader election; no requests are answered for about a second.
function methods:change_leader()
  self.leader = nil
end

---Revokes a lease, as `etcdctl lease revoke` does.
---@param lease lunode.etcd.lease|integer
function methods:end_lease(lease)
  write(self, "/v3/lease/revoke", { ID = ("%d"):format(type(lease) == "table" and lease.id or lease) })
end

return M
