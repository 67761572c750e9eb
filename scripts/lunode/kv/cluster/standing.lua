-- Where a member stands: whether it leads, when it has heard from who does, and what that means for a client's command.
-- Runs none.

local errors = require "lunode.kv.errors"
local getkeys = require "lunode.kv.getkeys"
local loop = require "lunode.loop"
local members = require "lunode.kv.cluster.members"
local places = require "lunode.runtime.member"
local sentinel = require "lunode.kv.cluster.sentinel"
local slot = require "lunode.slot"

local M = {}

local ANNOUNCE_AGAIN = 1.0 -- seconds

---@class lunode.kv.standing
---@field last_leader string?  nil until a leader has been heard
---@field address string?  where clients reach this member, once it listens
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.standing" }

---@param node lunode.kv.node
---@param driver lunode.raft.driver
---@return lunode.kv.standing
function M.new(node, driver)
  return setmetatable({
    node = node, driver = driver, last_leader = nil, redirects = false, address = nil, announce_at = 0,
    heard = 0, -- when the last known leader was last heard
    switch = nil, -- a change of the leader that Sentinel clients have yet to hear of
  }, metatable)
end

---To be called several times in an election timeout, and when the role has changed.
function methods:look()
  local leader, before = self.driver:leader(), self.last_leader
  self.last_leader = leader or before
  if before and before ~= self.last_leader then
    local is_down = before ~= self.driver.id and (not self.driver:is_connected(before)
      or loop.now() - self.heard >= self.driver:election_timeout() * 0.75)
    self.switch = self.switch or { from = before, was_down = is_down }
    self.switch.due = loop.now() + sentinel.SWITCH_DELAY
  elseif self.switch and loop.now() >= self.switch.due then
    sentinel.announce_switch(self.node, self.switch.from, before, self.switch.was_down)
    self.switch = nil
  end
  self.heard = leader and loop.now() - self:silence() or self.heard
end

---@param how "forward"|"moved"|nil  what a follower does for a client that has not chosen
function methods:set_redirect(how)
  self.redirects = how == "moved"
end

---@param address? string  where the other members send this one's clients (default: where it listens)
function methods:announce_as(address)
  self.address = address or places.client_address(self.driver, self.node.host, self.node.port)
  self.announce_at = loop.now()
end

---Logs this member's client address, unless the state has it already.
function methods:announce()
  local id, now = self.driver.id, loop.now()
  if now >= self.announce_at and self.driver:leader() and self.driver:config().members[id] then
    self.announce_at = now + ANNOUNCE_AGAIN
    if self.node.db.store:get(members.row(id)) ~= self.address then
      self.node.writes:submit_own("member", id, self.address)
    end
  end
end

---@return boolean
function methods:leads()
  return self.driver:is_leader()
end

---Seconds since this member has heard from a leader; 0 where it leads.
---@return number
function methods:silence()
  return self.last_leader and self.driver:silence() or math.huge
end

-- Whether what is here is good enough for a session's read mode.
local function is_fresh(self, session)
  if session.read_mode == "leader" then
    return self.driver:is_established()
  end
  return self:silence() <= session.max_age
end

---Whether a command may read what is here, without asking anybody.
---@param session lunode.kv.session?
---@param entry lunode.kv.entry
---@return boolean
function methods:may_answer(session, entry)
  if not entry.reads then
    return true
  elseif self.node.lasting then -- the store has its uncommitted writes, and a retry is not admitted again
    return false
  end
  return session and session.read_mode and not self.node.health.refusal and is_fresh(self, session) or false
end

---Whether a client is to ask the leader. Cluster-aware clients that may read old state have said so.
---@param session lunode.kv.session?
---@param entry lunode.kv.entry
---@return boolean
function methods:is_sent_away(session, entry)
  if not (entry.write or entry.reads) or session == nil or self:leads() then
    return false
  end
  local redirects = session.redirects
  if redirects == nil then
    redirects = self.redirects
  end
  return redirects and (entry.write or session.read_mode ~= "stale")
end

---What a client is told that is to ask the leader; nil: it need not.
---@param session lunode.kv.session?
---@param entry lunode.kv.entry
---@param args string[]
---@return lunode.resp.raw?
function methods:redirection(session, entry, args)
  if not self:is_sent_away(session, entry) then
    return nil
  end
  local leader, groups = self.driver:leader(), self.node.groups
  local host, port = nil, nil
  if leader and groups then
    host, port = members.split(groups:address_of(groups.name))
  elseif leader then
    host, port = members.client_address(self.node, leader)
  end
  if not host then
    return errors.DOWN
  end
  local found = getkeys.has_keys(entry) and getkeys.find(entry, args)
  local at = found and found[1] and slot.of(args[found[1].at]) or 0
  return errors.moved(at, ("%s:%d"):format(host, port))
end

return M
