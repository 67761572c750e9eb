-- OpenResty's `cjson` and `cjson.safe`. Debian's cjson decodes every number as a float, which Lua 5.4 prints as "7.0"
-- where LuaJIT prints "7".

local cjson_encoder = require "lunode.cjson_encoder"
local json = require "lunode.json"

local M = {}

local next, type = next, type
local null = json.null
local MAX_DEPTH = 100 -- the limit of lunode.json
local MAX_WHOLE = 1e14 -- LuaJIT prints larger numbers with an exponent, and as integers their products could overflow

local ARRAY, EMPTY_ARRAY = {}, {} -- the metatables `array_mt` and `empty_array_mt`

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

---cjson accepts a raw tab, line break or other control character in a string, and lunode.json needs an escape.
---@param text string
---@return string
local function escape_controls(text)
  local is_in_string, escaped_position = false, 0
  return (text:gsub('()([\\"\1-\31])', function(position, character)
    if position == escaped_position then
      return nil
    elseif character == "\\" then
      escaped_position = position + 1
    elseif character == '"' then
      is_in_string = not is_in_string
    elseif is_in_string then
      return ("\\u%04x"):format(character:byte())
    end
  end))
end

---Changes a result of json.decode in place.
---@param value any
---@param array_metatable table?
---@return any
local function adapt(value, array_metatable)
  local kind = type(value)
  if kind == "number" then
    return value > -MAX_WHOLE and value < MAX_WHOLE and math.tointeger(value) or value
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
  local hides_bytes = err and not utf8.len(text)
  if hides_bytes then
    text = hide_bytes(text)
    value, err = json.decode(text, options)
  end
  if err and text:find "%c" then -- cjson accepts control characters in strings
    value, err = json.decode(escape_controls(text), options)
  end
  if hides_bytes then
    value = restore_strings(value)
  end
  if err then
    error(err, 0)
  end
  return adapt(value, settings.decode_array_with_array_mt[1] and ARRAY or nil)
end

-- ---------------------------------------------------------------- encoding

---@param settings lunode.openresty.cjson_settings
---@return fun(value: any): string
local function new_encoder(settings)
  local converts_sparse, sparse_ratio, sparse_safe = table.unpack(settings.encode_sparse_array)
  return cjson_encoder.new({
    max_depth = settings.encode_max_depth[1],
    precision = settings.encode_number_precision[1],
    sparse_ratio = sparse_ratio,
    sparse_safe = sparse_safe,
    converts_sparse = converts_sparse,
    empty_is_object = settings.encode_empty_table_as_object[1],
    escapes_slash = settings.encode_escape_forward_slash[1],
    invalid_is_null = settings.encode_invalid_numbers[1] == "null",
  }, ARRAY, EMPTY_ARRAY)
end

-- ---------------------------------------------------------------- instances

local SWITCHES = { on = true, off = false }

---@param name string
---@param values any[]  of the instance
---@param on_change fun()
---@return function  sets the values that it gets, and returns all of them
local function setting(name, values, on_change)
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
        on_change()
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
    null = null, empty_array = cjson_encoder.empty_array, array_mt = ARRAY, empty_array_mt = EMPTY_ARRAY,
  }
  local encode
  local function renew_encoder()
    encode = new_encoder(settings)
  end
  for name, defaults in pairs(SETTINGS) do -- into other tables
    settings[name] = { table.unpack(defaults) }
    instance[name] = setting(name, settings[name], renew_encoder)
  end
  renew_encoder()
  local function entry(fn)
    return function(value)
      if not is_safe then
        return fn(value)
      end
      local ok, result = pcall(fn, value)
      if not ok then
        return nil, result
      end
      return result
    end
  end
  instance.encode = entry(function(value) return encode(value) end)
  instance.decode = entry(function(text) return decode(settings, text) end)
  function instance.new()
    return M.new(is_safe)
  end
  return instance
end

return M
