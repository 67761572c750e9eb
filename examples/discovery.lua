-- Service discovery: a server registers its address under a name, with a TTL. It should renew the registration three
-- times per TTL, so that one lost renewal does no harm.
--
--   lunode run examples/discovery.lua --data discovery
local service = require "lunode.service"

local SECONDS = 10

local function check(value, what)
  return type(value) == "string" and value ~= "" and not value:find "/" and value
    or error { code = "EINVAL", message = what .. " must be a string without a slash" }
end

local function row(name, address)
  return check(name, "the name") .. "/" .. check(address, "the address")
end

return service.define {
  name = "discovery",
  write = {
    register = function(ctx, name, address, details, seconds)
      ctx.store:put(row(name, address), { address = address, details = details }, tonumber(seconds) or SECONDS)
      return true
    end,
    leave = function(ctx, name, address)
      ctx.store:delete(row(name, address))
      return true
    end,
  },
  read = {
    find = function(ctx, name)
      local found = {}
      for _, entry in ctx.store:scan_prefix(check(name, "the name") .. "/") do found[#found + 1] = entry end
      return found
    end,
  },
}
