-- `lunode cluster verify` and `rebuild` on real processes whose data were changed on disk.

local groups = require "spec.support.groups"
local json = require "lunode.json"
local keys = require "lunode.kv.keys"
local kit = require "spec.kv.cluster.process_kit"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local services = require "spec.support.services"
local stores = require "lunode.store"
local till_seldom = require "spec.support.till_seldom"
local wait = require "lunode.test.wait"

local function run(...)
  local child = process.start { ... }
  local code = child:wait(60)
  return code, child:stdout() .. child:stderr()
end

local function cluster_command(address, ...)
  return run(lunode.bin, "cluster", "--node", address, ...)
end

-- Rewrites the store of a stopped member with one row changed, at the same log index.
local function change_row(dir, row, value)
  local path = dir .. (stores.inspect(dir .. "/data-0") and "/data-0" or "/data-1")
  local store, rows = assert(stores.open(path, { for_node = true })), {}
  for key, old in store:scan "" do
    rows[key] = old
  end
  local index = store:applied()
  store:close()
  rows[row] = value
  assert(stores.remove(path))
  store = assert(stores.open(path, { for_node = true }))
  for key, new in pairs(rows) do
    store:put(key, new)
  end
  assert(store:advance(index))
  assert(store:commit(true))
  store:close()
end

describe("lunode cluster verify and rebuild, for kv", function()
  it("find and repair a member, also the leader, and refuse to guess without a majority", function()
    local c = kit.cluster { members = 3, env = { LUNODE_SELF_REPAIR = "no" } }
    local n1, n2, n3 = table.unpack(c.members)
    local address, page = ("%s:%d"):format(n1.host, n1.port), "127.0.0.1:" .. ports.free()
    local function command(expected, pattern, ...)
      local code, output = cluster_command(address, ...)
      assert.equal(expected, code, output)
      assert.matches(pattern, output)
      return output
    end
    local function corrupt(m, text, old)
      wait.till(function()
        return m:ask("GET", "balance") == (old or "10")
      end)
      assert.equal(0, m:stop())
      change_row(m.dir, keys.row "balance", keys.string_value(text))
      c.words = m == n3 and { "--http", page } or {}
      m:start()
      command(0, "", "wait")
    end
    assert.same({ ok = "OK" }, c:leader():ask("SET", "balance", "10"))
    command(0, "", "wait")
    command(0, "all members are identical", "verify")

    corrupt(n3, "11")
    command(1, 'n3  diverged in 1 row\nkey "balance"\n  n1 .*"10"\n  n2 .*"10"\n  n3 .*"11"\n.*rebuild n3', "verify")
    command(1, "\nn3 [^\n]* diverged", "status")
    local _, readiness = run("curl", "-sw", " %{http_code}", page .. "/readyz")
    assert.matches("the data of n3 have diverged.* 503", readiness)
    assert.matches("\nlunode_raft_diverged 1\n", select(2, run("curl", "-s", page .. "/metrics")))
    command(0, "n3 has the same data as n%d", "rebuild", "n3")
    assert.equal("10", n3:ask("GET", "balance"))
    till_seldom(function()
      return select(2, run("curl", "-s", page .. "/readyz")) == "ok\n"
    end)

    corrupt(n2, "12")
    command(0, "", "transfer", "n2")
    command(0, "n2 has the same data as n%d", "rebuild", "n2")
    assert.equal("10", n2:ask("GET", "balance"))

    corrupt(n2, "12")
    corrupt(n3, "13")
    command(1, "nothing was changed: no majority", "rebuild", "n2")
    command(0, "other members still differ", "rebuild", "n2", "--from", "n3")
    command(0, "n1 has the same data", "rebuild", "n1")
    assert.equal("13", n1:ask("GET", "balance"))
    corrupt(n2, "14", "13") -- the operator overrules the majority
    command(1, "n2  diverged", "verify")
    command(1, "n2 is not sound", "transfer", "n2")
    command(1, "nothing was changed: n1 agrees with the majority", "rebuild", "n1", "--from", "n2")
    command(0, "other members still differ", "rebuild", "n1", "--from", "n2", "--force")
    command(0, "n3 has the same data", "rebuild", "n3")
    assert.equal("14", n3:ask("GET", "balance"))
    assert.is_true(json.decode(command(0, "", "verify", "--format", "json")).ok)

    corrupt(n2, "15", "14") -- n1 and n3 are the majority, but the comparison cannot show it
    n3:kill9()
    wait.till(function()
      return select(2, cluster_command(address, "verify")):find "n3  not compared: .*first let every voter be compared"
    end, 60)
    command(1, "nothing was changed: n1 may agree with the majority", "rebuild", "n1", "--from", "n2")
    assert.equal("14", n1:ask("GET", "balance"))
    command(0, "n2 has the same data as n1", "rebuild", "n2", "--from", "n1", "--force")
  end)
end)

describe("lunode cluster verify and rebuild", function()
  it("find and repair a member of a service", function()
    local s = services.start "spec/service/counter.lua"
    local nodes = table.concat(s.addresses, ",")
    assert.equal(0, cluster_command(nodes, "wait"))
    assert.equal(0, cluster_command(nodes, "verify")) -- all members have applied an entry by now
    s.nodes[3]:kill "TERM"
    assert.equal(0, s.nodes[3]:wait(30))
    change_row(s.data(3), "dstray", "\7")
    s.start(3)
    assert.equal(0, cluster_command(nodes, "wait"))
    local code, output = cluster_command(nodes, "verify")
    assert.matches('n3  diverged in 1 row\nrow "stray"\n  n1  missing\n  n2  missing\n  n3  row "stray" 7\n', output)
    assert.equal(1, code)
    for _ = 1, 2 do -- the first keeps the diverged store, and the second deletes a sound one
      run("sh", "-c", 'for store in "$0"/data-[01]; do echo mine >"$store/notes"; done', s.data(3))
      code, output = cluster_command(nodes, "rebuild", "n3")
      assert.equal(0, code, output)
      assert.equal(0, cluster_command(nodes, "verify"))
    end
    assert.equal("mine\nmine\n", (select(2, run("sh", "-c", 'cat "$0"/data-*/notes', s.data(3)))))
  end)

  it("verify every group of a sharded deployment", function()
    local code, output = cluster_command("127.0.0.1:" .. groups.start(2).nodes[2].port, "verify")
    assert.matches("group g1: [^\n]*identical\n.*group g2: [^\n]*identical\n", output)
    assert.equal(0, code)
  end)

  it("show a diverged member in the list of groups", function()
    local nodes = groups.start(2).nodes
    assert.equal(0, cluster_command("127.0.0.1:" .. nodes[1].port, "verify")) -- both groups have a leader by now
    local driver = nodes[1].cluster
    driver.repair.integrity.recheck_at = math.huge
    driver.health:set("disputed", "for the spec")
    local code, output = cluster_command("127.0.0.1:" .. nodes[2].port, "groups")
    assert.matches("\ng1 [^\n]* n1 diverged\ng2 [^\n]* ok\n", output)
    assert.equal(1, code)
  end)
end)
