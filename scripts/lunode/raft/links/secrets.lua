-- The secrets of a member: the primary one and, during a rotation, an alternate one. A member accepts both. It connects
-- with the primary, and tries the other one after a peer has refused it, so the handshake (auth.lua) is the same for
-- peers that have only one secret.
local M = {}

---@class lunode.raft.secrets
---@field primary string?
---@field alternate string?
---@field private uses_alternate table<string, true>  by peer
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.secrets" }

---@param primary string?
---@return lunode.raft.secrets
function M.new(primary)
  return setmetatable({ primary = primary, alternate = nil, uses_alternate = {} }, metatable)
end

---Applies to handshakes from now on; established connections stay.
---@param primary string?
---@param alternate string?
function methods:set(primary, alternate)
  assert(primary or not alternate, "an alternate secret needs a primary one")
  self.primary, self.alternate, self.uses_alternate = primary, alternate, {}
end

---The secret with which to connect to a peer.
---@param peer string  its id or address
---@return string?
function methods:for_peer(peer)
  return self.uses_alternate[peer] and self.alternate or self.primary
end

---A peer has refused a secret.
---@param peer string
---@param secret string
---@return boolean is_first  the next attempt uses the alternate secret, so the refusal is expected during a rotation
function methods:was_refused(peer, secret)
  self.uses_alternate[peer] = self.alternate ~= nil and secret == self.primary or nil
  return self.uses_alternate[peer] ~= nil
end

return M
