-- Finds the client's address in the header X-Forwarded-For. Each proxy appends the address of its own peer, and the
-- client can send anything before that. So the header is read from its end, and only past trusted proxies.

local M = {}

local MAX_ENTRY = 64 -- bytes: an IPv6 address in brackets, with a port

-- Some proxies also append the port.
---@param entry string
---@return string?
local function host_of(entry)
  local word = #entry <= MAX_ENTRY and entry:match "^%s*([%x:.%[%]]+)%s*$" or nil
  return word and (word:match "^%[(.*)%]:?%d*$" or word:match "^([%d.]+):%d+$" or word)
end

---@param peer string  the connection's
---@param header string?
---@param is_trusted fun(address: string): boolean?  from `networks.new`
---@return string  the last address that a trusted proxy vouches for
function M.client(peer, header, is_trusted)
  if not (header and is_trusted(peer:match "^unix:" or peer:match "^[^%%]*")) then
    return peer
  end
  for reversed in header:reverse():gmatch "[^,]+" do
    local host = host_of(reversed:reverse())
    local is_proxy = host and is_trusted(host)
    if not host or is_proxy == nil then -- "unknown", or not an address at all
      return peer
    elseif not is_proxy then
      return host
    end
    peer = host
  end
  return peer
end

return M
