-- The values of a script's secret settings, so that the process can redact them from what it logs, shows or stores as
-- an error. It finds a secret verbatim, escaped, and each of its longer lines; not in other encodings.

local collections = require "lunode.util.collections"
local escapes = require "lunode.util.escapes"

local M = {}

local MIN_LENGTH = 4 -- bytes; a shorter string occurs in too much other text
local MIN_LINE = 16
local MAX_DEPTH = 6 -- of tables, which may have cycles

local known = {} ---@type string[]  longest first, because one secret may contain another

---Gets each HTTP request and the options of the prompt's clients while `lunode repl` records passwords for `save`.
M.on_sent = nil ---@type fun(value: any)?

---The environment variables that may hold a secret of this node. Its subprocesses do not inherit them.
M.variables = {} ---@type table<string, true>

---@param text string
---@return string
function M.redact(text)
  for _, secret in ipairs(known) do
    local first, last = text:find(secret, 1, true)
    local parts, from = first and {}, 1
    while first do
      parts[#parts + 1], from = text:sub(from, first - 1), last + 1
      first, last = text:find(secret, from, true)
    end
    text = parts and table.concat(parts, "(redacted)") .. "(redacted)" .. text:sub(from) or text
  end
  return text
end

local function redact_within(value, depth)
  if type(value) == "string" then
    return M.redact(value)
  end
  local copy
  for key, field in next, type(value) == "table" and depth > 0 and value or {} do -- into another table
    local shown = redact_within(field, depth - 1)
    if shown ~= field then
      copy = copy or setmetatable(collections.merge({}, value), getmetatable(value))
      copy[key] = shown
    end
  end
  return copy or value
end

---Redacts a string, or the strings in nested tables. A table that has a secret is copied.
---@param value any
---@return any
function M.redact_value(value)
  return known[1] and redact_within(value, MAX_DEPTH) or value
end

---The first bytes of a text. It is redacted first, because a truncated secret would no longer be recognized.
---@param text string
---@param length integer
---@return string
function M.shorten(text, length)
  return M.redact(text):sub(1, length)
end

local function insert(secret)
  local at = 1
  while known[at] and #known[at] >= #secret do
    if known[at] == secret then
      return
    end
    at = at + 1
  end
  table.insert(known, at, secret)
end

local IN_JSON = setmetatable({ ["\b"] = "\\b", ["\f"] = "\\f", ["/"] = "\\/" }, { __index = escapes.NAMED })

local function escaper(pattern, escape)
  return function(text)
    return (text:gsub(pattern, escape))
  end
end

local in_json = escapes.new("\\u%04x", IN_JSON)
local json, cjson = escaper('[\0-\31"\\]', in_json), escaper('[%c"\\/]', in_json)

local ESCAPES = {
  json, cjson,
  escaper("%c", escapes.lua), escaper("[%c\128-\255]", escapes.lua), -- the log
  escaper('[%c"\\]', escapes.json), escaper('[%c"\\]', escapes.lua), -- JSON, and the prompt
  escaper("[^%w._~-]", escapes.percent), escaper("[^%w._~-]", escapes.new("%%%02X", { [" "] = "+" })), -- URLs and forms
  function(text)
    return ("%q"):format(text):sub(2, -2)
  end,
}

---A secret stays redacted after a reload has replaced it.
---@param secret string?
function M.add(secret)
  if not secret or #secret < MIN_LENGTH then
    return
  end
  insert(secret)
  for _, escape in ipairs(ESCAPES) do
    insert(escape(secret))
    insert(escape(json(secret))) -- an error often quotes a JSON body
    insert(escape(cjson(secret)))
  end
  for line in secret:gmatch "[^\r\n]+" do
    if #line >= MIN_LINE then
      insert(line)
    end
  end
end

return M
