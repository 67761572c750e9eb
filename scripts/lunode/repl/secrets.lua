-- Tells what looks as if it had a password in it: for what is kept of it, in files and logs. A guess, on the safe side.
-- And keeps the secrets that are known out of values that are shown.

local M = {}

local PATTERNS = { "%f[%w_]auth%f[^%w_]", "requirepass", "masterauth", "passw", "passphrase", "secret", "token" }

---@param text string
---@return boolean
function M.is_likely(text)
  text = text:lower()
  for _, pattern in ipairs(PATTERNS) do
    if text:find(pattern) then
      return true
    end
  end
  return false
end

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
  return require("lunode.secrets").redact(text)
end

-- In traffic and in variables, what follows one of these words is taken for a credential.
local KEYWORDS = {
  "%f[%a]auth%f[%A]", "authoriz", "authentic", "masterauth", "pass%f[%A]", "passw", "passphrase", "%f[%a]pwd?%f[%A]",
  "secret", "token", "cookie", "bearer", "credential", "api[_-]?key", "private[_-]?key", "login", "setuser",
}
local MAX_BYTES, MAX_ENTRIES, MAX_DEPTH = 300, 10, 4 -- more than the tools print
local MAX_SEARCHED = 64 << 10 -- bytes of a string

-- The last position of the first keyword.
local function keyword_end(text)
  text = text:sub(1, MAX_BYTES):lower()
  local first = text:match "://[^/@:%s]*():[^/@%s]*@"
  for _, keyword in ipairs(KEYWORDS) do
    local _, last = text:find(keyword)
    first = last and math.min(first or MAX_BYTES, text:match("^[%a_]*()", last + 1) - 1) or first
  end
  return first
end

---@param text string
---@return boolean  whether it announces a credential
function M.is_sensitive(text)
  return keyword_end(text) ~= nil
end

local function placeholder(text)
  return setmetatable({}, { __tostring = function() return text end })
end

local function mask_string(text)
  local shown = M.shown(text:sub(1, MAX_SEARCHED))
  local last = keyword_end(shown)
  if last and last < #shown then
    shown = shown:sub(1, last) .. " (redacted)"
  end
  shown = shown:sub(1, MAX_BYTES):gsub("[^%s%c]+", M.shown)
  return shown == text:sub(1, MAX_BYTES) and #text <= MAX_SEARCHED and text or shown, last ~= nil
end

local function mask(value, is_secret, depth, budget)
  local kind, meta = type(value), debug.getmetatable(value)
  if is_secret and (kind == "string" or kind == "number" or kind == "table") then
    return placeholder "(redacted)", true
  elseif kind == "string" and #value > MAX_SEARCHED then
    return placeholder(("<string of %d bytes>"):format(#value)), M.is_sensitive(value)
  elseif kind == "string" then
    return mask_string(value)
  elseif kind ~= "table" then
    return value
  end
  local class = tostring(meta and rawget(meta, "__name"))
  if class:find "^lunode" and not class:find "msgpack" and not class:find "error" then
    return placeholder(class)
  elseif depth >= MAX_DEPTH or budget.left <= 0 then
    return placeholder "{ … }"
  end
  local copy, count, follows = {}, 0, false
  for key, item in next, value do
    count, budget.left = count + 1, budget.left - 1
    if count > MAX_ENTRIES then
      return setmetatable(copy, { __name = rawlen(value) > 0 and ("(part of %d)"):format(rawlen(value)) or "(part)" })
    elseif type(key) == "string" then -- a fencing token or a count of tokens is no credential
      local is_exempt = type(item) == "number" and key:find "oken"
      copy[mask_string(key)] = mask(item, not is_exempt and M.is_sensitive(key), depth + 1, budget)
    else
      copy[mask(key, false, MAX_DEPTH, budget)], follows = mask(item, follows, depth + 1, budget)
    end
  end
  return copy
end

---A bounded copy of a value for display, without known secrets and likely credentials. It calls no metamethod.
---@param value any
---@param name? string  of its variable
---@return any
function M.masked(value, name)
  local _, copy = next((mask({ [name or 1] = value }, false, -1, { left = 100 })))
  return copy
end

return M
