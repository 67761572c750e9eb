-- The prompt's rule for secrets: the values that the node knows, and whatever follows a keyword. The history, the log
-- of evaluations and all tools use it.

local settings = require "lunode.util.secrets"

local M = {}

local find = string.find

local known = {} -- functions that know some

---From now on a string is not shown where `is_secret(text)`.
---@param is_secret fun(text: string): boolean
function M.hide(is_secret)
  known[#known + 1] = is_secret
end

---@param text string
---@return string  to be shown in its place
function M.shown(text)
  for _, is_secret in ipairs(known) do
    if is_secret(text) then
      return "(redacted)"
    end
  end
  return settings.redact(text)
end

-- What follows one of these words is taken for a credential.
-- Each is a word, and a pattern if the word alone is too common.
local KEYWORDS = {
  { "auth", "%f[%a]auth%f[%A]" }, { "authoriz" }, { "authentic" }, { "masterauth" }, { "pass", "pass%f[%A]" },
  { "passw" }, { "passphrase" }, { "pw", "%f[%a]pwd?%f[%A]" }, { "secret" }, { "token" }, { "cookie" }, { "bearer" },
  { "credential" }, { "api", "api[_-]?key" }, { "private", "private[_-]?key" }, { "login" }, { "setuser" },
}
local HASH = "()#" .. ("%x"):rep(32) -- a password in ACL rules
local MAX_BYTES, ALL = 300, math.maxinteger
-- The limits of a copy: the bytes of a string that it keeps and searches, the entries of a table that it keeps and
-- counts, and the entries of all tables. BRIEF is more than the tools print.
local BRIEF = { bytes = MAX_BYTES, searched = 64 << 10, entries = 10, counted = 10000, total = 100, depth = 4 }
local WHOLE = { bytes = ALL, searched = ALL, entries = ALL, counted = ALL, total = 1 << 22, depth = 32 }

-- In the URL of a Redis server, a password needs no colon before it.
local function password_of_url(text)
  return text:match "://[^/@:%s]*():[^/@%s]*@" or text:match "rediss?:/()/%S*@" or text:match "valkeys?:/()/%S*@"
end

-- The last position of the first keyword.
local function keyword_end(text, length)
  text = text:sub(1, length or MAX_BYTES):lower()
  local first = text:find("://", 1, true) and password_of_url(text) or nil
  local hash = text:find("#", 1, true) and text:match(HASH)
  first = hash and math.min(first or hash, hash) or first
  for i = 1, #KEYWORDS do
    local keyword = KEYWORDS[i]
    local _, last = find(text, keyword[1], 1, true)
    last = last and (not keyword[2] and last or select(2, text:find(keyword[2])))
    first = last and math.min(first or #text, text:match("^[%a_]*()", last + 1) - 1) or first
  end
  return first
end

---@param text string
---@return boolean  whether it announces a credential
function M.is_sensitive(text)
  return keyword_end(text) ~= nil
end

---@param name string  of a field, a variable or a call
---@param value any
---@return boolean  whether the name makes the value a credential
function M.is_secret_field(name, value)
  local is_exempt = type(value) == "number" and name:find "oken" -- a fencing token, or a count of tokens
  return not is_exempt and M.is_sensitive(name)
end

---@param code string
---@return boolean  whether it may contain a credential, so that it must not be stored
function M.is_likely(code)
  for _, literal in code:gmatch "([\"'])(.-)%1" do
    if M.shown(literal) ~= literal then
      return true
    end
  end
  return keyword_end(code, #code) ~= nil
end

---@param value any
---@return boolean  whether it is one of lunode's objects, whose fields are private and may be secrets
function M.is_opaque(value)
  local class = tostring(rawget(debug.getmetatable(value) or {}, "__name"))
  return class:find "^lunode" ~= nil and not class:find "msgpack" and not class:find "error"
end

local function placeholder(text)
  return setmetatable({}, { __tostring = function() return text end })
end

local function mask_string(text, limits)
  local shown = M.shown(text)
  local last = keyword_end(shown)
  if last and last < #shown then
    shown = shown:sub(1, last) .. " (redacted)"
  end
  shown = shown:sub(1, limits.bytes):gsub("[^%s%c]+", M.shown)
  return shown == text:sub(1, limits.bytes) and text or shown, last ~= nil
end

local function mask(value, is_secret, depth, budget)
  local kind, meta, limits = type(value), debug.getmetatable(value), budget.limits
  if is_secret and (kind == "string" or kind == "number" or kind == "table") then
    return placeholder "(redacted)", true
  elseif kind == "string" and #value > limits.searched then
    return placeholder(("<string of %d bytes>"):format(#value)), M.is_sensitive(value)
  elseif kind == "string" then
    return mask_string(value, limits)
  elseif kind ~= "table" then
    return value
  elseif M.is_opaque(value) then
    return placeholder(tostring(rawget(meta, "__name")))
  elseif depth >= limits.depth or budget.left <= 0 then
    return placeholder "{ … }"
  end
  local copy, count, kept, follows = {}, 0, 0, false
  for key, item in next, value do
    if budget.pause then
      budget.pause()
    end
    count = count + 1
    if count > limits.counted then
      break
    elseif count <= limits.entries then
      local is_name, shown_key = type(key) == "string", mask(key, false, limits.depth, budget)
      local is_hidden = is_name and M.is_secret_field(key, item) or not is_name and follows
      kept, budget.left = kept + (copy[shown_key] == nil and 1 or 0), budget.left - 1 -- redacted keys may be equal
      local shown, announces = mask(item, is_hidden, depth + 1, budget)
      copy[shown_key], follows = shown, announces and not is_name
    end
  end
  return count > kept and setmetatable(copy, { __omitted = count - kept, __is_bound = count > limits.counted }) or copy
end

local function copy_within(limits, value, name, pause)
  local budget = { left = limits.total, limits = limits, pause = pause }
  local _, copy = next((mask({ [name or 1] = value }, false, -1, budget)))
  return copy
end

---A bounded copy of a value for display, without known secrets and likely credentials. It calls no metamethod.
---A table's metatable counts the entries that are left out, for lunode.repl.inspect.
---@param value any
---@param name? string  of its variable
---@return any
function M.masked(value, name)
  return copy_within(BRIEF, value, name)
end

---As `masked`, for programs: it keeps as much as JSON can show.
---@param value any
---@param name string?
---@param pause fun()  of lunode.repl.slices
---@return any
function M.masked_whole(value, name, pause)
  return copy_within(WHOLE, value, name, pause)
end

return M
