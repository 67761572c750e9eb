-- The handlers of the rows `resty` and `resty100`, for lunode and for nginx. Each takes a connection of lua-resty-redis
-- from a pool, and returns the text of its response.

local redis = dofile "/usr/share/lua/5.1/nginx/redis.lua"

return function(redis_port)
  local function call(command, ...)
    local db = redis:new()
    db:set_timeout(5000)
    assert(db:connect("127.0.0.1", redis_port, { pool_size = 64, backlog = 1000 }))
    local reply = assert(db[command](db, ...))
    db:set_keepalive()
    return reply
  end
  return {
    get = function() return call("get", "key") end,
    list = function() return call("lrange", "list", 0, -1)[100] end,
  }
end
