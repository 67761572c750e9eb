-- Prepaid cards, which examples/orders.lua charges. It has no code against double charges: its callers send an
-- idempotency key.
--
--   lunode run examples/payments.lua --data payments --listen 127.0.0.1:7100
--
-- Rows: CARD → its balance in cents
local service = require "lunode.service"

local function cents(amount)
  amount = math.tointeger(tonumber(amount))
  return amount and amount > 0 and amount
    or error { code = "EINVAL", message = "the amount must be a positive number of cents" }
end

return service.define {
  name = "payments",
  write = {
    deposit = function(ctx, card, amount)
      ctx.store:put(card, (ctx.store:get(card) or 0) + cents(amount))
      return ctx.store:get(card)
    end,
    -- A receipt, or false if the card is declined. That is a result: an error would be retried.
    charge = function(ctx, card, amount)
      local rest = (ctx.store:get(card) or 0) - cents(amount)
      if rest < 0 then return false end
      ctx.store:put(card, rest)
      return ctx:id()
    end,
  },
  read = {
    balance = function(ctx, card) return ctx.store:get(card) or 0 end,
  },
}
