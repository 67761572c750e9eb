-- The reference of what stops a start: each configuration that would leave a node open, on every kind of node.

local certificate = require "spec.support.certificate"
local http = require "lunode.http"
local lunode = require "spec.support.lunode"
local nodes = require "spec.net.admission.nodes"
local posix = require "lunode.posix"
local process = require "lunode.test.process"
local redis = require "lunode.redis"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local SECRET, USERS = ("s"):rep(32), "user app on >its +@all ~*"

local function refuses(kind, text, given)
  local node, err = nodes.start(kind, given)
  assert(not node, "it has started; expected: " .. text)
  assert.matches(text, err, 1, true)
end

local function starts(kind, given)
  assert(nodes.start(kind, given)).process:kill "KILL"
end

local function hang_up(node, files)
  local before = #node.process:stderr()
  for name, text in pairs(files) do
    tmp.write(node.dir .. "/" .. name, text)
  end
  node.process:kill "HUP"
  wait.till(function() return node.process:stderr():find("SIGHUP: the configuration", before, true) end, 60)
end

local function serves(node, user, password)
  local client <close> = redis.connect("127.0.0.1:" .. (node.ports.kv or node.ports.redis),
    { user = user, password = password, timeout = 20 })
  return client:call("ACL", "LIST") ~= nil
end

for _, kind in ipairs(nodes.kinds) do
  describe(kind.name, function()
    it("needs a secret on a public address, and if clients need a certificate", function()
      local pem = certificate.make "node"
      refuses(kind, "is reachable from other machines, so the members need", { cluster = { host = "192.0.2.1" } })
      refuses(kind, "clients need a certificate, so the members need", { cluster = {}, ca = pem })
      refuses(kind, "clients need a certificate, so the members need", { cluster = { tls = pem }, ca = pem })
      starts(kind, { cluster = { secret = SECRET }, ca = pem })
      starts(kind, { cluster = {} })
    end)

    if kind.has_users then
      it("needs a secret or certificates if clients need a password", function()
        refuses(kind, "clients need a password, so the members need", { cluster = {}, password = "pw" })
        refuses(kind, "clients need a password, so the members need", { cluster = {}, users = USERS })
        starts(kind, { cluster = { secret = SECRET }, password = "pw" })
        starts(kind, { cluster = { tls = certificate.make "node" }, password = "pw" })
      end)

      it("refuses an empty password and an empty ACL file", function()
        refuses(kind, "requirepass is empty", { password = "" })
        refuses(kind, "users is empty", { users = "\n" })
      end)
    end

    if kind.is_command then
      it("refuses a variable or a file that has no effect", function()
        refuses(kind, "did you mean LUNODE_REQUIREPASS?", { env = { LUNODE_REQUIRE_PASS = "pw" } })
        refuses(kind, "did you mean LUNODE_TLS_CLIENTS?", { env = { LUNODE_TLS_CLIENT = "yes" } })
        refuses(kind, "conf is empty", { "--config=conf", files = { conf = "" } })
        refuses(kind, "`local tls_clients` is not a setting",
          { "--config=conf", files = { conf = 'local tls_clients = "yes" log_level = "info"' } })
        for _, name in ipairs { "LUNODE_REQUIREPASS", "LUNODE_REQUIREPASS_FILE", "LUNODE_ACLFILE" } do
          refuses(kind, name .. (kind.has_users and " is empty" or " would not restrict any client"),
            { env = { [name] = kind.has_users and "" or "x" } })
        end
      end)

      if kind.has_users then
        it("refuses a password under the name that operators guess, unless the node has another", function()
          refuses(kind, "did you mean LUNODE_REQUIREPASS?", { env = { LUNODE_PASSWORD = "pw" } })
          starts(kind, { env = { LUNODE_PASSWORD = "of the script", LUNODE_REQUIREPASS = "pw" } })
        end)
      end

      it("refuses --tls-clients that checks nobody, unless that is meant", function()
        local cert = "--tls-cert-file=" .. certificate.make "node"
        refuses(kind, "--tls-clients yes would admit every client", { "--tls-clients=yes", cert })
        starts(kind, { "--tls-clients=yes", cert, "--tls-auth-clients=no" })
      end)

      it("says that --tls-auth-clients is not for members", function()
        local pem = certificate.make "node"
        refuses(kind, "--tls-auth-clients needs --tls-clients yes",
          { "--tls-auth-clients=yes", cluster = { tls = pem } })
      end)

      it("shows no status page in plaintext to a client that needs a certificate, unless that is meant", function()
        for expected, option in pairs { [403] = "--log-level=info", [200] = "--tls-http=no" } do
          local node = assert(nodes.start(kind, { option, ca = certificate.make "node" }))
          local url = "http://127.0.0.1:" .. node.ports.page
          wait.till(function() return assert(http.get(url .. "/api/status")).status ~= 503 end, 60)
          assert.equal(expected, assert(http.get(url .. "/api/status")).status)
          assert.equal(200, assert(http.get(url .. "/metrics")).status)
        end
      end)

      it("has a console only for its own user and root, also on an abstract socket", function()
        if posix.geteuid() ~= 0 then
          return pending "only root can become another user"
        end
        local name = "@" .. tmp.dir()
        local node = assert(nodes.start(kind, { "--console", name }))
        local function attach(...)
          return select(2, lunode.run { "attach", "unix:" .. name, "-e", "6 * 7", cwd = "/", wrapper = { ... } })
        end
        local other = { "setpriv", "--reuid=65534", "--regid=65534", "--clear-groups" }
        if lunode.run { "version", cwd = "/", wrapper = other } ~= 0 then
          return pending "another user cannot run this binary"
        end
        assert.equal("42\n", (attach()))
        assert.equal("", (attach(table.unpack(other))))
        assert.matches("uid 65534 is refused", node.process:stderr())
      end)
    end

    if kind.is_command and kind.has_users then
      it("keeps its password and its users if SIGHUP finds a file cut short", function()
        local node = assert(nodes.start(kind, {
          "--config=conf", users = USERS, files = { conf = 'requirepass = "pw"' },
        }))
        for _, files in ipairs { { conf = "" }, { conf = "-- settings" }, { users = "" } } do
          hang_up(node, files)
          assert.same({ false, true, true }, { serves(node), serves(node, nil, "pw"), serves(node, "app", "its") })
        end
      end)

      it("reads a changed ACL file at `lunode reload`, and only a changed one", function()
        local node = assert(nodes.start(kind, {
          kind.name == "lunode kv" and "--load=code.lua" or nil, files = { ["code.lua"] = "-- code" },
          users = USERS .. "\nuser old on >its +@all ~*",
        }))
        local function reload()
          return (lunode.run { "reload", node.dir .. "/data" })
        end
        local client <close> = redis.connect("127.0.0.1:" .. (node.ports.kv or node.ports.redis),
          { user = "app", password = "its", timeout = 20 })
        assert(client:call("ACL", "SETUSER", "new", "on", ">its", "+@all", "~*"))
        assert.equal(0, reload())
        assert.is_true(serves(node, "new", "its"))
        tmp.write(node.dir .. "/users", "user app +@nothing")
        assert.are_not.equal(0, reload())
        tmp.write(node.dir .. "/users", USERS)
        assert.equal(0, reload())
        wait.till(function() return not serves(node, "old", "its") end, 20)
        assert.is_true(serves(node, "app", "its"))
      end)

      it("turns the user default on when SIGHUP brings a password", function()
        local node = assert(nodes.start(kind, { "--config=conf", users = USERS, files = { conf = "-- settings" } }))
        assert.is_false(serves(node, nil, "pw"))
        hang_up(node, { conf = 'requirepass = "pw"' })
        wait.till(function() return serves(node, nil, "pw") end, 60)
        assert.is_false(serves(node))
      end)

      it("turns the user default on when a password replaces the ACL file, unless that has turned it off", function()
        for users, is_on in pairs { [USERS] = true, [USERS .. "\nuser default off"] = false } do
          local data = "--data=" .. tmp.dir() .. "/data"
          local node = assert(nodes.start(kind, { data, users = users }))
          wait.till(function() return serves(node, "app", "its") end, 60)
          node.process:kill "TERM"
          node.process:wait(60)
          node = assert(nodes.start(kind, { data, password = "pw" }))
          wait.till(function() return serves(node, "app", "its") end, 60)
          assert.same({ false, is_on }, { serves(node), serves(node, nil, "pw") })
        end
      end)
    end
  end)
end

it("a script that verifies its clients needs a secret in a cluster", function()
  local pem = certificate.make "node"
  refuses(nodes.kinds[5], "clients need a certificate, so the members need", { cluster = {}, files = {
    ["custom.lua"] = ([[return require("lunode.node").define { name = "n", start = function(self)
      self:listen { tls = { cert = %q, ca = %q }, on_read = print } end }]]):format(pem, pem),
  } })
end)

it("lunode up creates the secret that a password needs, and keeps it", function()
  local dir, secrets = tmp.dir(), {}
  local address = ("127.%d.%d.1:7001"):format(math.random(254), math.random(254)) -- it needs a block of ports
  for i = 1, 2 do
    local up = lunode.start { "up", "--members=1", "--listen", address, "--", "--requirepass=pw", cwd = dir }
    wait.till(function() return assert(up:is_alive(), up:stderr()) and up:stdout():find "is ready" end, 60)
    secrets[i] = assert(tmp.read(dir .. "/cluster/secret"))
    up:kill "TERM"
    up:wait(60)
  end
  assert.equal(secrets[1], secrets[2])
  assert.equal("600\n", (select(2, process.run { "stat", "-c", "%a", dir .. "/cluster/secret" })))
end)

it("a request with tls follows no redirect to plain HTTP", function()
  local pem = certificate.make "node"
  local plain = assert(http.listen("127.0.0.1:0", { ["GET /"] = function() return "in plaintext" end }))
  local secure = assert(http.listen("127.0.0.1:0", {
    ["GET /"] = function() return nil, 302, { Location = "http://" .. plain:address() .. "/" } end,
  }, { tls = { cert = pem } }))
  finally(function()
    plain:close()
    secure:close()
  end)
  assert.equal(302, assert(http.get("https://" .. secure:address(), { tls = { ca = pem }, redirects = 1 })).status)
end)
