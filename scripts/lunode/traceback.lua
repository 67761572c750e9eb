-- Adds a traceback to an error. `debug.traceback` takes its message as a C string, and so ends it at a zero byte.

local M = {}

local traceback = debug.traceback

---A message handler, like `debug.traceback`.
---@param err any
---@param level? integer  as for `debug.traceback`
---@return any  a string with its traceback
function M.add(err, level)
  level = (level or 1) + 1
  if type(err) == "string" then
    return err .. traceback("", level)
  end
  return (traceback(err, level))
end

return M
