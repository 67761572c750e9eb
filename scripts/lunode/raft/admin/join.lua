-- How a server gets into a cluster by itself: it asks until it is a voter, and the cluster's leader does the rest. Adds
-- nobody: that is a change of the membership as any other, which the leader makes or refuses.
--
-- It asks any member, at its address, on a connection of its own (auth.lua, with "" for whom it looks for):
--
--   {"join", address}     {"joined", "voter" | "waits" | "elsewhere" | "refused", text, the leader's address}
--
-- waits: it is a learner now, or nobody leads, or another change is under way; it asks again. Once a voter it never
-- asks again, also not after a restart: who demotes it means that.
--
-- A member whose explicit address is not the one in the configuration asks in the same way, with {"move", address}.
-- The leader records an address only after it has reached the server there.

local configs = require "lunode.raft.core.config"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local names = require "lunode.raft.links.names"
local probe = require "lunode.raft.links.probe"
local sorted = require "lunode.sorted"

local M = {}

local AGAIN = 0.5 -- seconds
local PATIENCE = 5 -- seconds, for an answer
local SURVEY = 1 -- seconds for which the other servers are awaited after the first has named its cluster
local MAX_ASKED = 32 -- servers in one attempt

local BECAME = { add = "a learner", promote = "a voter" }
local WILDCARD = "%s is a wildcard address, which other machines cannot connect to; give --cluster-address HOST:PORT"
local NO_LEADER = "there is no leader" -- part of the protocol
local WAITING, UNCONTACTED = "waiting to become a voter: %s", "cannot contact the member at %s: %s"
local SEVERAL = "the addresses of --join belong to several clusters (%s); give those of one"
local UNREACHED = "the leader %s cannot reach %s at %s: %s; check --cluster-address"
local NO_WAY_BACK = "this member cannot connect to the leader %s at %s (%s); if that is not its address, restart %s "
  .. "with --cluster-address"

-- ---------------------------------------------------------------- who is asked

-- What the leader makes of it.
local function change_for(config, id, address, is_move)
  local member = config.members[id]
  if (is_move or not member) and configs.is_wildcard(address) then
    return nil, "refused", WILDCARD:format(address)
  elseif is_move then
    for _, other in ipairs(config.ids) do
      if config.members[other].address == address then
        return nil, other == id and "waits" or "refused", ("%s is the address of %s"):format(address, other)
      end
    end
    return { kind = "readdress", id = id, address = address }
  elseif not member then
    return { kind = "add", id = id, address = address }
  elseif member.address ~= address then
    return nil, "refused", ("%s is already a member, at %s rather than %s: choose another id"):format(id,
      member.address or "no address", address)
  elseif member.voter then
    return nil, "voter", ""
  end
  return { kind = "promote", id = id }
end

---A server asks to be a member.
---@param self lunode.raft.joiner
---@param id string
---@param frame any[]
---@param reply fun(frame: any[])
function M.answer(self, id, frame, reply)
  local control, core, address = self.control, self.control.core, frame[2]
  if frame[1] ~= "join" and frame[1] ~= "move" or type(address) ~= "string" then
    return reply { "joined", "refused", "its request is malformed", "" }
  elseif not core or core.role ~= "leader" then
    local leader = core and core.config.members[core.leader]
    local verdict = leader and "elsewhere" or "waits"
    return reply { "joined", verdict, NO_LEADER, leader and leader.address or "" }
  end
  local change, verdict, text = change_for(core.config, id, address, frame[1] == "move")
  if not change then
    return reply { "joined", verdict, text, "" }
  end
  local function done(_, err)
    if not err then
      logger.info("raft: %s is now %s, as it requested", id, BECAME[change.kind] or "at " .. address)
    end
    local removed = core.config.removed[id]
    reply { "joined", removed and "refused" or not err and change.kind == "promote" and "voter" or "waits",
      err and err.message or "it is a learner now", "" }
  end
  if not change.address or #core.config.ids == 1 and id == control.id then -- behind NAT it may not reach itself
    return control.change(change, done)
  end
  probe.check(self.transport, id, address, function(fault)
    if fault then
      return reply { "joined", "refused", UNREACHED:format(control.id, id, address, fault), "" }
    end
    control.change(change, done)
  end)
end

-- ---------------------------------------------------------------- who asks

---@class lunode.raft.joiner
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.joiner" }

local function tell(self, format, ...)
  local text = format:format(...)
  if self.told ~= text then
    self.told = text
    logger.info("raft: %s", text)
  end
end

local function ask_later(self)
  if not self.control.closed then
    self.timer = loop.unowned_timer(AGAIN * (0.75 + loop.random(0, 500) / 1000), function()
      self.timer = nil
      self:ask()
    end)
  end
end

-- A learner gets no entry until it has connected to the leader, which may advertise an address that it no longer has.
local function unreached_leader(self)
  local leader, transport = self.control.core.leader, self.transport
  local trouble = leader and not transport:is_ready(leader) and transport:trouble(leader)
  return trouble and NO_WAY_BACK:format(leader, transport:hint(leader) or "its address", trouble, leader)
end

-- Whoever leads is asked next; if that leads nowhere, all addresses of --join again.
local function on_joined(self, asked, frame)
  local verdict, text, leader = frame[2], tostring(frame[3]), frame[4]
  local is_redirected = verdict == "elsewhere" and type(leader) == "string" and leader ~= ""
  self.at = is_redirected and leader or nil
  if verdict == "voter" then
    tell(self, "this member is a voter now")
    self.seeds = nil
    self.storage:keep_joined(self.storage:when_durable())
  elseif verdict == "refused" then
    local what = self.request == "move" and "this member's new address" or "this member"
    tell(self, "the cluster at %s refuses %s: %s", asked, what, text)
  elseif verdict == "waits" and self.request == "join" then
    self.at = asked
    tell(self, WAITING, unreached_leader(self) or text)
  end
end

-- A server that knows no leader may be waiting to join too, so its answer ends no attempt.
local function is_answer(verdict, frame)
  return verdict == "answered" and type(frame) == "table" and frame[1] == "joined"
    and not (frame[2] == "waits" and frame[3] == NO_LEADER)
end

local function fault_of(self, where, verdict, value)
  if not verdict then
    return UNCONTACTED:format(where, value)
  elseif verdict == "foreign" then
    return ("the server at %s is not a cluster member: give --join a member's cluster address"):format(where)
  elseif verdict == "refused" then
    return ("the member at %s refuses this one: %s"):format(where, value)
  elseif verdict == "refuse" then
    return ("the member at %s is refused: %s"):format(where, value)
  elseif verdict == "answered" and self.request == "join" then
    return WAITING:format(NO_LEADER)
  end
end

local function give_up(self, faults)
  self.at = nil
  if next(faults) then
    tell(self, "%s", table.concat(sorted.keys(faults), "; "))
  end
  ask_later(self)
end

-- Visits all servers at once, so that those that are gone cost no time.
local function visit_each(self, addresses, question, fn)
  for _, address in ipairs(addresses) do
    probe.visit(self.transport, {
      address = address, timeout = PATIENCE, lookup_ends = loop.now() + names.TIMEOUT, to = "", peer = address,
      question = question,
    }, function(verdict, value) fn(address, verdict, value) end)
  end
end

local function sample(labels)
  local addresses = sorted.keys(labels)
  while #addresses > MAX_ASKED do
    table.remove(addresses, loop.random(1, #addresses))
  end
  return addresses
end

-- The first answer counts.
---@param labels table<string, string>  how messages name each address
---@param faults table<string, true>
local function ask_each(self, labels, faults)
  local addresses = sample(labels)
  local pending, is_answered = #addresses, false
  if pending == 0 then
    return give_up(self, faults)
  end
  local function on_visited(address, verdict, value)
    pending = pending - 1
    if is_answered or self.control.closed then
      return
    elseif is_answer(verdict, value) then
      is_answered = true
      on_joined(self, address, value)
      return ask_later(self)
    end
    local fault = fault_of(self, labels[address], verdict, value)
    if fault then
      faults[fault] = true
    end
    if pending == 0 then
      give_up(self, faults)
    end
  end
  visit_each(self, addresses, { self.request, self.advertised }, on_visited)
end

-- Learns the cluster of each server before it asks any, because each cluster would add this server. A cluster that
-- answers too late for that is only logged.
local function survey(self, labels, faults)
  local addresses, found, by_group = sample(labels), {}, {}
  local pending, is_over = #addresses, false
  local function conflict()
    local list = {}
    for i, group in ipairs(sorted.keys(by_group)) do
      list[i] = ("number %s at %s"):format(group, labels[by_group[group]])
    end
    return list[2] and SEVERAL:format(table.concat(list, ", "))
  end
  local function decide()
    is_over = true
    if self.timer then
      self.timer:close()
      self.timer = nil
    end
    if conflict() then
      return give_up(self, { [conflict()] = true })
    end
    ask_each(self, found, faults)
  end
  visit_each(self, addresses, nil, function(address, verdict, value)
    pending = pending - 1
    if self.control.closed then
      return
    elseif verdict ~= "known" then
      faults[fault_of(self, labels[address], verdict, value)] = true
    elseif value.group ~= "" then
      local other = by_group[value.group]
      by_group[value.group] = other and other < address and other or address -- the same message at each attempt
    end
    if is_over then
      return pending == 0 and conflict() and tell(self, "%s", conflict())
    end
    found[address] = verdict == "known" and labels[address] or nil
    if pending == 0 then
      decide()
    elseif next(by_group) then
      self.timer = self.timer or loop.unowned_timer(SURVEY, decide)
    end
  end)
end

-- Looks up the addresses of --join, and asks all but this server's own.
local function ask_seeds(self, seeds)
  local list = { self.advertised, self.transport.options.listen, table.unpack(seeds) }
  self.lookups = names.resolve_all(list, function(answers)
    local labels, faults = {}, {}
    for i, seed in ipairs(seeds) do
      local answer = answers[i + 2]
      for _, address in ipairs(answer.addresses) do
        labels[address] = answer.addresses[2] and ("%s (%s)"):format(seed, address) or seed
      end
      if answer.err then
        faults[UNCONTACTED:format(seed, answer.err)] = true
      end
    end
    for i = 1, 2 do
      for _, address in ipairs(answers[i].addresses) do
        labels[address] = nil
      end
    end
    if not (next(labels) or next(faults)) then
      faults["--join has only this member's own address, so it waits for others"] = true
    end
    -- Once this server has a cluster's number, the handshake refuses the other clusters.
    if sorted.keys(labels)[2] and self.transport:credentials().group == "" then
      return survey(self, labels, faults)
    end
    ask_each(self, labels, faults)
  end)
end

local function has_moved(self)
  local member, address = self.control.core.config.members[self.control.id], self.own
  return address ~= nil and member ~= nil and member.address ~= address
end

---Asks once, and again later for as long as there may be something to ask for.
function methods:ask()
  local control, core = self.control, self.control.core
  if has_moved(self) then
    self.request = "move"
  else
    self.request = self.seeds and "join" or nil
  end
  if not self.request then
    return self.own and ask_later(self) -- an entry that it lacks so far may name another address
  elseif self.request == "move" and core.leader == control.id then
    return M.answer(self, control.id, { "move", self.own }, function(frame)
      on_joined(self, control.id, frame)
      ask_later(self)
    end)
  elseif self.seeds and not self.at then
    return ask_seeds(self, self.seeds)
  elseif not self.at then
    local config = core.config
    local id = core.leader or config.ids[loop.random(1, #config.ids)]
    self.at = id ~= control.id and config.members[id] and config.members[id].address or nil
  end
  ask_each(self, self.at and { [self.at] = self.at } or {}, {})
end

---@param control lunode.raft.control
---@param storage lunode.raft.storage
---@param transport lunode.raft.transport
---@param advertised string  where the other members reach this one
---@return lunode.raft.joiner
function M.new(control, storage, transport, advertised)
  return setmetatable({
    control = control, storage = storage, transport = transport, advertised = advertised,
    own = nil, timer = nil, told = nil, lookups = {},
    seeds = nil, -- the addresses of --join, until it is a voter
    at = nil, -- the one address to ask next
    request = nil, -- "join" or "move"
  }, metatable)
end

---Begins to ask, if there is anything to ask for.
---@param address string?  "HOST:PORT,…" of any members
---@param own string?  this member's explicit address
function methods:start(address, own)
  local control = self.control
  address = not self.storage:has_joined() and address or nil
  -- A server that is a member already must still restart. Any other stops here, because no member could reach it.
  if address and configs.is_wildcard(self.advertised) and not control.core.config.members[control.id] then
    return loop.unowned_defer(function()
      control.fail("cannot join the cluster: " .. WILDCARD:format(self.advertised))
    end)
  end
  self.seeds, self.own = address and names.split(address), own
  self:ask()
end

function methods:close()
  if self.timer then
    self.timer:close()
  end
  for _, lookup in ipairs(self.lookups) do
    lookup:close()
  end
end

return M
