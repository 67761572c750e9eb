-- resty_lunode.lua ADDRESS REDIS_PORT: serves resty_routes.lua.

require("lunode.openresty").install()
local routes = require "bench.libraries.resty_routes"(tonumber(arg[2]))

assert(require("lunode.http").listen(arg[1], { ["GET /get"] = routes.get, ["GET /list"] = routes.list }))
