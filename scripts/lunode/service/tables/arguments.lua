-- The `arguments` of a service's definition: checks an operation's arguments with the rules of a table's fields.

local collections = require "lunode.util.collections"
local errors = require "lunode.rpc.errors"
local msgpack = require "lunode.msgpack"
local schemas = require "lunode.service.tables.schema"
local suggest = require "lunode.errors.suggest"
local transaction = require "lunode.service.state.transaction"
local values = require "lunode.options.values"

local M = {}

local MAX_ARGUMENTS = 256

---The rule for an argument of an operation.
---@class lunode.service.argument: lunode.service.field
---@field name? string  for errors (default: "argument 1", …)

-- A URL and the Redis protocol have only strings.
local function from_text(kind, text)
  if kind == "boolean" then
    return values.yes_no(text)
  elseif kind == "integer" then
    local number = text:find "^%-?%d+$" and tonumber(text)
    return math.type(number) == "integer" and number or nil
  end
  local number = kind == "number" and text:find "^%-?[%d.][%d.eE+-]*$" and tonumber(text)
  return number and math.abs(number) < math.huge and number or nil
end

-- JSON decodes such an integer as a float, which may be rounded to the lowest valid one.
local function has_overflowed(value)
  return type(value) == "string" and value:find "^%-?%d+$" or math.type(value) == "float" and math.abs(value) >= 2 ^ 63
end

local function check(operation, field, value)
  if type(value) == "string" and field.type ~= "string" then
    local converted = from_text(field.type, value)
    value = converted == nil and value or converted
  end
  if value == msgpack.null then
    value = nil
  end
  local fault = value == nil and not field.is_optional and "is required"
    or field.type == "integer" and has_overflowed(value) and "is out of the range of a 64-bit integer"
    or value ~= nil and schemas.fault_of(field, value)
  if fault then
    error { code = "EINVAL", field = field.name, message = ("%s: %s %s"):format(operation, field.name, fault) }
  end
  return value and field.type == "integer" and value | 0 or value
end

local handlers = setmetatable({}, { __mode = "k" }) -- by their wrappers

---The script's own function of an operation, which has the names of its parameters.
---@param operation function
---@return function
function M.unwrap(operation)
  return handlers[operation] or operation
end

local function checked(operation, fields, handler)
  local function wrapper(ctx, ...)
    local args, count = { ... }, select("#", ...)
    if count > #fields then
      error { code = "EINVAL", message = ("%s takes at most %d arguments, got %d"):format(operation, #fields, count) }
    end
    for at, field in ipairs(fields) do
      args[at] = check(operation, field, args[at])
    end
    return handler(ctx, table.unpack(args, 1, count))
  end
  handlers[wrapper] = handler
  return wrapper
end

---Whether an operation's rules accept these arguments.
---@param fields table[]
---@param args table  with `n`
---@param is_partial boolean  one more follows, whose value is not known yet
---@return boolean
function M.accepts(fields, args, is_partial)
  for at = 1, is_partial and math.min(args.n, #fields) or #fields do
    if not pcall(check, "", fields[at], args[at]) then
      return false
    end
  end
  return args.n + (is_partial and 1 or 0) <= #fields
end

-- The one spelling of a shard key that the handler gets as a number or a boolean.
local function key_text(field, value)
  if type(value) == "string" then
    value = from_text(field.type, value)
  end
  return type(value) == "number" and tostring(math.tointeger(value) or value)
    or type(value) == "boolean" and field.type == "boolean" and tostring(value) or nil
end

local function compile(path, list)
  local fields, count = {}, type(list) == "table" and #suggest.names(list)
  for at = 1, count or 1 do
    if not count or count > MAX_ARGUMENTS or list[at] == nil then
      error(('%s must be a list of at most %d types, as in { "string", "integer?" }'):format(path, MAX_ARGUMENTS), 0)
    end
    local rule = collections.merge({}, type(list[at]) == "table" and list[at] or { type = list[at] })
    local name = tostring(rule.name or ("argument " .. at))
    rule.name = nil
    fields[at] = schemas.compile_field(("%s[%d]"):format(path, at), name, rule)
    fields[at].key_text = key_text
  end
  return fields
end

---Returns a copy of the definition whose operations check their arguments. Raises a string if a rule is invalid.
---@param definition lunode.service.definition
---@return lunode.service.definition
---@return table<string, table[]> rules  by operation
function M.apply(definition)
  local copy, rules = collections.merge({}, definition), {}
  for _, kind in ipairs { "write", "read", "private", "private_read" } do
    copy[kind] = collections.merge({}, definition[kind])
  end
  for _, name in ipairs(suggest.names(definition.arguments)) do
    local path = "arguments." .. tostring(name)
    local set = copy.write[name] and copy.write or copy.read[name] and copy.read
      or copy.private[name] and copy.private or copy.private_read
    rules[name] = compile(path, definition.arguments[name])
    set[name] = checked(name, rules[name], set[name] or error(path .. ": there is no such operation", 0))
  end
  return copy, rules
end

local function misspelt_key(service, name, args)
  local fields = service.argument_rules[name]
  for _, at in ipairs(fields and service.keys[name] or {}) do
    local text = fields[at] and type(args[at]) == "string" and fields[at]:key_text(args[at])
    if text and text ~= args[at] then
      return errors.definite("EINVAL", ("%s: %s is a key, and must be written as %s"):format(
        name, fields[at].name, text))
    end
  end
end

---A sharded service selects rows by a key's text, so a handler would get "007" as 7, but without the rows of 7.
---@param service lunode.service  with declared arguments
---@param name string
---@param args any[]
---@return lunode.rpc.error?
function M.key_refusal(service, name, args)
  if name ~= transaction.NAME then
    return misspelt_key(service, name, args)
  end
  return transaction.each(args, function(operation, own)
    return misspelt_key(service, operation, own)
  end)
end

return M
