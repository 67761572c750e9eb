-- `lunode kv` with TLS, as Redis's own clients use it.
local certificate = require "spec.support.certificate"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local function start(path, ...)
  local node = lunode.kv { "--tls-port", "0", "--tls-cert-file", path, ... }
  node.tls_port = node:client():call("CONFIG", "GET", "tls-port")[2]
  return node
end

-- What redis-cli prints, or says of its failure.
local function cli(node, words)
  local all = { "redis-cli", "-p", node.tls_port, "--tls" }
  table.move(words, 1, #words, #all + 1, all)
  local code, out, err = process.run(all)
  return code == 0 and out ~= "" and out or err .. out
end

describe("lunode kv --tls-port", function()
  for _, sync in ipairs { "always", "everysec" } do
    it("serves redis-cli beside the clients of the plain port, sync " .. sync, function()
      local path = certificate.make "node"
      local node = start(path, "--sync", sync)
      assert.equal("OK\n", cli(node, { "--cacert", path, "SET", "greeting", "hello" }))
      assert.equal("hello", node:client():call("GET", "greeting"))
      assert.equal("hello\n", cli(node, { "--cacert", path, "GET", "greeting" }))
      assert.equal(0, node:stop())
    end)
  end

  it("keeps the session of a plain client apart from those of the TLS port", function()
    local path = certificate.make "node"
    local node = lunode.kv { "--tls-port", "0", "--tls-cert-file", path }
    local client = node:client()
    node.tls_port = client:call("CONFIG", "GET", "tls-port")[2]
    client:call("SELECT", 1)
    client:call("SET", "where", "database 1")
    local id = client:call("CLIENT", "ID")
    assert.equal("OK\n", cli(node, { "--cacert", path, "SET", "where", "database 0" }))
    assert.same({ "database 1", id }, { client:call("GET", "where"), client:call("CLIENT", "ID") })
  end)

  it("serves npm's ioredis, as one of its users", function()
    local path = certificate.make "node"
    local node = start(path)
    node:client():call("ACL", "SETUSER", "app", "on", ">its-password", "~app:*", "+@all", "-@dangerous", "+info")
    local code, out, err = process.run { "node", "-e", ([[
      const Redis = require('ioredis');
      const client = new Redis({
        port: %d, username: 'app', password: 'its-password', tls: { ca: require('fs').readFileSync('%s') },
      });
      client.on('error', (err) => { console.log(err.message); process.exit(1); });
      (async () => {
        await client.set('app:greeting', 'hello');
        console.log(await client.get('app:greeting'), await client.acl('WHOAMI'));
        console.log(await client.get('other').catch((err) => err.message.split(' ')[0]));
        console.log(await client.keys('*').catch((err) => err.message.split(' ')[0]));
        await client.quit();
      })();
    ]]):format(node.tls_port, path), env = { NODE_PATH = "build/clients/node_modules" } }
    if err:find "Cannot find module" then
      return pending "npm's ioredis is not here (./dev test --all installs it)"
    end
    assert.same({ 0, "hello app\nNOPERM\nNOPERM\n", "" }, { code, out, err })
  end)

  it("reads its certificate again at SIGHUP", function()
    local path, new = certificate.make "node", certificate.make "renewed"
    local node = start(path)
    assert.is_nil(cli(node, { "--cacert", new, "PING" }):find "PONG")
    os.rename(new, path)
    node.process:kill "HUP"
    wait.till(function()
      return cli(node, { "--cacert", path, "PING" }) == "PONG\n"
    end, 20, "the new certificate")
  end)

  it("says which option lacks, or which file cannot be taken", function()
    local function refusal(...)
      local code, out, err = lunode.run { "kv", "--listen", "127.0.0.1:0", ... }
      assert.equal("", out)
      return code, err
    end
    local code, err = refusal("--tls-port", "0")
    assert.equal(2, code)
    assert.matches("needs a certificate: %-%-tls%-cert%-file FILE", err)
    code, err = refusal("--tls-port", "0", "--tls-cert-file", "/no/such.pem", "--data", tmp.dir())
    assert.equal(1, code)
    assert.matches("^lunode: cannot load the certificate in /no/such.pem: No such file or directory\n$", err)
  end)
end)

describe("shards that require client certificates, without --tls-cluster", function()
  it("accept plaintext at the redirect port only from each other", function()
    local pem, nodes, redirects = certificate.make "node", {}, { ports.free(), ports.free() }
    local map = tmp.write(tmp.dir() .. "/map.json", ([=[{ "name": "s", "slots": [[0, 8191, "g1"], [8192, 16383, "g2"]],
      "groups": { "g1": { "number": 0, "nodes": { "n": "127.0.0.1:%d" } },
                  "g2": { "number": 1, "nodes": { "n": "127.0.0.1:%d" } } } }]=]):format(table.unpack(redirects)))
    for i, redirect in ipairs(redirects) do
      local port, bus = ports.free(), "127.0.0.1:" .. ports.free()
      nodes[i] = { tls_port = tostring(port) }
      lunode.kv {
        port = port, patient = false, "--tls-clients", "yes", "--tls-cert-file", pem, "--tls-ca-cert-file", pem,
        "--id", "n", "--cluster-listen", bus, "--cluster-init", "n=" .. bus, "--topology", map, "--group", "g" .. i,
        "--redirect-port", tostring(redirect), env = { LUNODE_CLUSTER_SECRET = "a secret of all shards" },
      }
    end
    local function with_certificate(node, ...)
      return cli(node, { "--cacert", pem, "--cert", pem, "--key", pem, ... })
    end
    wait.till(function() return with_certificate(nodes[1], "SET", "a", "1") == "OK\n" end, 30, "a forwarded write")
    assert.equal("1\n", with_certificate({ tls_port = tostring(redirects[2]) }, "GET", "a"))
    local plain <close> = require("lunode.redis").connect("127.0.0.1:" .. redirects[2], { timeout = 60 })
    for _, first in ipairs { { "PING" }, { "AUTH", "default", "any" }, { "RESET" } } do
      plain:call(table.unpack(first))
      assert.matches("NOAUTH", (select(2, plain:call("GET", "a"))))
    end
  end)
end)
