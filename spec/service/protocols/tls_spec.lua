-- A node whose clients speak TLS, whatever they speak inside of it; and the commands that ask it.

local certificate = require "spec.support.certificate"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local service = require "lunode.service"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local function address()
  return "127.0.0.1:" .. ports.free()
end

local function run(words)
  local _, out, err = process.run(words)
  return out .. err
end

describe("a service with --tls-clients yes", function()
  local pem, node, at, redis, http, page, member
  setup(function()
    pem = certificate.make "node"
    at, redis, http, page, member = address(), address(), address(), address(), address()
    node = lunode.start {
      "run", "spec/service/counter.lua", "--data", tmp.dir() .. "/data", "--listen", at, "--redis-listen", redis,
      "--http-listen", http, "--http", page, "--tls-http", "yes", "--tls-clients", "yes", "--tls-cert-file", pem,
      "--tls-auth-clients", "no", "--id", "n1", "--cluster-listen", member, "--cluster-init", "n1=" .. member,
    }
    wait.till(function()
      return run { "curl", "-s", "--cacert", pem, "https://" .. page .. "/readyz" } == "ok\n"
    end, 30, "the node")
  end)
  teardown(function()
    node:kill "TERM"
    assert.equal(0, node:wait(20))
  end)

  it("serves each protocol to those who speak it, and nothing to others", function()
    local counter <close> = service.connect({ at }, { tls = { ca = pem }, timeout = 30 })
    assert.equal(1, counter:add("a", 1))
    local port = redis:match "%d+$"
    assert.equal("2\n", run { "redis-cli", "-p", port, "--tls", "--cacert", pem, "add", "a", "1" })
    assert.equal("3", run { "curl", "-s", "--cacert", pem, "-d", '["a",1]', "https://" .. http .. "/add" })
    assert.equal("ok\n", run { "curl", "-s", "--cacert", pem, "https://" .. page .. "/readyz" })
    local plain <close> = service.connect({ at }, { timeout = 0.5 })
    assert.is_nil((plain:add("a", 1)))
    assert.is_nil(run({ "redis-cli", "-p", port, "add", "a", "1" }):find "%d\n")
    assert.equal("", run { "curl", "-s", "-m", "5", "http://" .. page .. "/readyz" })
  end)

  it("answers `lunode cluster` and the prompt, which take the certificate's authority", function()
    local code, out, err = lunode.run { "cluster", "wait", "--node", at, "--cacert", pem }
    assert.same({ 0, "", "" }, { code, out, err })
    code, out, err = lunode.run { "cluster", "status", env = { LUNODE_NODE = at, LUNODE_CACERT = pem } }
    assert.same({ 0, "" }, { code, err })
    assert.matches("n1 leads", out)
    out = select(2, lunode.run {
      "repl", "-e", ("peer('%s', { tls = { ca = '%s' } }):call('add', 'b', 7)"):format(at, pem),
    })
    assert.equal("7\n", out)
    code, out, err = lunode.run { "cluster", "status", "--node", at, "--tls", "--timeout", "2" }
    assert.same({ 1, "" }, { code, out })
    assert.matches("certificate", err)
    assert.matches("--cacert", select(3, lunode.run { "cluster", "status", "--node", at }), 1, true)
    assert.matches("--cacert", select(3, lunode.run { "trace", "--node", at, "key" }), 1, true)
  end)

  it("reads the certificate of its status page again at SIGHUP", function()
    local new = certificate.make "renewed"
    os.rename(new, pem)
    node:kill "HUP"
    wait.till(function()
      return run { "curl", "-s", "--cacert", pem, "https://" .. page .. "/healthz" } ~= ""
    end, 20, "the new certificate")
  end)
end)

describe("lunode kv --tls-clients", function()
  it("has one port that speaks TLS; with `optional` both", function()
    local pem = certificate.make "node"
    local port = ports.free()
    local node = lunode.kv {
      port = port, patient = false, "--tls-clients", "yes", "--tls-auth-clients", "no", "--tls-cert-file", pem,
    }
    local function cli(...)
      return run { "redis-cli", "-p", tostring(port), ... }
    end
    wait.till(function()
      return cli("--tls", "--cacert", pem, "PING") == "PONG\n"
    end, 20, "an answer")
    assert.is_nil(cli("PING"):find "PONG")
    assert.matches("redis%-cli %-%-tls %-%-cacert FILE", node.process:stdout())
    assert.equal(0, node:stop())
    node = lunode.kv { port = port, "--tls-clients", "optional", "--tls-cert-file", pem }
    assert.equal("PONG\nPONG\n", cli "PING" .. cli("--tls", "--cacert", pem, "PING"))
    assert.equal(0, node:stop())
  end)

  it("says which file cannot be taken", function()
    for _, words in ipairs {
      { "kv", "--http", address(), "--tls-http", "yes" },
      { "run", "spec/service/counter.lua", "--tls-clients", "yes", "--tls-auth-clients", "no" },
    } do
      local code, _, err = lunode.run {
        table.unpack(table.move({
          "--listen", "127.0.0.1:0", "--data", tmp.dir() .. "/data", "--tls-cert-file", "/no/such.pem",
        }, 1, 6, #words + 1, words)),
      }
      assert.equal(1, code)
      assert.matches("^lunode: cannot load the certificate in /no/such.pem: No such file or directory", err)
    end
    local code, _, err = lunode.run { "cluster", "status", "--cacert", "/no/such.pem", "--node", address() }
    assert.equal(1, code)
    assert.equal("lunode: cannot load the authorities in /no/such.pem: No such file or directory\n", err)
  end)

  it("says what lacks, or does not go together", function()
    for text, words in pairs {
      ["%-%-tls%-http needs a certificate: %-%-tls%-cert%-file FILE"] = { "--tls-http", "yes" },
      ["%-%-tls%-http requires %-%-http HOST:PORT"] = { "--tls-http", "yes", "--tls-cert-file", "x" },
      ["give only one of them"] = { "--tls-port", "1", "--tls-clients", "yes", "--tls-cert-file", "x" },
      ["need %-%-tls%-clients yes"] = { "--tls-cert-file", "x" },
    } do
      local code, _, err = lunode.run { "kv", table.unpack(words) }
      assert.equal(2, code)
      assert.matches(text, err)
    end
  end)
end)
