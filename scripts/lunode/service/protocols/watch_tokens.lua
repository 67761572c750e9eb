-- Tokens with which a browser opens a watch. An EventSource cannot send a header, and a password in a URL would end up
-- in the logs of proxies. A token authenticates only; the user's permissions are checked as for any watch.
--
--   token = expiry "." base64url(user) "." base64url(HMAC of the expiry, the user, the prefix and the key)
--
-- The HMAC's secret is the hash of the password. So nothing is stored, every member of every group can verify a token,
-- also after a restart, and removing the password revokes it.

local access = require "lunode.service.auth.access"
local base64 = require "lunode.base64"
local errors = require "lunode.rpc.errors"
local loop = require "lunode.loop"

local M = {}

local LIFETIME = 24 * 3600 -- seconds in which a token opens watches
local INVALID = errors.definite("EAUTH",
  "the token has expired, is for another prefix or key, or its password was removed; get one from /service.watch_token")

---@param bytes string
---@return string
local function base64url(bytes)
  return (base64.encode(bytes):gsub("[+/=]", { ["+"] = "-", ["/"] = "_", ["="] = "" }))
end

---@param hash string
---@param expires integer
---@param name string
---@param query table<string, string>
---@return string token
local function sign(hash, expires, name, query)
  local signed = (">i8s4s4s4"):pack(expires, name, query.prefix or "", query.key or "")
  return ("%d.%s.%s"):format(expires, base64url(name), base64url(require("lunode.mac").of("watch " .. hash, signed)))
end

---@param member lunode.service.member
---@return lunode.rpc.error?
local function wait_for_users(member)
  return member.groups and member.groups:wait_for_store() or member.gate:wait()
end

---In a task.
---@param member lunode.service.member
---@param query table<string, string>  with the watch's `prefix` and `key`
---@param caller lunode.service.caller
---@return { token: string, expires: integer }?
---@return lunode.rpc.error? err
function M.issue(member, query, caller)
  local err = not query.prefix and errors.definite("EINVAL", "a token needs the prefix of its watch: ?prefix=…")
    or wait_for_users(member) or access.refusal(member, caller)
  if err then
    return nil, err
  end
  local expires = math.floor(loop.time()) + LIFETIME
  return { token = sign(assert(access.hash_of(caller)), expires, access.name_of(caller), query), expires = expires }
end

---The caller that a token stands for. In a task.
---@param member lunode.service.member
---@param query table<string, string>  with `token`, `prefix` and `key`
---@param from string  the client's address
---@return lunode.service.caller?
---@return lunode.rpc.error? err
function M.redeem(member, query, from)
  local err = wait_for_users(member)
  local digits, name = query.token:match "^(%d+)%.([%w_-]+)%."
  local expires = digits and math.tointeger(tonumber(digits))
  local user = not err and expires and expires > loop.time() and member.machine.users:find(base64.decode(name))
  if not user or not expires then
    return nil, err or INVALID
  end
  for _, hash in ipairs(user.nopass and { "" } or user.passwords) do
    if require("lunode.mac").equal(query.token, sign(hash, expires, user.name, query)) then
      local caller = access.client(from, user.name)
      caller.is_checked, caller.hash = true, hash
      return caller
    end
  end
  return nil, INVALID
end

return M
