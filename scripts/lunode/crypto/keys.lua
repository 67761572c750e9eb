-- Reads keys for signatures from PEM and from JSON Web Keys (RFC 7517; RFC 7518, section 6; RFC 8037). OpenSSL decodes
-- and checks them. No message shows a part of a key.

local base64 = require "lunode.base64"
local json = require "lunode.json"
local key_text = require "lunode.crypto.key_text"
local openssl = require "lunode.openssl"

local M = {}

local MIN_RSA_BITS, MAX_RSA_BITS = 1024, 16384
local MAX_TEXT = 16 << 20 -- bytes; a system's whole bundle of certificates has about 200 KiB
local TYPES = { RSA = true, EC = true, ED25519 = true }
local COORDINATE_BYTES = { ["P-256"] = 32, ["P-384"] = 48, ["P-521"] = 66 }
local ED25519_BYTES = 32

-- The members of a private RSA key that make signing faster, and OpenSSL's names for them.
local RSA_FACTORS = {
  { "p", "rsa-factor1" }, { "q", "rsa-factor2" }, { "dp", "rsa-exponent1" }, { "dq", "rsa-exponent2" },
  { "qi", "rsa-coefficient1" },
}

-- For each key from a JWK, the members that name it or restrict its use.
local attributes = setmetatable({}, { __mode = "k" })

---The members of a JWK that are not null. A key from a JWK has its `kid`, `alg`, `use` and `key_ops`.
---@param source any
---@return table
function M.members(source)
  if type(source) ~= "table" then
    return attributes[source] or {}
  end
  local members = {}
  for name, value in pairs(source) do -- into another table: the order does not show
    if value ~= json.null then
      members[name] = value
    end
  end
  return members
end

---Whether a key may be the one with an id. A missing id matches every other.
---@param source any
---@param kid any
---@return boolean
function M.matches(source, kid)
  local own = M.members(source).kid
  return kid == nil or own == nil or own == kid
end

---@return lunode.crypto.key? key, string? err
local function from_pem(text)
  local kind = "certificate"
  if text:find("PRIVATE KEY-----", 1, true) then
    kind = "private"
  elseif text:find("PUBLIC KEY-----", 1, true) then
    kind = "public"
  end
  local key, reason = openssl.from_pem(text, kind)
  if not key then
    return nil, ("the PEM text has no valid key or certificate (OpenSSL: %s)"):format(reason)
  end
  return key
end

---Decodes a member of a JWK. Some issuers pad them, against the RFC.
---@param jwk table
---@param name string
---@return string? bytes, string? err
function M.member(jwk, name)
  local text = jwk[name]
  if type(text) ~= "string" or not text:find "^[%w_-]+=?=?$" then
    return nil, ("the member %s of the JWK is missing or not base64url"):format(name)
  end
  return base64.decode(text)
end

-- These raise a message, which `from_jwk` returns.

local function required(jwk, name)
  local bytes, err = M.member(jwk, name)
  return bytes or error({ message = err })
end

-- Some libraries drop the leading zeros of a coordinate.
local function coordinate(jwk, name, size)
  local bytes = required(jwk, name)
  if #bytes > size or #bytes < size and jwk.kty == "OKP" then
    error { message = ("the member %s of the JWK must have %d bytes, got %d"):format(name, size, #bytes) }
  end
  return ("\0"):rep(size - #bytes) .. bytes
end

---@return string type, table<string, string> params  as OpenSSL names them
local function params_of(jwk)
  if jwk.kty == "RSA" then
    local params = { n = required(jwk, "n"), e = required(jwk, "e"), d = jwk.d and required(jwk, "d") }
    if jwk.d and jwk.p then
      for _, names in ipairs(RSA_FACTORS) do
        params[names[2]] = required(jwk, names[1])
      end
    end
    return "RSA", params
  elseif jwk.kty == "EC" and COORDINATE_BYTES[jwk.crv] then
    local size = COORDINATE_BYTES[jwk.crv]
    local point = "\4" .. coordinate(jwk, "x", size) .. coordinate(jwk, "y", size) -- uncompressed: SEC 1, section 2.3.3
    return "EC", { group = jwk.crv, pub = point, priv = jwk.d and coordinate(jwk, "d", size) }
  elseif jwk.kty == "OKP" and jwk.crv == "Ed25519" then
    local point = coordinate(jwk, "x", ED25519_BYTES)
    return "ED25519", { pub = point, priv = jwk.d and coordinate(jwk, "d", ED25519_BYTES) }
  end
  error { message = "the kty of a JWK must be RSA, EC (crv P-256, P-384 or P-521) or OKP (crv Ed25519)" }
end

---@return lunode.crypto.key? key, string? err
local function from_jwk(jwk)
  if jwk.keys and not jwk.kty then
    return nil, "expected one key, got a key set; pass one of its keys, or give the decoded set to jwt.verify"
  end
  local ok, result, params = pcall(params_of, jwk)
  if not ok then
    return nil, type(result) == "table" and result.message or error(result, 0)
  end
  local key, reason = openssl.from_params(result, params, jwk.d ~= nil)
  if not key then
    return nil, ("the JWK is not a valid key (OpenSSL: %s)"):format(reason)
  elseif params.priv and not openssl.is_pair(key) then -- Ed25519 would reveal the private key in its signatures
    return nil, "the private part of the JWK does not belong to its public part"
  end
  attributes[key] = { kid = jwk.kid, alg = jwk.alg, use = jwk.use, key_ops = jwk.key_ops }
  return key
end

---Decodes the JSON text of a JWK or a key set.
---@param text string
---@return table? object  nil if the text is not a JSON object
function M.decode(text)
  return text:find "^%s*{" and json.decode(text) or nil
end

---@return lunode.crypto.key? key, string? err
local function from_string(text)
  if #text > MAX_TEXT then
    return nil, ("the text of a key may have at most %d MiB, got %d bytes"):format(MAX_TEXT >> 20, #text)
  end
  local found = key_text.find(text)
  if not found then
    return nil, "a key must be PEM text or a JWK, got other text"
  elseif found.pem then
    return from_pem(found.pem)
  elseif found.object then
    return from_jwk(M.members(found.object))
  end
  return nil, found.fault
end

---@param source any  a JWK as a table, or a string in a form that lunode.crypto.key_text recognizes
---@return lunode.crypto.key? key
---@return string? err
function M.read(source)
  local key, err
  if type(source) == "table" then
    key, err = from_jwk(M.members(source))
  elseif type(source) == "string" then
    key, err = from_string(source)
  else
    err = ("a key must be PEM text or a JWK, got %s"):format(type(source))
  end
  if not key then
    return nil, err
  end
  local about = assert(openssl.describe(key))
  if not TYPES[about.type] then
    return nil, ("the key must be an RSA, EC or Ed25519 key, got %s"):format(about.type)
  elseif about.type == "RSA" and (about.bits < MIN_RSA_BITS or about.bits > MAX_RSA_BITS) then
    return nil, ("an RSA key must have %d to %d bits, got %d"):format(MIN_RSA_BITS, MAX_RSA_BITS, about.bits)
  elseif about.type == "RSA" and openssl.rsa_exponent(key) == 1 then
    return nil, "the RSA key has the exponent 1, with which anyone can sign"
  end
  return key
end

return M
