-- Locks with fencing tokens. A lock expires after its TTL, even if its owner has not noticed. Each owner therefore gets
-- a higher token than all earlier owners, and presents it to the protected resource, which rejects lower tokens.
--
--   lunode run examples/locks.lua --data locks
--
-- Rows: token → the last token issued; lock/NAME → { owner, token }
local service = require "lunode.service"

local SECONDS = 30

local function row(name)
  return type(name) == "string" and "lock/" .. name or error { code = "EINVAL", message = "the name must be a string" }
end

-- Returns the lock if the token belongs to its current owner.
local function held(ctx, name, token)
  local lock = ctx.store:get(row(name))
  return lock and lock.token == tonumber(token) and lock
    or error { code = "ELOST", message = "the lock is not yours any more" }
end

return service.define {
  name = "locks",
  write = {
    -- Returns the token, or nil if another owner holds the lock.
    acquire = function(ctx, name, owner, seconds)
      if ctx.store:get(row(name)) then return nil end
      local token = (ctx.store:get "token" or 0) + 1
      ctx.store:put("token", token)
      ctx.store:put(row(name), { owner = owner, token = token }, tonumber(seconds) or SECONDS)
      return token
    end,
    renew = function(ctx, name, token, seconds)
      ctx.store:put(row(name), held(ctx, name, token), tonumber(seconds) or SECONDS)
      return true
    end,
    release = function(ctx, name, token)
      held(ctx, name, token)
      ctx.store:delete(row(name))
      return true
    end,
  },
  read = {
    owner = function(ctx, name) return (ctx.store:get(row(name)) or {}).owner end,
  },
}
