-- A service for the specs of scheduled calls and effects. Each operation notes what has happened in its key's rows.
local service = require "lunode.service"
local task = require "lunode.task"

local attempts = {} -- by id, on this member

local function note(ctx, _, what)
  ctx.store:put("log/" .. ctx:id(), { what, ctx.now })
end

local write = {
  note = note,
  schedule = function(ctx, key, seconds, name, ...) return ctx:after(seconds, name, table.pack(key, ...)) end,
  queue = function(ctx, key, name, options, ...) return ctx:effect(name, table.pack(key, ...), options) end,
  cancel = function(ctx, _, id) return ctx:cancel(id) end,
  repair = function(ctx) ctx.store:put("repaired", true) end,
  fragile = function(ctx, key, ...)
    note(ctx, key, select(-1, ...))
    if not ctx.store:get "repaired" then
      error { code = "EBROKEN", message = "not repaired" }
    end
  end,
  finished = function(ctx, key, ...) note(ctx, key, select(-1, ...)) end,
  abort = function(ctx, key)
    ctx:after(0, "note", { key, "called" })
    ctx:effect("flaky", { key, 0 }, { done = "finished" })
    return nil, "aborted"
  end,
  count = function(ctx, key, left)
    ctx.store:put("count", (ctx.store:get "count" or 0) + 1)
    return left > 1 and ctx:after(0, "count", { key, left - 1 })
  end,
  many = function(ctx, key, count, seconds)
    for _ = 1, count do
      ctx:after(seconds, "count", { key, 1 })
    end
  end,
  flood = function(ctx, key, count)
    for _ = 1, count do
      ctx:effect("slow", { key, 5 }, { done = "finished" })
    end
  end,
  misuse = function(ctx, _, method, ...) return select(2, pcall(ctx[method], ctx, ...)) end,
}

local read = {
  log = function(ctx)
    local list = {}
    for _, entry in ctx.store:scan_prefix "log/" do
      list[#list + 1] = entry
    end
    return list
  end,
  counted = function(ctx) return ctx.store:get "count" end,
  peek = function(ctx, key) return select(2, pcall(ctx.after, ctx, 1, "note", { key })) end,
}

local keys = {}
for _, operations in ipairs { write, read } do
  for name in pairs(operations) do
    keys[name] = 1
  end
end

return service.define {
  name = "deferring",
  sharded = true,
  keys = keys,
  write = write,
  read = read,
  effects = {
    flaky = function(id, _, failures)
      attempts[id] = (attempts[id] or 0) + 1
      if attempts[id] > failures then
        return id
      elseif attempts[id] % 2 == 0 then
        error "raised"
      end
      return nil, { code = "EDOWN", message = "returned" }
    end,
    slow = function(id, _, seconds)
      task.sleep(seconds)
      return id
    end,
    quit = function()
      task.current():cancel()
      task.sleep(1)
    end,
    odd = function() return print end,
  },
}
