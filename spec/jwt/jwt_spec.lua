-- lunode.jwt beside python3-jwt, on generated and damaged tokens; and its choice of keys.

local collections = require "lunode.util.collections"
local crypto = require "lunode.crypto"
local json = require "lunode.json"
local jwt = require "lunode.jwt"
local keys = require "spec.crypto.keys"
local misuse = require "spec.support.misuse"
local prng = require "spec.support.prng"
local python = require "spec.support.python"

local COUNT = os.getenv "LUNODE_FULL" == "1" and 2000 or 100
local SECRET = ("s"):rep(32)
local CLAIMS = { exp = 1 << 40 }

local SOURCE = [[
import functools, jwt
@functools.cache
def prepare(algorithm, key):
    return jwt.algorithms.get_default_algorithms()[algorithm].prepare_key(key)
def answer(algorithm, key, given, options):
    if not isinstance(given, str):
        return jwt.encode(given, prepare(algorithm, key), algorithm)
    require_exp = options.pop("require_exp", True)
    try:
        return jwt.decode(given, prepare(algorithm, key), [algorithm], **options,
                          options={"require": ["exp"] if require_exp else []})
    except jwt.InvalidTokenError:
        return False
]]

local function key_of(algorithm)
  local jwk = { kty = "oct", k = crypto.base64url(SECRET) }
  return algorithm == "HS256" and { private = SECRET, public = SECRET, private_jwk = jwk, public_jwk = jwk }
    or keys.of(algorithm)
end

local function generate(chance)
  local function maybe(list)
    return chance:odds(0.5) and chance:pick(list) or nil
  end
  local now = os.time()
  local claims = {
    sub = "ü" .. chance:int(0, 1 << 40), exp = maybe { now - 2000, now + 2000, now + 2000.5, now + 9000, "soon" },
    nbf = maybe { now - 9000, now - 2000, now + 2000 }, aud = maybe { "a", "ab", { "b", "a" } },
    iss = maybe { "i", "j" },
  }
  local options = json.object { audience = maybe { "a" }, issuer = maybe { "i" }, leeway = maybe { 5000 } }
  if chance:odds(0.7) then
    options.require_exp = false
  end
  return claims, options
end

local function with(base, fields)
  return collections.merge(collections.merge({}, base), fields)
end

local function refusal(...)
  local claims, err, code = jwt.verify(...)
  assert.is_nil(claims)
  return code .. " " .. err
end

describe("a token", function()
  for _, algorithm in ipairs { "HS256", "RS256", "ES256", "EdDSA" } do
    it("of " .. algorithm .. " is accepted exactly if Python accepts it, whoever has signed it", function()
      local chance, key, requests, cases = prng.new(1), key_of(algorithm), {}, {}
      for i = 1, COUNT do
        requests[i] = { algorithm, key.private, generate(chance) }
      end
      local signer = crypto.key(key.private) or SECRET
      for i, theirs in ipairs(python.answers(SOURCE, requests)) do
        local claims, options = requests[i][3], requests[i][4]
        local ours = claims.exp == "soon" and theirs
          or assert(jwt.sign(claims, i % 2 == 0 and signer or key.private_jwk))
        for _, token in ipairs { theirs, ours, python.damage(chance, ours) } do
          cases[#cases + 1] = { algorithm, key.public, token, options }
        end
      end
      local accepted, verifiers = 0, { crypto.key(key.public) or SECRET, key.public_jwk }
      for i, expected in ipairs(python.answers(SOURCE, cases)) do
        local token = cases[i][3]
        local claims, err, code = jwt.verify(token, verifiers[i % 2 + 1], cases[i][4])
        local signature = token:match "[^.]*$"
        if crypto.from_base64url(signature) then -- Python ignores stray characters and bits in it
          assert.same(expected or "EAUTH", claims or code, ("%s: %s"):format(token, err))
        end
        assert.is_true(i % 3 ~= 0 or not claims)
        accepted = accepted + (claims and 1 or 0)
      end
      assert.is_true(accepted > COUNT / 10)
    end)
  end

  it("cannot choose its algorithm", function()
    local rsa = keys.of "RS256"
    for _, key in ipairs { crypto.key(rsa.public), rsa.public_jwk, { keys = { rsa.public_jwk } } } do
      for _, algorithm in ipairs { "HS256", "none", json.null } do
        local text = crypto.base64url(json.encode { alg = algorithm }) .. "." .. crypto.base64url "{}"
        for _, signature in ipairs { "", crypto.base64url(crypto.hmac(rsa.public, text)) } do
          assert.equal("EAUTH the token's algorithm is not RS256, which the key requires",
            refusal(text .. "." .. signature, key))
        end
      end
    end
  end)

  it("is valid from nbf until just before exp", function()
    local token = jwt.sign({ nbf = 10, exp = 20 }, SECRET)
    assert.equal("EAUTH the token is not valid yet (nbf)", refusal(token, SECRET, { now = 9.9 }))
    assert.equal(20, jwt.verify(token, SECRET, { now = 10 }).exp)
    assert.equal("EAUTH the token has expired (exp)", refusal(token, SECRET, { now = 20 }))
  end)

  it("needs an expiry, unless the caller allows it to have none", function()
    local token = jwt.sign({ expires = 20 }, SECRET)
    assert.matches("^EAUTH the token has no expiry.*require_exp = false", refusal(token, SECRET))
    assert.same({ expires = 20 }, jwt.verify(token, SECRET, { require_exp = false }))
    assert.error_matches(function() jwt.verify(token, SECRET, { require_exp = "no" }) end, "require_exp")
  end)

  it("is refused with the cause", function()
    local function signed(header, payload)
      local text = crypto.base64url(header) .. "." .. crypto.base64url(payload)
      return text .. "." .. crypto.base64url(crypto.hmac(SECRET, text))
    end
    assert.equal("EAUTH there is no token", refusal(nil, SECRET))
    assert.matches("three parts", refusal("a.b", SECRET))
    assert.matches("header is longer", refusal(("A"):rep(70000) .. "..", SECRET))
    assert.matches("header is not a JSON object", refusal(signed("[]", "{}"), SECRET))
    assert.matches("claims are not a JSON object", refusal(signed('{"alg":"HS256"}', "[]"), SECRET))
    assert.matches("crit", refusal(signed('{"alg":"HS256","crit":["b64"]}', "{}"), SECRET))
    assert.matches("not a number", refusal(signed('{"alg":"HS256"}', '{"exp":null}'), SECRET))
    misuse("exp and nbf must be numbers", function() jwt.sign({ exp = "soon" }, SECRET) end)
    misuse("exp and nbf must be numbers", function() jwt.sign({ nbf = false }, SECRET) end)
    misuse("the claims must be a table", function() jwt.sign("{}", SECRET) end)
    misuse("did you mean audience?", function() jwt.verify("", SECRET, { audiense = "a" }) end)
    misuse("option 'leeway' must be a number", function() jwt.verify("", SECRET, { leeway = 0 / 0 }) end)
  end)
end)

describe("a key for tokens", function()
  it("is selected from a set by its id, past the keys for other purposes", function()
    local rsa, ec = keys.of "RS256", keys.of "ES256"
    local set = { keys = {
      { kty = "other", kid = "x" }, with(rsa.public_jwk, { kid = "e", use = "enc" }),
      with(rsa.public_jwk, { kid = "r", alg = "RS256" }), with(ec.public_jwk, { kid = "c" }),
    } }
    assert.same(CLAIMS, jwt.verify(jwt.sign(CLAIMS, rsa.private_jwk, { kid = "r" }), set))
    assert.same(CLAIMS, jwt.verify(jwt.sign(CLAIMS, ec.private_jwk), set))
    assert.matches("not RS256", refusal(jwt.sign(CLAIMS, with(ec.private_jwk, { kid = "r" })), set))
    assert.matches("^EINVAL .*not for signatures", refusal(jwt.sign(CLAIMS, rsa.private_jwk, { kid = "e" }), set))
    assert.matches("^EAUTH .*no key for the token", refusal(jwt.sign(CLAIMS, rsa.private_jwk, { kid = "new" }), set))
    assert.same(CLAIMS, jwt.verify(jwt.sign(CLAIMS, SECRET, { kid = "a" }), { keys = { SECRET .. "2", SECRET } }))
  end)

  it("is checked once if it is a secret, also in turn with others, but not kept without limit", function()
    local key_text = require "lunode.crypto.key_text"
    local find, checks = key_text.find, 0
    finally(function() key_text.find = find end)
    function key_text.find()
      checks = checks + 1
    end
    local set = { keys = { crypto.token(), crypto.token(), crypto.token() } }
    for _ = 1, 10 do
      assert(jwt.verify(jwt.sign(CLAIMS, set.keys[3]), set))
    end
    assert.equal(3, checks)
    for _, secret in ipairs { ("!"):rep(2 << 20), crypto.token(), set.keys[1], set.keys[1] } do
      assert(jwt.sign(CLAIMS, secret))
    end
    assert.equal(6, checks)
  end)

  it("is not skipped in a set if only the script can have put it there", function()
    local token, inner = jwt.sign(CLAIMS, SECRET), { keys = { keys.of("RS256").public_jwk } }
    assert.equal("EINVAL the key set is empty", refusal(token, { keys = {} }))
    assert.matches("^EINVAL .*got a key set", refusal(token, { keys = { SECRET, inner } }))
    assert.matches("^EINVAL .*not a secret", refusal(token, { keys = { SECRET, json.encode(inner) } }))
    assert.matches("^EINVAL .*at least 32 bytes", refusal(token, { keys = { SECRET, "short" } }))
  end)

  it("keeps the id and the restrictions of its JWK, and takes null for a missing member", function()
    local rsa = keys.of "RS256"
    local token = jwt.sign(CLAIMS, crypto.key(with(rsa.private_jwk, { kid = "r" })))
    for cause, fields in pairs {
      ["is for PS256"] = { alg = "PS256" }, ["not for signatures"] = { use = "enc" }, key_ops = { key_ops = {} },
      ["no key for the token"] = { kid = "other" },
    } do
      assert.matches(cause, refusal(token, { keys = { crypto.key(with(rsa.public_jwk, fields)) } }))
    end
    local nulls = with(rsa.public_jwk, { d = json.null, alg = json.null, use = json.null, kid = json.null })
    assert.same(CLAIMS, jwt.verify(token, { keys = { nulls } }))
    assert.same(CLAIMS, jwt.verify(token, assert(crypto.key(json.encode(nulls)))))
  end)

  -- Otherwise a server would pass a response's body, and a known error page in its place would become the secret.
  it("is never read from text, so that text is always meant as a secret", function()
    local rsa = keys.of "RS256"
    local token = jwt.sign(CLAIMS, rsa.private_jwk)
    for _, text in ipairs { rsa.public, json.encode(rsa.public_jwk), json.encode { keys = { rsa.public_jwk } } } do
      assert.matches("^EINVAL .*not a secret", refusal(token, text))
      assert.matches("^EINVAL .*not a secret", refusal(token, { keys = { text } }))
    end
    assert.matches("not a secret", (select(2, jwt.sign(CLAIMS, rsa.private))))
  end)

  it("is refused with the cause", function()
    local rsa, token = keys.of "RS256", jwt.sign(CLAIMS, SECRET)
    for _, case in ipairs {
      { "at least 32 bytes, got 0", "" }, { "got nil" }, { "curve P-256", keys.of("ES384").private_jwk },
      { "at least 2048 bits", crypto.key(keys.openssl("genrsa", "1024")) }, { "not a secret", rsa.public:sub(1, 99) },
      { "is for PS256", with(rsa.public_jwk, { alg = "PS256", key_ops = false }) },
      { "key_ops", with(rsa.private_jwk, { key_ops = {} }) },
      { "not a secret", json.encode(rsa.public_jwk):sub(2) },
    } do
      assert.matches("^EINVAL", refusal(token, case[2]))
      assert.matches(case[1], select(2, jwt.sign(CLAIMS, case[2])), 1, true)
    end
    assert.matches("needs a private key", (select(2, jwt.sign(CLAIMS, crypto.key(rsa.public)))))
  end)
end)
