-- The HTTP and WebSocket clients through tinyproxy.

local certificate = require "spec.support.certificate"
local http = require "lunode.http"
local ports = require "lunode.test.ports"
local posix = require "lunode.posix"
local process = require "lunode.test.process"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local ROUTES = {
  ["GET /headers"] = function(request) return request.headers end,
  ["POST /echo"] = function(request) return request:body() .. request.query.suffix end,
  ["GET /away"] = function(request) return nil, 302, { Location = request.query.to } end,
  ["GET /socket"] = function(request)
    return request:websocket(function(socket) socket:send(require("lunode.json").encode(request.headers)) end)
  end,
}

local function start_proxy(settings)
  local port = ports.free()
  local config = ("Port %d\nListen 127.0.0.1\nLogLevel Info\n%s\n"):format(port, settings)
  local proxy = process.start { "stdbuf", "-oL", "tinyproxy", "-d", "-c", tmp.write(tmp.dir() .. "/conf", config) }
  wait.till(function()
    assert(proxy:is_alive(), proxy:stderr())
    return proxy:stdout():find "Accepting connections"
  end, 20, "tinyproxy")
  return "127.0.0.1:" .. port, proxy
end

-- Runs `fn` in a task, with the addresses of a server without TLS and of one with it.
local function with_servers(fn)
  local pem = certificate.make "server"
  local job = task.spawn(function()
    local plain <close> = assert(http.listen("127.0.0.1:0", ROUTES))
    local secure <close> = assert(http.listen("127.0.0.1:0", ROUTES, { tls = { cert = pem } }))
    return table.pack(xpcall(fn, debug.traceback, plain:address(), secure:address(), { ca = pem }))
  end)
  local outcome
  task.spawn(function() outcome = job:join() end)
  wait.till(function() return outcome end, 60)
  assert(outcome[1], outcome[2])
end

describe("through tinyproxy", function()
  for _, settings in ipairs { "BasicAuth user s3cret", "" } do
    it(("with the settings '%s', requests and WebSockets work, and no server gets the password"):format(settings),
      function()
        local address, tinyproxy = start_proxy(settings)
        local proxy = "http://user:s3%63ret@" .. address
        with_servers(function(plain, secure, tls)
          for _, rest in ipairs { "://" .. plain, "s://" .. secure } do
            local options = { proxy = proxy, tls = rest:find "^s" and tls or nil }
            local client <close> = http.client("http" .. rest, options)
            for _ = 1, 3 do
              assert.equal("ab", assert(client:post("/echo", "a", { query = { suffix = "b" } })).body)
            end
            local socket <close> = assert(http.websocket("ws" .. rest .. "/socket", options))
            for _, headers in ipairs { assert(client:get "/headers").body, (socket:receive()) } do
              assert.matches('"host":"' .. rest:match "[%d.:]+$", headers, nil, true)
              assert.not_matches("authorization", headers:lower())
            end
          end
          local to = "https://" .. secure .. "/headers"
          -- A request to a plain URL cannot have the option tls. The other tests have their own certificates.
          assert(posix.setenv("SSL_CERT_FILE", tls.ca))
          local moved = http.get("http://" .. plain .. "/away", { query = { to = to }, redirects = 1, proxy = proxy })
          assert.not_matches("authorization", moved.body)
        end)
        wait.till(function() return select(2, tinyproxy:stdout():gsub("%): CONNECT ", "")) == 4 end)
        assert.equal(3, select(2, tinyproxy:stdout():gsub("%): POST http://", "")))
      end)
  end

  it("a failure names the proxy and the cause, and not the password", function()
    local address = start_proxy "BasicAuth user s3cret"
    local closed = "127.0.0.1:" .. ports.free()
    with_servers(function(plain, secure, tls)
      local function fails(url, proxy, options, code, cause)
        local response, err, actual = http.get(url, { proxy = "http://" .. proxy, tls = options })
        assert.same({ nil, code }, { response, actual })
        assert.matches(("^cannot connect to %s: through the proxy %s: .*%s"):format(url:match "[%d.:]+$",
          proxy:match "[^@]*$", cause), err)
        assert.not_matches("s3cret", err)
      end
      local right = "user:s3cret@" .. address
      fails("https://" .. secure, address, tls, "EACCES", "407; check the proxy's user and password")
      fails("https://" .. secure, "user:s3cret2@" .. address, tls, "EACCES", "40[17]")
      fails("https://" .. closed, right, tls, "ECONNREFUSED", "the answer to CONNECT is 50")
      fails("https://" .. secure, "user:s3cret@" .. closed, tls, "ECONNREFUSED", "Connection refused")
      fails("https://" .. secure, right, nil, "ETLS", "not issued by a trusted CA")
      assert.equal(407, http.get("http://" .. plain, { proxy = "http://" .. address }).status)
    end)
  end)

  it("the certificate must have the server's name, and not the proxy's", function()
    local proxy, pem = "http://" .. start_proxy "", certificate.make "server" -- for the proxy's 127.0.0.1
    with_servers(function()
      local server <close> = assert(http.listen("127.0.0.2:0", ROUTES, { tls = { cert = pem } }))
      local url = "https://" .. server:address() .. "/headers"
      assert.matches("for another name", (select(2, http.get(url, { proxy = proxy, tls = { ca = pem } }))))
      assert.equal(200, http.get(url, { proxy = proxy, tls = { ca = pem, server_name = "localhost" } }).status)
    end)
  end)
end)
