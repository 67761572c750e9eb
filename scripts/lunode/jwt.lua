-- Signs and verifies JSON Web Tokens (RFC 7519). The key decides the algorithm: a secret means HS256, an RSA key RS256,
-- a P-256 key ES256, and an Ed25519 key EdDSA. It does not decrypt tokens. Guide: docs/guide/crypto.md.

local collections = require "lunode.util.collections"
local crypto = require "lunode.crypto"
local determinism = require "lunode.util.determinism"
local json = require "lunode.json"
local key_text = require "lunode.crypto.key_text"
local keys = require "lunode.crypto.keys"
local loop = require "lunode.loop"
local openssl = require "lunode.openssl"
local retired = require "lunode.migrations.retired"
local scheduler = require "lunode.task.scheduler"
local suggest = require "lunode.errors.suggest"

local M = {}

local MIN_SECRET_BYTES, MIN_RSA_BITS = 32, 2048 -- RFC 7518, sections 3.2 and 3.3
local MAX_HEADER = 64 << 10 -- bytes; it is decoded before the signature is checked
local MAX_CHECKED = 1 << 20 -- bytes of secrets that are remembered
local MIN_SIGNATURE_BYTES = { HS256 = 32, RS256 = MIN_RSA_BITS // 8, ES256 = 64, EdDSA = 64, Ed25519 = 64 }

---A secret of at least 32 bytes, a key from `crypto.key` or a decoded JWK; or, to verify, a key set `{ keys = { … } }`
---of any of these, or a result of `key_set`. A string is always a secret, so a public key, JSON and a URL are refused.
---@alias lunode.jwt.key lunode.crypto.key|lunode.jwt.key_set|string|table

---@class lunode.jwt.signer
---@field algorithm string
---@field secret? string
---@field key? lunode.crypto.key

-- ---------------------------------------------------------------- keys

local fetched_sets = setmetatable({}, { __mode = "k" }) -- the results of `key_set`
local imports = setmetatable({}, { __mode = "k" }) -- for each fetched JWK, the results of `signer_of`
local checked_secrets, checked_bytes = {}, 0 -- checking a secret takes longer than verifying a token

local function is_set(source)
  return type(source) == "table" and type(source.keys) == "table"
end

-- If text were read as a key, callers would pass what they have fetched, and an error page would become a secret.
---@return lunode.jwt.signer? signer, string? err
local function from_secret(secret)
  if checked_secrets[secret] then
    return checked_secrets[secret]
  end
  local found = key_text.find(secret)
  if found and not found.may_be_secret then
    return nil, "a key, its file name, JSON or a URL is not a secret; read a key with crypto.key, and a key set with "
      .. "jwt.key_set or json.decode"
  elseif #secret < MIN_SECRET_BYTES then
    return nil, ("a secret must have at least %d bytes, got %d"):format(MIN_SECRET_BYTES, #secret)
  end
  if checked_bytes > MAX_CHECKED then
    checked_secrets, checked_bytes = {}, 0
  end
  checked_secrets[secret] = { algorithm = "HS256", secret = secret }
  checked_bytes = checked_bytes + #secret
  return checked_secrets[secret]
end

---@return lunode.jwt.signer? signer, string? err
local function from_key(key)
  local about = assert(openssl.describe(key))
  if about.type == "ED25519" then
    return { algorithm = "EdDSA", key = key }
  elseif about.type == "RSA" and about.bits >= MIN_RSA_BITS then
    return { algorithm = "RS256", key = key }
  elseif about.type == "RSA" then
    return nil, ("an RSA key must have at least %d bits, got %d"):format(MIN_RSA_BITS, about.bits)
  elseif about.curve == "prime256v1" then
    return { algorithm = "ES256", key = key }
  end
  return nil, ("an EC key must have the curve P-256, got %s"):format(about.curve or "an unnamed one")
end

---@return lunode.jwt.signer? signer, string? err
local function from_source(source)
  if openssl.describe(source) then
    return from_key(source)
  elseif type(source) == "string" then
    return from_secret(source)
  elseif type(source) == "table" and source.kty == "oct" then
    local secret, err = keys.member(source, "k")
    if not secret then
      return nil, err
    end
    return from_secret(secret)
  elseif fetched_sets[source] then
    return nil, "a result of jwt.key_set can only verify, and cannot be a part of another set"
  elseif is_set(source) then
    return nil, "expected one key, got a key set; to combine sets, put their keys into one list"
  elseif type(source) ~= "table" then
    return nil, ("a key must be a secret, a JWK or a result of crypto.key, got %s"):format(type(source))
  end
  local key, err = keys.read(source)
  if not key then
    return nil, err
  end
  return from_key(key)
end

-- WebCrypto names EdDSA after its curve.
local function uses(signer, algorithm)
  return signer.algorithm == (algorithm == "Ed25519" and "EdDSA" or algorithm)
end

---@param source any  one key
---@param operation "sign"|"verify"
---@return lunode.jwt.signer? signer, string? err
local function signer_of(source, operation)
  if imports[source] then
    return imports[source].signer, imports[source].err
  end
  local jwk = keys.members(source)
  if jwk.use and jwk.use ~= "sig" then
    return nil, "the JWK is not for signatures (use)"
  elseif type(jwk.key_ops) == "table" and not collections.index_of(jwk.key_ops, operation) then
    return nil, ("the JWK may not %s (key_ops)"):format(operation)
  end
  local signer, err = from_source(source)
  if signer and jwk.alg and not uses(signer, jwk.alg) then
    return nil, ("the JWK is for %s, but such a key is supported only with %s"):format(jwk.alg, signer.algorithm)
  end
  return signer, err
end

local function import(jwk)
  local signer, err = signer_of(jwk, "verify")
  imports[jwk] = { signer = signer, err = err }
  return err
end

local function is_local(address)
  if address:find "^unix:/" then
    return true
  end
  local host = address:match "^(.*):%d+$":lower()
  return host:find "^127%.%d+%.%d+%.%d+$" ~= nil or host == "[::1]" or host == "localhost"
end

local KEY_SET_OPTIONS = {
  timeout = { "seconds", 10 }, max_age = { "seconds", 300 }, min_interval = { "seconds", 2 },
  tls = { "tls", nil }, proxy = { "anything", nil },
  allow_http = { "boolean", false }, allow_secrets = { "boolean", false },
}

---The options of `key_set`.
---@class lunode.jwt.key_set_options
---@field timeout? number  seconds that a caller waits for keys, and that a fetch may take (default 10)
---@field max_age? number  seconds after which the next token starts a refresh (default 300)
---@field min_interval? number  seconds between the starts of two fetches (default 2)
---@field tls? lunode.tls_options  as for `http.client`
---@field proxy? string|false  as for `http.client`
---@field allow_http? boolean  accept an http: URL of another machine, although the network can replace its keys
---@field allow_secrets? boolean  use fetched secrets (`kty` `oct`), although every reader of the URL can sign tokens

---Creates a key set that fetches itself: at its first use, for a token with an unknown `kid`, and after `max_age`. It
---keeps its keys while the provider fails, also through a deploy. With such a set, `verify` must be called in a task.
---It follows no redirect. A key that changes without a new `kid` is noticed only after `max_age`.
---@param url string  the provider's `jwks_uri`
---@param options? lunode.jwt.key_set_options
---@return lunode.jwt.key_set
function M.key_set(url, options)
  local parsed = require("lunode.http.client").parse_url(url, "jwt.key_set")
  local checked = require("lunode.net.options").check(options, KEY_SET_OPTIONS, "jwt.key_set")
  if not (url:find "^[hH][tT][tT][pP][sS]:" or is_local(parsed.address) or checked.allow_http) then
    retired.check("jwt.key_set over plain HTTP", 2)
  end
  checked.allow_secrets = checked.allow_secrets or retired.has_old_defaults()
  local set = require("lunode.jwt.key_set").new(url, checked, import)
  fetched_sets[set] = true
  return set
end

-- ---------------------------------------------------------------- signing

local function check_option(what, options, name, kind)
  local value = options[name]
  if value ~= nil and (type(value) ~= kind or value ~= value) then
    error(("%s: option '%s' must be a %s, got %s"):format(what, name, kind, suggest.non_number(value)), 3)
  end
end

local function has_numeric_times(claims)
  return (claims.exp == nil or type(claims.exp) == "number") and (claims.nbf == nil or type(claims.nbf) == "number")
end

---@param signer lunode.jwt.signer
---@param text string
---@return string
local function signature_of(signer, text)
  if signer.secret then
    return crypto.hmac(signer.secret, text)
  end
  local signature = crypto.sign(signer.key, text)
  return signer.algorithm == "ES256" and openssl.p256_from_der(signature) or signature
end

---The options of `jwt.sign`.
---@class lunode.jwt.sign_options
---@field kid? string  the key's id in the token's header (default: that of a JWK)

---Creates a token. It adds no claim, so set `exp` yourself.
---@param claims table
---@param key lunode.jwt.key  a secret or a private key
---@param options? lunode.jwt.sign_options
---@return string? token
---@return string? err, lunode.code? code  "EINVAL": the key is unusable
function M.sign(claims, key, options)
  options = options or {}
  suggest.check("jwt.sign", options, { "kid" }, 2)
  check_option("jwt.sign", options, "kid", "string")
  if type(claims) ~= "table" then
    error(("jwt.sign: the claims must be a table, got %s"):format(type(claims)), 2)
  elseif not has_numeric_times(claims) then
    error("jwt.sign: the claims exp and nbf must be numbers of seconds since the Unix epoch", 2)
  end
  local signer, err = signer_of(key, "sign")
  if not signer then
    return nil, err, "EINVAL"
  elseif signer.key and not openssl.describe(signer.key).is_private then
    return nil, "signing needs a private key, got a public one", "EINVAL"
  end
  local header = { alg = signer.algorithm, typ = "JWT", kid = options.kid or keys.members(key).kid }
  local payload = json.object(collections.merge({}, claims))
  local text = crypto.base64url(json.encode(header)) .. "." .. crypto.base64url(json.encode(payload))
  return text .. "." .. crypto.base64url(signature_of(signer, text))
end

-- ---------------------------------------------------------------- verifying

---@class lunode.jwt.parts
---@field header table
---@field payload string  not decoded
---@field claims table?  the payload, once it has been decoded
---@field text string  the part that is signed
---@field signature string

local function object_of(encoded)
  local text = crypto.from_base64url(encoded)
  return text and keys.decode(text)
end

---@return lunode.jwt.parts? parts, string? err
local function split(token)
  if type(token) ~= "string" then
    return nil, "there is no token"
  end
  local head, payload, tail = token:match "^([^.]*)%.([^.]*)%.([^.]*)$"
  if not head then
    return nil, "the token does not have three parts"
  elseif #head > MAX_HEADER then
    return nil, ("the token's header is longer than %d bytes"):format(MAX_HEADER)
  end
  local header, signature = object_of(head), crypto.from_base64url(tail)
  if not header then
    return nil, "the token's header is not a JSON object in base64url"
  elseif not signature then
    return nil, "the token's signature is not base64url"
  elseif header.crit ~= nil then
    return nil, "the token needs an extension that is not supported (crit)"
  end
  return { header = header, payload = payload, text = head .. "." .. payload, signature = signature }
end

---@param signer lunode.jwt.signer
---@param parts lunode.jwt.parts
---@return string? fault
local function fault_of_signature(signer, parts)
  local is_valid
  if not uses(signer, parts.header.alg) then
    return ("the token's algorithm is not %s, which the key requires"):format(signer.algorithm)
  elseif signer.secret then
    is_valid = crypto.equal(parts.signature, crypto.hmac(signer.secret, parts.text))
  elseif signer.algorithm == "ES256" then
    is_valid = crypto.verify(signer.key, parts.text, openssl.p256_to_der(parts.signature))
  else
    is_valid = crypto.verify(signer.key, parts.text, parts.signature)
  end
  return not is_valid and "the token's signature is invalid" or nil
end

-- Finds the mistakes in a set that no provider makes, so that a key which the script has added is never skipped.
---@param list any[]
---@return string? fault
local function fault_of_set(list)
  for _, source in ipairs(list) do
    if type(source) == "string" or is_set(source) or fetched_sets[source] then
      local signer, err = from_source(source)
      if not signer then
        return err
      end
    end
  end
  return list[1] == nil and "the key set is empty" or nil
end

local NO_KEY = "the key set has no key for the token (kid)"

-- A published set may have keys for other purposes, so an unusable one counts only if no other is tried (RFC 7517,
-- section 5).
---@param list any[]
---@param parts lunode.jwt.parts
---@param kid any  only the keys with this id, or with none, are tried
---@return string? fault, lunode.code? code
local function fault_of_keys(list, parts, kid)
  local rejection, unusable
  for _, source in ipairs(list) do
    if keys.matches(source, kid) then
      local signer, err = signer_of(source, "verify")
      local fault = signer and fault_of_signature(signer, parts)
      if not signer then
        unusable = unusable or err
      elseif not fault then
        return nil
      elseif not rejection or uses(signer, parts.header.alg) then
        rejection = fault
      end
    end
  end
  if unusable and not rejection then
    return unusable, "EINVAL"
  end
  return rejection or NO_KEY, "EAUTH"
end

local function has_audience(aud, audience)
  return aud == audience or type(aud) == "table" and collections.index_of(aud, audience) ~= nil
end

---@param options lunode.jwt.verify_options
---@return boolean
local function requires_exp(options)
  if options.require_exp == nil then
    return not retired.has_old_defaults()
  end
  return options.require_exp
end

---@param parts lunode.jwt.parts
---@param options lunode.jwt.verify_options
---@param age? number  seconds: the token counts as expired only if it was so that long ago
---@return string? fault
local function fault_of_claims(parts, options, age)
  parts.claims = parts.claims or object_of(parts.payload)
  local claims, now, leeway = parts.claims, options.now or loop.time(), options.leeway or 0
  if not claims then
    return "the token's claims are not a JSON object in base64url"
  elseif not has_numeric_times(claims) then
    return "the token's exp or nbf is not a number"
  elseif not claims.exp and requires_exp(options) then
    return "the token has no expiry (exp); sign it with one, or verify it with require_exp = false"
  elseif claims.exp and now - leeway - (age or 0) >= claims.exp then
    return "the token has expired (exp)"
  elseif claims.nbf and now + leeway < claims.nbf then
    return "the token is not valid yet (nbf)"
  elseif options.issuer and claims.iss ~= options.issuer then
    return "the token is not from the expected issuer (iss)"
  elseif options.audience and not has_audience(claims.aud, options.audience) then
    return "the token is not for the expected audience (aud)"
  elseif not options.audience and claims.aud ~= nil then
    return "the token names an audience (aud), but the option audience is not set"
  end
end

-- Why no key could verify a token's signature.
---@param parts lunode.jwt.parts
---@return string? fault
local function fault_of_algorithm(parts)
  local algorithm = parts.header.alg
  if not MIN_SIGNATURE_BYTES[algorithm] then
    local name = type(algorithm) == "string" and algorithm:match "^[EHPR]S%d%d%d$" or "(alg)" -- no free text
    return ("the token's algorithm %s is not supported; use RS256, ES256, EdDSA or HS256"):format(name)
  elseif #parts.signature < MIN_SIGNATURE_BYTES[algorithm] then
    return "the token's signature is invalid"
  end
end

-- Only a token that a new key could make valid is a reason to fetch. A program may take "expired" as proof of a valid
-- signature, and renew the token. So the signature still comes first, and a token that has expired since the last
-- fetch is a reason too: its key may be newer than the set.
---@param set table  a lunode.jwt.key_set
---@param parts lunode.jwt.parts
---@param options lunode.jwt.verify_options
---@return string? fault, lunode.code? code  never "EINVAL": any client can name a key that is unusable
local function fault_of_fetched(set, parts, options)
  local key_sets, kid = require "lunode.jwt.key_set", parts.header.kid
  local unverifiable = fault_of_algorithm(parts)
  if unverifiable then
    local fault = fault_of_keys(key_sets.known_keys(set), parts, kid)
    return fault ~= NO_KEY and fault or unverifiable, "EAUTH"
  end
  local is_hopeless = fault_of_claims(parts, options, key_sets.age(set)) ~= nil
  local list, err, code = key_sets.keys_for(set, kid, is_hopeless)
  if not list then
    return err, code
  end
  return fault_of_keys(list, parts, kid), "EAUTH"
end

---The options of `jwt.verify`.
---@class lunode.jwt.verify_options
---@field audience? string  `aud` must be or contain it (default: a token with `aud` is rejected)
---@field issuer? string  `iss` must equal it (default: any issuer)
---@field leeway? number  seconds by which the issuer's clock may differ, for `exp` and `nbf` (default 0)
---@field require_exp? boolean  false accepts a token without `exp`, which never expires (default true)
---@field now? number  seconds since the Unix epoch (default: `loop.time()`)

---Checks a token's signature, and then its `exp`, `nbf`, `aud` and `iss`. A token without `exp` is rejected. In a key
---set, the token's `kid` selects the key; keys without a `kid` are always tried. `iat` and the header's `typ` are not
---checked.
---@param token string?  nil is rejected, so a missing header needs no check of its own
---@param key lunode.jwt.key
---@param options? lunode.jwt.verify_options
---@return table? claims
---@return string? err, lunode.code? code  "EAUTH": the token is rejected; "EINVAL": the key is unusable; "EAGAIN":
---  the key set could not be fetched. The message quotes no text from the token, except a standard algorithm
function M.verify(token, key, options)
  options = options or {}
  suggest.check("jwt.verify", options, { "audience", "issuer", "leeway", "now", "require_exp" }, 2)
  check_option("jwt.verify", options, "audience", "string")
  check_option("jwt.verify", options, "issuer", "string")
  check_option("jwt.verify", options, "leeway", "number")
  check_option("jwt.verify", options, "now", "number")
  check_option("jwt.verify", options, "require_exp", "boolean")
  if not options.now then
    determinism.varies("jwt.verify", "the option now = entry.time / 1000")
  end
  if key == nil then
    return nil, "there is no key", "EINVAL"
  elseif fetched_sets[key] then -- also if it has keys, so that the mistake does not wait for a rotation
    scheduler.runner "jwt.verify with a key set that fetches itself"
  end
  local mistake = is_set(key) and fault_of_set(key.keys)
  if mistake then
    return nil, mistake, "EINVAL"
  end
  local parts, err = split(token)
  if not parts then
    return nil, err, "EAUTH"
  end
  local fault, code
  if fetched_sets[key] then
    fault, code = fault_of_fetched(key --[[@as table]], parts, options)
  elseif is_set(key) then
    fault, code = fault_of_keys(key.keys, parts, parts.header.kid)
  else
    fault, code = fault_of_keys({ key }, parts, nil)
  end
  if fault then
    return nil, fault, code
  end
  fault = fault_of_claims(parts, options)
  if fault then
    return nil, fault, "EAUTH"
  end
  return parts.claims
end

return M
