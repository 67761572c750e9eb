-- OpenResty's `cjson` and `cjson.safe`, on lunode.json. Debian's cjson decodes every number as a float, which Lua 5.4
-- prints as "7.0" where LuaJIT prints "7".

local json = require "lunode.json"

local M = {}

local math_type, next, type = math.type, next, type
local null = json.null
local MAX_DEPTH = 100 -- the limit of lunode.json

local ARRAY, EMPTY_ARRAY = {}, {} -- the metatables `array_mt` and `empty_array_mt`
local empty_array = setmetatable({}, ARRAY)

-- The settings of an instance, each with the defaults of its values.
local SETTINGS = {
  decode_array_with_array_mt = { false },
  decode_invalid_numbers = { false },
  decode_max_depth = { 1000 },
  encode_empty_table_as_object = { true },
  encode_escape_forward_slash = { true },
  encode_invalid_numbers = { false },
  encode_keep_buffer = { true },
  encode_max_depth = { 1000 },
  encode_number_precision = { 14 },
  encode_sparse_array = { false, 2, 10 },
}

---@alias lunode.openresty.cjson_settings table<string, any[]>

-- ---------------------------------------------------------------- bytes that are not UTF-8

-- cjson passes any bytes through, and lunode.json refuses those that are not UTF-8. So each of them is replaced with
-- one of the last 128 code points, which are for private use, and restored afterwards.
local PRIVATE = 0x10FF00
local PRIVATE_PATTERN = "\xF4\x8F[\xBE\xBF][\x80-\xBF]"

---@param text string
---@return string
local function hide_bytes(text)
  local parts, from = {}, 1
  while true do
    local is_valid, bad = utf8.len(text, from)
    if is_valid then
      return table.concat(parts) .. text:sub(from)
    end
    parts[#parts + 1] = text:sub(from, bad - 1) .. utf8.char(PRIVATE + text:byte(bad))
    from = bad + 1
  end
end

---@param text string
---@return string
local function restore_bytes(text)
  return (text:gsub(PRIVATE_PATTERN, function(character)
    return string.char(utf8.codepoint(character) - PRIVATE)
  end))
end

-- ---------------------------------------------------------------- decoding

---Changes a result of json.decode in place.
---@param value any
---@param array_metatable table?
---@return any
local function adapt(value, array_metatable)
  local kind = type(value)
  if kind == "number" then
    return math.tointeger(value) or value
  elseif kind == "table" then
    setmetatable(value, not getmetatable(value) and array_metatable or nil) -- only objects have a tag
    for key, item in next, value do -- replaces each
      if type(item) ~= "string" then
        value[key] = adapt(item, array_metatable)
      end
    end
  end
  return value
end

---@param value any
---@return any
local function restore_strings(value)
  if type(value) == "string" then
    return restore_bytes(value)
  elseif type(value) ~= "table" then
    return value
  end
  local copy = {}
  for key, item in next, value do -- into another table
    copy[restore_strings(key)] = restore_strings(item)
  end
  return setmetatable(copy, getmetatable(value))
end

---@param settings lunode.openresty.cjson_settings
---@param text any
---@return any
local function decode(settings, text)
  if type(text) ~= "string" and type(text) ~= "number" then
    error(("bad argument #1 to 'decode' (string expected, got %s)"):format(type(text)), 0)
  end
  local options = { max_depth = math.min(settings.decode_max_depth[1], MAX_DEPTH) }
  local value, err = json.decode(text, options)
  if err and not utf8.len(text) then
    value, err = json.decode(hide_bytes(text), options)
    value = restore_strings(value)
  end
  if err then
    error(err, 0)
  end
  return adapt(value, settings.decode_array_with_array_mt[1] and ARRAY or nil)
end

-- ---------------------------------------------------------------- encoding

---@class lunode.openresty.cjson_encoding
---@field settings lunode.openresty.cjson_settings
---@field max_depth integer
---@field hides_bytes boolean  a string was not UTF-8 at the first attempt

local function refuse(value, reason)
  error(("Cannot serialise %s: %s"):format(type(value), reason), 0)
end

---@param settings lunode.openresty.cjson_settings
---@param number number
---@return any
local function convert_number(settings, number)
  if math_type(number) == "integer" then -- LuaJIT would round an id of more than 14 digits
    return number
  elseif number == number and math.abs(number) < math.huge then
    return tonumber(("%%.%dg"):format(settings.encode_number_precision[1]):format(number))
  elseif settings.encode_invalid_numbers[1] ~= "null" then
    refuse(number, "must not be NaN or Infinity")
  end
  return null
end

---@param settings lunode.openresty.cjson_settings
---@param value table
---@return integer? length  nil: it is an object
local function array_length(settings, value)
  local metatable = getmetatable(value)
  if metatable == ARRAY or type(metatable) == "table" and metatable.__len then
    return #value
  end
  local length, count = 0, 0
  for key in next, value do -- the result does not depend on the order
    if math_type(key) ~= "integer" or key < 1 then
      return nil
    end
    length, count = key > length and key or length, count + 1
  end
  local converts, ratio, safe = table.unpack(settings.encode_sparse_array)
  if ratio > 0 and length > count * ratio and length > safe then
    if not converts then
      refuse(value, "excessively sparse array")
    end
    return nil
  elseif length == 0 and settings.encode_empty_table_as_object[1] and metatable ~= EMPTY_ARRAY then
    return nil
  end
  return length
end

---Returns a copy that json.encode writes as cjson writes the value.
---@param encoding lunode.openresty.cjson_encoding
---@param value any
---@param depth integer  of the tables around it
---@return any
local function convert(encoding, value, depth)
  local kind, settings = type(value), encoding.settings
  if kind == "string" then
    return encoding.hides_bytes and hide_bytes(value) or value
  elseif kind == "number" then
    return convert_number(settings, value)
  elseif kind == "boolean" then
    return value
  elseif value == nil or value == null or kind == "userdata" and pcall(json.encode, value) then
    return null
  elseif kind ~= "table" then
    refuse(value, "type not supported")
  elseif depth >= encoding.max_depth then
    error(("Cannot serialise, excessive nesting (%d)"):format(depth + 1), 0)
  end
  local copy, length = {}, array_length(settings, value)
  if length then
    for i = 1, length do
      copy[i] = convert(encoding, value[i], depth + 1)
    end
    return copy
  end
  for key, item in next, value do -- into another table
    if type(key) ~= "string" or encoding.hides_bytes then
      if type(key) ~= "string" and type(key) ~= "number" then
        refuse(key, "table key must be a number or string")
      end
      key = tostring(convert(encoding, key, depth))
    end
    copy[key] = convert(encoding, item, depth + 1)
  end
  return json.object(copy)
end

---@param escape string  a backslash, a character, and any hexadecimal digits after it
---@return string?
local function lower_escape(escape)
  return escape:find "^\\u" and escape:lower() or nil
end

---@param settings lunode.openresty.cjson_settings
---@param value any
---@return string
local function encode(settings, value)
  local max_depth = math.min(settings.encode_max_depth[1], MAX_DEPTH)
  local encoding = { settings = settings, max_depth = max_depth, hides_bytes = false }
  local is_utf8, text = pcall(json.encode, convert(encoding, value, 0))
  if not is_utf8 then
    encoding.hides_bytes = true
    text = json.encode(convert(encoding, value, 0))
  end
  if text:find("\\u", 1, true) then
    text = text:gsub("\\.%x?%x?%x?%x?", lower_escape)
  end
  if text:find("\127", 1, true) then
    text = text:gsub("\127", "\\u007f")
  end
  if settings.encode_escape_forward_slash[1] and text:find("/", 1, true) then
    text = text:gsub("/", "\\/")
  end
  return encoding.hides_bytes and restore_bytes(text) or text
end

-- ---------------------------------------------------------------- instances

local SWITCHES = { on = true, off = false }

---@param name string
---@param values any[]  of the instance
---@return function  sets the values that it gets, and returns all of them
local function setting(name, values)
  return function(...)
    for i, default in ipairs(SETTINGS[name]) do
      local value = select(i, ...)
      if SWITCHES[value] ~= nil then
        value = SWITCHES[value]
      elseif type(value) == "number" then
        value = math.tointeger(value) or "a fraction"
      end
      if value == true and name:find "invalid_numbers" then
        error(("cjson.%s: NaN and infinities are not JSON, and are always refused"):format(name), 2)
      elseif value == "null" and name == "encode_invalid_numbers" or type(value) == type(default) then
        values[i] = value
      elseif value ~= nil then
        error(("bad argument #%d to '%s' (%s expected)"):format(i, name, type(default)), 2)
      end
    end
    return table.unpack(values)
  end
end

---@param is_safe boolean  `encode` and `decode` return nil and a message instead of raising an error
---@return table cjson
function M.new(is_safe)
  local settings = {}
  ---@type table<string, any>
  local instance = {
    _NAME = "cjson", _VERSION = "2.1.0.10",
    null = null, empty_array = empty_array, array_mt = ARRAY, empty_array_mt = EMPTY_ARRAY,
  }
  for name, defaults in pairs(SETTINGS) do -- into other tables
    settings[name] = { table.unpack(defaults) }
    instance[name] = setting(name, settings[name])
  end
  local function entry(fn)
    return function(value)
      if not is_safe then
        return fn(settings, value)
      end
      local ok, result = pcall(fn, settings, value)
      if not ok then
        return nil, result
      end
      return result
    end
  end
  instance.encode, instance.decode = entry(encode), entry(decode)
  function instance.new()
    return M.new(is_safe)
  end
  return instance
end

return M
