-- Each form in which openssl writes a key, in each way that people store it: crypto.key reads it, and it is no secret.

local base64 = require "lunode.base64"
local crypto = require "lunode.crypto"
local http = require "lunode.http"
local json = require "lunode.json"
local jwt = require "lunode.jwt"
local keys = require "spec.crypto.keys"
local tmp = require "lunode.test.tmp"

local function replacing(pattern, replacement)
  return function(text) return (text:gsub(pattern, replacement)) end
end

local without_armor = replacing("%-%-%-%-%-[%u ]+%-%-%-%-%-\n", "")

local WAYS = {
  unchanged = tostring, CRLF = replacing("\n", "\r\n"), indented = replacing("[^\n]+", "    %0"),
  folded = replacing("\n", " "), joined = replacing("\n", ""), escaped = replacing("\n", "\\r\\n"),
  ["escaped twice"] = replacing("\n", "\\\\n"), quoted = replacing(".+", "'%0'"), BOM = replacing("^", "\u{feff}"),
  JSON = json.encode, URL = http.escape, base64 = base64.encode, base64url = crypto.base64url,
  [".env"] = replacing(".+", 'export JWT_KEY="%0"'), YAML = replacing(".+", "jwt.public-key: >-\n  %0"),
  ["cautious JSON"] = function(text) return (json.encode(text):gsub("/", "\\/"):gsub("%+", "\\u002B")) end,
  ["UTF-16LE"] = function(text) return "\xff\xfe" .. text:gsub(".", "%0\0") end,
  ["UTF-16BE"] = function(text) return "\xfe\xff" .. text:gsub(".", "\0%0") end,
}

local function is_secret(text)
  local signed = crypto.base64url '{"alg":"HS256"}' .. "." .. crypto.base64url '{"exp":1e12}'
  local token = signed .. "." .. crypto.base64url(crypto.hmac(text, signed))
  return (jwt.verify(token, text) or jwt.verify(token, { kty = "oct", k = crypto.base64url(text) })) ~= nil
end

local function stored(pems, jwk)
  local texts, all = { json.encode(jwk) }, {}
  for i, pem in ipairs(pems) do
    local der = base64.decode(without_armor(pem))
    all["DER " .. i] = der
    table.move({ pem, without_armor(pem), crypto.hex(der) }, 1, 3, #texts + 1, texts)
  end
  for i, text in ipairs(texts) do
    for name, way in pairs(WAYS) do
      all[name .. " " .. i] = way(text)
    end
  end
  return pairs(all)
end

for _, algorithm in ipairs { "RS256", "ES256", "ES512", "EdDSA" } do
  it("a key for " .. algorithm .. " is read however it is stored", function()
    local key = keys.of(algorithm)
    local file, signature = tmp.write(tmp.dir() .. "/key", key.private), crypto.sign(crypto.key(key.private), "text")
    local certificate = keys.openssl("req", "-x509", "-key", file, "-subj", "/CN=a")
    local pkcs1 = algorithm == "RS256" and keys.openssl("rsa", "-in", file, "-RSAPublicKey_out") or nil
    for name, text in stored({ key.public, certificate, pkcs1 }, key.public_jwk) do
      assert.is_true(crypto.verify(crypto.key(text) or error(name), "text", signature), name)
      assert.is_false(is_secret(text), name)
      assert.is_false(is_secret(text:sub(1, -9)), "truncated " .. name)
    end
    local traditional = algorithm ~= "EdDSA" and keys.openssl("pkey", "-in", file, "-traditional") or nil
    local public = crypto.key(key.public)
    for name, text in stored({ key.private, traditional }, key.private_jwk) do
      assert.is_true(crypto.verify(public, "text", crypto.sign(crypto.key(text) or error(name), "text")), name)
    end
  end)
end

it("public text that cannot be read is refused with the cause, and is no secret", function()
  local key, path = keys.of "RS256", "/etc/shop/keys/of-the-identity-provider"
  for text, cause in pairs {
    ["HTTPS://login.example.com/realms/shop/certs\n"] = "jwt.key_set", [path .. ".pem"] = "file's name",
    [path .. ".crt"] = "file's name", [path .. ".pub"] = "file's name", [path .. ".json"] = "file's name",
    ["ssh-ed25519 " .. base64.encode((">s4s4"):pack("ssh-ed25519", ("k"):rep(32)))] = "SSH",
    [base64.encode((">s4s4"):pack("ecdsa-sha2-nistp256", "nistp256"))] = "SSH",
    ["https://login.example.com/common/discovery"] = "jwt.key_set",
    ["https://login.example.com/3f2504e0-4f89-11d3-9a0c-0305e82c3301/discovery/v2.0/keys"] = "jwt.key_set",
    ["https://idp.example.com/region-1_AbCdEfGhIjK/.well-known/openid-configuration"] = "jwt.key_set",
    ["https://example.com/signers-of-the-shop-in-use.json"] = "jwt.key_set",
    ["<RSAKeyValue><Modulus>AQAB</Modulus></RSAKeyValue>"] = "XML",
    [key.public:sub(1, 99)] = "END line", [key.public:sub(28)] = "BEGIN",
    [json.encode { keys = { key.public_jwk } }] = "got a key set",
    [json.encode(key.public_jwk):gsub('"', "")] = "quotes", [json.encode(key.public_jwk):gsub('"', "'")] = "quotes",
  } do
    assert.matches(cause, select(2, crypto.key(text)), 1, true)
    assert.is_false(is_secret(text) or is_secret(base64.encode(text)), text)
  end
end)

it("damaged text takes linear time, up to a limit that any bundle of certificates is within", function()
  for _, start in ipairs { "", "-----BEGIN PUBLIC KEY", "-----BEGIN ", "-----BEGIN A-----", "a: --BEGIN A", "{" } do
    for _, run in ipairs { "-", "\\", " ", "A", "a.", "%", "-BEGIN A", '"', "\\u005c" } do
      assert.is_nil((crypto.key(start .. run:rep(50000 // #run) .. "!"))) -- minutes in all, if it is quadratic
    end
  end
  local public = keys.of("EdDSA").public
  assert(crypto.key(public .. ("\n"):rep((16 << 20) - #public)))
  assert.matches("at most 16 MiB", (select(2, crypto.key(public .. ("\n"):rep(16 << 20)))))
end)

it("a PEM file may begin with a URL", function()
  local text = "https://login.example.com/the-signer-of-the-shop\n" .. keys.of("RS256").public
  assert(crypto.key(text))
  assert.is_false(is_secret(text))
end)

it("real secrets stay secrets", function()
  for i = 1, 1000 do
    local bytes = ("0"):rep(i % 2) .. crypto.digest("sha512", tostring(i)) -- DER begins with this digit
    for _, secret in ipairs { bytes, crypto.hex(bytes), base64.encode(bytes) .. "\n", crypto.base64url(bytes) } do
      assert(is_secret(secret), i)
    end
  end
  local key = keys.of "ES256"
  for _, secret in ipairs {
    "{ correct horse: battery staple, and more }", without_armor(key.private), base64.encode(key.private),
    base64.encode(json.encode(key.private_jwk)), base64.encode '{"kty":"oct","k":"c2VjcmV0"}',
    base64.encode '{"password":"correct horse"}', 'staging:{"password":"correct horse"}',
    "{3F2504E0-4F89-11D3-9A0C-0305E82C3301}", "base64:" .. base64.encode(crypto.sha256 "a"),
    "https://shop.example.com/a-long-private-secret-0123456789", "my-super-secret-key-for-development-only.json",
    "secret-of-the-server-at-example.pub",
  } do
    assert.is_true(is_secret(secret), secret)
  end
end)

it("WebCrypto's name for EdDSA is accepted", function()
  local key = keys.of "EdDSA"
  local jwk = { kty = "OKP", crv = "Ed25519", x = key.public_jwk.x, alg = "Ed25519" }
  assert.same({}, jwt.verify(jwt.sign({}, key.private_jwk), jwk, { require_exp = false }))
end)
