-- Three real members with certificates of one authority: what they say to each other cannot be read, and nobody else
-- takes part.

local certificate = require "spec.support.certificate"
local kit = require "spec.kv.cluster.process_kit"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

-- A server that wants to be a member, until it has said something.
local function says(c, pattern, words)
  local all = {
    "kv", "--id", "n9", "--listen", "127.0.0.1:" .. ports.free(), "--data", tmp.dir() .. "/data",
    "--cluster-listen", "127.0.0.1:" .. ports.free(), "--join", "127.0.0.1:" .. c.members[1].cluster_port,
    env = { LUNODE_CLUSTER_SECRET = "of the cluster in the spec" }, table.unpack(words),
  }
  local server = lunode.start(all)
  local ok = pcall(wait.till, function()
    return server:stderr():find(pattern)
  end, 10)
  assert(ok, server:stderr())
  server:kill "KILL"
  server:wait(10)
end

describe("a cluster with --tls-cluster yes", function()
  local c, ca, issue, taps
  before_each(function()
    ca, issue = certificate.authority()
    taps = {}
    c = kit.cluster {
      members = 3,
      words = { "--tls-cluster", "yes", "--tls-cert-file", issue "member", "--tls-ca-cert-file", ca },
      reach = function(m)
        local port = ports.free()
        taps[#taps + 1] = lunode.start { "run", "spec/support/wiretap.lua", tostring(port), tostring(m.cluster_port) }
        lunode.port_of(taps[#taps])
        return port
      end,
    }
  end)

  it("says no key and no value between members, and goes on when its leader is killed", function()
    assert.same({ ok = "OK" }, c:follower():client():call("SET", "the-key-of-it", "the-value-of-it"))
    local leader = c:leader()
    leader:kill9()
    assert.same({ ok = "OK" }, c:leader():client():call("SET", "the-second-key", "the-second-value"))
    leader:start()
    assert.matches("the%-value%-of%-it", c:agree())
    local heard = 0
    for _, tap in ipairs(taps) do
      local bytes = tap:stdout()
      heard = heard + #bytes
      assert.is_nil(bytes:find("-key", 1, true) or bytes:find("-value", 1, true) or bytes:find("lunode.raft", 1, true))
    end
    assert.is_true(heard > 10000, heard .. " bytes")
  end)

  it("takes nobody without a certificate of its authority, and says what to do", function()
    says(c, "it accepts only members with TLS: give this member %-%-tls%-cluster yes and a certificate", {})
    local other, issue_other = certificate.authority()
    says(c, "cannot contact the member at 127.*the peer's certificate", {
      "--tls-cluster", "yes", "--tls-cert-file", issue_other "stranger", "--tls-ca-cert-file", other,
    })
    says(c, "cannot contact the member at 127.*the peer does not accept our certificate", {
      "--tls-cluster", "yes", "--tls-cert-file", issue_other "stranger", "--tls-ca-cert-file", ca,
    })
    assert.equal(3, #c:leader():status().members)
  end)
end)
