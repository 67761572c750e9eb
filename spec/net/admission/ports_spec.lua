-- The reference of protected mode: every request to one of lunode's own ports, on every kind of node, under every
-- guard, from this machine and from another one. It holds constant: IPv4, plaintext, and a single member.
--
-- The other machine is an address in a network namespace that has only its loopback device, so the file runs itself
-- again in there.

local auth = require "lunode.raft.links.auth"
local certificate = require "spec.support.certificate"
local http = require "lunode.http"
local lunode = require "spec.support.lunode"
local msgpack = require "lunode.msgpack"
local nodes = require "spec.net.admission.nodes"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local redis = require "lunode.redis"
local rpc = require "lunode.rpc"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"
local transport = require "lunode.raft.links.transport"
local wait = require "lunode.test.wait"

local HERE, THERE = "127.0.0.1", "192.0.2.1" -- a connection to an address of loopback also comes from that address
local SECRET = ("s"):rep(32)

if not os.getenv "IN_ADMISSION_NAMESPACE" then
  it("lunode's own ports follow one admission rule", function()
    local setup = ('PATH=$PATH:/usr/sbin; ip link set lo up && ip addr add %s/32 dev lo && exec "$@"'):format(THERE)
    local wrapper = { "unshare", "--map-root-user", "--net", "sh", "-c", setup, "sh" }
    if process.run { "unshare", "--map-root-user", "--net", "sh", "-c", setup, "sh", "true" } ~= 0 then
      return pending "no namespaces can be made here"
    end
    local code, out, err = lunode.run {
      "test", "spec/net/admission/ports_spec.lua", wrapper = wrapper, env = { IN_ADMISSION_NAMESPACE = "1" },
      seconds = 240,
    }
    assert.equal(0, code, out .. err)
  end)
  return
end

local function by_redis(...)
  local words = { ... }
  return function(address, password)
    local client <close> = redis.connect(address, { timeout = 20, password = password })
    return client:call(table.unpack(words)) ~= nil
  end
end

local function by_rpc(method, ...)
  local args = { ... }
  return function(address, password)
    local peer <close> = rpc.peer(address, { timeout = 20 })
    if password then
      peer:call("service.auth", { password })
    end
    local _, err
    wait.till(function() -- some requests do not wait until the member has read its log
      _, err = peer:call(method, args)
      return not err or err.code ~= "LOADING"
    end, 60, "the log to be read")
    return err == nil
  end
end

local function by_http(method, path)
  return function(address, password)
    local response <close> = assert(http.request(method, "http://" .. address .. path, {
      timeout = 20, stream = true, headers = { Authorization = password and "Bearer " .. password },
    }))
    return response.status == 200
  end
end

-- A token replaces the password. Without a password, anybody could compute one.
local function by_token(address, password)
  local issued = assert(http.get(("http://%s/service.watch_token?prefix=k"):format(address:gsub(THERE, HERE)), {
    headers = { Authorization = password and "Bearer " .. password },
  }))
  return issued.status == 200
    and by_http("GET", "/service.watch?prefix=k&token=" .. require("lunode.json").decode(issued.body).token)(address)
end

local REQUESTS = {
  kv = { write = by_redis("SET", "k", "v"), users = by_redis("ACL", "LIST"), ping = by_redis "PING" },
  redis = { write = by_redis "put", users = by_redis("ACL", "LIST"), ping = by_redis "PING" },
  rpc = {
    write = by_rpc "put", users = by_rpc("service.acl", "LIST"), hello = by_rpc "service.hello",
    members = by_rpc("service.raft", "STATUS"),
  },
  http = {
    write = by_http("POST", "/put"), users = by_http("GET", "/service.acl/LIST"), index = by_http("GET", "/"),
    watch = by_http("GET", "/service.watch?prefix=k"), token = by_token,
  },
  page = { status = by_http("GET", "/api/status"), history = by_http("GET", "/api/history") },
}

-- Who is served: `here` and `there` without a password, and `login` from there with the password "pw".
local GUARDS = {
  { name = "no option", given = {}, here = true, there = false },
  { name = "protected mode off", given = { protected = false }, here = true, there = true },
  { name = "a password", given = { password = "pw" }, here = false, there = false, login = true },
  { name = "users without default", given = { users = "user app on >its +@all ~*" }, here = false, there = false },
  { name = "a default user with a password", given = { users = "user default on >pw +@all ~* &*" },
    here = false, there = false, login = true },
  { name = "a default user without a password", given = { users = "user default on nopass +@all ~* &*" },
    here = true, there = false },
}

local function check(kind, guard)
  guard.given.host = "0.0.0.0"
  local node, expected, seen = assert(nodes.start(kind, guard.given)), {}, {}
  for _, port in ipairs(kind.ports) do -- the page comes last, because it does not wait until the users are known
    for name, request in pairs(REQUESTS[port]) do
      for client, host in pairs { here = HERE, there = THERE, login = guard.login and THERE } do
        local key = ("%s: %s, %s"):format(port, name, client)
        expected[key] = guard[client]
        seen[key] = request(host .. ":" .. node.ports[port], client == "login" and "pw" or nil)
      end
    end
  end
  node.process:kill "KILL"
  assert.same(expected, seen)
end

for _, kind in ipairs(nodes.kinds) do
  for _, guard in ipairs(GUARDS) do
    if kind.has_users or not (guard.given.password or guard.given.users) then
      it(("%s with %s"):format(kind.name, guard.name), function()
        check(kind, guard)
      end)
    end
  end
end

it("a service without a password answers no HTTP request for a host name, unless it is unprotected", function()
  for _, case in ipairs { { 401, {} }, { 200, { protected = false } }, { 200, { password = "pw" } } } do
    local node = assert(nodes.start(nodes.kinds[3], case[2]))
    local function get(path, host)
      local response <close> = assert(http.get(("http://%s:%d%s"):format(HERE, node.ports.http, path), {
        timeout = 20, stream = not path:find "watch_token", headers = { Host = host, Authorization = "Bearer pw" },
      }))
      return response.status, response.body
    end
    local token = require("lunode.json").decode((select(2, get("/service.watch_token?prefix=k", "localhost")))).token
    for _, path in ipairs { "/", "/service.acl/LIST", "/service.watch?prefix=k&token=" .. token } do
      assert.same({ case[1], 200 }, { get(path, "rebound.test:80"), (get(path, "localhost:80")) })
    end
  end
end)

it("with TLS for clients, the status page takes no password in plaintext from another machine", function()
  local node = assert(nodes.start(nodes.kinds[1], {
    "--tls-clients=yes", "--tls-cert-file=" .. certificate.make "node", host = "0.0.0.0", password = "pw",
  }))
  assert.is_true(REQUESTS.page.status(HERE .. ":" .. node.ports.page, "pw"))
  assert.is_false(REQUESTS.page.status(THERE .. ":" .. node.ports.page, "pw"))
  assert.equal(403, assert(http.get(("http://%s:%d/api/status"):format(THERE, node.ports.page))).status)
end)

it("the status page of a plain script serves only its own machine", function()
  local port = ports.free()
  local server = assert(require("lunode.metrics").listen("0.0.0.0:" .. port, { view = {} }))
  finally(function() server:close() end)
  assert.is_true(REQUESTS.page.status(HERE .. ":" .. port))
  assert.is_false(REQUESTS.page.status(THERE .. ":" .. port))
end)

describe("the port for members", function()
  local DRIVER = [[
    assert(require("lunode.raft.driver").open { id = "n1", cluster = "c", dir = "data", listen = arg[1],
      members = { n1 = "n1.test:1" }, secret = arg[2], on_failure = error,
      machine = { apply = print, attach = function() return true end } })
    print "started" io.stdout:flush()]]

  local function is_welcome(host, port, secret)
    local stream <close> = assert(task.connect(host, port))
    local handshake, frame = auth.connect({
      cluster = "c", group = "", id = "n2", disk = "", address = "", secret = secret, newest = transport.NEWEST,
      oldest = transport.OLDEST, format = 255,
    }, "")
    local verdict = "say"
    while verdict == "say" do
      stream:write(msgpack.encode(frame))
      verdict, frame = handshake:step((msgpack.decode(assert(stream:read()))))
    end
    return verdict == "known", frame
  end

  for _, secret in ipairs { false, SECRET } do
    it(secret and "admits whoever has the secret" or "admits only its own machine without a secret", function()
      local dir, port = tmp.dir(), ports.free()
      local member = lunode.start {
        "run", tmp.write(dir .. "/main.lua", DRIVER), "0.0.0.0:" .. port, secret or nil, cwd = dir,
      }
      wait.till(function() return assert(member:is_alive(), member:stderr()) and member:stdout() ~= "" end, 60)
      assert.equal(not secret, is_welcome(HERE, port))
      assert.is_false(is_welcome(THERE, port))
      assert.equal(secret ~= false, is_welcome(THERE, port, SECRET))
    end)
  end
end)
