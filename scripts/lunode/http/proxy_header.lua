-- Skips an optional PROXY header, which some load balancers also send with their health checks. The port's other
-- clients send none, and nobody vouches for its address, so it is not parsed. The option `proxy_protocol` does that.

local M = {}

local V1, MAX_V1 = "PROXY ", 107 -- bytes
local V2, V2_FIXED = "\r\n\r\n\0\r\nQUIT\n", 16 -- bytes, of which the last two are the length of the rest

local function may_begin_with(data, signature)
  return data:sub(1, #signature) == signature:sub(1, #data)
end

---@param data string  the first bytes of a connection
---@return string? rest  after the header, if there is one; nil if more bytes are needed
function M.skip(data)
  if may_begin_with(data, V1) then
    return data:match "^.-\r\n(.*)" or #data >= MAX_V1 and data or nil
  elseif not may_begin_with(data, V2) then
    return data
  elseif #data >= V2_FIXED then
    local size = V2_FIXED + (">I2"):unpack(data, V2_FIXED - 1)
    return #data >= size and data:sub(size + 1) or nil
  end
end

return M
