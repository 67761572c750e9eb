-- A rate limiter for many servers: each caller has a token bucket, which is refilled at the caller's rate. A full
-- bucket needs no row.
--
--   lunode run examples/limiter.lua --data limits
local service = require "lunode.service"

local RATE, BURST = 10, 20 -- tokens per second; the capacity of a bucket

local function positive(value, default, what)
  local number = value == nil and default or tonumber(value)
  return number and number > 0 and number < math.huge and number
    or error { code = "EINVAL", message = what .. " must be a number above 0" }
end

return service.define {
  name = "limits",
  write = {
    -- Takes tokens if enough are available; otherwise returns the seconds until they will be.
    take = function(ctx, caller, count, rate, burst)
      count, rate = positive(count, 1, "the count"), positive(rate, RATE, "the rate")
      burst = positive(burst, BURST, "the burst")
      if count > burst then
        error { code = "EINVAL", message = ("a bucket holds at most %g tokens"):format(burst) }
      end
      local bucket = ctx.store:get(caller) or { tokens = burst, at = ctx.now }
      local tokens = math.min(burst, bucket.tokens + (ctx.now - bucket.at) * rate)
      if tokens < count then
        return { allowed = false, wait = (count - tokens) / rate }
      end
      ctx.store:put(caller, { tokens = tokens - count, at = ctx.now }, (burst - tokens + count) / rate)
      return { allowed = true, left = tokens - count }
    end,
  },
}
