-- The client side of LuaSec's module `ssl` for lunode.socket's TCP objects, on top of conn:start_tls. A parameter that
-- would restrict the connection and cannot be honoured is refused.

local base64 = require "lunode.base64"
local collections = require "lunode.util.collections"
local tcp = require "lunode.socket.tcp"
local tcp_client = require "lunode.tcp_client"

local M = { is_installed = false }

local UNSUPPORTED = {
  "certificates", "ciphers", "ciphersuites", "curve", "curveslist", "dane", "depth", "password", "verifyext",
}
local PROTOCOLS = { any = true, sslv23 = true, tlsv1_2 = true, tlsv1_3 = true }
local VERIFIES = { none = false, peer = true, fail_if_no_peer_cert = false, client_once = false }

---@class lunode.socket.luasec_context
---@field loaded userdata  from tcp_client.load_tls
---@field needs_1_3 boolean
local context_metatable = { __name = "lunode.socket.luasec_context" }

---@param value? string|string[]
---@return string[]
local function list_of(value)
  return type(value) == "table" and value or { value }
end

---@param params table
---@return string? reason
local function refusal(params)
  for _, name in ipairs(UNSUPPORTED) do
    if params[name] then
      return ("the parameter '%s'; remove it"):format(name)
    end
  end
  for _, flag in ipairs(list_of(params.verify)) do
    if VERIFIES[flag] == nil then
      return ("verify = '%s'; use 'peer' or 'none'"):format(tostring(flag))
    end
  end
  if params.mode ~= "client" then
    return "another mode than 'client'; use the option tls of task.listen"
  elseif not PROTOCOLS[params.protocol or "any"] then
    return ("the protocol '%s'; use 'any', 'tlsv1_2' or 'tlsv1_3'"):format(tostring(params.protocol))
  elseif params.cafile and params.capath then
    return "both cafile and capath; give one"
  end
end

---@param params table
---@return lunode.socket.luasec_context?
---@return string? err
local function newcontext(params)
  local reason = refusal(params)
  if reason then
    return nil, "lunode.socket's replacement for LuaSec does not support " .. reason
  end
  local verifies, needs_1_3 = false, params.protocol == "tlsv1_3"
  for _, flag in ipairs(list_of(params.verify)) do
    verifies = verifies or VERIFIES[flag]
  end
  for _, option in ipairs(list_of(params.options)) do
    needs_1_3 = needs_1_3 or option == "no_tlsv1_2"
  end
  local ok, loaded = pcall(tcp_client.load_tls, {
    cert = params.certificate, key = params.key, ca = params.cafile or params.capath, alpn = list_of(params.alpn),
    verify = verifies, -- unlike LuaSec, this also checks the name that the caller gives to `sni`
  })
  if not ok then
    return nil, tostring(loaded)
  end
  return (setmetatable({ loaded = loaded, needs_1_3 = needs_1_3 }, context_metatable))
end

---@param pem string
---@return userdata? certificate
local function loadcertificate(pem)
  return require("ssl.x509").load(pem)
end

-- ---------------------------------------------------------------- a wrapped object

-- One flat table, because ssl.https copies the methods.
local methods = {}
for name, method in pairs(tcp.methods) do -- into another table: the order does not matter
  methods[name] = method ~= tcp.methods.connect and method or nil
end
local metatable = { __index = methods, __name = "lunode.socket.tls", __close = methods.close }
local collectable_metatable = collections.merge({ __gc = tcp.finalize }, metatable)

---@param name string  sent to the server
function methods:sni(name)
  self.server_name = name
end

---@return boolean ok
---@return string? err
function methods:dohandshake()
  local conn, err = tcp.handshake(self, { loaded = self.context.loaded, server_name = self.server_name })
  local agreed = conn and conn:tls()
  if err == "timeout" and self:gettimeout() == 0 then -- the caller polls
    return false, "wantread"
  elseif not (conn and agreed) or self.context.needs_1_3 and agreed.version ~= "TLSv1.3" then
    self:close()
    return false, agreed and "the server does not support TLS 1.3" or err or "closed"
  end
  self.agreed, self.certificate = agreed, conn:peer_certificate()
  return true
end

---@return userdata? certificate  LuaSec's own object
function methods:getpeercertificate()
  return self.certificate and loadcertificate(("-----BEGIN CERTIFICATE-----\n%s\n-----END CERTIFICATE-----\n")
    :format((base64.encode(self.certificate):gsub(("."):rep(64), "%0\n"):gsub("\n$", ""))))
end

---@return string?
function methods:getalpn()
  return self.agreed and self.agreed.alpn
end

---@param field? "protocol"|"cipher"
---@return table|string|nil
function methods:info(field)
  local info = self.agreed and { protocol = self.agreed.version, cipher = self.agreed.cipher }
  return info and (field == nil and info or info[field])
end

---@param socket lunode.socket.tcp
---@param params table|lunode.socket.luasec_context
---@return table? object
---@return string? err
local function wrap(socket, params)
  local context, err = params, nil ---@type table?, string?
  if getmetatable(params) ~= context_metatable then
    context, err = newcontext(params)
  end
  local object = context and tcp.take(socket) --[[@as table?]]
  if not object then
    socket:close() -- ssl.https leaves that to the garbage collector
    return nil, err or "ssl.wrap needs a connected TCP object of lunode.socket"
  end
  object.context, object.server_name = context, ""
  return (setmetatable(object, getmetatable(object).__gc and collectable_metatable or metatable))
end

---Puts the replacements into a module table: LuaSec's own, if a library already holds it, or an empty one.
---@param ssl table
---@return table ssl
function M.replace(ssl)
  ssl.wrap, ssl.newcontext, ssl.loadcertificate = wrap, newcontext, loadcertificate
  ssl._VERSION = ssl._VERSION or "1.2.0"
  M.is_installed = true
  return ssl
end

return M
