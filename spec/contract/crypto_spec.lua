-- lunode.crypto, alike in both worlds. The expected values come from other implementations, which each test names.

local sim = require "lunode.sim"
local sim_kit = require "spec.sim.kit"
local tmp = require "lunode.test.tmp"

local MESSAGE = "pay 10\0"

describe_both("lunode.crypto", function(world)
  local crypto

  before_each(function()
    crypto = world:require "lunode.crypto"
  end)

  it("computes what `openssl dgst -sha256` does, with and without -hmac", function()
    assert.equal("99052492d0e94dd651912d6aca6579289e4371777ab6d1708938d594b12a63dd", crypto.hex(crypto.sha256(MESSAGE)))
    assert.equal("dfa3090b85f720a531ed776b314b42646e1a2554ec3e248ef6f8e67deb5c3f33",
      crypto.hex(crypto.hmac("whsec", MESSAGE)))
    assert.equal("73deafdec651f5c76a36d52f545ffaf0bd276ae3997dc490f6946c750c84b911",
      crypto.hex(crypto.hmac(("k"):rep(100), MESSAGE)))
  end)

  it("signs as Python's cryptography package does, and refuses any change", function()
    local public, private = crypto.keypair(
      crypto.from_hex "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f")
    local signature = crypto.sign(private, MESSAGE)
    assert.equal("03a107bff3ce10be1d70dd18e74bc09967e4d6309ba50d5f1ddc8664125531b8", crypto.hex(public))
    assert.equal("79dc6caeda07319120ae891edbff2bc9c1a5056376252fddb9110da9bcaa2d33"
      .. "99e96eccc2f8612a230c619c1f486a62d5471e19e3bb9af248e64c143623bf08", crypto.hex(signature))
    assert.is_true(crypto.verify(public, MESSAGE, signature))
    assert.is_false(crypto.verify(public, "pay 10", signature))
    assert.is_false(crypto.verify(crypto.keypair(), MESSAGE, signature))
    for _, wrong in ipairs { "", signature .. "\0", signature:sub(2), "\0" .. signature:sub(2) } do
      assert.is_false(crypto.verify(public, MESSAGE, wrong))
    end
    assert.is_false(crypto.verify(public, MESSAGE, nil))
  end)

  it("encodes as Python's base64 module does, and decodes one spelling only", function()
    assert.equal("-__-AA", crypto.base64url "\xfb\xff\xfe\0")
    assert.equal("\xfb\xff\xfe\0", crypto.from_base64url "-__-AA")
    for _, wrong in ipairs { "-__-AA==", "+//+AA", "-__-AB", "-__- AA", "A" } do
      assert.is_nil(crypto.from_base64url(wrong))
    end
    assert.same({ "\0\xab", "", "" }, { crypto.from_hex "00aB", crypto.from_hex "", crypto.hex "" })
    for _, wrong in ipairs { "0", "0g", "00 ", "00\0\0" } do
      assert.is_nil(crypto.from_hex(wrong))
    end
  end)

  it("compares strings, and finds nil equal to nothing", function()
    assert.same({ true, false, false, false, false }, { crypto.equal("a\0b", "a\0b"), crypto.equal("a\0b", "a\0c"),
      crypto.equal("a", "aa"), crypto.equal(nil, ""), crypto.equal(nil, nil) })
  end)

  it("returns random tokens and bytes of the size asked for", function()
    local values = {}
    for byte in crypto.random_bytes(1024):gmatch "." do
      values[byte:byte() + 1] = true
    end
    local count = 0
    for i = 1, 256 do
      count = count + (values[i] and 1 or 0)
    end
    assert.is_true(count > 200)
    assert.same({ 43, 7, 2 }, { #crypto.token(), #crypto.random_bytes(7), #crypto.token(1) })
    assert.not_equal(crypto.token(), crypto.token())
  end)

  it("verifies its own password hashes, and those of the argon2 command", function()
    world:await(function()
      local hash = assert(crypto.hash_password "correct\0horse")
      assert.is_true(crypto.verify_password(hash, "correct\0horse"))
      assert.is_false(crypto.verify_password(hash, "correct"))
      assert.not_equal(hash, crypto.hash_password "correct\0horse")
      assert.matches(world.simulated and "m=8,t=1,p=1" or "$argon2id$v=19$m=65536,t=2,p=1$", hash, 1, true)
      for _, other in ipairs {
        "$argon2id$v=19$m=64,t=2,p=1$c29tZXNhbHQxMjM0NTY3OA$poz2RbN5/EtUG8PRX3SAK2voWAiA06zZBqIdaVB/oI8",
        "$argon2id$v=19$m=64,t=3,p=4$c2hvcnRzYWx0$XZxvS1PfCI549U9dr/7owNruAJyyp7QVUd4FSsIK5h0",
      } do
        assert.is_true(crypto.verify_password(other, "correct horse"))
        assert.is_false(crypto.verify_password(other, ""))
      end
    end)
  end)

  it("hashes off the loop, and refuses the 65th password in the queue", function()
    local task = world:require "lunode.task"
    local hash = "$argon2id$v=19$m=64,t=3,p=4$c2hvcnRzYWx0$XZxvS1PfCI549U9dr/7owNruAJyyp7QVUd4FSsIK5h0"
    world:await(function()
      local outcomes, tasks = {}, {}
      for i = 1, 65 do
        tasks[i] = task.spawn(function()
          local ok, _, code = crypto.verify_password(hash, "correct horse")
          outcomes[#outcomes + 1] = ok or code
        end)
      end
      task.wait_all(tasks)
      assert.same({ "EAGAIN", true, true }, { outcomes[1], outcomes[2], outcomes[65] })
      assert.is_true(crypto.verify_password(hash, "correct horse"))
    end)
  end)

  it("takes the usual spellings of a digest, and no unknown one", function()
    assert.equal("900150983cd24fb0d6963f7d28e17f72", crypto.hex(crypto.digest("MD5", "abc"))) -- RFC 1321
    for _, name in ipairs { "SHA-256", "sha2-256", "SHA2_256", "sha256hex", 1 } do
      assert.equal(crypto.hmac("k", "m"), crypto.hmac("k", "m", name))
    end
    assert.error_matches(function() crypto.hmac("k", "m", "hex") end, "extra argument would be ignored")
    assert.error_matches(function() crypto.hmac("k", "m", "sha384") end, 'the digest must be .* got "sha384"')
    assert.error_matches(function() crypto.digest("a long secret", "md5") end, "got a string$")
    local hasher = crypto.hasher("sha256"):update "a"
    assert.same({ crypto.sha256 "a", crypto.sha256 "a" }, { hasher:finish(), hasher:finish() })
    assert.error_matches(function() hasher:update "b" end, "the hasher is finished")
    assert.error_matches(function() crypto.hasher("sha256", nil) end, "the key must be a string, got nil")
  end)

  it("refuses an HMAC whose arguments are in the order of a digest's", function()
    assert.error_matches(function() crypto.hmac("SHA-256", "key", "message") end, "the digest's name comes last")
    assert.equal(crypto.hmac("sha256", "m"), crypto.hmac("sha256", ("m"):gsub("x", "")))
    assert.equal(crypto.hmac("sha256", "m"), crypto.hmac("sha256", "m", "sha256"))
  end)

  it("refuses input past its limits, and names what is wrong", function()
    assert.error_matches(function() crypto.uuid(5) end, "the version must be 4 or 7, got 5")
    world:await(function()
      assert.equal("EMSGSIZE", select(3, crypto.hash_password(("x"):rep(4097))))
      for _, hash in ipairs { "", "$2b$10$abc", "$argon2id$v=19$m=262145,t=1,p=1$c2hvcnRzYWx0$XZxvS1PfCI549U9dr/7owA",
        "$argon2id$v=19$m=8,t=17,p=1$c2hvcnRzYWx0$XZxvS1PfCI549U9dr/7owA",
        "$argon2id$v=19$m=8,t=1,p=1$c2hvcnRzYWx0$" .. ("A"):rep(100) } do
        assert.equal("EINVAL", select(3, crypto.verify_password(hash, "x")))
      end
    end)
    local err
    world:require("lunode.loop").timer(0, function()
      err = select(2, pcall(crypto.hash_password, "x"))
    end)
    assert.matches("crypto.hash_password outside of a task", world:till(function() return err end))
    assert.error_matches(function() crypto.random_bytes(1025) end, "from 1 to 1024, got 1025")
    assert.error_matches(function() crypto.hmac(nil, "") end, "crypto.hmac: the key must be a string, got nil")
    assert.error_matches(function() crypto.sign("short", "") end, "the private key must have 32 bytes, got 5$")
  end)
end)

describe("lunode.crypto in a service's operation", function()
  sim_it("makes tokens, and refuses to wait for a password hash", { seeds = 1 }, function(world)
    local kit = require "spec.service.kit"
    local cluster = kit.start(world, kit.script([[write = {
      try = function() return { #crypto.token(), select(2, pcall(crypto.hash_password, "x")) } end,
    }]], 'local crypto = require "lunode.crypto"'), { members = 1 })
    local result = cluster:run(function(client) return client:try() end)
    assert.equal(43, result[1])
    assert.matches("crypto.hash_password inside a service operation", result[2])
  end)
end)

describe_both("a worker", function(world)
  it("has digests, tokens, compression and dates", function()
    world:await(function()
      local pool <close> = world:require("lunode.workers").start "spec.contract.codecs_worker"
      assert.same({ "1970-01-01T00:00:05Z", 20, 36 }, (assert(pool:call("round_trip", { 5 }))))
    end)
  end)
end)

describe("lunode.crypto in the simulator", function()
  local function results(seed)
    local world, list = sim.new { seed = seed }, nil
    world:node("a", function()
      local crypto = require "lunode.crypto"
      require("lunode.task").spawn(function()
        list = { crypto.token(), crypto.keypair(), crypto.hash_password "secret", crypto.uuid(), crypto.uuid(7) }
      end)
    end)
    world:eventually("the password is hashed", function() return list end, 1)
    return list
  end

  it("is a function of the seed", function()
    local first, other = results(1), results(2)
    assert.same(first, results(1))
    for i = 1, 5 do
      assert.not_equal(first[i], other[i])
    end
  end)

  it("reports an ECDSA signature, which is not", function()
    local pem = assert(tmp.read(require("spec.support.certificate").make "a"))
    local world = sim.new { seed = 1 }
    world:node("a", function()
      local crypto = require "lunode.crypto"
      crypto.sign(crypto.key(pem), "m")
    end)
    world:run(1)
    local _, warning = next(sim_kit.warnings(world))
    assert.matches("crypto_spec.lua:%d+: an ECDSA signature does not follow from the seed", warning)
  end)
end)
