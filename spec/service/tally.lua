-- A service for specs that is spread over groups by its keys.

local service = require "lunode.service"

return service.define {
  name = "tally", sharded = true, tags = true,
  keys = { add = 1, read = 1, list = 1, transfer = { 1, 2 }, keep = 1, id = 1 },
  write = {
    add = function(ctx, _, n)
      local value = (ctx.store:get "sum" or 0) + n
      ctx.store:put("sum", value)
      return value
    end,
    transfer = function(ctx, from, to, n)
      ctx.store:put(from, (ctx.store:get(from) or 0) - n)
      ctx.store:put(to, (ctx.store:get(to) or 0) + n)
      return true
    end,
    keep = function(ctx, _, row, value, seconds)
      ctx.store:put(row, value, seconds)
      return true
    end,
    id = function(ctx)
      return ctx:id()
    end,
    double = function(ctx)
      local count = 0
      for _ in ctx:keys() do
        ctx.store:put("sum", 2 * (ctx.store:get "sum" or 0))
        count = count + 1
      end
      return count
    end,
  },
  read = {
    read = function(ctx)
      return ctx.store:get "sum"
    end,
    list = function(ctx)
      local rows = {}
      for row, value in ctx.store:scan() do
        rows[#rows + 1] = { row, value }
      end
      return rows
    end,
    total = function(ctx)
      local sum = 0
      for _ in ctx:keys() do
        sum = sum + (ctx.store:get "sum" or 0)
      end
      return sum
    end,
  },
}
