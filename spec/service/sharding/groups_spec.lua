-- Two groups of a service as real processes, with a real etcd.

local certificate = require "spec.support.certificate"
local etcd = require "spec.support.etcd"
local lunode = require "spec.support.lunode"
local service = require "lunode.service"
local services = require "spec.support.services"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local SCRIPT = "spec/service/tally.lua"
local KEYS, AT_LEAST = 20, 3 -- AT_LEAST: rounds after the last kill

describe("two groups of a service", function()
  it("count each call once while keys move, and members of both are killed", function()
    local map = etcd.start().endpoints[1]
    local g1 = services.start(SCRIPT, 3, "--topology", map, "--group", "g1")
    local g2 = services.start(SCRIPT, 1, "--topology", map, "--group", "g2")
    local function order(...)
      local words = { "cluster", ... }
      words[#words + 1] = "--yes"
      words[#words + 1] = "--node=" .. g1.addresses[1] .. "," .. g1.addresses[2]
      words.seconds = 60
      local code, out, err = lunode.run(words)
      assert.equal(0, code, out .. err)
    end
    for i = 1, 2 do -- a member that answers may not have reached etcd yet
      wait.till(function()
        return select(2, lunode.run { "cluster", "groups", "--node=" .. g1.addresses[i] }):find "g2"
      end, 60)
    end
    order("wait")
    order("add-group", "g1")
    local tally <close> = service.connect({ g2.addresses[1], g1.addresses[2] }, { timeout = 60 })
    local rounds, last = 0, nil
    local counting = task.spawn(function()
      while rounds ~= last do
        for key = 1, KEYS do
          assert.equal(rounds + 1, tally:add(key, 1))
        end
        rounds = rounds + 1
      end
    end)
    local moving = task.spawn(order, "add-group", "g2")
    g1.kill(3)
    g2.kill(1)
    moving:join()
    last = rounds + AT_LEAST
    counting:join()
    local sums = tally:total()
    assert.equal(KEYS * last, sums[1] + sums[2])
    assert.is_true(sums[1] > 0 and sums[2] > 0)
    local copy = g2.dir .. "/copy"
    assert.equal(0, (lunode.run { "backup", g2.data(1), copy }))
    local code, out = lunode.run { "check", copy }
    assert.same({ 0, "no damage" }, { code, out:match "no damage" })
    local _, _, err = lunode.run { "run", SCRIPT, "--data", copy, "--listen", "127.0.0.1:0" }
    assert.matches("start the member with its previous --topology and --group", err, 1, true)
  end)

  it("know each other by their secret, over TLS, and have the same users", function()
    local map, pem, dir = etcd.start().endpoints[1], certificate.make "node", tmp.dir()
    local function start(group)
      return services.start(SCRIPT, 1, "--topology", map, "--group", group, "--tls-clients", "yes", "--tls-cluster",
        "yes", "--tls-cert-file", pem, "--tls-ca-cert-file", pem, "--tls-auth-clients", "no",
        "--cluster-secret-file", tmp.write(dir .. "/secret", "a secret that all groups have"),
        "--requirepass-file", tmp.write(dir .. "/password", "pw"))
    end
    local g1, g2 = start "g1", start "g2"
    local function run(words)
      return lunode.run {
        "cluster", seconds = 60,
        env = { LUNODE_NODE = g1.addresses[1], LUNODE_CACERT = pem, LUNODE_REQUIREPASS = "pw" }, table.unpack(words),
      }
    end
    wait.till(function() -- add-group waits only a few seconds for a group to register
      return select(2, run { "groups" }):find "g2"
    end, 60)
    for _, words in ipairs { { "wait" }, { "add-group", "g1", "--yes" }, { "add-group", "g2", "--yes" } } do
      local code, out, err = run(words)
      assert.equal(0, code, out .. err)
    end
    local function connect(group, user, password)
      return service.connect(group.addresses, { tls = { ca = pem }, user = user, password = password, timeout = 30 })
    end
    local first <close> = connect(g1, nil, "pw")
    for key = 1, 8 do
      assert.equal(1, first:add(key, 1))
    end
    local sums = assert(first:total()) -- each group asks the other one
    assert.equal(8, sums[1] + sums[2])
    assert.equal("OK", first:call("service.acl", { "SETUSER", "ann", "on", ">hers", "+total" }))
    local second <close> = connect(g2, "ann", "hers")
    assert.equal(2, #assert(second:total()))
    assert.equal("EPERM", select(2, second:add(1, 1)).code)
    assert.equal(1, first:call("service.acl", { "DELUSER", "ann" }))
    local third <close> = connect(g2, "ann", "hers")
    assert.equal("EAUTH", select(2, third:total()).code)
  end)
end)
