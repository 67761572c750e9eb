-- Turns "HOST:PORT" into the numeric addresses of all servers that it stands for. A connection to the name would reach
-- only the first of them, which is this machine if it has one of the addresses.

local dns_io = require "lunode.dns_io"
local rpc_options = require "lunode.net.options"

local M = {}

---Seconds. The system's resolver should end a lookup, not this limit: by default, it waits five seconds for each name
---server that is down, and again for each search domain.
M.TIMEOUT = 60

---@param list string?  "HOST:PORT,…"
---@return string[]
function M.split(list)
  if list and list:find "^unix:" then -- a path may contain a comma
    return { list }
  end
  local addresses = {}
  for address in (list or ""):gmatch "[^,%s]+" do
    addresses[#addresses + 1] = address
  end
  return addresses
end

---@param address string  anything but "HOST:PORT" stands for itself
---@param timeout number  seconds
---@param fn fun(addresses: string[]?, err: string?)  called once, possibly before this returns. The list is sorted
---@return lunode.lookup?  while `fn` has not been called
function M.resolve(address, timeout, fn)
  local ok, name, port = pcall(rpc_options.address, address, "resolve")
  if not (ok and port) or name:find "%z" then
    fn { address }
    return nil
  end
  local function on_answer(hosts, err)
    if not hosts then
      return fn(nil, err)
    end
    local addresses = {}
    for i, host in ipairs(hosts) do
      addresses[i] = rpc_options.join(host, port)
    end
    table.sort(addresses)
    fn(addresses)
  end
  local lookup, hosts, err = dns_io.lookup(name, timeout, on_answer)
  if not lookup then
    on_answer(hosts, err)
  end
  return lookup
end

---Resolves several addresses at once.
---@param list string[]  not empty
---@param fn fun(answers: { addresses: string[], err: string? }[])  in the order of `list`; possibly before this returns
---@return lunode.lookup[]  to cancel it
function M.resolve_all(list, fn)
  local answers, lookups, pending = {}, {}, #list
  for i, address in ipairs(list) do
    lookups[#lookups + 1] = M.resolve(address, M.TIMEOUT, function(addresses, err)
      answers[i] = { addresses = addresses or {}, err = err }
      pending = pending - 1
      if pending == 0 then
        fn(answers)
      end
    end)
  end
  return lookups
end

return M
