-- Makes an error point at its cause in a user's script: the line, or the place inside a value that cannot be encoded.
-- Also reads the error values that scripts raise.

local own_files = require "lunode.util.own_files"
local secrets = require "lunode.util.secrets"
local suggest = require "lunode.errors.suggest"

local M = {}

local MAX_DEPTH = 8

---Replaces a position inside lunode at the start of a message by the innermost one in the script.
---@param message string
---@param traceback string?
---@param fallback string  if a tail call has removed the script's frames
---@return string
function M.line(message, traceback, fallback)
  local rest = own_files.without_position(message)
  if not rest then
    return message
  end
  for frame, line in (traceback or ""):gmatch "\n\t([^\n:]+%.lua):(%d+):" do
    if not own_files.path_in_message(frame) then
      return ("%s:%s: %s"):format(frame, line, rest)
    end
  end
  return fallback .. ": " .. rest
end

---The message of an error value; nil for a table that has none. Calls its metamethods.
---@param err any
---@return string?
function M.message(err)
  for _ = 1, MAX_DEPTH do -- an error may wrap another one
    err = type(err) == "table" and err.message or err
  end
  local metatable = type(err) == "table" and (getmetatable(err) or {})
  return (type(metatable) ~= "table" or rawget(metatable, "__tostring")) and tostring(err) or nil
end

---An error's code as all protocols can carry it.
---@param code any
---@return string?
function M.code(code)
  code = type(code) == "number" and tostring(math.tointeger(code) or code) or code
  return type(code) == "string" and secrets.shorten(code, 64) or nil
end

---As `tostring`, but a plain table gives its code and message.
---@param err any
---@return string
function M.text(err)
  if type(err) ~= "table" or getmetatable(err) then
    return tostring(err)
  end
  local code = M.code(err.code)
  return (code and code .. ": " or "") .. (M.message(err) or "it failed")
end

---Where a function is defined, as in "shop.lua:12".
---@param fn function
---@return string
function M.definition(fn)
  local info = debug.getinfo(fn, "S")
  return ("%s:%d"):format(info.short_src, info.linedefined)
end

local function failing_key(value, encode)
  for _, key in ipairs(suggest.names(value)) do
    if not pcall(encode, rawget(value, key)) then
      return key
    end
  end
end

---Adds the path of the part that `encode` refuses to its error, as in "… (at items[2].on_done)".
---@param err any
---@param value any
---@param encode fun(value: any): string
---@return any err
function M.path(err, value, encode)
  if type(err) ~= "string" or not err:find "cannot encode" or err:find "GiB" or err:find "so many" then
    return err -- for a value that is too large, the search would be as slow, and find no single part
  end
  local steps = {}
  while type(value) == "table" and #steps < MAX_DEPTH do
    local key = failing_key(value, encode)
    if key == nil then
      break
    end
    local text = secrets.shorten(tostring(key), 64)
    steps[#steps + 1] = type(key) ~= "string" and ("[%s]"):format(text) or text:find "^[%a_][%w_]*$" and "." .. text
      or ("[%q]"):format(text)
    value = rawget(value, key)
  end
  return steps[1] and ("%s (at %s)"):format(err, (table.concat(steps):gsub("^%.", ""))) or err
end

return M
