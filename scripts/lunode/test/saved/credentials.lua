-- Replaces the passwords that used_passwords.lua has recorded with SECRET_1, SECRET_2 and so on, wherever they
-- occur in the literals of a saved session.

local inspect = require "lunode.repl.inspect"
local lua_tokens = require "lunode.util.tokens"
local sorted = require "lunode.sorted"

local M = {}

local MIN_PART = 6 -- bytes; a shorter password is found only as a whole word

---@class lunode.test.credentials
---@field variables { name: string, purpose: string }[]  for the passwords that have been replaced
---@field private passwords { text: string, pattern: string, purpose: string, name: string? }[]  the longest first
local methods = {}
local metatable = { __index = methods, __name = "lunode.test.credentials" }

---@class lunode.test.token
---@field text string
---@field kind "space"|"string"|"number"|"name"|"symbol"
---@field value string?  of a string or a number

-- The kind and the last position of the token at a position. A comment counts as space.
local function scan(code, at)
  if code:find("^%d", at) then
    return "number", code:match("^[%w.]+()", at) - 1
  end
  local last = lua_tokens.last_byte(code, at)
  if code:find("^%-%-", at) or code:find("^%s", at) then
    return "space", last
  elseif code:find("^[%a_]", at) then
    return "name", last
  end
  return last > at and "string" or "symbol", last
end

-- Returns all tokens, and those that are not space.
---@return lunode.test.token[], lunode.test.token[]
local function tokenize(code)
  local tokens, words, at = {}, {}, 1
  while at <= #code do
    local kind, last = scan(code, at)
    local token = { kind = kind, text = code:sub(at, last) }
    if kind == "string" or kind == "number" then
      local chunk = load("return " .. token.text, "=literal", "t", {})
      token.value = kind == "string" and chunk and chunk() or token.text
    elseif kind == "space" and #token.text > 1 then
      token.text = " " -- a comment may name a password too
    end
    tokens[#tokens + 1], at = token, last + 1
    words[#words + 1] = kind ~= "space" and token or nil
  end
  return tokens, words
end

local function find(self, text)
  for _, password in ipairs(self.passwords) do
    local first, last = text:find(password.pattern)
    if first then
      return password, first, last
    end
  end
end

-- An expression for a string, without its passwords.
local function expression(self, text)
  local password, first, last = find(self, text)
  if not password then
    return '"' .. inspect.escape((text:gsub('["\\]', "\\%0"))) .. '"'
  elseif not password.name then
    password.name = "SECRET_" .. #self.variables + 1
    table.insert(self.variables, { name = password.name, purpose = password.purpose })
  end
  local before, after, parts = text:sub(1, first - 1), text:sub(last + 1), {}
  parts[1] = before ~= "" and expression(self, before) or nil
  parts[#parts + 1] = password.name
  parts[#parts + 1] = after ~= "" and expression(self, after) or nil
  return table.concat(parts, " .. ")
end

---@param code string
---@return string code  without passwords and comments
function methods:replace(code)
  local parts = {}
  for i, token in ipairs((tokenize(code))) do
    local password = token.value and find(self, token.value)
    parts[i] = token.text
    if password and token.kind == "string" then
      parts[i] = ("(%s)"):format(expression(self, token.value))
    elseif password and password.text == token.text then
      parts[i] = ("tonumber(%s)"):format(expression(self, token.text))
    end
  end
  return table.concat(parts)
end

---@param value any  data without cycles
---@return boolean
function methods:occur_in(value)
  if type(value) ~= "table" then
    return (type(value) == "string" or type(value) == "number") and find(self, tostring(value)) ~= nil
  end
  for key, field in next, value do
    if not math.type(key) and self:occur_in(key) or self:occur_in(field) then
      return true
    end
  end
  return false
end

---Finds a password that remains in pieces, as in `"ses" .. "ame"`.
---@param code string  from `replace`
---@return string? purpose
function methods:find_split(code)
  local strings = {}
  for _, token in ipairs((tokenize(code))) do
    strings[#strings + 1] = token.kind == "string" and token.value or nil
  end
  local password = find(self, table.concat(strings))
  return password and password.purpose
end

---Calls `fn` for each `name = "literal"`, which may be an option of a library that the prompt does not observe.
---@param code string
---@param fn fun(name: string, value: string)
function M.each_assignment(code, fn)
  local _, words = tokenize(code)
  for i = 3, #words do
    local name, value, following = words[i - 2], words[i], words[i + 1]
    local is_whole = not following or following.text ~= "."
    if name.kind == "name" and words[i - 1].text == "=" and value.kind == "string" and value.value and is_whole then
      fn(name.text, value.value)
    end
  end
end

local function pattern_of(text)
  local pattern = text:gsub("%p", "%%%0")
  if #text >= MIN_PART then
    return pattern
  end
  local word_start = text:find "^%w" and "%f[%w]" or ""
  local word_end = text:find "%w$" and "%f[%W]" or ""
  return word_start .. pattern .. word_end
end

---@param purposes table<string, string>  by password
---@return lunode.test.credentials
function M.new(purposes)
  local passwords = {}
  for i, text in ipairs(sorted.keys(purposes)) do
    passwords[i] = { text = text, pattern = pattern_of(text), purpose = purposes[text], order = i }
  end
  table.sort(passwords, function(a, b)
    return #a.text > #b.text or #a.text == #b.text and a.order < b.order
  end)
  return setmetatable({ passwords = passwords, variables = {} }, metatable)
end

return M
