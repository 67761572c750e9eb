-- How two members of a cluster make sure of each other, when one connects to the other: which protocol both speak, of
-- which cluster they are, and that both know its secret. Frames in, frames out; has no connection and no clock.
--
--   the one who connects                                                       the one who is connected to
--   {"hello", MAGIC, newest, oldest, cluster, group, from, to, disk, address, nonce, has_secret, format, lunode}  →
--                                     ←  {"challenge", version, group, id, disk, nonce, has_secret, format, lunode}
--   {"proof", MAC}                                                        →
--                                                              ←  {"welcome", MAC}   or {"refused", reason}, any time
--
-- Each MAC is HMAC-SHA-256 under the secret, over who gives it and all that both have said before: so the secret is not
-- sent, what was heard once cannot be used again, what one side says is no answer to itself, and neither can be made to
-- believe another version, id or disk. Who does not know the secret gets nothing on which to try guesses. What comes
-- after the welcome is neither encrypted nor signed, but where the members have TLS (encryption.lua): without it, the
-- network between them has to be theirs.
--
-- `version` is the newest that both know; `format` the newest of entries' payloads that one knows. `group` is the
-- cluster's number, "" where a member does not know it yet. `lunode` is the sender's version of lunode.
--
-- In a cluster with a name, the welcome of a visit (`to` is "") has two more fields: the member's advertised address,
-- and the local address at which the connection has arrived. They differ from the dialed one behind a load balancer.

local compatibility = require "lunode.util.compatibility"
local collections = require "lunode.util.collections"
local encryption = require "lunode.raft.links.encryption"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local own_version = require "lunode.version"

local M = {}

M.MAGIC = "lunode.raft"
M.GUEST = "(unknown: it is starting, and asks for the release)" -- as a cluster's name
M.NAMED = "name " -- starts the `group` of a cluster that has a name instead of a number
M.MIN_SECRET = 16 -- bytes
local MAX_TEXT = 300 -- bytes of a field

---@class lunode.raft.credentials
---@field cluster string
---@field group string     "": not known yet
---@field id string
---@field disk string
---@field address string   where others reach it
---@field secret? string
---@field secrets? lunode.raft.secrets  instead of `secret`, if there may be two
---@field newest integer   version of the protocol
---@field oldest integer
---@field format integer   of the payloads of entries, the newest that it knows
---@field oldest_format? integer  that it writes; a peer that does not know it is refused
---@field admits_guests? boolean

---@class lunode.raft.acquaintance  whom the other side has proved to be
---@field id string
---@field disk string
---@field group string
---@field version integer   that both speak
---@field format integer    that it knows
---@field address? string   where it says that it is reached
---@field arrived_at? string  its local address of this member's visit
---@field host? string      the source of its connection, if it has connected to this member
---@field asks? boolean      it looks for any member, to ask something; what members say goes to one by its id
---@field has_secret? boolean  it has connected to this member, and proved the secret
---@field is_guest? boolean  see admin/guest.lua

---@class lunode.raft.handshake
---@field step fun(self: lunode.raft.handshake, frame: any): string, any  "say", frame; "known", acquaintance;
---  "refuse", reason; "refused", their reason
---@field claimed? string  the id that the other side says to have, proved or not
---@field tries_alternate? boolean  the secret was refused, and the next attempt uses another one or none

local function nonce()
  return ("<i8i8"):pack(loop.random(math.mininteger, math.maxinteger), loop.random(math.mininteger, math.maxinteger))
end

local function is_text(value)
  return type(value) == "string" and #value <= MAX_TEXT
end

local function is_version(value)
  return math.type(value) == "integer" and value >= 1 and value < 1 << 31
end

-- The credentials for one handshake, which uses one secret.
local function with_secret(known, secret)
  local own = collections.merge({}, known)
  own.secret = secret
  return own
end

-- What the one called `who` shows that he knows the secret with. Without a secret there is nothing to show.
local function proof(known, who, hello, challenge)
  if not known.secret then
    return ""
  end
  return require("lunode.mac").of(known.secret, msgpack.encode { M.MAGIC, who, hello, challenge })
end

local function is_proof(known, value, who, hello, challenge)
  if not known.secret then
    return value == ""
  end
  return type(value) == "string" and require("lunode.mac").equal(value, proof(known, who, hello, challenge))
end

-- One of them refuses, and says so to the other one, who reads the same words from the other end.
local function secret_fault(mine, theirs)
  if mine and not theirs then
    return "it has no cluster secret, but this member has one: give both the same secret"
  elseif theirs and not mine then
    return "it has a cluster secret, but this member has none: give both the same secret"
  end
end

local function group_fault(mine, theirs)
  if mine == "" or theirs == "" or mine == theirs then
    return nil
  elseif mine:sub(1, #M.NAMED) == M.NAMED then
    return ("one member discovers the cluster '%s', and the other '%s': check the seeds and the cluster's name"):format(
      mine:sub(#M.NAMED + 1), theirs:sub(#M.NAMED + 1))
  end
  return ("it belongs to another cluster, number %s, and this member belongs to %s: check the addresses; "
    .. "to move a server, empty its directory"):format(theirs, mine)
end

local function format_fault(known, theirs)
  if theirs < (known.oldest_format or 1) then
    return ("the older member reads log entries up to format %d, and the newer one writes format %d or later: only "
      .. "consecutive releases can share a cluster; stop all members, and upgrade them"):format(theirs,
      known.oldest_format)
  end
end

local function lunode_fault(theirs)
  local refusal = compatibility.refusal(theirs)
  if refusal then
    return refusal .. ": upgrade the cluster one version at a time, or stop all members and upgrade them"
  end
end

-- The fields of the hello and the challenge that both sides know, and so include in their MACs.
local function transcript(hello, challenge)
  return table.move(hello, 1, 14, 1, {}), table.move(challenge, 1, 9, 1, {})
end

local WRONG_SECRET = "it does not know the secret of this cluster: give every member the same secret"

-- ---------------------------------------------------------------- who connects

local initiator = {}
local initiator_metatable = { __index = initiator, __name = "lunode.raft.auth.initiator" }

---Begins, on a connection to a member.
---@param known lunode.raft.credentials
---@param to string  its id; "": whoever is there
---@param peer? string  by which `known.secrets` remembers the other side (default: `to`)
---@return lunode.raft.handshake
---@return any[] frame  to say first
function M.connect(known, to, peer)
  peer = peer or to
  known = known.secrets and with_secret(known, known.secrets:for_peer(peer)) or known
  local self = setmetatable({
    known = known, to = to, peer = peer, challenge = nil, tries_alternate = false,
    hello = {
      "hello", M.MAGIC, known.newest, known.oldest, known.cluster, known.group, known.id, to, known.disk, known.address,
      nonce(), known.secret ~= nil, known.format, own_version,
    },
  }, initiator_metatable)
  return self, self.hello
end

local function challenge_fault(self, frame)
  local known = self.known
  if not is_version(frame[2]) or frame[2] > known.newest or frame[2] < known.oldest then
    return ("it requires protocol version %s, but this member supports %d to %d"):format(tostring(frame[2]),
      known.oldest, known.newest)
  end
  for i = 3, 6 do
    if not is_text(frame[i]) then
      return "its challenge is malformed"
    end
  end
  if not is_version(frame[8]) then
    return "its challenge is malformed"
  elseif self.to ~= "" and frame[4] ~= self.to then
    return ("it is %s, and not %s"):format(frame[4], self.to)
  end
  return group_fault(known.group, frame[3]) or secret_fault(known.secret ~= nil, frame[7] == true)
    or lunode_fault(frame[9]) or format_fault(known, frame[8])
end

function initiator:step(frame)
  local kind = type(frame) == "table" and frame[1]
  if kind == "refused" then
    local reason, known = tostring(frame[2]), self.known
    self.tries_alternate = known.secrets ~= nil and known.secrets:was_refused(self.peer, known.secret, reason)
    return "refused", reason
  elseif kind == "challenge" and not self.challenge then
    local fault = challenge_fault(self, frame)
    if fault then
      return "refuse", fault
    end
    self.hello, self.challenge = transcript(self.hello, frame)
    return "say", { "proof", proof(self.known, "connects", self.hello, self.challenge) }
  elseif kind ~= "welcome" or not self.challenge then
    return "refuse", encryption.fault(frame) or "it does not speak lunode's Raft protocol"
  elseif not is_proof(self.known, frame[2], "is connected to", self.hello, self.challenge) then
    return "refuse", WRONG_SECRET
  end
  local c = self.challenge
  local who = { version = c[2], group = c[3], id = c[4], disk = c[5], format = c[8] }
  if is_text(frame[3]) and is_text(frame[4]) then
    who.address, who.arrived_at = frame[3], frame[4]
  end
  return "known", who
end

-- ---------------------------------------------------------------- who is connected to

local responder = {}
local responder_metatable = { __index = responder, __name = "lunode.raft.auth.responder" }

---Begins, on a connection from somebody.
---@param known lunode.raft.credentials
---@return lunode.raft.handshake
function M.accept(known)
  known = known.secrets and with_secret(known, known.secrets.primary) or known
  return setmetatable({ known = known, claimed = nil, hello = nil, challenge = nil }, responder_metatable)
end

local function hello_fault(self, frame)
  local known = self.known
  if frame[1] ~= "hello" or frame[2] ~= M.MAGIC then
    return "it does not speak lunode's Raft protocol"
  elseif not (is_version(frame[3]) and is_version(frame[4])) then
    return "its hello cannot be read"
  elseif frame[4] > known.newest or frame[3] < known.oldest then
    return ("it supports protocol versions %d to %d, but this member supports %d to %d: upgrade the older one"):format(
      frame[4], frame[3], known.oldest, known.newest)
  end
  for i = 5, 11 do
    if not is_text(frame[i]) then
      return "its hello cannot be read"
    end
  end
  if not is_version(frame[13]) then
    return "its hello cannot be read"
  end
  self.claimed = frame[7]
  local is_guest = known.admits_guests and frame[5] == M.GUEST and frame[8] == ""
  if frame[5] ~= known.cluster and not is_guest then
    return ("it belongs to the cluster %s, and this is %s"):format(frame[5], known.cluster)
  elseif frame[8] ~= known.id and frame[8] ~= "" then
    return ("it expects to reach %s, but this is %s"):format(frame[8], known.id)
  elseif frame[7] == known.id and not is_guest then -- a guest may be of another group
    return ("it has the id %s, the same as this member: give every member a unique id"):format(frame[7])
  end
  return group_fault(known.group, frame[6]) or secret_fault(known.secret ~= nil, frame[12] == true)
    or lunode_fault(frame[14]) or format_fault(known, frame[13])
end

function responder:step(frame)
  if type(frame) ~= "table" then
    return "refuse", encryption.fault(frame) or "it does not speak lunode's Raft protocol"
  elseif not self.challenge then
    if frame[12] == false and self.known.secrets and self.known.secrets.is_optional then
      self.known = with_secret(self.known, nil)
    end
    local known, fault = self.known, hello_fault(self, frame)
    if fault then
      return "refuse", fault
    end
    self.hello, self.challenge = transcript(frame, {
      "challenge", math.min(frame[3], known.newest), known.group, known.id, known.disk, nonce(), known.secret ~= nil,
      known.format, own_version,
    })
    return "say", self.challenge
  end
  local h, alternate = self.hello, self.known.secrets and self.known.secrets.alternate
  if alternate and self.known.secret and is_proof({ secret = alternate }, frame[2], "connects", h, self.challenge) then
    self.known = with_secret(self.known, alternate) -- the welcome must use the secret that the other side knows
  end
  if frame[1] == "refused" then
    return "refused", tostring(frame[2])
  elseif frame[1] ~= "proof" or not is_proof(self.known, frame[2], "connects", h, self.challenge) then
    return "refuse", WRONG_SECRET
  end
  return "known", {
    version = self.challenge[2], format = h[13], group = h[6], id = h[7], disk = h[9], address = h[10],
    asks = h[8] == "", is_guest = h[5] ~= self.known.cluster or nil, has_secret = self.known.secret and true,
  }
end

---What tells the other one that he is let in, and who we are.
---@param arrived_at? string  the local address of a visit
---@return any[] frame
function responder:welcome(arrived_at)
  local known = self.known
  local frame = { "welcome", proof(known, "is connected to", self.hello, self.challenge) }
  if arrived_at and known.group:sub(1, #M.NAMED) == M.NAMED then
    frame[3], frame[4] = known.address, arrived_at
  end
  return frame
end

---Anybody who can reach a link without a secret or certificates could claim to be a member.
---@param cluster lunode.node.cluster_options?
---@return boolean
function M.is_authenticated(cluster)
  if not cluster then
    return false
  end
  return cluster.secret ~= nil and not cluster.secret_optional or cluster.tls ~= nil and not cluster.tls.plain
end

---A secret as it is given, or why it is none.
---@param text string?
---@return string? secret
---@return string? err
function M.secret(text)
  if text and #text < M.MIN_SECRET then
    return nil, ("a secret must have at least %d bytes: create one with `head -c 32 /dev/urandom | base64`"):format(
      M.MIN_SECRET)
  end
  return text
end

return M
