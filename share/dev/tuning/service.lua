-- The service that workload.lua calls.

return require("lunode.service").define {
  name = "training",
  tables = {
    orders = {
      fields = { customer = "string", number = "string", total = "integer" },
      unique = { "number" },
      index = { owner = { "customer" } },
    },
  },
  write = {
    add = function(ctx, key)
      local count = (ctx.store:get(key) or 0) + 1
      ctx.store:put(key, count)
      return count
    end,
    save = function(ctx, key, profile)
      ctx.store:put("profile:" .. key, profile)
      return true
    end,
    order = function(ctx, key, number, total)
      return ctx.tables.orders:insert { customer = key, number = number, total = total }.id
    end,
  },
  read = {
    count = function(ctx, key) return ctx.store:get(key) or 0 end,
    profile = function(ctx, key) return ctx.store:get("profile:" .. key) or {} end,
    total = function(ctx, number) return ctx.tables.orders:find("number", number).total end,
    orders = function(ctx, key) return ctx.tables.orders:page("owner", { where = { key }, limit = 5 }) end,
  },
}
