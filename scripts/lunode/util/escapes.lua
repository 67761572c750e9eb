-- Escapes for bytes that cannot be shown or sent as they are. The caller's pattern for `string.gsub` selects the bytes.

local M = {}

M.NAMED = { ["\n"] = "\\n", ["\r"] = "\\r", ["\t"] = "\\t", ['"'] = '\\"', ["\\"] = "\\\\" }

---@param format string  for the code of a byte
---@param named? table<string, string>  the bytes that have a shorter escape
---@return fun(bytes: string): string  for one byte, or the bytes of one character
function M.new(format, named)
  return function(bytes)
    return named and named[bytes] or format:rep(#bytes):format(bytes:byte(1, -1))
  end
end

M.hex = M.new "\\x%02x"
M.lua = M.new("\\x%02x", M.NAMED)
M.json = M.new("\\u%04x", M.NAMED)
M.percent = M.new "%%%02X"

---Returns the text in double quotes, as printable ASCII.
---@param text string
---@param escape? fun(byte: string): string  (default: as in a Lua string)
---@return string
function M.quote(text, escape)
  return '"' .. text:gsub('[%c"\\\128-\255]', escape or M.lua) .. '"'
end

return M
