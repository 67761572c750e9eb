-- The service of bench/run service: counters.

return require("lunode.service").define {
  name = "counters",
  write = {
    add = function(ctx, key)
      local count = (ctx.store:get(key) or 0) + 1
      ctx.store:put(key, count)
      return count
    end,
  },
  read = {
    get = function(ctx, key)
      return ctx.store:get(key) or 0
    end,
  },
}
