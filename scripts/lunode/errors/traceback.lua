-- Adds a traceback to an error. `debug.traceback` takes its message as a C string, and so ends it at a zero byte.

local M = {}

local traceback = debug.traceback

local function hint(...)
  return require("lunode.errors.advice").hint(...)
end

---Adds a hint to an error that Lua itself has raised or to a port in use, and removes the address of a wrong argument.
---@param message string
---@param thread? thread  that has failed; without it, the caller must be a message handler
---@param loaded? table<string, any>  the script's modules (default: package.loaded)
---@return string
function M.advise(message, thread, loaded)
  if message:find(": 0x", 1, true) then
    message = message:gsub(", got ([%w_.]+): 0x%x+", ", got %1")
  end
  if not (message:find(": attempt to ", 1, true) or message:find("bad argument #", 1, true)
    or message:find("' not found", 1, true) or message:find("already in use", 1, true)) then
    return message
  end
  local ok, text = pcall(hint, message, thread or coroutine.running(), loaded or package.loaded)
  return ok and text and message .. "\nhint: " .. text or message
end

---A message handler, like `debug.traceback`.
---@param err any
---@param level? integer  as for `debug.traceback`
---@return any  a string with its hint and its traceback
function M.add(err, level)
  level = (level or 1) + 1
  if type(err) == "string" then
    return M.advise(err) .. traceback("", level)
  end
  return (traceback(err, level))
end

return M
