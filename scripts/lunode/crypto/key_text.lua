-- Recognizes a key in a string, also after YAML, JSON, a shell or an editor has changed it. `crypto.key` reads what
-- this module finds, and lunode.jwt refuses it as a secret. It does not validate keys.
--
-- The text may come from a client. No pattern may have two repetitions that can match the same run of bytes, or begin
-- with one that it can fail after: Lua would take quadratic time.

local base64 = require "lunode.base64"
local json = require "lunode.json"
local mac = require "lunode.mac"

local M = {}

---@class lunode.crypto.key_text
---@field pem? string  as OpenSSL reads it
---@field object? table  decoded JSON
---@field fault? string  why it has neither
---@field may_be_secret? boolean  it is encoded private data, or only resembles the location of a key

local MAX_LAYERS = 2 -- of base64 or hexadecimal digits: a Kubernetes Secret adds one to a key that has one

-- Patterns for the start of the object identifiers of RSA, of ECDSA and DSA, and of the curves of RFC 8410.
local ALGORITHMS = { "\6\9%*\x86H\x86\xf7\r\1\1", "\6\7%*\x86H\xce", "\6\3%+e[n-q]" }

local UNREAD = "the text is not a key that can be read: "
local SSH = "it is an SSH key; convert it with `ssh-keygen -e -m PKCS8`, or create a key with `openssl genpkey`"
local UNREADABLE = {
  { "AAAA[BC]3NzaC1", SSH }, { "AAAAE2VjZHNh", SSH }, { "BEGIN OPENSSH", SSH },
  { "<RSAKeyValue>", "it is XML; export the key as PEM" },
}
local EXTENSIONS = { crt = true, json = true, pem = true, pub = true }
local KEY_SET_WORDS = { "jwk", "keys", "cert", "x509", "public", "well-known" }
local LONG_PART = ("[^/.]"):rep(16)

local function armor(label, encoded)
  return ("-----BEGIN %s-----\n%s\n-----END %s-----\n"):format(label, encoded, label)
end

-- The bytes after the tag and the length of a DER sequence. A truncated key is still public, so the length is ignored.
local function contents(bytes)
  return bytes:match "^0[\0-\x7f](.*)" or bytes:match "^0\x81.(.*)" or bytes:match "^0\x82..(.*)" or ""
end

local function names_algorithm(bytes)
  for _, pattern in ipairs(ALGORITHMS) do
    if bytes:find(pattern) then
      return true
    end
  end
  return false
end

-- The PEM label for DER. Each public kind needs at least five matching bytes, which a random secret does not have.
local function label_of(bytes)
  local fields = contents(bytes)
  if fields:find "^\2\1[\0\1]0" then
    return "PRIVATE KEY"
  elseif fields:find "^\2\1\0\2" then
    return "RSA PRIVATE KEY"
  elseif fields:find "^\2\1\1\4" then
    return "EC PRIVATE KEY"
  elseif bytes:find "^0\x82..\2\x82..\0" or bytes:find "^0\x81.\2\x81.\0" then
    return "RSA PUBLIC KEY"
  elseif names_algorithm(contents(fields)) then
    return contents(fields):find "^\6" and "PUBLIC KEY" or "CERTIFICATE"
  end
end

local function character(digits)
  return string.char(tonumber(digits, 16))
end

-- Removes a byte order mark, and surrounding quotes and white space.
local function trim(text)
  if text:find "^\xff\xfe" or text:find "^\xfe\xff" then -- UTF-16, as PowerShell writes it
    text = text:sub(3):gsub("\0", "")
  end
  text = text:gsub("^\u{feff}", "")
  return text:match "[^%s\"'].*[^%s\"']" or ""
end

-- Undoes the escapes of JSON, shells and URLs.
local function unescape(text)
  if not (text:find("\\", 1, true) or text:find("%", 1, true)) then
    return text
  end
  text = text:gsub("\\+", "\\")
  return (text:gsub("\\[nrt]", "\n"):gsub("\\u00(%x%x)", character):gsub("%%(%x%x)", character):gsub("\\", ""))
end

---@return lunode.crypto.key_text
local function from_pem(text)
  if text:find "BEGIN%sENCRYPTED" or text:find("Proc-Type: 4,ENCRYPTED", 1, true) then
    return { fault = "the PEM key is encrypted; decrypt it with `openssl pkey`" }
  end
  local blocks = {}
  for label, encoded in text:gsub("%-+", "-"):gmatch "%-BEGIN%s([%w%s]+)%-([^-]*)%-END" do
    blocks[#blocks + 1] = armor(label:gsub("%s+", " "):gsub("^ ", ""), (encoded:gsub("%s", "")))
  end
  if not blocks[1] then
    return { fault = "the PEM text has no valid key or certificate: its BEGIN or END line is missing or damaged" }
  end
  return { pem = table.concat(blocks) }
end

---@return lunode.crypto.key_text?
local function from_text(text, plain)
  local object = plain:find "^{" and (json.decode(text) or json.decode(plain))
  if object then
    return { object = object }
  end
  for _, case in ipairs(UNREADABLE) do
    if plain:find(case[1]) then
      return { fault = UNREAD .. case[2] }
    end
  end
  if plain:find "%-%-BEGIN[%s+]" or plain:find "END PUBLIC KEY" or plain:find "END CERTIFICATE" then
    return from_pem(plain)
  elseif plain:find "[\"']kty[\"']" or plain:find "%f[^\0%s{,]kty:" then
    return { fault = "the JWK is not a valid JSON object; check its quotes and its end" }
  end
end

-- A URL is taken for a secret only if it has a part that is long enough to be one, and no word that providers use.
local function may_be_secret_url(url)
  for _, word in ipairs(KEY_SET_WORDS) do
    if url:find(word, 1, true) then
      return false
    end
  end
  return url:find(LONG_PART) ~= nil and not url:find "%s"
end

---@return lunode.crypto.key_text?
local function from_location(text)
  local lower = text:lower()
  local has_extension = EXTENSIONS[lower:match "^%S+%.(%a+)$"]
  if lower:find "^https?://" then
    return {
      fault = UNREAD .. "it is a URL; jwt.key_set fetches a key set",
      may_be_secret = not has_extension and may_be_secret_url(lower),
    }
  elseif has_extension then
    return {
      fault = UNREAD .. "it is a file's name; pass the contents of the file", may_be_secret = not text:find "/",
    }
  end
end

local function is_private(text, object)
  if object and object.kty then
    return object.d ~= nil or object.k ~= nil
  end
  return text:find "PRIVATE KEY" ~= nil or object ~= nil and not object.keys
end

---@return lunode.crypto.key_text?
local function find(bytes, layer)
  local label = label_of(bytes)
  if label then
    return { pem = armor(label, base64.encode(bytes)), may_be_secret = label:find "PRIVATE" ~= nil }
  end
  local text = trim(bytes)
  local plain = unescape(text)
  local found = from_text(text, plain)
  if found then
    found.may_be_secret = layer > 0 and is_private(plain, found.object)
    return found
  end
  found = from_location(plain)
  if found then
    return found
  elseif layer < MAX_LAYERS then
    local digits = plain:gsub("[^%w+/_-]", "")
    return find(mac.from_hex(digits:sub(1, #digits // 2 * 2)) or base64.decode(digits), layer + 1)
  end
end

-- A line of .env or YAML that was copied with its name. A secret may have such a prefix, so only a key counts.
---@return lunode.crypto.key_text?
local function find_named(bytes)
  local value = trim(bytes):match "^[%w_ .\"'-]+[=:][%s>|-]*(.+)"
  local found = value and find(value, 0)
  if found and (found.pem or found.object and found.object.kty) then
    return found
  end
end

---@param bytes string
---@return lunode.crypto.key_text?  nil if the string does not resemble a key
function M.find(bytes)
  local found = find(bytes, 0)
  if found and not found.fault then
    return found
  end
  return find_named(bytes) or found
end

return M
