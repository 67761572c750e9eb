-- Copies the reply of a custom command into a flat list that MessagePack can encode, and back. The copy is checked and
-- bounded, so encoding the reply for a client cannot fail later, and it does not depend on the client's protocol.
--
--   list = (tag payload)...    in prefix order; the payload of a collection is the number of its elements
local resp = require "lunode.resp"

local M = {}

local MAX_DEPTH = 32 -- as in resp.encode
local VALUE_BYTES = 16 -- counted for each value, in addition to its text

local RAW, VERBATIM = getmetatable(resp.OK), getmetatable(resp.verbatim "")
local TAGS = {
  [getmetatable(resp.map {})] = "map", [getmetatable(resp.set {})] = "set", [getmetatable(resp.push {})] = "push",
}

---Whether a value was made by resp.error, resp.status or resp.raw.
---@param value any
---@return boolean
function M.is_raw(value)
  return type(value) == "userdata" and getmetatable(value) == RAW
end

---The error reply for a handler that has returned `nil, message, code`. Runs no metamethod.
---@param message any  a string, a `resp.error`, or a table with `err`, or with `message` and `code`
---@param code any
---@return lunode.resp.raw? reply  nil if `message` describes no error
function M.refusal(message, code)
  if M.is_raw(message) then
    return message
  elseif type(message) == "table" then
    code = rawget(message, "code")
    message = rawget(message, "err") or rawget(message, "message")
  end
  if type(message) ~= "string" then
    return nil
  elseif type(code) == "string" then
    return resp.error(code .. " " .. message)
  end
  -- Clients take the first word of an error for its code.
  return resp.error(message:find "^%u%u+%f[ %z]" and message or "ERR " .. message)
end

---@param value any
---@return string tag, any payload, any[]? elements
local function classify(value)
  local kind = type(value)
  if kind == "string" or kind == "number" or kind == "boolean" then
    return "", value
  elseif value == nil or value == resp.null then
    return "null", 0
  elseif value == resp.null_array then
    return "null_array", 0
  elseif kind ~= "table" then
    return "raw", resp.encode(value) -- raises for functions and the like
  end
  local metatable = getmetatable(value)
  local tag = TAGS[metatable]
  if not tag and metatable ~= VERBATIM then
    local text = rawlen(value) == 0 and (rawget(value, "err") or rawget(value, "ok"))
    if type(text) == "string" then -- an element of a list from ctx:call
      return "raw", resp.encode((rawget(value, "err") and resp.error or resp.status)(text))
    end
    return "list", rawlen(value), value
  end
  local content = rawget(value, 1)
  if not tag then
    return "verbatim", content .. ""
  end
  assert(type(content) == "table", "cannot encode a tagged value without its list")
  assert(tag ~= "map" or rawlen(content) % 2 == 0, "cannot encode a map: its last key has no value")
  return tag, rawlen(content), content
end

-- A key that the reply omits: that of a record, or a position after a gap. A list may have fields of its own.
local function omitted_key(list, length)
  local key = next(list, length > 0 and length or nil)
  if length == 0 and key ~= "n" then
    return key
  elseif math.type(key) == "integer" and key > length then
    return key
  end
end

---Raises if the value is not a reply.
---@param value any
---@param max_bytes integer
---@return any[]? list  nil if the reply is larger than max_bytes
---@return any omitted  a key whose value the reply lacks
function M.flatten(value, max_bytes)
  if type(value) ~= "table" then
    local tag, payload = classify(value)
    return VALUE_BYTES + (type(payload) == "string" and #payload or 0) <= max_bytes and { tag, payload } or nil
  end
  local list, count, bytes = {}, 0, 0
  local omitted
  local function add(one, depth)
    local tag, payload, elements = classify(one)
    omitted = omitted or elements and omitted_key(elements, payload)
    assert(tag ~= "verbatim" or type(payload) == "string", "cannot encode a verbatim string without text")
    assert(type(one) ~= "table" or depth < MAX_DEPTH, "cannot encode a table nested this deeply, or inside of itself")
    list[count + 1], list[count + 2], count = tag, payload, count + 2
    bytes = bytes + VALUE_BYTES + (type(payload) == "string" and #payload or 0)
    for i = 1, elements and payload or 0 do
      if bytes > max_bytes then
        return
      end
      add(rawget(elements --[[@as table]], i), depth + 1)
    end
  end
  add(value, 0)
  return bytes <= max_bytes and list or nil, omitted
end

---@param list any[]
---@param at integer
---@return any value, integer next
local function restore(list, at)
  local tag, payload = list[at], list[at + 1]
  at = at + 2
  if tag == "" then
    return payload, at
  elseif tag == "null" or tag == "null_array" then
    return resp[tag], at
  elseif tag == "raw" or tag == "verbatim" then
    return resp[tag](payload), at
  end
  local elements = {}
  for i = 1, payload do
    elements[i], at = restore(list, at)
  end
  return tag == "list" and elements or resp[tag](elements), at
end

---@param list any[]  from `flatten`
---@return any value
function M.restore(list)
  return list[1] == "" and list[2] or (restore(list, 1))
end

return M
