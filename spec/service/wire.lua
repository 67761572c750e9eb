-- A service with a protocol of lines, for the specs of sessions. A line is an operation and its arguments, or one of
-- the commands in `own`.
local loop = require "lunode.loop"
local service = require "lunode.service"

local EDITION = "first"

local function add(ctx, row, amount)
  local sum = (ctx.store:get(row) or 0) + (tonumber(amount) or 1)
  ctx.store:put(row, sum)
  return sum
end

local own, stopped_timers = {}, 0

function own.hello(client) return ("%s %s"):format(EDITION, client.data.name) end
function own.name(client, name) client.data.name = name return "named" end
function own.session(client) return client.session end
function own.login(client, user, password) return tostring(client:login(user, password)) end
function own.watch(client, prefix) client:watch(prefix) return "watching" end
function own.mirror(client, prefix) client:watch(prefix, { conversions = true }) return "watching" end
function own.unwatch(client, prefix) client:unwatch(prefix) return "unwatched" end
function own.quit(client) client:close() return "bye" end
function own.timeout(client, seconds) client:timeout(tonumber(seconds)) return "ok" end
function own.expel(client, seconds) loop.timer(tonumber(seconds), function() client:close() end) return "ok" end
function own.tick(client) loop.timer(1, function() client.data.ticks = (client.data.ticks or 0) + 1 end, 1) end
function own.beat() end
function own.stopped() return tostring(stopped_timers) end
function own.heartbeats(client)
  loop.timer(1, function(timer)
    if not client:is_open() then
      stopped_timers = stopped_timers + 1
      timer:close()
    end
  end, 1)
end
function own.address(client) return client.address end
function own.raise() error "a mistake" end
function own.unformatted(client) client:call("add", { "k" }) end
function own.number() return 1 end

return service.define {
  name = "wire", settings = { port = 9000 }, watch = { "news/" },
  write = { add = add },
  read = {
    get = function(ctx, row) return ctx.store:get(row) end,
    count = function(ctx, prefix)
      local count = 0
      for _ in ctx.store:scan_prefix(prefix) do count = count + 1 end
      return count
    end,
    await = function(ctx, row, seconds) return ctx.store:get(row) or ctx:wait(row, tonumber(seconds)) end,
    whoami = function(ctx) return ctx.session end,
    cheat = function(ctx) ctx.store:put("cheat", 1) end,
  },
  private = {
    put = function(ctx, row, value, times) ctx.store:put(row, value:rep(tonumber(times) or 1)) return "ok" end,
    fail = function(ctx, row) add(ctx, row) return nil, "it fails", "EFAIL" end,
    hold = function(ctx) ctx.store:put("held/" .. ctx.session, true) return ctx.session end,
    step = function(ctx)
      add(ctx, "news/steps")
      return add(ctx, "steps/" .. ctx.session)
    end,
    take = function(ctx, row, seconds)
      local value = ctx.store:get(row) or ctx:wait(row, tonumber(seconds) or math.huge)
      ctx.store:delete(row)
      return value
    end,
    lock = function(ctx, row, prefix)
      if ctx.store:get(row) then return ctx:wait(prefix or row, math.huge) end
      ctx.store:put(row, ctx.session)
      return "locked"
    end,
    unlock = function(ctx, row) ctx.store:delete(row) return "unlocked" end,
    leave = function(ctx, session)
      ctx.store:delete("held/" .. session)
      ctx.store:put("steps at the end/" .. session, ctx.store:get("steps/" .. session))
      add(ctx, "left/" .. session)
    end,
  },
  protocol = {
    port = "port", decoder = "line", max_message = 1000, leave = "leave",
    request = function(client, line)
      local words = {}
      for word in line:gmatch "%S+" do words[#words + 1] = word end
      local name = table.remove(words, 1)
      if own[name] then return own[name](client, table.unpack(words)) end
      client:call(name, words, tostring)
    end,
    push = function(_, key, value) return ("push %s %s"):format(key, value) end,
    failure = function(_, err, line) return err.code .. (line and line:match " #%d+$" or "") end,
  },
}
