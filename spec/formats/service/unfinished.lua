-- The service of the sample "unfinished": its deferred work and its migration fail unless UNBLOCKED is set.

local VERSION = 1

local function check_unblocked()
  assert(os.getenv "UNBLOCKED", "blocked")
end

return require("lunode.service").define {
  name = "unfinished",
  version = VERSION,
  timers = { tick = { at = "03:00" } },
  private = { tick = function() end },
  migrate_row = function(key, value)
    if key == "row/0700" then
      check_unblocked()
    end
    return key:find "^row/" and value * 10 or nil
  end,
  write = {
    fill = function(ctx)
      for i = 1, 1000 do
        ctx.store:put(("row/%04d"):format(i), i)
      end
      ctx:after(0, "note", { "failed call" })
      ctx:after(30, "note", { "overdue call" })
      ctx:effect("try", { "failed effect" }, { done = "note", attempts = 1 })
      ctx:effect("try", { "pending effect" }, { done = "note" })
      ctx:send("note", { "pending send" }, { queue = "q", rate = 10 })
      ctx:effect("try", { "queued effect" }, { queue = "q", done = "note", failed = "note" })
      ctx.store:put("distant", ctx:after(99 * 365 * 86400, "note", { "distant call" }))
    end,
    note = function(ctx, name)
      check_unblocked()
      ctx.store:put("note/" .. name, (ctx.store:get("note/" .. name) or 0) + 1)
    end,
    put = function(ctx, key, value)
      ctx.store:put(key, value)
    end,
    cancel_distant = function(ctx)
      return ctx:cancel(ctx.store:get "distant")
    end,
  },
  read = {
    rows = function(ctx, prefix)
      local rows = {}
      for key, value in ctx.store:scan_prefix(prefix) do
        rows[key:sub(#prefix + 1)] = value
      end
      return rows
    end,
  },
  effects = { try = check_unblocked },
}
