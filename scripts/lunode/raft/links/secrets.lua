-- The secrets of a member: the primary one and, during a rotation, an alternate one. A member accepts both. It connects
-- with the primary, and tries the other one after a peer has refused it, so the handshake (auth.lua) is the same for
-- peers that have only one secret. While a cluster gets its first secret, having none is a further alternative.
local codes = require "lunode.errors.codes"

local M = {}

---@class lunode.raft.secrets
---@field primary string?
---@field alternate string?
---@field is_optional boolean  peers without a secret are accepted too
---@field private choices table<string, "alternate"|"none">  by peer, if it is not the primary secret
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.secrets" }

---@param primary string?
---@param is_optional boolean?
---@return lunode.raft.secrets
function M.new(primary, is_optional)
  return setmetatable({ primary = primary, alternate = nil, is_optional = is_optional == true, choices = {} },
    metatable)
end

---Applies to handshakes from now on; established connections stay.
---@param primary string?
---@param alternate string?
function methods:set(primary, alternate)
  assert(primary or not alternate, "an alternate secret needs a primary one")
  self.primary, self.alternate, self.choices = primary, alternate, {}
end

---The secret with which to connect to a peer.
---@param peer string  its id or address
---@return string?
function methods:for_peer(peer)
  if self.choices[peer] == "none" then
    return nil
  end
  return self.choices[peer] and self.alternate or self.primary
end

---A peer has refused a handshake.
---@param peer string
---@param secret string?  that the handshake has used
---@param reason string
---@return boolean is_expected  the next attempt uses another secret or none, as during a rotation
function methods:was_refused(peer, secret, reason)
  if codes.cause(reason, "wrong_secret") then
    self.choices[peer] = self.alternate and secret == self.primary and "alternate" or nil
    return self.choices[peer] ~= nil
  elseif self.is_optional and secret and codes.cause(reason, "peer_has_no_secret") then
    self.choices[peer] = "none"
    return true
  elseif self.is_optional and not secret and codes.cause(reason, "peer_needs_secret") then
    self.choices[peer] = nil
    return true
  end
  return false
end

return M
