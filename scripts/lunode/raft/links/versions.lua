-- Refuses members that run lunode 0.5.0 or earlier. Their handshake is the same as that of 0.6.0 and 0.7.0, so a member
-- that speaks protocol 2 is asked for its status, which has its version. It is admitted until it has answered, because
-- it answers only once Raft has started, and a new cluster needs the connections for that.

local probe = require "lunode.raft.links.probe"

local M = {}

local FIRST_TIMEOUT, MAX_TIMEOUT = 0.1, 10 -- seconds for an answer; it doubles with each question
local MAX_STATUS = 1 << 20 -- bytes

---Whether the protocol version that two nodes share leaves open if the other one is too old.
---@param protocol integer
---@return boolean
function M.is_in_doubt(protocol)
  return protocol < 3
end

---Why a node is refused. Both nodes log the text.
---@param version any  that it has reported
---@return string?
function M.fault(version)
  if type(version) == "string" and version:find "^0%.[1-5]%." then
    return ("the older member runs lunode %s, and the newer one needs 0.6.0 or later: only consecutive releases can "
      .. "share a cluster; stop all members, and upgrade them"):format(version)
  end
end

---@class lunode.raft.versions: lunode.raft.listener
---@field private transport lunode.raft.transport
---@field private questions lunode.raft.questions
---@field private kind "told"|"admin"  of the frames that carry questions (mail.lua)
---@field private faults table<string, string>  by id, why a member is refused
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.versions" }

---@param transport lunode.raft.transport
---@param questions lunode.raft.questions
---@param kind "told"|"admin"
---@return lunode.raft.versions
function M.new(transport, questions, kind)
  return setmetatable({ transport = transport, questions = questions, kind = kind, faults = {} }, metatable)
end

local function ask(self, id, seconds)
  self.questions:ask(id, seconds, function(status)
    if status == nil and self.transport:is_ready(id) then
      return ask(self, id, math.min(2 * seconds, MAX_TIMEOUT))
    end
    local fault = type(status) == "table" and M.fault(status.version)
    if fault then
      self.faults[id] = fault
      self.transport:disconnect(id) -- the next handshakes tell both members why
    end
  end, "status")
end

---@param id string
---@param up boolean
function methods:link_changed(id, up)
  local peer = self.transport.peers[id] -- another listener may have dropped it
  if up and peer and M.is_in_doubt(peer.version or 0) then
    ask(self, id, FIRST_TIMEOUT)
  end
end

-- An upgrade to 0.6.0 or 0.7.0 does not show in the handshake either, so this asks on a connection of its own.
local function ask_again(self, id, address)
  local visit = {
    address = address, to = id, timeout = MAX_TIMEOUT, max_answer = MAX_STATUS,
    question = { self.kind, { "admin", 0, "status" } },
  }
  probe.visit(self.transport, visit, function(verdict, frame)
    local answer = verdict == "answered" and type(frame) == "table" and frame[2]
    local status = type(answer) == "table" and answer[1] == "admin" and answer[3]
    if type(status) == "table" then
      self.faults[id] = M.fault(status.version)
    end
  end)
end

---Why a member that has finished its handshake is refused.
---@param who lunode.raft.acquaintance
---@return string?
function methods:refusal(who)
  if not M.is_in_doubt(who.version) then
    self.faults[who.id] = nil
  end
  local fault, peer = self.faults[who.id], self.transport.peers[who.id]
  if fault and peer and not who.host then -- this member has connected, which it repeats every few seconds
    ask_again(self, who.id, peer.address)
  end
  return fault
end

return M
