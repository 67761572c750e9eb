-- jwt.key_set against a provider that is slow, fails and rotates its keys, on simulated time.

local crypto = require "lunode.crypto"
local json = require "lunode.json"
local misuse = require "spec.support.misuse"
local sim = require "lunode.sim"

local URL = "http://127.0.0.1:80/keys?api_key=unlogged"
local CLAIMS = { exp = 1 << 40 }

local function jwk(kid, is_private)
  local public, private = crypto.keypair(crypto.sha256(kid))
  return {
    kty = "OKP", crv = "Ed25519", kid = kid, x = crypto.base64url(public),
    d = is_private and crypto.base64url(private) or nil,
  }
end

describe("a key set from a URL", function()
  local provider, node, jwt, task, loop, set

  -- Returns the outcome, and the whole seconds that it has taken.
  local function verify(kid)
    local began = loop.now()
    local claims, _, code = jwt.verify(jwt.sign(CLAIMS, jwk(kid, true)), set)
    return ("%s %.0f"):format(claims and "ok" or code, loop.now() - began)
  end

  local function test(name, fn)
    it(name, function()
      local world, is_done = sim.new(), false
      provider = { body = { keys = { jwk "a" } }, status = 200, fetches = 0 }
      local function main()
        jwt, task, loop = node:require "lunode.jwt", node:require "lunode.task", node:require "lunode.loop"
        assert(node:require("lunode.http").listen("127.0.0.1:80", { ["GET /keys"] = function()
          local body = provider.body
          provider.fetches = provider.fetches + 1
          task.sleep(1)
          return body, provider.status
        end }))
        set = jwt.key_set(URL)
        task.spawn(function()
          fn()
          is_done = true
        end)
      end
      node = world:node("n", function(run) require("lunode.loop").timer(0, run) end, { main })
      assert(world:run_until(function() return is_done end, 5000))
    end)
  end

  test("makes its first callers wait for one fetch, which outlives an impatient one", function()
    assert.is_nil((task.with_timeout(0.1, verify, "a")))
    local other = task.spawn(verify, "a")
    assert.same({ "ok 1", "ok 1", "ok 0", 1 }, { verify "a", other:join(), verify "a", provider.fetches })
  end)

  test("accepts a key that is published during a fetch, and drops a withdrawn one", function()
    task.spawn(verify, "a")
    task.sleep(0.1)
    provider.body = { keys = { jwk "b" } }
    assert.same({ "ok 3", "EAUTH 2" }, { verify "b", verify "a" })
  end)

  test("fetches at a bounded rate for unknown ids, which delay no known one", function()
    assert.is_true(set:wait())
    for i = 1, 100 do
      task.spawn(function() assert.matches("^EAUTH [1-3]$", verify("x" .. i)) end)
      assert.equal("ok 0", verify "a")
      task.sleep(0.1)
    end
    task.sleep(100)
    assert.equal(7, provider.fetches)
  end)

  test("keeps its keys through each kind of failure, also for new code", function()
    assert.is_true(set:wait())
    for _, case in ipairs {
      { { keys = { jwk "b" } }, 502, "status 502" }, { "<html>", 200, "jwks_uri" }, { { keys = 1 }, 200, "jwks_uri" },
      { { keys = { b = jwk "b" } }, 200, "jwks_uri" }, { ("x"):rep(2 << 20), 200, "longer than" },
    } do
      provider.body, provider.status = case[1], case[2]
      local _, err, code = jwt.verify(jwt.sign(CLAIMS, jwk("b", true)), set)
      assert.matches("^EAGAIN .*within 10 s.*" .. case[3], code .. " " .. err)
      local log = node:require("lunode.logger").recent()
      assert.matches("cannot fetch the key set http://127.0.0.1:80/keys: ", log[1].text)
      assert.not_matches("unlogged", log[1].text)
      task.sleep(700)
      set = nil
      collectgarbage()
      set = jwt.key_set(URL)
      assert.equal("ok 0", verify "a")
    end
    assert.is_true(#node:require("lunode.logger").recent() <= 6) -- a line for each cause, not for each fetch
  end)

  local function logged(pattern)
    local count = 0
    for _, line in ipairs(node:require("lunode.logger").recent()) do
      count = count + (line.text:find(pattern) and 1 or 0)
    end
    return count
  end

  test("drops its keys for a set that has no usable one, and says so once", function()
    for _, case in ipairs {
      { '{"keys":[]}', "it is empty" }, { { keys = { { kid = "e", use = "enc" } } }, "the JWK is not for signatures" },
      { { keys = { ("s"):rep(32), { kid = "x" } } }, "the kty" },
    } do
      provider.body = { keys = { jwk "a" } }
      assert.is_true(set:wait())
      provider.body = case[1]
      task.sleep(600)
      assert.same({ "EAUTH 1", "EAUTH 2" }, { verify "a", verify "a" })
      assert.matches("no usable key: " .. case[2], select(2, set:wait()), 1, true)
      assert.equal(1, logged("refuses all tokens.*" .. case[2]))
    end
  end)

  local function forge(header, claims, size)
    local parts = { json.encode(header), json.encode(claims), ("x"):rep(size) }
    return ("%s.%s.%s"):format(crypto.base64url(parts[1]), crypto.base64url(parts[2]), crypto.base64url(parts[3]))
  end

  test("refuses a token whose signature no key could verify without a fetch", function()
    for token, cause in pairs {
      [forge({ alg = "HS512" }, { a = 1 }, 64)] = "algorithm HS512 is not",
      [forge({ alg = "<b>" }, { a = 1 }, 64)] = "algorithm (alg) is not",
      [forge({ typ = "JWT" }, { a = 1 }, 64)] = "algorithm (alg) is not",
      [forge({ alg = "RS256" }, { a = 1 }, 255)] = "signature",
    } do
      local _, err, code = jwt.verify(token, set)
      assert.matches(cause, err, 1, true)
      assert.equal("EAUTH", code)
    end
    task.sleep(5)
    assert.equal(0, provider.fetches)
  end)

  test("fetches for a token with a wrong claim only if that is due, and checks its signature first", function()
    local function refusal(claims, signer, kid)
      local began = loop.now()
      local _, err, code = jwt.verify(jwt.sign(claims, jwk(signer, true), { kid = kid }), set)
      return ("%s %.0f %s"):format(code, loop.now() - began, err)
    end
    assert.matches("^EAUTH 1 .*expired", refusal({ exp = 1 }, "a"))
    assert.matches("^EAUTH 0 .*signature", refusal({ exp = 1 }, "b", "a"))
    for _, claims in ipairs { { exp = 1 }, { nbf = 1 << 40 }, { aud = "x" } } do
      assert.matches("^EAUTH 0 .*no key", refusal(claims, "b"))
    end
    task.sleep(600)
    assert.equal(1, provider.fetches)
    provider.body = { keys = { jwk "b" } }
    assert.matches("^EAUTH 1 .*no key", refusal({ exp = 1 }, "a"))
    assert.matches("^EAUTH 0 .*expired", refusal({ exp = 1 }, "b"))
    provider.status = 503
    task.sleep(600)
    assert.matches("^EAUTH 1 .*no key", refusal({ exp = 1 }, "a"))
    assert.matches("^EAUTH 0 .*no key", refusal({ exp = 1 }, "a"))
  end)

  test("says that a token has expired, although its key is newer than the last fetch", function()
    assert.equal("ok 1", verify "a")
    provider.body = { keys = { jwk "a", jwk "b" } }
    local token = jwt.sign({ exp = loop.time() + 10 }, jwk("b", true))
    task.sleep(20)
    assert.matches("has expired", select(2, jwt.verify(token, set)))
  end)

  test("gives the reasons that the same keys in a table give, but always as EAUTH", function()
    local secret = { kty = "oct", kid = "s", k = crypto.base64url(("s"):rep(32)) }
    local other = jwk "p"
    other.alg = "PS256"
    set = jwt.key_set(URL, { allow_secrets = true })
    provider.body = { keys = { jwk "a", other, secret, { kid = "e", use = "enc" }, secret } }
    assert.is_true(set:wait())
    for _, kid in ipairs { "a", "p", "s", "e", false } do
      for _, claims in ipairs { { exp = 1 }, { sub = "ann" }, CLAIMS } do
        for _, token in ipairs {
          jwt.sign(claims, jwk("a", true), { kid = kid or nil }), jwt.sign(claims, secret, { kid = kid or nil }),
          (forge({ alg = "PS256", kid = kid or nil }, claims, 256)),
        } do
          local accepted, err = jwt.verify(token, provider.body)
          assert.same({ accepted, err, err and "EAUTH" }, { jwt.verify(token, set) })
        end
      end
    end
    assert.is_true(provider.fetches > 1)
  end)

  test("uses a secret only if that is allowed, whatever another set of the URL allows", function()
    local secret = { kty = "oct", k = crypto.base64url(("s"):rep(32)) }
    local token = jwt.sign(CLAIMS, secret)
    provider.body = { keys = { secret } }
    assert.same(CLAIMS, jwt.verify(token, jwt.key_set(URL, { allow_secrets = true })))
    assert.equal("EAUTH", select(3, jwt.verify(token, set)))
    assert.equal(1, logged "refuses all tokens.*allow_secrets")
  end)

  test("is not kept from a new key by an unusable one without an id", function()
    provider.body = { keys = { jwk "a", { use = "enc" } } }
    assert.is_true(set:wait())
    provider.body = { keys = { jwk "b", { use = "enc" } } }
    assert.same({ "ok 2", "EAUTH 2" }, { verify "b", verify "a" })
  end)

  test("retries its first fetch until the timeout", function()
    provider.status = 503
    assert.equal("EAGAIN", select(3, set:wait()))
    loop.timer(4, function() provider.status = 200 end)
    assert.equal("ok 5", verify "a")
  end)

  test("refreshes in the background after max_age, and first after an idle time", function()
    assert.is_true(set:wait())
    provider.body = { keys = { jwk "b" } }
    task.sleep(298)
    assert.equal("ok 0", verify "a")
    task.sleep(2)
    assert.same({ 1, "ok 0" }, { provider.fetches, verify "a" })
    task.sleep(2)
    assert.equal("ok 0", verify "b")
    provider.body = { keys = { jwk "c" } }
    task.sleep(600)
    assert.is_true(set:wait())
    assert.equal("EAUTH 1", verify "b")
  end)

  test("imports each key once", function()
    local keys, imports = node:require "lunode.crypto.keys", 0
    local read = keys.read
    function keys.read(source)
      imports = imports + (source.d and 0 or 1)
      return read(source)
    end
    provider.body = { keys = { { kty = "other", kid = "o" }, jwk "a" } }
    assert.same({ "ok 1", "EAUTH 2", "ok 0" }, { verify "a", verify "x", verify "a" })
    assert.equal(2, imports)
  end)
end)

it("jwt.key_set reports mistakes at once", function()
  local jwt = require "lunode.jwt"
  misuse("a URL must be", function() jwt.key_set "example.com/keys" end)
  for _, host in ipairs { "login.example.com", "10.0.0.1", "127.0.0.1.example.com", "localhost.example.com:80" } do
    misuse("allow_http = true", function() jwt.key_set("http://" .. host) end)
    jwt.key_set("http://" .. host, { allow_http = true })
    jwt.key_set("https://" .. host)
  end
  jwt.key_set "http://localhost/keys"
  jwt.key_set "http://[::1]:8080/keys"
  jwt.key_set "unix:/run/keys.sock"
  misuse("did you mean max_age?", function() jwt.key_set(URL, { maxage = 1 }) end)
  misuse("option 'timeout' must be", function() jwt.key_set(URL, { timeout = 0 }) end)
  assert.error_matches(function() jwt.key_set(URL, { proxy = 1 }) end, "proxy")
  assert.error_matches(coroutine.wrap(function() jwt.verify("", jwt.key_set(URL)) end), "task")
  assert.matches("part of another set", (select(2, jwt.verify("", { keys = { jwt.key_set(URL) } }))))
end)
