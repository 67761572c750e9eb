-- The service of the samples. Each archive has its own copy.

local service = require "lunode.service"

local SPREAD = false

return service.define {
  name = "shop", sharded = SPREAD, keys = { add = 1, put = 1, id = 1, rows = 1 },
  write = {
    add = function(ctx, _, n)
      local sum = (ctx.store:get "sum" or 0) + n
      ctx.store:put("sum", sum)
      return sum
    end,
    put = function(ctx, _, row, value, seconds)
      ctx.store:put(row, value, seconds)
      return true
    end,
    id = function(ctx)
      local id = ctx:id()
      ctx.store:put("id/" .. id, { ctx.now, ctx:random(1, 1000000) })
      return id
    end,
    tick = function(ctx)
      if not SPREAD then
        ctx.store:put("ticks", (ctx.store:get "ticks" or 0) + 1)
      end
    end,
    ballast = function(ctx, count)
      for i = 1, count do
        ctx.store:put("~ballast/" .. i, ("x"):rep(10000))
      end
    end,
    scan_for_ever = function(ctx)
      ctx.store:put("sum", 0)
      while true do
        for _ in ctx.store:scan "~" do end -- luacheck: ignore
      end
    end,
    raise_unprintable = function(ctx)
      ctx.store:put("sum", 0)
      error(setmetatable({}, { __index = function() error "no fields" end, __tostring = error }))
    end,
  },
  read = {
    rows = function(ctx)
      local rows = {}
      for row, value in ctx.store:scan() do
        rows[row] = row ~= "ticks" and (row < "~" and value or #value) or nil
      end
      return rows
    end,
    ticks = function(ctx)
      return ctx.store:get "ticks" or 0
    end,
  },
  timers = { tick = 0.05 },
}
