-- Client certificates, and the renewal of a node's own.

local certificate = require "spec.support.certificate"
local listeners = require "spec.guarantees.listeners"
local msgpack = require "lunode.msgpack"
local rows = require "spec.guarantees.rows"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"

local SECRET = "--cluster-secret=" .. ("s"):rep(32)
local REQUESTS = {
  rpc = msgpack.encode { 0, 1, "get", { "first" } }, redis = "PING\r\n", http = "GET / HTTP/1.0\r\n\r\n", line = "?\n",
}

-- Without `ca` the client speaks plaintext, and enough of it for the server to respond with a TLS alert.
local function answers(port, protocol, ca, cert)
  local stream <close> = task.connect("127.0.0.1", port,
    { tls = ca and { ca = ca, cert = cert }, connect_timeout = 60 })
  local reply = stream and stream:write(REQUESTS[protocol]:rep(ca and 1 or 1000)) and stream:read()
  return reply ~= nil and reply:byte() ~= 21
end

local function enable_tls(cluster, own, client)
  cluster.words = { "--tls-clients", "yes", "--tls-cert-file", own }
  table.insert(cluster.words, client and "--tls-ca-cert-file=" .. client or "--tls-auth-clients=no")
  table.insert(cluster.words, cluster[2] and SECRET or nil)
  cluster.client_options.tls = { ca = own, cert = client }
end

local function listen_with(cluster, own, ca)
  local options = ("{ tls = { cert = %q, ca = %q }, decoder = 'line', on_message = function() return 'ok' end }")
    :format(own, ca)
  table.insert(cluster.words, cluster[2] and SECRET or nil)
  listeners.add(cluster, (cluster.kind.family == "custom" and "self:listen('extra', %s)"
    or "assert(require('lunode.tcp_server').listen('127.0.0.1', port, %s))"):format(options))
end

local function copy(path)
  return tmp.write(tmp.dir() .. "/copy.pem", tmp.read(path))
end

local function hang_up(cluster)
  local before = #cluster:log(cluster[1])
  cluster:signal(cluster[1], "HUP")
  return cluster:till("the reload", function()
    return cluster:log(cluster[1]):match("the configuration was read again[^\n]*", before)
  end)
end

rows.real(it, "client certificates are required, and SIGHUP renews the node's", {
  ["bare driver"] = listeners.NO_CLIENTS,
  all = function(cluster)
    local old, new, client = certificate.make "old", certificate.make "new", certificate.make "client"
    local own, ports = copy(old), listeners.of_options(cluster)
    enable_tls(cluster, own, client)
    cluster:launch()
    local function check(ca)
      for protocol, port in pairs(ports) do
        assert.same({ protocol, true, false, false, false }, {
          protocol, answers(port, protocol, ca, client), answers(port, protocol, ca, old), answers(port, protocol, ca),
          answers(port, protocol),
        })
      end
    end
    check(old)
    tmp.write(own, "half written")
    assert.matches("not applied: .*the certificate", hang_up(cluster))
    check(old)
    tmp.write(own, tmp.read(new))
    assert.not_matches("not applied", hang_up(cluster))
    check(new)
  end,
})

local function with_script(scenario)
  return {
    all = scenario, kv = listeners.NO_SCRIPT, ["kv cluster"] = listeners.NO_SCRIPT,
    ["bare driver"] = listeners.NO_CLIENTS,
  }
end

rows.real(it, "no option weakens a script's check of client certificates", with_script(function(cluster)
  local own, client, admin = certificate.make "node", certificate.make "client", certificate.make "admin"
  enable_tls(cluster, own, client)
  table.insert(cluster.words, "--tls-auth-clients=optional")
  cluster.words[2] = "optional"
  listen_with(cluster, own, admin)
  cluster:launch()
  local port = cluster[1].port
  for _ = 1, 2 do
    cluster:till("the admin port", function() return answers(port, "line", own, admin) end)
    assert.same({ false, false, false },
      { answers(port, "line", own, client), answers(port, "line", own), answers(port, "line") })
    hang_up(cluster)
  end
end))

rows.real(it, "a reload renews a script's certificates", with_script(function(cluster)
  local old, new, admin = certificate.make "old", certificate.make("new", 90), certificate.make "admin"
  local own, member = copy(old), cluster[1]
  listen_with(cluster, own, admin)
  cluster:launch()
  local function expiry_with(ca)
    cluster:till("the certificate", function() return answers(member.port, "line", ca, admin) end)
    assert.is_false(answers(member.port, "line", ca))
    return tonumber(select(2, cluster:get(member, "/metrics")):match "\nlunode_tls_certificate_expiry%S+ (%S+)")
  end
  local first = expiry_with(old)
  tmp.write(own, "half written")
  cluster:lunode("reload", member.dir)
  assert.equal(first, expiry_with(old))
  tmp.write(own, tmp.read(new))
  local code, output = cluster:lunode("reload", member.dir)
  assert.equal(0, code, output)
  cluster:till("the metric", function() return expiry_with(new) > first + 80 * 86400 end)
end))
