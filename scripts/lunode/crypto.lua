-- Cryptography for applications, from libsodium and OpenSSL: password hashes, random tokens, UUIDs, digests, HMAC and
-- signatures. It does not encrypt. Guide: docs/guide/crypto.md.

local base64 = require "lunode.base64"
local determinism = require "lunode.util.determinism"
local ignored = require "lunode.errors.ignored"
local loop = require "lunode.loop"
local mac = require "lunode.mac"
local openssl = require "lunode.openssl"
local password_io = require "lunode.password_io"
local scheduler = require "lunode.task.scheduler"
local task = require "lunode.task"

local M = {}

local MAX_RANDOM, MAX_PASSWORD, MAX_HASH = 1024, 4096, 127 -- bytes
local MAX_QUEUED = 64 -- about six seconds of work
local MAX_KIB, MAX_PASSES = 256 << 10, 16 -- the cost that a stored hash may ask for
local DIGESTS = { md5 = "MD5", sha1 = "SHA1", sha256 = "SHA256", sha512 = "SHA512" } -- with OpenSSL's names
local DIGEST_NAMES = '"md5", "sha1", "sha256" or "sha512"'

local queued = 0
local last_ticks = 0 -- of the latest UUID of version 7

-- The message never shows the value, which may be a secret.
local function check(value, what, name, size)
  if type(value) ~= "string" then
    error(("crypto.%s: the %s must be a string, got %s"):format(what, name, type(value)), 3)
  elseif size and #value ~= size then
    error(("crypto.%s: the %s must have %d bytes, got %d"):format(what, name, size, #value), 3)
  end
  return value
end

local function digest_of(name)
  if type(name) ~= "string" or #name >= 8 then
    return nil
  end
  return DIGESTS[name] or DIGESTS[name:lower():gsub("^sha%-", "sha")]
end

local function check_digest(name, what)
  local digest = digest_of(name)
  if not digest then -- a longer string may be data or a key, in the wrong position
    local given = type(name) == "string" and #name <= 10 and ("%q"):format(name) or "a " .. type(name)
    error(("crypto.%s: the digest must be %s, got %s"):format(what, DIGEST_NAMES, given), 3)
  end
  return digest
end

---Encodes bytes as lowercase hexadecimal digits.
---@param bytes string
---@return string
function M.hex(bytes)
  return mac.hex(check(bytes, "hex", "input"))
end

---Decodes hexadecimal digits of either case.
---@param digits string
---@return string? bytes  nil if the input has another character or an odd length
function M.from_hex(digits)
  return mac.from_hex(check(digits, "from_hex", "input"))
end

---Encodes bytes as base64url without padding (RFC 4648, section 5).
---@param bytes string
---@return string
function M.base64url(bytes)
  return base64.encode_url(check(bytes, "base64url", "input"))
end

---Decodes base64url without padding. It accepts only what `base64url` returns, so each token has one spelling.
---@param text string
---@return string? bytes  nil for any other input
function M.from_base64url(text)
  local bytes = base64.decode(check(text, "from_base64url", "input"))
  return mac.equal(M.base64url(bytes), text) and bytes or nil
end

local function random(count, what)
  if math.type(count) ~= "integer" or count < 1 or count > MAX_RANDOM then
    error(("crypto.%s: the size must be an integer from 1 to %d, got %s"):format(what, MAX_RANDOM, tostring(count)), 3)
  end
  local words = {}
  for i = 1, (count + 7) // 8 do
    words[i] = ("<i8"):pack(loop.random(math.mininteger, math.maxinteger))
  end
  return table.concat(words):sub(1, count)
end

---Returns bytes from the kernel's secure random number generator.
---@param count integer  1 … 1024
---@return string
function M.random_bytes(count)
  return (random(count, "random_bytes"))
end

---Returns an unguessable token as base64url, for a session or an API key.
---@param bytes? integer  the number of random bytes, 1 … 1024 (default 32, which gives 43 characters)
---@return string
function M.token(bytes)
  return M.base64url(random(bytes or 32, "token"))
end

---Returns a UUID (RFC 9562) in lower case. Version 4 is random. Version 7 starts with the time, and those of one
---process sort in the order of the calls.
---@param version? 4|7  (default 4)
---@return string uuid  36 characters
function M.uuid(version)
  version = version or 4
  if version ~= 4 and version ~= 7 then
    error(("crypto.uuid: the version must be 4 or 7, got %s"):format(version), 2)
  end
  determinism.varies("crypto.uuid", "entry.seed, or a value that the proposer puts into the entry")
  local high, low = (">i8i8"):unpack(random(16, "uuid"))
  if version == 7 then -- a tick is 1/4096 ms: section 6.2, method 3
    last_ticks = math.max(math.floor(loop.time() * 1000 * 4096), last_ticks + 1)
    high = last_ticks >> 12 << 16 | last_ticks & 0xfff
  end
  return ("%08x-%04x-%x%03x-%04x-%012x"):format(high >> 32, high >> 16 & 0xffff, version, high & 0xfff,
    0x8000 | low >> 50, low & 0xffffffffffff)
end

---The name of a digest, in either case and with or without a hyphen. MD5 and SHA-1 are only for protocols that require
---them, because collisions can be constructed.
---@alias lunode.crypto.digest_name "md5"|"sha1"|"sha256"|"sha512"

---Computes a digest. `hex` makes it printable.
---@param name lunode.crypto.digest_name
---@param bytes string
---@return string digest  16, 20, 32 or 64 bytes
function M.digest(name, bytes, excess, excess2)
  if excess or excess2 then
    ignored.argument("crypto.digest", "concatenate the strings", excess or excess2)
  end
  return openssl.hasher(check_digest(name, "digest")):update(check(bytes, "digest", "input")):finish()
end

---Starts a digest, or with a key an HMAC, of input that arrives in chunks.
---@param name lunode.crypto.digest_name
---@param ... string  the key, of any length. An explicit nil is an error, so a missing secret cannot disable a check
---@return lunode.crypto.hasher
function M.hasher(name, ...)
  local key = select("#", ...) > 0 and check((...), "hasher", "key") or nil
  return openssl.hasher(check_digest(name, "hasher"), key)
end

---Computes SHA-256. Use it to store tokens, and `hash_password` for passwords.
---@param message string
---@return string digest  32 bytes
function M.sha256(message, excess, excess2)
  if excess or excess2 then
    ignored.argument("crypto.sha256", "concatenate the strings", excess or excess2)
  end
  return openssl.hasher "SHA256":update(check(message, "sha256", "message")):finish()
end

---Computes an HMAC (RFC 2104).
---@param key string  of any length
---@param message string
---@param name? lunode.crypto.digest_name  (default "sha256")
---@return string mac  as long as the digest
function M.hmac(key, message, name, excess)
  check(key, "hmac", "key")
  check(message, "hmac", "message")
  -- Any other value here is an extra argument, such as the count of a `gsub`.
  local word = type(name) == "string" and #name <= 10 and name:lower() or ""
  local is_name = word:find "^sha%-?%d" or word:find "^md%d"
  local extra = not is_name and name or excess
  if type(name) == "string" and digest_of(key) and not digest_of(name) then -- a MAC of the key, without the message
    error("crypto.hmac: the digest's name comes last, as in hmac(key, message, name)", 2)
  elseif extra then
    ignored.argument("crypto.hmac", ("name a digest (%s), concatenate the strings"):format(DIGEST_NAMES), extra)
  end
  if is_name and not word:find "^sha2?[-_]?256" then -- they may also name the default, in any spelling
    return openssl.hasher(check_digest(name, "hmac"), key):update(message):finish()
  end
  return mac.of(key, message)
end

---Compares two strings in constant time. The timing may reveal their lengths.
---@param a string?  nil equals nothing, so a missing header needs no check of its own
---@param b string?
---@return boolean
function M.equal(a, b)
  return a ~= nil and b ~= nil and mac.equal(check(a, "equal", "first value"), check(b, "equal", "second value"))
end

---Creates an Ed25519 key pair (RFC 8032).
---@param private_key? string  32 bytes; returns the public key of an existing private key (default: a new random one)
---@return string public_key  32 bytes
---@return string private_key  32 bytes
function M.keypair(private_key)
  private_key = check(private_key or M.random_bytes(32), "keypair", "private key", 32)
  return (mac.sign(private_key, "")), private_key
end

---Reads an RSA, ECDSA or Ed25519 key, for `sign`, `verify` and lunode.jwt. It does not check a certificate's dates or
---issuer. The time grows with the length of the text, so limit that for keys from clients.
---@param source string|table  a private key, a public key or a certificate, as PEM or DER; or a JWK, as a table or as
---  JSON. The string may be quoted, escaped, indented, on one line, or in base64
---@return lunode.crypto.key? key
---@return string? err, lunode.code? code  "EINVAL"
function M.key(source)
  local key, err = require("lunode.crypto.keys").read(source)
  if not key then
    return nil, err, "EINVAL"
  end
  return key
end

local function refuse_unread(key, what)
  if type(key) == "table" or type(key) == "string" and key:find("-----BEGIN ", 1, true) then
    error(("crypto.%s: read a PEM key or a JWK with crypto.key first"):format(what), 3)
  end
end

---Signs a message: with Ed25519, with RSA and the padding of PKCS #1 v1.5, or with ECDSA.
---@param private_key string|lunode.crypto.key  the 32 bytes from `keypair`, or a result of `key`
---@param message string
---@param name? lunode.crypto.digest_name  only for RSA and ECDSA (default "sha256")
---@return string signature  64 bytes for Ed25519; DER for ECDSA
function M.sign(private_key, message, name, excess)
  local about = openssl.describe(private_key)
  local has_digest = about and about.type ~= "ED25519"
  local extra = not has_digest and name or excess
  if extra then
    ignored.argument("crypto.sign", "concatenate the strings", extra)
  end
  check(message, "sign", "message")
  if not about then
    refuse_unread(private_key, "sign")
    return (select(2, mac.sign(check(private_key, "sign", "private key", 32), message)))
  elseif not about.is_private then
    error("crypto.sign: signing needs a private key, got a public one", 2)
  elseif about.type == "EC" then
    determinism.never_repeats("an ECDSA signature", "an Ed25519 or RSA key, or a signature that was made beforehand")
  end
  return openssl.sign(private_key, has_digest and check_digest(name or "sha256", "sign") or nil, message)
end

---Checks a signature of the kind that `sign` makes with such a key.
---@param public_key string|lunode.crypto.key  the 32 bytes from `keypair`, or a result of `key`
---@param message string
---@param signature string?  a missing or malformed one is invalid
---@param name? lunode.crypto.digest_name  only for RSA and ECDSA (default "sha256")
---@return boolean
function M.verify(public_key, message, signature, name)
  local about = openssl.describe(public_key)
  check(message, "verify", "message")
  signature = check(signature or "", "verify", "signature")
  if not about then
    refuse_unread(public_key, "verify")
    return mac.verify(check(public_key, "verify", "public key", 32), message, signature)
  elseif about.type == "ED25519" then -- OpenSSL accepts a key of small order, such as zeros, for which anyone can sign
    return mac.verify(openssl.ed25519_public(public_key), message, signature)
  end
  return openssl.verify(public_key, check_digest(name or "sha256", "verify"), message, signature)
end

local function run(password, hash)
  if #password > MAX_PASSWORD then
    return nil, ("a password can have at most %d bytes"):format(MAX_PASSWORD), "EMSGSIZE"
  elseif queued >= MAX_QUEUED then
    return nil, ("%d passwords are waiting to be hashed; try again later"):format(MAX_QUEUED), "EAGAIN"
  end
  local done = task.completion()
  password_io.run(password, hash, function(result)
    queued = queued - 1
    done:resolve(result)
  end)
  queued = queued + 1
  local result = done:wait()
  if result == nil then
    return nil, "there is not enough memory to hash a password", "ENOMEM"
  end
  return result
end

---Hashes a password with Argon2id and a random salt, on a thread: 64 MiB and two passes, about 0.1 s. Call it in a
---task; a service operation cannot wait for it.
---@param password string  at most 4096 bytes
---@return string? hash  in the PHC string format, with its salt and cost
---@return string? err, lunode.code? code  "EMSGSIZE": too long; "EAGAIN": 64 passwords are queued; "ENOMEM"
function M.hash_password(password)
  scheduler.runner "crypto.hash_password"
  return run(check(password, "hash_password", "password"), nil)
end

---Checks a password against an Argon2id or Argon2i hash, on a thread. Call it in a task.
---@param hash string  from `hash_password` or another implementation; it may ask for at most 256 MiB and 16 passes
---@param password string
---@return boolean? matches
---@return string? err, lunode.code? code  "EINVAL": not such a hash; otherwise as for `hash_password`
function M.verify_password(hash, password)
  scheduler.runner "crypto.verify_password"
  local kib, passes = (#check(hash, "verify_password", "hash") <= MAX_HASH and hash or "")
    :match "^%$argon2id?%$v=19%$m=(%d+),t=(%d+),p=%d%d?%$[%w+/]+%$[%w+/]+$"
  check(password, "verify_password", "password")
  if not kib or tonumber(kib) > MAX_KIB or tonumber(passes) > MAX_PASSES then
    return nil, ("expected an Argon2 hash of at most %d bytes, %d MiB and %d passes"):format(MAX_HASH, MAX_KIB >> 10,
      MAX_PASSES), "EINVAL"
  end
  return run(password, hash)
end

return M
