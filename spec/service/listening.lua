-- A service with listeners of its own, for serve_spec.lua.
local http = require "lunode.http"
local loop = require "lunode.loop"
local service = require "lunode.service"
local task = require "lunode.task"
local tcp_server = require "lunode.tcp_server"
local udp = require "lunode.udp"

local EDITION = "first"
local failures = 0

local function reply(value, err)
  return { value = value, code = err and err.code }
end

return service.define {
  name = "listening", sharded = true, keys = { add = 1, get = 1, negate = 1 }, watch = { "" },
  write = {
    add = function(ctx, _, n)
      ctx.store:put("sum", (ctx.store:get "sum" or 0) + n)
      return ctx.store:get "sum"
    end,
  },
  private = { negate = function(ctx) return -(ctx.store:get "sum" or 0) end },
  read = { get = function(ctx) return ctx.store:get "sum" end },
  serve = function(node)
    assert(http.listen(node.host .. ":80", {
      ["GET /"] = function() return EDITION .. " " .. node.id end,
      ["GET /add/:key"] = function(request)
        task.sleep(tonumber(request.query.delay or 0))
        return reply(node:call("add", { request.params.key, 1 }, { key = request.query.once }))
      end,
      ["GET /as/:user/:password/:key"] = function(request)
        local user, err = node:as(request.params.user, request.params.password)
        return user and reply(user:call("get", { request.params.key })) or reply(nil, err)
      end,
      ["GET /negate/:key"] = function(request)
        return reply((request.query.as and node:as() or node):call("negate", { request.params.key }))
      end,
      ["GET /next/:key"] = function(request)
        local watch = assert(node:watch("", { key = request.params.key }))
        assert(watch:next().snapshot)
        return watch:next().changes
      end,
      ["GET /forever"] = function() task.sleep(1e6) end,
    }, { handler_timeout = 1e6 }))
    assert(task.listen(node.host, 81, nil, function(stream)
      stream:write(EDITION)
      task.sleep(1e6)
    end))
    assert(tcp_server.listen(node.host, 82, { on_connect = function(conn) conn:write(EDITION) end }))
    assert(udp.bind(node.host, 83, { on_message = function(socket, _, ...) socket:send(EDITION, ...) end }))
    loop.timer(1, function() task.spawn(task.sleep, 1e6) end, 1)
    task.spawn(task.sleep, 1e6)
    if EDITION == "failing" and failures < 3 then
      failures = failures + 1
      error "not yet"
    end
  end,
}
