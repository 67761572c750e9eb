-- The service that bench/service/scheduled.lua measures.
return require("lunode.service").define {
  name = "scheduled",
  write = {
    schedule = function(ctx, count, at)
      for n = 1, count do ctx:after(math.max(at - ctx.now, 0), "tick", { n }) end
      return true
    end,
    tick = function(ctx) ctx.store:put("ticks", (ctx.store:get "ticks" or 0) + 1) end,
  },
  read = {
    ticks = function(ctx) return ctx.store:get "ticks" or 0 end,
    heap = function() collectgarbage() return collectgarbage "count" / 1024 end,
  },
}
