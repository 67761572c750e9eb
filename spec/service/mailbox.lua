-- A service for the specs of ctx:wait and watches. Every operation's first argument is a key, so it can be sharded.
local service = require "lunode.service"

-- Changes its argument, and then waits for a row.
local function pop(ctx, _, list, row)
  local last = table.remove(list)
  return ctx.store:get(row) and last or ctx:wait(row, 100)
end

return service.define {
  name = "mailbox",
  sharded = false,
  watch = { "box/" },
  keys = {
    put = 1, fill = 1, take = 1, drained = 1, peek = 1, get = 1, add = 1, fail = 1, pop_read = 1, pop_write = 1,
    take_any = 1,
  },
  write = {
    put = function(ctx, _, row, value, seconds)
      ctx.store:put(row, value, seconds)
    end,
    nest = function(ctx, _, row, value, levels)
      for _ = 1, levels do
        value = { value }
      end
      ctx.store:put(row, value)
    end,
    add = function(ctx, _, row)
      ctx.store:put(row, (ctx.store:get(row) or 0) + 1)
      return ctx.store:get(row)
    end,
    fill = function(ctx, _, prefix, count, bytes)
      for i = 1, count do
        ctx.store:put(("%s%05d"):format(prefix, i), ("x"):rep(bytes))
      end
    end,
    fail = function(ctx, _, row, code)
      ctx.store:put(row, "never")
      return nil, "it fails", code
    end,
    take = function(ctx, _, prefix, seconds)
      ctx.store:put("runs", (ctx.store:get "runs" or 0) + 1) -- is undone while it waits
      local row, value = ctx.store:scan_prefix(prefix)()
      if not row then
        return ctx:wait(prefix, tonumber(seconds) or seconds)
      end
      ctx.store:delete(row)
      return value
    end,
    take_any = function(ctx, _, prefixes, seconds)
      for _, prefix in ipairs(prefixes) do
        local row, value = ctx.store:scan_prefix(prefix)()
        if row then
          ctx.store:delete(row)
          return value
        end
      end
      return ctx:wait(prefixes, seconds)
    end,
    pop_write = pop,
    drained = function(ctx, _, prefix, seconds)
      return not ctx.store:scan_prefix(prefix)() or ctx:wait(prefix, seconds)
    end,
  },
  read = {
    get = function(ctx, _, row)
      return ctx.store:get(row)
    end,
    pop_read = pop,
    pop_everywhere = function(_, _, list)
      return table.remove(list)
    end,
    peek = function(ctx, _, row, seconds)
      return ctx.store:get(row) or ctx:wait(row, tonumber(seconds))
    end,
  },
}
