-- The errors of calls: what went wrong, and whether the call may have happened all the same. Raises none of them.
--
-- Who makes an error knows that best: a request that was never sent did not happen, one whose connection was lost may
-- have. So it is said there, and stays so in every node that hands the error on. A caller may repeat what did not
-- happen.

local msgpack = require "lunode.msgpack"
local secrets = require "lunode.util.secrets"

local null = msgpack.null

local M = {}

---The error of a failed call.
---@class lunode.rpc.error
---@field code string       "ECONNREFUSED", "ETIMEDOUT", …; "ENOMETHOD", "EHANDLER" or the handler's own
---@field message string
---@field definite boolean  true if the call was not executed or the handler rejected it; false if the outcome is
---  unknown
---@field data any  the error value of the response, if there was one
local metatable = { __name = "lunode.rpc.error" }

function metatable:__tostring()
  return ("%s (%s%s)"):format(self.message, self.code, self.definite and "" or ", outcome unknown")
end

---@return lunode.rpc.error
local function new(code, message, definite, data)
  return setmetatable({ code = code, message = message, definite = definite, data = data }, metatable)
end

---@param code string
---@param message string
---@param data? table<string, any>  further fields for the caller
---@return lunode.rpc.error
function M.definite(code, message, data)
  return new(code, message, true, type(data) == "table" and data or nil)
end

function M.indefinite(code, message)
  return new(code, message, false)
end

---Reads the error value of a response. Foreign peers send what they like: text, or as Neovim does {kind, text}.
---@param value any
---@return lunode.rpc.error
function M.from_wire(value)
  if type(value) == "table" then
    local code, message = value.code, value.message
    if type(message) == "string" then
      return new(type(code) == "string" and code or "EHANDLER", message, value.definite ~= false, value)
    elseif type(value[2]) == "string" then
      return new("EHANDLER", value[2], true, value)
    end
  end
  local scalar = type(value) == "string" or type(value) == "number"
  return new("EHANDLER", scalar and tostring(value) or "the handler failed", true, value)
end

---What a response carries. Peers that are not ours get plain text, unless the handler chose a table.
---@param err any  text, or a table with `code` and `message`
---@param lunode boolean
---@param code? string  of text
---@param definite? boolean
---@return any
function M.to_wire(err, lunode, code, definite)
  if type(err) == "table" then
    if getmetatable(err) ~= metatable then
      return secrets.redact_value(err)
    end
    local value = { code = err.code, message = err.message, definite = err.definite }
    for name, field in next, type(err.data) == "table" and err.data or {} do -- into another table
      if value[name] == nil and type(name) == "string" then
        value[name] = field
      end
    end
    return secrets.redact_value(value)
  elseif err == nil or err == null then
    err = "the handler raised nil"
  elseif type(err) ~= "string" then
    err = tostring(err)
  end
  err = secrets.redact(err)
  if not lunode then
    return err
  end
  return { code = code or "EHANDLER", message = err, definite = definite }
end

return M
