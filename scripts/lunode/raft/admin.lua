-- Looks after a cluster, for who asks one of its members: the status of all, and changes, which the leader makes.
-- Decides nothing about them: the driver does.
--
-- Members tell each other, over the connections there are (driver's `tell_admin`):
--
--   {"admin", number, "status", handicap} {"admin", number, own status}
--   {"admin", number, "change", change}   {"admin", number, true}, or {"admin", number, false, text, definite, passing}
--   {"admin", number, "integrity", …}     the same, with a result in place of true: see repair.lua
--   {"admin", number, "leave", …}         see departure.lua
--   {"admin", number, "propose", …}       likewise: see forwarding.lua

local collections = require "lunode.collections"
local configs = require "lunode.raft.core.config"
local departure = require "lunode.raft.admin.departure"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local probe = require "lunode.raft.links.probe"
local sorted = require "lunode.sorted"
local version = require "lunode.version"

local M = {}

local STATUS_PATIENCE = 1 -- seconds that members have to answer
local CHANGE_PATIENCE = 10

---@class lunode.raft.admin
---@field count integer  questions to other members that wait for their answers
---@field departure lunode.raft.departure
---@field client_of fun(id: string): string?  where clients reach a member; set by the owner
---@field on_propose fun(payload: any, reply: function)?
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.admin" }

local WILDCARDS = { ["0.0.0.0"] = true, ["::"] = true, [""] = true }

local has_build, build = pcall(require, "lunode_build") -- CMake writes it
local GIT_COMMIT = has_build and build:match "commit (%x+)$" or ""

---The commit of a member that does not report one. Only one release of 0.1.0 answers status requests.
---@param reported any  the member's version
---@return string  "" if it is not known
function M.release_commit(reported)
  return reported == "0.1.0" and "a52a55f" or ""
end

---Where clients reach a member: where it listens for them; on all addresses, at that where the members reach it.
---@param host string
---@param port integer
---@param address string  "HOST:PORT", for the members
---@return string
function M.client_address(host, port, address)
  if WILDCARDS[host] then
    host = address:match("^%[(.*)%]:%d+$") or address:match("^(.*):%d+$")
  end
  return ("%s:%d"):format(host, port)
end

---@param member lunode.raft.driver
---@return lunode.raft.admin
function M.new(member)
  local self = setmetatable({
    member = member, client_of = function() end, departure = nil,
    asked = {}, -- number → { to, fn, timer }
    count = 0, -- of these
    number = 0, -- the last one given
  }, metatable)
  self.departure = departure.new(self, member)
  return self
end

-- ---------------------------------------------------------------- asking other members

local function end_question(self, number, ...)
  local question = self.asked[number]
  if question then
    self.asked[number], self.count = nil, self.count - 1
    question.timer:close()
    question.fn(...)
  end
end

-- Calls fn(answer) once, later; with nil and why where there is none.
local function ask(self, to, seconds, fn, ...)
  self.number = self.number + 1
  local number = self.number
  if not self.member:tell_admin(to, { "admin", number, ... }) then
    return loop.defer(function()
      fn(nil, "not connected", true)
    end)
  end
  self.count = self.count + 1
  self.asked[number] = {
    to = to, fn = fn,
    timer = loop.timer(seconds, function()
      end_question(self, number, nil, "no answer", false)
    end),
  }
end

methods.ask = ask

---Fails the questions to a member whose connection is lost.
---@param id? string  (default: all members)
function methods:end_questions(id)
  for _, number in ipairs(sorted.keys(self.asked)) do
    if self.asked[number] and (not id or self.asked[number].to == id) then
      end_question(self, number, nil, "the connection was lost", false)
    end
  end
end

---A member has answered.
---@param from string
---@param what any[]
function methods:was_answered(from, what)
  local question = self.asked[what[2]]
  if question and question.to == from then
    end_question(self, what[2], what[3], what[4], what[5], what[6])
  end
end

-- ---------------------------------------------------------------- what members are asked

local function own_status(admin)
  local member = admin.member
  local status, health = member:status(), member.health
  local problem = health:problem()
  local own = {
    id = member.id, role = status.role, term = status.term or 0, leader = status.leader or "",
    commit = status.commit or 0, applied = status.applied or 0, first = status.first or 0, last = status.last or 0,
    version = version, git_commit = GIT_COMMIT, peers = {}, last_term = member.core and member.core.log.last_term,
    page = member.page, rebuild = member.repair.rebuild.state, unreached = {},
    state = health.state, problem = problem, full = health.causes.full ~= nil,
    outdated = health.causes.outdated ~= nil, -- `state` shows only the most serious cause
    diverged = health:is_diverged() or health.needs_repair, -- older releases have no other word for data that are bad
  }
  for i, peer in ipairs(status.peers or {}) do
    own.peers[i] = { id = peer.id, state = peer.state, match = peer.match, silent_for = peer.silent_for }
  end
  for _, id in ipairs(member:config().ids) do
    own.unreached[#own.unreached + 1] = id ~= member.id and not member:is_connected(id) and id or nil
  end
  return own
end

local CHANGES = { add = true, promote = true, demote = true, remove = true, rebuild = true }

-- The leader does it; fn(ok, text, definite, passing): a definite refusal that passes may be asked again soon.
local function change_here(admin, change, fn)
  local member = admin.member
  local function finish(_, err)
    if err then
      fn(false, err.message, err.definite, err.passing)
    else
      fn(true)
    end
  end
  if change.kind == "transfer" then
    member:transfer(change.id, finish)
  elseif change.kind == "rebuild" then
    member.repair:begin_rebuild(change.id, change.address, fn)
  elseif change.kind == "remove" or change.kind == "demote" then
    admin.departure:change(change, fn)
  elseif change.kind == "add" and configs.is_wildcard(change.address) then
    loop.defer(function()
      fn(false, ("%s is a wildcard address; give the address at which the other members reach %s")
        :format(change.address, change.id), true)
    end)
  elseif change.kind == "add" and change.address and member:is_leader() and member:config():with(change) then
    probe.check(member, change.id, change.address, function(fault, has_answered)
      if fault and has_answered then -- silence is accepted: a server may be added before it is started
        return fn(false, ("%s cannot be added at %s: %s"):format(change.id, change.address, fault), true)
      end
      member:change(change, finish)
    end, true)
  else
    member:change(change, finish)
  end
end

local function is_change(change)
  return type(change) == "table" and type(change.id) == "string" and (change.kind == "transfer" or CHANGES[change.kind])
    and (change.address == nil or type(change.address) == "string")
end

---Another member asks something of this one.
---@param from string
---@param what any[]
---@param answer fun(what: any)
function methods:was_told(from, what, answer)
  local number = what[2]
  local function reply(result, text, definite, passing)
    answer { "admin", number, result, text, definite, passing }
  end
  if what[3] == "status" then
    local peer = math.type(what[4]) == "integer" and self.member.core and self.member.core.peers[from]
    if peer then -- an outdated member answers no heartbeats, so this is how its leader learns of its handicap
      peer.handicap = what[4]
    end
    local own = own_status(self)
    own.config = what[4] and self.member.core and self.member.core.config:encode() -- for witnesses.lua
    answer { "admin", number, own }
  elseif what[3] == "change" and is_change(what[4]) then
    change_here(self, what[4], reply)
  elseif what[3] == "propose" and self.on_propose then
    self.on_propose(what[4], reply)
  elseif what[3] == "leave" and from == self.member:leader() then
    self.departure:was_asked(what[4] == true, reply)
  elseif what[3] == "integrity" then
    self.member.repair:answer(from, reply, table.unpack(what, 4, 8))
  else
    answer { "admin", number, false, "this member does not support the request; it may run an older version", true }
  end
end

-- ---------------------------------------------------------------- changes

---Has the leader make a change.
---@param wanted { kind: "add"|"promote"|"demote"|"remove"|"transfer"|"rebuild", id: string, address?: string }  a
---  rebuild has the id of its source as `address`, and has only begun when `fn` is called
---@param fn fun(refusal: string?)  once, later; what was refused begins with a word, as Redis's errors do: TRYAGAIN and
---  CLUSTERDOWN pass by themselves, of UNKNOWN nobody knows whether it was done
function methods:change(wanted, fn)
  local function done(ok, text, definite, passing)
    local unknown = ("UNKNOWN %s: it may or may not have been done; see RAFT STATUS"):format(text or "no answer")
    if ok then
      fn()
    elseif definite then
      fn((passing and "TRYAGAIN " or "ERR ") .. (text or "it was refused"))
    elseif wanted.kind == "remove" and not self.member.closed then
      self.departure:confirm(wanted.id, function(was_removed)
        fn(not was_removed and unknown or nil)
      end)
    else
      fn(unknown)
    end
  end
  if not self.member:leader() then
    return loop.defer(function()
      fn "CLUSTERDOWN The cluster is down: there is no leader now, and nothing was changed"
    end)
  elseif self.member:is_leader() then
    return change_here(self, wanted, done)
  end
  ask(self, self.member:leader(), CHANGE_PATIENCE, done, "change", wanted)
end

---Begins a comparison of all members' contents, or reports on one.
---@param run any  its name, from an earlier report; nil begins one
---@param fn fun(report: any[]?, refusal: string?)  once, later; see verification.lua for the report
function methods:verify(run, fn)
  if not self.member.repair then
    return loop.defer(function() fn(nil, "CLUSTERDOWN there is no leader") end)
  end
  self.member.repair:verify(type(run) == "string" and run or nil, fn)
end

---Hands the leadership over before this member ends, if it leads and anybody else can: so the others need not find out
---first that it is gone. Calls fn() once, perhaps at once.
---@param fn fun()
function methods:hand_over(fn)
  local member = self.member
  local best = member.core and member.core:successor(member.health.handicap)
  if not best then
    return fn()
  end
  member:transfer(best, function(_, err)
    if err then
      logger.warn("leadership could not be transferred to %s: %s", best, err.message)
    end
    fn()
  end)
end

-- ---------------------------------------------------------------- status

local function peer_of(leader, id)
  for _, peer in ipairs(leader and type(leader.peers) == "table" and leader.peers or {}) do
    if type(peer) == "table" and peer.id == id then
      return peer
    end
  end
end

local function integer(value)
  return math.type(value) == "integer" and value or 0
end

-- One word for how it goes with a member. `peer` is how the leader sees it, `own` what it says of itself.
local function state_of(own, peer, lag, leads)
  local health = own and (own.state or own.diverged and "diverged" or own.full and "disk full") or "ok"
  if own and own.rebuild == "running" and not own.full then
    return "rebuilding"
  elseif health ~= "ok" then
    return tostring(health)
  elseif peer and peer.state == "snapshot" then
    return "snapshot"
  elseif not own then
    return "unreachable"
  elseif leads then
    return "ok"
  elseif not peer then
    return own.leader == "" and "no leader" or "ok"
  end
  return lag > 1000 and "catching up" or "ok"
end

-- Followers send each other nothing until the leader fails, and that is too late to find out that they cannot.
local function missing_link(config, id, answers)
  for _, other in ipairs(config.ids) do
    local unreached = answers[other] and answers[other].unreached -- older releases do not report it
    if type(unreached) == "table" and collections.index_of(unreached, id) then
      return ("%s cannot connect to it at %s; check that address and the network"):format(other,
        config.members[id].address or "?")
    end
  end
end

local function member_row(admin, id, answers, leader, commit, map)
  local member, own = admin.member.core.config.members[id], answers[id]
  local peer = peer_of(leader, id)
  local applied = own and integer(own.applied) or peer and integer(peer.match) or 0
  local lag = math.max(0, commit - applied)
  local role = own and tostring(own.role) or "?"
  local leads = leader ~= nil and leader.id == id
  local state = state_of(own, peer, lag, leads)
  local unlinked = state == "ok" and missing_link(admin.member.core.config, id, answers)
  return map {
    "id", id, "voter", member.voter and "yes" or "no", "role", member.voter and role or "learner",
    "address", member.address or "", "client", admin.client_of(id) or "",
    "term", own and integer(own.term) or 0, "applied", applied, "lag", lag,
    "last-contact-ms", leads and 0 or peer and math.floor((tonumber(peer.silent_for) or 0) * 1000) or -1,
    "state", unlinked and "partitioned" or state, "version", own and tostring(own.version) or "",
    "page", own and tostring(own.page or "") or "", "rebuild", own and tostring(own.rebuild or "") or "",
    "git-commit", own and tostring(own.git_commit or M.release_commit(own.version)) or "",
    "problem", unlinked or own and tostring(own.problem or "") or "",
  }
end

-- Of those who say that they lead, the one of the latest term.
local function latest_leader(answers, ids)
  local best
  for _, id in ipairs(ids) do
    local own = answers[id]
    if own and own.role == "leader" and (not best or integer(own.term) > integer(best.term)) then
      best = own
    end
  end
  return best
end

local function whole_status(admin, answers, map)
  local member = admin.member
  local core, own = member.core, answers[member.id]
  local leader = latest_leader(answers, core.config.ids)
  local commit = integer(leader and leader.commit or own.commit)
  local rows, removed = {}, sorted.keys(core.config.removed)
  for i, id in ipairs(core.config.ids) do
    rows[i] = member_row(admin, id, answers, leader, commit, map)
  end
  return map {
    "group", member.storage.group, "id", member.id, "role", own.role, "term", own.term,
    "leader", leader and leader.id or own.leader, "commit", commit, "applied", own.applied,
    "log-first", own.first, "log-last", own.last, "quorum", core.config.quorum, "voters", #core.config.voters,
    "members", rows, "removed", removed,
  }
end

---Asks all members how they are.
---@param fn fun(status: any)  nil: this member is reading its log yet
---@param map fun(list: any[]): any  what becomes of names with their values
function methods:status(fn, map)
  local member = self.member
  if not member.core then
    return loop.defer(fn)
  end
  local answers, waits = { [member.id] = own_status(self) }, 1
  local function one_less()
    waits = waits - 1
    if waits == 0 then
      fn(whole_status(self, answers, map))
    end
  end
  for _, id in ipairs(member.core.config.ids) do
    if id ~= member.id then
      waits = waits + 1
      ask(self, id, STATUS_PATIENCE, function(own)
        answers[id] = type(own) == "table" and own or nil
        one_less()
      end, "status")
    end
  end
  loop.defer(one_less)
end

return M
