-- Uses Debian's builds of OpenResty's clients. Each function returns what it has read from its server.
package.path = package.path .. ";/usr/share/lua/5.1/?.lua"
local memcached, redis, resolver = require "nginx.memcached", require "nginx.redis", require "nginx.dns.resolver"

local M = {}

function M.redis(port)
  local replies = {}
  for i = 1, 2 do
    local client = redis:new()
    assert(client:connect("127.0.0.1", port))
    client:init_pipeline()
    client:set("n", 2)
    client:incrby("n", i)
    client:get "missing"
    local results = assert(client:commit_pipeline())
    assert(results[3] == ngx.null) -- luacheck: ignore 113
    replies[i] = ("%d after %d uses"):format(results[2], client:get_reused_times())
    assert(client:set_keepalive())
  end
  return table.concat(replies, ", ")
end

function M.memcached(port)
  local client = memcached:new()
  assert(client:connect("127.0.0.1", port))
  assert(client:set("a key", "a\r\nvalue"))
  return assert(client:get { "a key" })["a key"][1]
end

function M.dns(port)
  local client = assert(resolver:new { nameservers = { { "127.0.0.1", port } } })
  local service = assert(client:query("_db._tcp.test", { qtype = client.TYPE_SRV }))[1]
  local address = assert(client:tcp_query(service.target, { qtype = client.TYPE_AAAA }))[1].address
  return ("%s:%d at %s"):format(service.target, service.port, resolver.compress_ipv6_addr(address))
end

return M
