-- A service of bench/run turns: counters, and payments that change three rows each.

local function book(store, row, amount)
  local account = store:get(row) or { balance = 0, payments = 0, currency = "EUR" }
  account.balance, account.payments = account.balance + amount, account.payments + 1
  store:put(row, account)
  return account.payments
end

return require("lunode.service").define {
  name = "counters",
  keys = { pay = 1 },
  write = {
    add = function(ctx, key)
      local count = (ctx.store:get(key) or 0) + 1
      ctx.store:put(key, count)
      return count
    end,
    pay = function(ctx, from, to, amount)
      book(ctx.store, "account/" .. to, amount - 1)
      book(ctx.store, "account/fees", 1)
      return book(ctx.store, "account/" .. from, -amount)
    end,
  },
  read = {
    get = function(ctx, key)
      return ctx.store:get(key) or 0
    end,
  },
}
