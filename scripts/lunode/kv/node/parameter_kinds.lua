-- Kinds of CONFIG's parameters: how a value of each is read, checked and written. Knows no parameter by name.
--
-- A parameter is a table of
--
--   get(node) → its text
--   fault(text, node?) → what is wrong with a new one, as Redis words it; nil: it will do
--   set(node, text)            without set it is fixed at the start, and has a `refusal`
--
-- A kind takes `get(node) → value` and `set(node, value)`. Where both are missing the value is kept in node.settings.
local numbers = require "lunode.kv.numbers"

---@class lunode.kv.parameter
---@field get fun(node: lunode.kv.node): string
---@field fault fun(text: string, node: lunode.kv.node?): string?
---@field is_harmless? fun(text: string, cluster: table?): boolean  a node may start, ignoring this refused value
---@field is_option? boolean  it shows a command-line option, and CONFIG SET accepts only the current value
---@field set? fun(node: lunode.kv.node, text: string)
---@field refusal? string  why it cannot be set
local SIZES = require("lunode.options.values").SIZES

local M = {}

---One that is fixed at the start.
---@param get string|fun(node: lunode.kv.node): string
---@param refusal? string  what CONFIG SET says of it
---@return lunode.kv.parameter
function M.fixed(get, refusal)
  return {
    get = type(get) == "function" and get or function()
      return get
    end,
    fault = function() end,
    refusal = refusal or "can't set immutable config",
  }
end

---In node.settings, under this name; `default` until it is set.
---@param name string
---@param default any
---@return fun(node: lunode.kv.node): any get
---@return fun(node: lunode.kv.node, value: any) set
function M.setting(name, default)
  return function(node)
    local value = node.settings[name]
    if value == nil then
      return default
    end
    return value
  end, function(node, value)
    node.settings[name] = value
  end
end

local function number(parse, malformed, low, high, get, set)
  return {
    get = function(node)
      return tostring(get(node))
    end,
    fault = function(text)
      local n = parse(text)
      if not n then
        return malformed
      elseif n < low or n > high then
        return ("argument must be between %d and %d inclusive"):format(low, high)
      end
    end,
    set = function(node, text)
      set(node, parse(text))
    end,
  }
end

---@param low integer
---@param high integer
---@param get fun(node: lunode.kv.node): integer
---@param set fun(node: lunode.kv.node, n: integer)
---@return lunode.kv.parameter
function M.integer(low, high, get, set)
  return number(numbers.parse, "argument couldn't be parsed into an integer", low, high, get, set)
end

local YES_NO = { yes = true, no = false }

---@param get fun(node: lunode.kv.node): boolean
---@param set fun(node: lunode.kv.node, on: boolean)
---@return lunode.kv.parameter
function M.yes_no(get, set)
  return {
    get = function(node)
      return get(node) and "yes" or "no"
    end,
    fault = function(text)
      return YES_NO[text:lower()] == nil and "argument must be 'yes' or 'no'" or nil
    end,
    set = function(node, text)
      set(node, YES_NO[text:lower()])
    end,
  }
end

---@param words string[]
---@param get fun(node: lunode.kv.node): string
---@param set fun(node: lunode.kv.node, word: string)
---@return lunode.kv.parameter
function M.one_of(words, get, set)
  return {
    get = get,
    fault = function(text)
      for _, word in ipairs(words) do
        if word == text:lower() then
          return nil
        end
      end
      return "argument(s) must be one of the following: " .. table.concat(words, ", ")
    end,
    set = function(node, text)
      set(node, text:lower())
    end,
  }
end

---Bytes, as Redis reads them: "100", "64mb", "1g", and "" for 0.
---@param text string
---@return integer?
function M.parse_bytes(text)
  if text == "" then
    return 0
  end
  local digits, unit = text:lower():match("^(%d+)(%a*)$")
  local scale, n = SIZES[unit], numbers.parse(digits or "")
  return scale and n and n <= math.maxinteger // scale and n * scale or nil
end

---An amount of memory.
---@param low integer
---@param get fun(node: lunode.kv.node): integer
---@param set fun(node: lunode.kv.node, n: integer)
---@return lunode.kv.parameter
function M.bytes(low, get, set)
  return number(M.parse_bytes, "argument must be a memory value", low, math.maxinteger, get, set)
end

---Any text for which `fault` finds nothing wrong.
---@param fault fun(text: string): string?
---@param get fun(node: lunode.kv.node): string
---@param set fun(node: lunode.kv.node, text: string)
---@return lunode.kv.parameter
function M.text(fault, get, set)
  return { get = get, fault = fault, set = set }
end

return M
