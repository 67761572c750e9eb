-- Orders with payment and timeout: an order expires unless it is paid within 15 minutes. The payment is a call to
-- another service, which is charged once whatever fails in between. The seller, whose key may be in another
-- shard, is credited once, too.
--
--   lunode run examples/payments.lua --data payments --listen 127.0.0.1:7100
--   lunode run examples/orders.lua --data orders
--
-- Rows: order/NAME → { state, amount, seller, deadline, timer, receipt }; open → paying → paid or open; open → expired
--       revenue → the cents that a seller has earned
local service = require "lunode.service"

local PAYMENTS = { os.getenv "PAYMENTS" or "127.0.0.1:7100" }
local TIMEOUT = 900 -- seconds

local function reopen(ctx, name, order)
  order.state, order.timer = "open", ctx:after(order.deadline - ctx.now, "expire", { name })
  ctx.store:put("order/" .. name, order)
end

return service.define {
  name = "orders",
  sharded = true,
  keys = { place = 1, pay = 1, expire = 1, charged = 1, credit = 1, get = 1, revenue = 1 },
  write = {
    place = function(ctx, name, amount, seconds, seller)
      amount = math.tointeger(tonumber(amount))
      if not amount or amount <= 0 then
        error { code = "EINVAL", message = "the amount must be a positive number of cents" }
      elseif ctx.store:get("order/" .. name) then
        error { code = "EEXIST", message = "this order already exists" }
      end
      reopen(ctx, name, {
        amount = amount, seller = tostring(seller or "shop"), deadline = ctx.now + (tonumber(seconds) or TIMEOUT),
      })
      return "open"
    end,
    pay = function(ctx, name, card)
      local order = ctx.store:get("order/" .. name)
      if not order or order.state ~= "open" then
        error { code = "ESTATE", message = "this order is " .. (order and order.state or "unknown") }
      end
      ctx:cancel(order.timer) -- an order must not expire while its card may be charged
      ctx:effect("charge", { name, tostring(card), order.amount }, { done = "charged" })
      order.state, order.timer = "paying", nil
      ctx.store:put("order/" .. name, order)
      return "paying"
    end,
  },
  private = {
    charged = function(ctx, name, _, _, receipt)
      local order = ctx.store:get("order/" .. name)
      if not receipt then -- declined: another card may be tried until the deadline
        return reopen(ctx, name, order)
      end
      order.state, order.receipt = "paid", receipt
      ctx.store:put("order/" .. name, order)
      ctx:send("credit", { order.seller or "shop", order.amount })
    end,
    credit = function(ctx, _, amount) ctx.store:put("revenue", (ctx.store:get "revenue" or 0) + amount) end,
    expire = function(ctx, name)
      local order = ctx.store:get("order/" .. name)
      order.state, order.timer = "expired", nil
      ctx.store:put("order/" .. name, order)
    end,
  },
  read = {
    get = function(ctx, name) return ctx.store:get("order/" .. name) end,
    revenue = function(ctx, _) return ctx.store:get "revenue" or 0 end,
  },
  effects = {
    charge = function(id, _, card, amount)
      local payments <close> = service.connect(PAYMENTS)
      return payments:call("charge", { card, amount }, { key = id })
    end,
  },
}
