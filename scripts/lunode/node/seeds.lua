-- Searches for the members of a discovered cluster: looks up the seeds, and visits their addresses and those of lost
-- members to learn who is there. It adds and removes no member; discovery.lua connects to the processes that it finds.
--
-- An address is indirect if the process that answers there has another one, as behind a load balancer or NAT. The next
-- connection may then lead to another process, so the visits never end, and one answer proves little.

local collections = require "lunode.util.collections"
local configs = require "lunode.raft.core.config"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local names = require "lunode.raft.links.names"
local probe = require "lunode.raft.links.probe"
local sorted = require "lunode.sorted"

local M = {}

local MAX_ADDRESSES = 1024 -- of all seeds together
local MAX_LOST = 256 -- addresses
local MAX_VISITS = 16 -- started in one round
local VISIT_TIMEOUT = 2 -- seconds
local SLOW_LOOKUP = 5 -- seconds after which the name server may be unreachable
local LOOKUP_PAUSE, LOOKUP_PAUSE_ALONE = 5, 1 -- seconds
local MAX_PAUSE = 10 -- seconds between two visits of an address
local CONFIRMATIONS = 12 -- visits in a row that must find members before an indirect address counts as reached
local FALLBACK = 3 -- one in so many visits dials a process at the indirect address, if only that process answers there
local REMEMBER = 600 -- seconds for which a lost member's address is visited, so a partition heals without the seeds
local LOG_PAUSE = 10 -- seconds

---@class lunode.node.custom.finder  what the search needs of discovery.lua
---@field is_member fun(self: any, who: lunode.raft.acquaintance): boolean
---@field is_reached fun(self: any, address: string, who: lunode.raft.acquaintance?): boolean
---@field address_fault fun(self: any, address: string): string?
---@field on_found fun(self: any, address: string, who: lunode.raft.acquaintance): string?

---@class lunode.node.custom.seed
---@field text string
---@field addresses string[]  of the last answer that had any
---@field lookup lunode.lookup?
---@field asked_at number?
---@field answered_at number?
---@field problem string?

---@class lunode.node.custom.place  an address to visit
---@field address string
---@field due number  the time of the next visit; infinite during one
---@field visits integer  that have not found a member since it was last reached
---@field who lunode.raft.acquaintance?  has last answered there
---@field is_indirect boolean?
---@field confirmations integer  visits in a row that have found a member at an indirect address
---@field problem string?
---@field is_refusal boolean?  a running process is the cause of the problem

---@class lunode.node.custom.seeds
---@field package finder lunode.node.custom.finder
---@field package visitor any  the part of a transport that a visit uses
---@field package seeds lunode.node.custom.seed[]
---@field package listed table<string, true>  the addresses of all seeds
---@field package lost table<string, number>  by address, until when it is visited
---@field package places table<string, lunode.node.custom.place>  by address
---@field package budget integer  visits that this round may still start
---@field package logged table<string, string>  as `problems`
---@field package logged_at number
---@field package update lunode.timer  applies the answers that have changed
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.seeds" }

local function place_at(self, address)
  self.places[address] = self.places[address] or { address = address, due = loop.now(), visits = 0, confirmations = 0 }
  return self.places[address]
end

local function is_reached(self, place)
  if place.is_indirect then
    return place.confirmations >= CONFIRMATIONS
  end
  return self.finder:is_reached(place.address, place.who)
end

-- ---------------------------------------------------------------- visits

local function end_visit(place, problem, is_refusal)
  place.visits, place.confirmations = place.visits + 1, 0
  place.due = loop.now() + math.min(place.visits, MAX_PAUSE)
  if problem then -- otherwise the connection that follows decides
    place.problem, place.is_refusal = problem, is_refusal
  end
end

-- The address of a process that has answered a visit. Only a cluster with a name reports it.
local function own_address(who, visited)
  local address = who.address
  if not address then
    return visited
  end
  local arrived_at = who.arrived_at:gsub("^%[::ffff:([%d.]+)%]", "%1") -- a listener on [::] sees IPv4 in this form
  local is_name = not (address:find "^[%d.]+:" or address:find "^%[")
  if configs.is_wildcard(address) or is_name and arrived_at == visited then
    return arrived_at
  end
  return address
end

local visit

local function on_answer(self, place, who)
  local address = own_address(who, place.address)
  local is_repeated = place.who and place.who.disk == who.disk
  place.who, place.is_indirect = who, address ~= place.address
  if place.is_indirect and self.finder:is_member(who) then
    place.confirmations = place.confirmations + 1
    place.due = loop.now() + MAX_PAUSE
    -- These visits are outside the round's budget, or each such address would delay readiness by almost a round.
    return not is_reached(self, place) and visit(self, place)
  elseif is_repeated and (place.visits + 1) % FALLBACK == 0 then -- its own address may be private, or wrong
    address = place.address
  end
  end_visit(place, self.finder:on_found(address, who), true)
end

local function request_for(address)
  return {
    address = address, timeout = VISIT_TIMEOUT, lookup_ends = loop.now() + names.TIMEOUT, to = "", peer = address,
  }
end

function visit(self, place)
  local address = place.address
  local fault = self.finder:address_fault(address)
  if fault then
    return end_visit(place, fault, true)
  end
  place.due = math.huge
  probe.visit(self.visitor, request_for(address), function(verdict, value, code)
    if self.visitor.closed then
      return
    elseif verdict == "refused" then -- the reason is in the other side's words
      return end_visit(place, "it refuses this member: " .. value, true)
    elseif verdict ~= "known" then
      return end_visit(place, value, verdict ~= nil or code == "ETLS")
    end
    on_answer(self, place, value)
  end)
end

---Visits an address once, apart from the search.
---@param address string
---@param fn fun(who: lunode.raft.acquaintance)  is called only if a process of this cluster answers
function methods:identify(address, fn)
  probe.visit(self.visitor, request_for(address), function(verdict, who)
    if verdict == "known" and not self.visitor.closed then
      fn(who)
    end
  end)
end

local function is_due_earlier(one, other)
  if one.due == other.due then
    return one.address < other.address
  end
  return one.due < other.due
end

local function visit_due(self)
  local due, now = {}, loop.now()
  for address, place in pairs(self.places) do -- sorted below
    local has_member = is_reached(self, place)
    if has_member then
      place.visits, place.problem, place.is_refusal = 0, nil, nil
      self.lost[address] = nil
    end
    if place.due <= now and (place.is_indirect or not has_member) then
      due[#due + 1] = place
    end
    if (self.lost[address] or now) < now then
      self.lost[address] = nil
    end
    if not (self.listed[address] or self.lost[address]) then
      self.places[address] = nil
    end
  end
  table.sort(due, is_due_earlier)
  for _, place in ipairs(due) do
    if self.budget > 0 and self.places[place.address] then
      self.budget = self.budget - 1
      visit(self, place)
    end
  end
end

---A member has been lost, so the indirect addresses may lead to processes that are not members.
function methods:doubt()
  for _, place in pairs(self.places) do -- in any order
    if place.confirmations > 0 and place.due < math.huge then
      place.due = loop.now()
    end
    place.confirmations = 0
  end
end

---Whether an indirect address does not count as reached yet, although no visit has failed since it last did.
---@return boolean
function methods:is_confirming()
  for _, place in pairs(self.places) do -- in any order
    if place.is_indirect and place.visits == 0 and not is_reached(self, place) then
      return true
    end
  end
  return false
end

---Keeps visiting the address of a member that is no longer dialed.
---@param address string
---@param refusal string?  why it has refused this member
function methods:remember(address, refusal)
  if #sorted.keys(self.lost) < MAX_LOST then
    self.lost[address] = self.lost[address] or loop.now() + REMEMBER
  end
  local place = place_at(self, address)
  if refusal then
    place.problem, place.is_refusal = refusal, true
  end
end

-- ---------------------------------------------------------------- lookups

local function list_addresses(self)
  local listed, count = {}, 0
  for _, seed in ipairs(self.seeds) do
    for _, address in ipairs(seed.addresses) do
      if count == MAX_ADDRESSES then
        seed.problem = ("the seeds have more than %d addresses, and the rest are ignored"):format(MAX_ADDRESSES)
        break
      end
      count = count + 1
      listed[address] = true
      place_at(self, address)
    end
  end
  self.listed = listed
end

local function look_up(self, seed)
  seed.asked_at = loop.now()
  seed.lookup = names.resolve(seed.text, names.TIMEOUT, function(addresses, err)
    seed.lookup, seed.answered_at = nil, loop.now()
    if not addresses then
      seed.problem = err
    elseif seed.problem or not collections.equal(addresses, seed.addresses) then
      seed.addresses, seed.problem = addresses, nil
      self.update:again(0) -- once for the answers of many seeds
    end
  end)
end

local function cancel_lookups(seeds)
  for _, seed in pairs(seeds) do -- in any order
    if seed.lookup then
      seed.lookup:close()
    end
  end
end

---The next round looks up the seeds that are new.
---@param texts string[]
function methods:set(texts)
  local old, seeds = {}, {}
  for _, seed in ipairs(self.seeds) do
    old[seed.text] = seed
  end
  for i, text in ipairs(sorted.keys(collections.set_of(texts))) do
    seeds[i] = old[text] or { text = text, addresses = {} }
    old[text] = nil
  end
  cancel_lookups(old)
  self.seeds = seeds
  list_addresses(self)
end

-- ---------------------------------------------------------------- what the search has found

---@return table<string, string>  by seed, or by the address of one
function methods:problems()
  local problems = {}
  for _, seed in ipairs(self.seeds) do
    problems[seed.text] = seed.problem
  end
  for address, place in pairs(self.places) do -- into another table
    if place.problem and self.listed[address] and not is_reached(self, place) then
      problems[address] = place.problem
    end
  end
  return problems
end

---Why a process at a seed's address does not accept this member, or is not accepted.
---@return string?
function methods:refusal()
  for _, address in ipairs(sorted.keys(self.listed)) do
    local place = self.places[address]
    if place.is_refusal and not is_reached(self, place) then
      return ("the seed %s: %s"):format(address, place.problem)
    end
  end
end

local function is_slow(seed)
  return seed.lookup and loop.now() > seed.asked_at + SLOW_LOOKUP
end

---Whether the first lookup of a seed has not ended.
---@param is_alone boolean  otherwise a slow lookup does not count, because the other members name the rest
---@return boolean
function methods:has_unresolved(is_alone)
  for _, seed in ipairs(self.seeds) do
    if not seed.answered_at and (is_alone or not is_slow(seed)) then
      return true
    end
  end
  return false
end

---Whether an address has not been tried.
---@return boolean
function methods:has_untried()
  for _, place in pairs(self.places) do -- in any order
    if place.visits < (place.is_indirect and FALLBACK or 1) and not is_reached(self, place) then
      return true
    end
  end
  return self.update:is_active()
end

---The seeds and addresses that this member does not reach, unless it reaches a majority. IPv4 and IPv6 are counted
---separately, because the members may listen on only one of them. A seed without an address counts against both.
---@param is_alone boolean  then so does one whose lookup fails, because its last answer may have had only this member
---@return string[]
function methods:unreached(is_alone)
  local unreached, ipv4, ipv6 = {}, 0, 0
  for _, seed in ipairs(self.seeds) do
    if not seed.addresses[1] or is_alone and (seed.problem or is_slow(seed)) then
      unreached[#unreached + 1] = seed.text
      ipv4, ipv6 = ipv4 - 1, ipv6 - 1
    end
  end
  for _, address in ipairs(sorted.keys(self.listed)) do
    local vote = 1
    if not is_reached(self, self.places[address]) then
      unreached[#unreached + 1] = address
      vote = -1
    end
    if address:find "^%[" then
      ipv6 = ipv6 + vote
    else
      ipv4 = ipv4 + vote
    end
  end
  return (ipv4 > 0 or ipv6 > 0) and {} or unreached
end

-- Logs one line for all problems that are new. A failed lookup goes first, because nothing else in the log shows it.
local function log_problems(self)
  local problems, new = self:problems(), {}
  for _, where in ipairs(sorted.keys(problems)) do
    if problems[where] ~= self.logged[where] then
      table.insert(new, self.listed[where] and #new + 1 or 1, where)
    end
  end
  self.logged = problems
  if new[1] then
    local others = new[2] and (" (and %d more; see the status page)"):format(#new - 1) or ""
    logger.warn("peers: the seed %s: %s%s", new[1], problems[new[1]], others)
    self.logged_at = loop.now()
  end
end

-- ---------------------------------------------------------------- its life

---Starts the lookups and visits that are due. Call it once a second.
---@param is_alone boolean
function methods:round(is_alone)
  local now, pause = loop.now(), is_alone and LOOKUP_PAUSE_ALONE or LOOKUP_PAUSE
  self.budget = MAX_VISITS
  for _, seed in ipairs(self.seeds) do
    if not seed.lookup and now >= (seed.answered_at or -math.huge) + pause then
      look_up(self, seed)
    end
  end
  visit_due(self)
  if now >= self.logged_at + LOG_PAUSE then
    log_problems(self)
  end
end

function methods:close()
  self.update:close()
  cancel_lookups(self.seeds)
end

---@param connector lunode.raft.transport
---@param finder lunode.node.custom.finder
---@return lunode.node.custom.seeds
function M.new(connector, finder)
  -- A handshake refuses a member's own id. With another, a visit can tell this process from a second one with its id.
  local function credentials()
    return collections.merge(connector:credentials(), { id = connector.options.id .. " (searching)" })
  end
  local self = setmetatable({
    finder = finder, visitor = setmetatable({ credentials = credentials }, { __index = connector }),
    seeds = {}, listed = {}, lost = {}, places = {}, budget = 0, logged = {}, logged_at = -math.huge,
  }, metatable)
  self.update = loop.timer(0, function()
    list_addresses(self)
    visit_due(self)
  end)
  return self
end

return M
