-- Runs one third-party library on lunode.socket, in a process of its own: libraries.lua NAME ARGUMENT…
require("lunode.socket").install()
local task = require "lunode.task"

local scenarios = {}

function scenarios.https(certificate, other)
  local http, socket, ssl = require "socket.http", require "socket", require "ssl"
  require "ssl.https"
  local server <close> = assert(require("lunode.http").listen("127.0.0.1:0", {
    ["GET /"] = function() return "hello" end,
  }, { tls = { cert = certificate } }))
  local port = server:address():match "%d+$"
  local url = ("https://localhost:%s/"):format(port)
  print("default", (http.request(url)))
  for _, case in ipairs {
    { "trusted", verify = "peer", cafile = certificate },
    { "untrusted", verify = { "peer", "fail_if_no_peer_cert" }, cafile = other },
    { "ciphers", ciphers = "HIGH" },
  } do
    case.url = url
    print(case[1], (select(2, http.request(case))))
  end
  local plain = assert(socket.connect("127.0.0.1", port))
  local secure <close> = assert(ssl.wrap(plain, { mode = "client", verify = "peer", cafile = certificate }))
  print("before", (select(2, plain:send "x")), (select(2, secure:send "x")))
  assert(secure:dohandshake())
  print("name", secure:getpeercertificate():subject()[1].value, secure:info "protocol")
  for _, name in ipairs { "localhost", "another.example" } do
    local params = { mode = "client", verify = "peer", cafile = certificate }
    local named <close> = assert(ssl.wrap(assert(socket.connect("127.0.0.1", port)), params))
    named:sni(name)
    print(name, (named:dohandshake()))
  end
end

function scenarios.redis(port)
  package.path = package.path .. ";/usr/share/lua/5.3/?.lua" -- Debian installs it for older versions only
  local redis = require "redis"
  local client, publisher = redis.connect("127.0.0.1", port), redis.connect("127.0.0.1", port)
  client:set("n", 1)
  local replies = client:transaction({ watch = "n", cas = true }, function(t)
    local n = t:get "n"
    t:multi()
    t:incrby("n", n)
  end)
  print("transaction", replies[1])
  for message, abort in client:pubsub { subscribe = "news" } do
    if message.kind == "subscribe" then
      task.spawn(publisher.publish, publisher, "news", "hello")
    elseif message.kind == "message" then
      print("message", message.payload)
      abort()
    end
  end
  client.network.socket:close()
  publisher.network.socket:close()
end

task.spawn(scenarios[arg[1]], table.unpack(arg, 2))
