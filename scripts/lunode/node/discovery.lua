-- `peers:discover`: the members are the processes with this cluster's name that are connected now. A seed only says
-- where to search (seeds.lua), so an empty, partial or stale answer removes nobody.
--
-- `links.members` has the addresses that the transport dials. An entry comes from a visit, from a member's own
-- connection or from another member's list, and is forgotten soon after its connection is lost.
--
-- Members that have met different processes with one id all settle on the older one, and refuse the other.
--
--   "reached" ids addresses incarnations    the sender's other members; on each new connection, and now and then to one
--                                           member. Or one member, to all, if the sender has refused its duplicate

local auth = require "lunode.raft.links.auth"
local collections = require "lunode.util.collections"
local configs = require "lunode.raft.core.config"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local membership = require "lunode.node.membership"
local rpc_options = require "lunode.net.options"
local seeds = require "lunode.node.seeds"
local sorted = require "lunode.sorted"
local task = require "lunode.task"

local M = {}

local MAX_MEMBERS = 256
local ROUND = 1 -- seconds
local GOSSIP_ROUNDS = 10
local LINGER = 5 -- seconds for which a member without a connection is dialed
local FIRST_SEARCH = 10 -- seconds at most, after the seeds have been looked up
local CONNECT_BACK = 5 -- seconds for which a member that was ready alone stays ready while its first peer dials it
local CONFIRM, POLL = 10, 0.05 -- seconds for which a deploy waits for the visits of the seeds, and between two looks
local DUPLICATE = 30 -- seconds for which a refusal of this member's id counts; the visits renew it
local SETTLE = 0.05 -- seconds in which changes share one call of `on_members`

---@class lunode.node.custom.discovery: lunode.node.custom.finder
---@field group string  the cluster's name, as the handshake carries it
---@field listed table<string, string>  --cluster-init: addresses by id, which are never forgotten
---@field is_fixed table<string, true>  by id, the listed members that do not call `peers:discover`
---@field seeds lunode.node.custom.seeds
---@field has_met boolean  another member has been connected
---@field on_change? fun(id: string, is_connected: boolean)  what it sends arrives before this member's list
---@field package member lunode.node.custom.member
---@field package links lunode.node.custom.links
---@field package connector lunode.raft.transport
---@field package is_local boolean  nothing authenticates the members, so they must be on this machine
---@field package waiting table<string, number>  by id, since when it has been dialed without a connection
---@field package reached table<string, true>  the addresses of the connected members
---@field package has_told table<string, true>  by id, during the first search: it has sent its list
---@field package was_told boolean  some member has sent its list, and therefore its release's name
---@field package grace_ends number  see CONNECT_BACK
---@field package was_ready boolean
---@field package duplicate { refusal: string, ends: number }?  a member has another running process with this one's id
---@field package replaced table<string, string>  by id, the incarnation that is refused while an older one is dialed
---@field package is_one_way boolean  `one_way` had a reason in the last round
---@field search_ends number?  nil after the first search
---@field package announced string[]  the ids that the script was last told
---@field package tell fun(id: string, ...: any): any
---@field package timer lunode.timer
---@field package settle lunode.timer
---@field package is_closed boolean?
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.discovery" }

-- ---------------------------------------------------------------- whom to dial

---@param address string
---@return string?
function methods:address_fault(address)
  local is_name = address:find "^127%..*%a" -- which may stand for any machine
  if self.is_local and (is_name or not configs.is_loopback(address)) then
    return ("%s is not a loopback address, so the members need a secret (--cluster-secret-file FILE) or certificates "
      .. "(--tls-cluster yes)"):format(address)
  end
end

-- Returns why the member is not dialed.
local function dial(self, id, address)
  local links = self.links
  local fault = address ~= self.listed[id] and self:address_fault(address) or nil
  if fault or links.outgoing[id] or links.members[id] == address then
    return fault
  elseif not links.members[id] and #self.member.ids + #sorted.keys(self.waiting) >= MAX_MEMBERS then
    return ("%s knows %d members, which is the limit"):format(links.id, MAX_MEMBERS)
  end
  links.members[id], self.waiting[id] = address, loop.now()
  self.connector:drop(id)
  self.connector:open(id)
end

-- A member that is connected to this one is still running.
local function forget(self, id, refusal)
  if self.waiting[id] and not (self.listed[id] or self.links:is_heard(id)) then
    self.seeds:remember(self.links.members[id] --[[@as string]], refusal)
    self.links:forget(id)
    self.waiting[id], self.replaced[id] = nil, nil
  end
end

---Decides on a process that has proved the secret, and dials it if it has given its address.
---@param who lunode.raft.acquaintance
---@param address string?  (default: the one that it advertises)
---@return string? refusal
function methods:admit(who, address)
  if who.group == "" and not self.listed[who.id] then
    return ("%s has a fixed list of members, and is not in the --cluster-init of %s"):format(who.id, self.links.id)
  elseif self.replaced[who.id] == who.disk then
    return ("two processes have the id %s, and the other one is older: give every member a unique id"):format(who.id)
  end
  self.is_fixed[who.id] = who.group == "" or nil
  local source = who.host
  address = address or who.address
  if source and configs.is_wildcard(address) then
    local _, port = rpc_options.address(address, "peers")
    address = rpc_options.join(source, port)
  end
  return address and dial(self, who.id, address)
end

---Whether a process is this one, or is connected to it.
---@param who lunode.raft.acquaintance
---@return boolean
function methods:is_member(who)
  local link = self.links.outgoing[who.id]
  return link ~= nil and (who.disk == link.incarnation or who.disk == self.connector.options.disk)
end

---The same for the process at an address.
---@param address string
---@param who lunode.raft.acquaintance?  has last answered there
---@return boolean
function methods:is_reached(address, who)
  return who and self:is_member(who) or self.reached[address] == true
end

---@param address string  at which to dial it
---@param who lunode.raft.acquaintance  has answered a visit
---@return string? problem
function methods:on_found(address, who)
  if self.links.outgoing[who.id] and not self:is_reached(address, who) then
    return ("two processes have the id %s: give every member a unique id"):format(who.id)
  end
  return self:admit(who, address)
end

---@param id string
---@param refusal string
---@param is_duplicate boolean  that member is connected to another process with this one's id
function methods:on_refused(id, refusal, is_duplicate)
  if is_duplicate then
    self.duplicate = { refusal = refusal, ends = loop.now() + DUPLICATE }
  end
  local has_left = self.links.lost[id] ~= nil -- another process may have its address by now
  forget(self, id, not has_left and refusal or nil)
end

-- ---------------------------------------------------------------- the members

-- `subjects` are connected members.
local function tell_members(self, to, subjects)
  local links, ids, addresses, incarnations = self.links, {}, {}, {}
  for _, id in ipairs(subjects or self.member.ids) do
    if id ~= links.id and id ~= to and links.outgoing[id] then
      local at = #ids + 1
      ids[at], addresses[at], incarnations[at] = id, links.members[id], links.outgoing[id].incarnation
    end
  end
  self.tell(to, ids, addresses, incarnations)
end

---Tells all members which process has an id here, because a second one has appeared, which some of them may have.
---@param id string
function methods:announce_holder(id)
  for _, to in ipairs(self.member.ids) do
    if to ~= self.links.id and to ~= id then
      tell_members(self, to, { id })
    end
  end
end

-- The other member may not have noticed a restart yet, so the older process must prove that it still runs.
local function prefer_older(self, id, address, incarnation)
  self.seeds:identify(address, function(who)
    local link = self.links.outgoing[id]
    if who.disk == incarnation and link and link.incarnation > incarnation then
      self.replaced[id] = link.incarnation
      self.links:replace(id, address)
    end
  end)
end

local function on_told(self, from, ids, addresses, incarnations)
  self.was_told = true
  if self.search_ends then
    self.has_told[from] = true
  end
  for i, id in ipairs(ids) do
    local link, theirs = self.links.outgoing[id], incarnations and incarnations[i]
    if not self.links.members[id] then -- this member's own knowledge is more recent
      dial(self, id, addresses[i])
    elseif link and theirs and id ~= self.links.id and not self.listed[id] then
      if theirs > link.incarnation then
        tell_members(self, from, { id })
      elseif theirs < link.incarnation and not self:address_fault(addresses[i]) then
        prefer_older(self, id, addresses[i], theirs)
      end
    end
  end
end

local function announce(self)
  local ids, previous = self.member.ids, self.announced
  if not collections.equal(ids, previous) then
    self.announced = ids
    self.links:emit("on_members", table.move(ids, 1, #ids, 1, {}), previous)
  end
end

---A member has been connected or lost. The script's `on_connect` or `on_close` follows, and later its `on_members`.
---@param id string
function methods:update(id)
  if self.is_closed then
    return
  end
  local links, list = self.links, {}
  local is_connected = links:is_connected(id)
  self.waiting[id] = not is_connected and loop.now() or nil
  if not is_connected then
    self.seeds:doubt()
  end
  self.reached = {}
  for other in pairs(links.outgoing) do -- into other tables
    list[other] = true
    if other ~= links.id then
      self.reached[links.members[other]] = true
    end
  end
  if not (self.search_ends or self.member.ids[2]) then
    self.grace_ends = loop.now() + CONNECT_BACK
  end
  membership.show(self.member, list)
  if self.on_change then
    self.on_change(id, is_connected)
  end
  if is_connected then
    self.has_met, self.replaced[id], self.duplicate = true, nil, nil
    tell_members(self, id)
  end
  if not self.settle:is_active() then
    self.settle:again(SETTLE)
  end
end

-- ---------------------------------------------------------------- what others ask

local function has_untried(self)
  for id in pairs(self.links.members) do -- in any order
    local is_known = self.has_told[id] or self.is_fixed[id] -- a member with a fixed list sends none
    if not (is_known and self.links:is_connected(id) or self.connector:trouble(id)) then
      return true
    end
  end
  return self.seeds:has_untried()
end

---Whether the first search is still in progress. It ends when every address has been tried once.
---@return boolean
function methods:is_searching()
  if self.search_ends and self.seeds:has_unresolved(not self.member.ids[2]) then
    self.search_ends = loop.now() + FIRST_SEARCH
  elseif self.search_ends and (loop.now() >= self.search_ends or not has_untried(self)) then
    self.search_ends, self.has_told = nil, {}
  end
  return self.search_ends ~= nil
end

-- A member sends only on its own connections, so one that nobody can dial never hears of the cluster's release.
-- Members with a fixed list send no list, so their silence proves nothing.
local function one_way(self)
  if self.was_told or next(self.is_fixed) or loop.now() < self.grace_ends then
    return nil
  end
  local address = self.connector.options.address
  for _, id in ipairs(self.member.ids) do
    if id ~= self.links.id then
      return ("it reaches %s, but no member has connected to it at %s, so it cannot learn the cluster's release; "
        .. "correct its --cluster-address, or open that port in the firewall"):format(id, address)
    end
  end
end

---Why this member is not ready. Being alone is no reason, because some member must be the first. Two processes that
---refuse each other cannot tell which is misconfigured, so the one that was ready first stays ready,
---unless a third member has chosen between two with one id.
---@return string?
function methods:exclusion()
  local reason
  if self:is_searching() then
    reason = "it is searching for the other members"
  elseif self.member.ids[2] then
    reason = one_way(self)
  elseif self.duplicate and loop.now() < self.duplicate.ends then
    reason = self.duplicate.refusal
  elseif not self.was_ready then
    reason = self.seeds:refusal()
  end
  self.was_ready = self.was_ready or not reason
  return reason
end

---Why this member may be cut off from most of its cluster.
---@return string?
function methods:suspicion()
  local unreached = self.seeds:unreached(not self.member.ids[2])
  if unreached[1] then
    local list = table.concat(unreached, ", ", 1, math.min(#unreached, 3)) .. (unreached[4] and ", …" or "")
    return ("it does not reach a majority of its seeds (unreached: %s)"):format(list)
  end
end

---Why this member must not commit a deploy: the release would later spread, without a trial, to the members that it
---does not reach. In a task: just after the loss of a member, it waits for the visits that tell.
---@return string?
function methods:isolation()
  local deadline = loop.now() + CONFIRM
  while self:suspicion() and self.seeds:is_confirming() and loop.now() < deadline do
    task.sleep(POLL)
  end
  local suspicion = self:suspicion()
  if not suspicion then
    return self:exclusion()
  end
  return suspicion .. ", so the rest of its cluster cannot try the release; deploy when they are reachable, or correct "
    .. "the seeds; if members have just been removed, retry in a few seconds"
end

---@return table<string, string>  by seed, address or id
function methods:problems()
  local problems = self.seeds:problems()
  for id in pairs(self.waiting) do -- into another table
    if self.links:is_heard(id) and not self.listed[id] and self.connector:trouble(id) then
      problems[id] = ("it cannot be reached at %s: %s; check its --cluster-address"):format(self.links.members[id],
        self.connector:trouble(id))
    end
  end
  return problems
end

-- ---------------------------------------------------------------- its life

local function round(self, number)
  local now, ids = loop.now(), self.member.ids
  for _, id in ipairs(sorted.keys(self.waiting)) do
    if now - self.waiting[id] > LINGER then
      forget(self, id)
    end
  end
  self.seeds:round(not ids[2])
  if number % GOSSIP_ROUNDS == 0 and ids[3] then -- for two members that could not connect when they were told
    local to = ids[loop.random(1, #ids)]
    if to ~= self.links.id then
      tell_members(self, to)
    end
  end
  local reason = self:exclusion() and not self:is_searching() and one_way(self) or nil
  if reason and not self.is_one_way then
    logger.warn("peers: this member is not ready: %s", reason)
  end
  self.is_one_way = reason ~= nil
end

---@param listed table<string, string>  --cluster-init
function methods:set_listed(listed)
  self.listed, self.links.list = listed, membership.text_of(listed)
  for _, id in ipairs(sorted.keys(listed)) do
    dial(self, id, listed[id])
  end
end

function methods:close()
  self.is_closed = true
  self.timer:close()
  self.settle:close()
  self.seeds:close()
end

---REQUIRES: the links are open without members, and the loop has not run since.
---@param member lunode.node.custom.member
---@param name string  of the cluster
---@return lunode.node.custom.discovery
function M.start(member, name)
  local links, cluster, rounds = member.links, assert(member.options.cluster), 0
  local connector = assert(links.connector)
  local self = setmetatable({
    member = member, links = links, connector = connector, group = auth.NAMED .. name, listed = {}, waiting = {},
    reached = {}, has_told = {}, has_met = false, search_ends = loop.now() + FIRST_SEARCH, announced = member.ids,
    is_fixed = {}, is_local = not auth.is_authenticated(cluster), was_told = false, grace_ends = -math.huge,
    is_one_way = false, was_ready = false, duplicate = nil, replaced = {},
  }, metatable)
  self.seeds = seeds.new(connector, self)
  self.tell = links:route("reached", function(...) on_told(self, ...) end)
  self.settle = loop.timer(0, function() announce(self) end)
  self.timer = loop.timer(0, function()
    rounds = rounds + 1
    round(self, rounds)
  end, ROUND)
  self.timer:set_slack(ROUND / 4)
  return self
end

return M
