-- Digests, signatures and UUIDs beside the openssl command and Python's library, on generated and damaged input.

local collections = require "lunode.util.collections"
local crypto = require "lunode.crypto"
local json = require "lunode.json"
local keys = require "spec.crypto.keys"
local loop = require "lunode.loop"
local misuse = require "spec.support.misuse"
local prng = require "spec.support.prng"
local process = require "lunode.test.process"
local python = require "spec.support.python"
local tmp = require "lunode.test.tmp"

local COUNT = os.getenv "LUNODE_FULL" == "1" and 5000 or 200
local DIGESTS = { "md5", "sha1", "sha256", "sha512" }

local function file(bytes)
  return tmp.write(tmp.dir() .. "/file", bytes)
end

describe("a digest or an HMAC", function()
  it("equals Python's, at once and in chunks", function()
    local chance, cases = prng.new(1), {}
    for i = 1, COUNT do
      cases[i] = { DIGESTS[i % 4 + 1], python.hex(python.bytes(chance, 300)), python.hex(python.bytes(chance, 20000)) }
    end
    for i, expected in ipairs(python.answers([[
import hashlib, hmac
def answer(name, key, data):
    key, data = bytes.fromhex(key), bytes.fromhex(data)
    return [hashlib.new(name, data).hexdigest(), hmac.new(key, data, name).hexdigest()]
]], cases)) do
      local name, key, bytes = cases[i][1], crypto.from_hex(cases[i][2]), crypto.from_hex(cases[i][3])
      assert.same(expected, { crypto.hex(crypto.digest(name, bytes)), crypto.hex(crypto.hmac(key, bytes, name)) })
      local plain, keyed = crypto.hasher(name), crypto.hasher(name, key)
      for _, chunk in ipairs(python.chunks(chance, bytes)) do
        plain:update(chunk)
        keyed:update(chunk)
      end
      assert.same(expected, { crypto.hex(plain:finish()), crypto.hex(keyed:finish()) })
    end
  end)
end)

describe("a UUID", function()
  it("has the version and the variant that Python reads, and version 7 has the time and its order", function()
    local cases, before = {}, loop.time() * 1000
    for i = 1, 2 * COUNT do
      cases[i] = { crypto.uuid(i <= COUNT and 4 or 7) }
      assert.is_true(i <= COUNT + 1 or cases[i - 1][1] < cases[i][1])
    end
    local seen = {}
    for i, fields in ipairs(python.answers([[
import uuid
def answer(text):
    value = uuid.UUID(text)
    return [str(value), value.version, value.variant == uuid.RFC_4122, value.int >> 80]
]], cases)) do
      assert.same({ cases[i][1], i <= COUNT and 4 or 7, true }, { table.unpack(fields, 1, 3) })
      assert.is_true(i <= COUNT or fields[4] >= before - 1 and fields[4] <= loop.time() * 1000 + 2)
      assert.is_nil(seen[fields[1]:sub(-12)])
      seen[fields[1]:sub(-12)] = true
    end
  end)
end)

describe("a signature", function()
  for _, algorithm in ipairs { "RS256", "ES256", "ES384", "ES512" } do
    it("with a key for " .. algorithm .. " is valid exactly if openssl says so", function()
      local chance, key = prng.new(1), keys.of(algorithm)
      local private, public = file(key.private), file(key.public)
      local signers = { key.private, key.private_jwk, keys.openssl("pkey", "-traditional", "-in", private),
        json.encode(key.private_jwk) }
      local verifiers = { key.public, key.public_jwk, key.private,
        keys.openssl("req", "-x509", "-key", private, "-subj", "/CN=a") }
      for i, name in ipairs(DIGESTS) do
        local message, verifier = python.bytes(chance, 5000), assert(crypto.key(verifiers[i]))
        local theirs = keys.openssl("dgst", "-" .. name, "-sign", private, file(message))
        assert.is_true(crypto.verify(verifier, message, theirs, name))
        assert.is_false(crypto.verify(verifier, message .. "x", theirs, name))
        assert.equal(name == "sha256", crypto.verify(verifier, message, theirs))
        local ours = crypto.sign(assert(crypto.key(signers[i])), message, name)
        assert.equal(0, (process.run { "openssl", "dgst", "-" .. name, "-verify", public, "-signature", file(ours),
          file(message) }))
        for _ = 1, 20 do
          assert.is_false(crypto.verify(verifier, message, python.damage(chance, ours), name))
        end
      end
    end)
  end

  it("with an Ed25519 key equals that of its 32 bytes", function()
    local key = keys.of "EdDSA"
    local signature = crypto.sign(crypto.from_base64url(key.private_jwk.d), "a message")
    assert.equal(signature, crypto.sign(crypto.key(key.private), "a message"))
    assert.equal(signature, crypto.sign(crypto.key(key.private_jwk), "a message"))
    assert.is_true(crypto.verify(crypto.key(key.public_jwk), "a message", signature))
    assert.is_false(crypto.verify(crypto.key(key.public), "a message", nil))
  end)

  it("is invalid for an Ed25519 key of small order, for which anyone can compute one", function()
    local identity = "\1" .. ("\0"):rep(31)
    local key = assert(crypto.key { kty = "OKP", crv = "Ed25519", x = crypto.base64url(identity) })
    assert.is_false(crypto.verify(key, "a message", identity .. ("\0"):rep(32)))
  end)
end)

describe("a key", function()
  it("may be RSA without its factors, or in the form of PKCS #1", function()
    local rsa = keys.of "RS256"
    local key = assert(crypto.key { kty = "RSA", n = rsa.private_jwk.n, e = rsa.private_jwk.e, d = rsa.private_jwk.d })
    local public = assert(crypto.key(keys.openssl("rsa", "-RSAPublicKey_out", "-in", file(rsa.private))))
    assert.is_true(crypto.verify(public, "m", crypto.sign(key, "m")))
  end)

  it("is refused with the cause", function()
    local ec, ed = keys.of "ES256", keys.of "EdDSA"
    local function changed(jwk, fields)
      return collections.merge(collections.merge({}, jwk), fields)
    end
    for _, case in ipairs {
      { "must be PEM text or a JWK", "a secret" }, { "got nil" }, { "kty of a JWK", { kty = "oct", k = "AA" } },
      { "no valid key or certificate", ec.public:sub(1, 60) },
      { "is encrypted", keys.openssl("pkey", "-aes128", "-passout", "pass:word", "-in", file(ec.private)) },
      { "got X25519", keys.openssl("genpkey", "-algorithm", "X25519") },
      { "member e of the JWK is missing", { kty = "RSA", n = "AQAB" } },
      { "1024 to 16384 bits, got 17", { kty = "RSA", n = "AQAB", e = "AQAB" } },
      { "exponent", changed(keys.of("RS256").public_jwk, { e = "AQ" }) },
      { "not a valid key", changed(ec.public_jwk, { y = ec.public_jwk.x }) },
      { "must have 32 bytes, got 3", changed(ed.public_jwk, { x = "AQAB" }) },
      { "does not belong", changed(ec.private_jwk, { d = "AQAB" }) },
      { "does not belong", changed(ed.private_jwk, { d = ed.private_jwk.x }) },
    } do
      local key, err, code = crypto.key(case[2])
      assert.same({ nil, "EINVAL" }, { key, code })
      assert.matches(case[1], err, 1, true)
    end
    misuse("signing needs a private key", function() crypto.sign(crypto.key(ec.public), "m") end)
    misuse("with crypto.key first", function() crypto.verify(ec.public, "m", "s") end)
  end)

  it("that is damaged is refused, or rejects a wrong signature", function()
    local chance, refused = prng.new(1), 0
    for _, algorithm in ipairs { "RS256", "ES256", "EdDSA" } do
      local key = keys.of(algorithm)
      for i = 1, COUNT // 2 do
        local text = ({ key.public, json.encode(key.public_jwk), key.private, json.encode(key.private_jwk) })[i % 4 + 1]
        local damaged, _, code = crypto.key(python.damage(chance, text))
        assert.is_true(code == "EINVAL" or crypto.verify(damaged, "m", ("s"):rep(64)) == false)
        refused = refused + (damaged and 0 or 1)
      end
    end
    assert.is_true(refused > COUNT / 2)
  end)
end)
