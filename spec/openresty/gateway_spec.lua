-- What lua-resty-http does with `ngx`, in a gateway that relays a streamed body over pooled TLS connections. No package
-- that the specs can install has that library, so this client has the same needs.

local certificate = require "spec.support.certificate"
local http = require "lunode.http"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local CLIENT = [[
local _, _ = require("ffi").cast, ngx.req.socket
local create, resume, yield = coroutine.create, coroutine.resume, coroutine.yield

return function(host, port, query)
  local socket = ngx.socket.tcp()
  assert(socket:connect(host, port, { pool = "https:" .. host }))
  local uses = socket:getreusedtimes()
  if uses == 0 then
    assert(socket:sslhandshake(nil, host, true))
  end
  assert(socket:send { "GET /?", ngx.encode_args(query), " HTTP/1.1\r\nHost: ", host, "\r\n\r\n" })
  repeat until ngx.re.find(assert(socket:receive "*l"), "^\\s*$", "jo")
  local reader = create(function()
    repeat
      local length = tonumber(assert(socket:receive "*l"), 16)
      local chunk = assert(socket:receive(length))
      assert(socket:receive(2))
      yield(chunk)
    until length == 0
    assert(socket:setkeepalive())
  end)
  return function() return (select(2, assert(resume(reader)))) end, uses
end
]]

local GATEWAY = [[
require("lunode.openresty").install()
local get = require "client"
local function serve()
  assert(require("lunode.http").listen("%s", { ["GET /"] = function()
    local read, uses = get("%s", %d, { version = %d })
    return function(write)
      for chunk in read do write(chunk) end
      write(" after " .. uses)
    end
  end }))
end
return require("lunode.service").define { name = "gateway", read = { none = function() end }, serve = serve }
]]

local function upstream_routes(yield)
  return { ["GET /"] = function(request)
    return function(write)
      write "version "
      yield()
      write(request.query.version)
    end
  end }
end

local function project(...)
  local dir = tmp.dir()
  tmp.write(dir .. "/client.lua", CLIENT)
  return tmp.write(dir .. "/gateway.lua", GATEWAY:format(...)), dir
end

describe("an HTTP client for OpenResty relays streamed bodies over pooled TLS connections", function()
  it("through a deploy, after which it has a new pool", function()
    local pem, address = certificate.make "localhost", "127.0.0.1:" .. ports.free()
    local routes = upstream_routes(require("lunode.task").yield)
    local upstream <close> = assert(http.listen("127.0.0.1:0", routes, { tls = { cert = pem } }))
    local port = tonumber(upstream:address():match "%d+$")
    local path, dir = project(address, "localhost", port, 1)
    local node = lunode.start { "run", path, "--listen=127.0.0.1:0", cwd = dir, env = { SSL_CERT_FILE = pem } }
    local function get()
      assert(node:is_alive(), node:stderr())
      local response = http.get("http://" .. address .. "/", { timeout = 30 })
      return response and response.body
    end
    assert.equal("version 1 after 0", wait.till(get, 60))
    assert.equal("version 1 after 1", get())
    tmp.write(path, GATEWAY:format(address, "localhost", port, 2))
    local code, out, err = lunode.run { "deploy", "--strict", "gateway.lua", "data", cwd = dir }
    assert.equal(0, code, out .. err)
    wait.till(function() return get() == "version 2 after 0" end, 60)
    assert.equal("version 2 after 1", get())
  end)

  sim_it("in the simulator", { seeds = 1 }, function(world)
    world:node("upstream", function()
      local routes = upstream_routes(function() require("lunode.task").sleep(0.1) end)
      assert(require("lunode.http").listen("0.0.0.0:443", routes, { tls = { cert = "cert.pem" } }))
    end)
    require("lunode.service").simulate(world, (project("0.0.0.0:80", "upstream", 443, 1)), 1)
    world:run(3)
    for uses = 0, 1 do
      assert.equal("version 1 after " .. uses, world:call(function()
        return assert(require("lunode.http").get "http://n1/").body
      end))
    end
  end)
end)
