-- `lunode cluster` about groups that share the slots: what it shows, and what it asks before slots move.

local data = require "spec.support.data"
local etcd = require "spec.support.etcd"
local lunode = require "spec.support.lunode"
local maps = require "lunode.groups.map"
local ports = require "lunode.test.ports"
local resp = require "lunode.resp"
local table_of = require "lunode.cli.groups_table"
local terminal = require "spec.support.terminal"
local till_seldom = require "spec.support.till_seldom"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local function map_of(count)
  local map = maps.new "shop"
  for i = 1, count do
    map = maps.register(map, "g" .. i, "n1", "10.0.0.1:" .. 6000 + i)
  end
  return maps.finish(maps.add_group(map, "g1"), 1)
end

-- With a real etcd: the nodes, what starts the one of a group, and what runs `lunode cluster` until it succeeds.
local function store()
  local server, nodes, redirect = etcd.start(), {}, {}
  local function start(i, dir, ...)
    local member = ports.free()
    redirect[i] = redirect[i] or ports.free()
    nodes[i] = lunode.kv { dir = dir, "--id", "n" .. i, "--cluster-listen", "127.0.0.1:" .. member, "--cluster-init",
      ("n%d=127.0.0.1:%d"):format(i, member), "--topology", server.endpoints[1], "--cluster", "shop",
      "--group", "g" .. i, "--redirect-port", tostring(redirect[i]), ... }
  end
  local function run(...)
    local words, code, out = { "cluster", "--yes", env = { LUNODE_NODE = "127.0.0.1:" .. nodes[1].port }, ... }
    till_seldom(function()
      code, out = lunode.run(words)
      return code == 0
    end, 30)
    return out
  end
  return nodes, start, run
end

describe("lunode cluster", function()
  it("shows groups, what they have, and how far moves are", function()
    local map = maps.add_group(map_of(2), "g2")
    local text = table_of.render(map, {
      g1 = { leader = "n1", slots = 12288, keys = 1234567, moves = {} },
      g2 = { slots = 4096, keys = 1, moves = { { id = 2, taken = 4096 } } },
    }, "ok")
    assert.equal([[
shop: 2 groups, 1,234,568 keys; map 6, etcd ok
GROUP  NODES  LEADER   SLOTS                                 KEYS  STATE
g1     n1     n1      12,288  ████████████████████████  1,234,567  ok
g2     n1     -        4,096  ████████░░░░░░░░░░░░░░░░          1  no leader
move 2  g1 → g2  8192-16383  ██████░░░░░░  50 %]], text)
    assert.matches("etcd is not responding", table_of.render(map, {}, "unreachable"))
    assert.matches("no answer", table_of.render(map, {}, "ok"))
  end)

  it("names members that are not well, and counts them against the deployment's health", function()
    local map, well = map_of(2), { leader = "n1", unwell = {}, etcd = "ok" }
    local function is_healthy(fields, etcd_state)
      return table_of.is_healthy(map, { g1 = well, g2 = fields and maps.with(well, fields) }, etcd_state or "ok")
    end
    local unwell = { unwell = { n2 = "down", n3 = "disk full" } }
    assert.matches("n2 down, n3 disk full", table_of.render(map, { g1 = maps.with(well, unwell) }, "ok"))
    assert.is_true(is_healthy {})
    assert.is_false(is_healthy({}, "unreachable"))
    for _, fields in ipairs { unwell, false, { leader = false }, { trouble = "x" }, { etcd = "unreachable" } } do
      assert.is_false(is_healthy(fields))
    end
    assert.equal("g2 has not applied map 5", table_of.unsettled(map, { g2 = { slots = 0, map = 4 } }))
    assert.is_nil(table_of.unsettled(map, { g1 = { slots = 16384, map = 5 }, g2 = { slots = 0 } }))
    map = maps.remove_group(map, "g2")
    assert.is_true(is_healthy(false))
    map = maps.with(map, { slots = {} })
    assert.equal("no group has slots", table_of.problem(map, { g1 = well }, "ok"))
  end)

  it("tells what a plan moves, and how to take it back", function()
    local before = map_of(3)
    local after = maps.rebalance(before)
    assert.equal([[
g1 → g2  5461 slots  10923-16383
g1 → g3  5461 slots  5462-10922
10922 slots of 16384 will move; slots afterwards: g1 5462, g2 5461, g3 5461]], table_of.plan(before, after))
    assert.same({ "lunode cluster move 10923-16383,5462-10922 g1" }, table_of.way_back(after.moves))
    assert.equal("no slots need to move", table_of.plan(before, before))
    before = maps.register(maps.new "shop", "g1", "n1", "10.0.0.1:6380")
    assert.matches("no group has slots yet", table_of.render(before, {}, "ok"))
    after = maps.add_group(before, "g1")
    assert.matches("^unassigned → g1  16384 slots  0%-16383\n", table_of.plan(before, after))
    assert.same({}, table_of.way_back(after.moves))
  end)

  it("asks a node, which says what it cannot do", function()
    local port, redirect, member = ports.free(), ports.free(), ports.free()
    local file = tmp.write(tmp.dir() .. "/groups.json", ([=[{ "name": "shop", "slots": [[0, 16383, "g1"]],
      "groups": { "g1": { "number": 0, "nodes": { "n1": "127.0.0.1:%d" } } } }]=]):format(redirect))
    local node = lunode.kv { port = port, "--id", "n1", "--cluster-listen", "127.0.0.1:" .. member, "--cluster-init",
      "n1=127.0.0.1:" .. member, "--topology", file, "--group", "g1", "--redirect-port", tostring(redirect) }
    local function run(...)
      return lunode.run { "cluster", env = { LUNODE_NODE = "127.0.0.1:" .. port }, ... }
    end
    local code, out, err
    till_seldom(function() -- until it leads its group, and has its slots
      code, out = run "groups"
      return code == 0 and out:find "g1 +n1 +n1 +16,384"
    end, 20)
    assert.matches("shop: 1 group, 0 keys; map 1, from a file", out)
    code, out, err = run("rebalance", "--yes")
    assert.matches("the shard map is a file", err)
    assert.same({ 1, "" }, { code, out })
    code, out, err = run("move", "5")
    assert.matches("move wants SLOTS", err)
    assert.same({ 2, "" }, { code, out })
    node:stop()
  end)

  it("says that a move has filled a disk, and takes it back", function()
    local disk, why = data.small_disk "40m"
    if not disk then
      return pending(why)
    end
    local nodes, start, run = store()
    start(1)
    run("add-group", "g1")
    data.fill(nodes[1]:client(), 400, 100000)
    start(2, disk .. "/data")
    run("move", "0-16383", "g2", "--no-wait")
    till_seldom(function()
      local code, out = lunode.run { "cluster", "groups", "--node", "127.0.0.1:" .. nodes[1].port }
      return code == 1 and out:find "migration to g2 is blocked: .* full disk"
    end, 60)
    run "cancel"
    run("remove-group", "g2")
    assert.matches("g1 +n1 +n1 +16,384 .* 400  ok", run "groups")
  end)

  it("gives up a lost group's keys only if it is asked to, and says which", function()
    local nodes, start, run = store()
    start(1)
    run("add-group", "g1")
    start(2)
    run("move", tostring(require("lunode.slot").of "key"), "g2")
    nodes[1]:client():call("SET", "key", "old")
    nodes[2]:stop()
    start(2)
    local function old_group()
      return maps.decode(nodes[1]:client():call("GROUPS", "MAP")).groups.g2
    end
    wait.till(function()
      return (old_group().waiting or {}).is_down
    end, 60)
    local number, address = old_group().number, "127.0.0.1:" .. nodes[1].port
    local code, _, err = lunode.run { "cluster", "add-group", "g2", "--yes", "--node", address }
    assert.equal(1, code)
    assert.matches("nothing was changed.*replace%-group g2", err)
    assert.matches("lost: all keys of", run("remove-group", "g2", "--dry-run"))
    assert.equal(number, old_group().number)
    run("remove-group", "g2")
    assert.equal(resp.null, nodes[1]:client():call("GET", "key"))
    nodes[2]:kill9() -- the map lists it until its lease expires
    assert.equal(0, (lunode.run { "cluster", "verify", "--node", address }))
  end)

  it("carries out a plan although another group has registered since it was shown", function()
    local nodes, start = store()
    start(1)
    local t = terminal.start { lunode.bin, "cluster", "add-group", "g1", "--node", "127.0.0.1:" .. nodes[1].port }
    t:wait("slots afterwards: g1 16384\n", 60)
    start(2)
    local client = nodes[1]:client()
    till_seldom(function() return maps.decode(client:call("GROUPS", "MAP")).groups.g2 end, 60)
    t:run "yes"
    t:wait("(ended)", 60)
    assert.equal(0, t:ended(), t:screen())
    assert.equal(16384, select(2, maps.counts(maps.decode(client:call("GROUPS", "MAP")))).g1)
  end)

  it("restores a group, which has the slots that the map gives it now", function()
    local nodes, start, run = store()
    start(1)
    run("add-group", "g1")
    start(2)
    local slot_of = require("lunode.slot").of
    local stays, leaves, comes = slot_of "stays", slot_of "leaves", slot_of "comes"
    for _, key in ipairs { "stays", "leaves", "comes" } do
      nodes[1]:client():call("SET", key, "old")
    end
    run("move", stays .. "," .. leaves, "g2")
    nodes[1]:client():call("RPUSH", "{leaves}list", ("v"):rep(10000)) -- a large collection, with a version of g2's
    for i = 1, 32 do -- each in one row, so that keys arrive from the start
      nodes[1]:client():call("SET", "{comes}" .. i, ("v"):rep(32000))
    end
    local function back_up(node)
      local dir = tmp.dir() .. "/backup"
      assert.equal(0, (lunode.run { "backup", node.dir, dir }))
      local code, out = lunode.run { "check", dir }
      assert.equal(0, code, out)
      return dir
    end
    run("move", tostring(comes), "g2", "--rate", "1kb", "--no-wait")
    local backup
    till_seldom(function() -- it has a part of what is on its way
      backup = back_up(nodes[2])
      return select(2, lunode.run { "dump", backup }):find "{comes}"
    end, 30)
    run("move", tostring(leaves), "g1", "--rate", "0")
    wait.till(function()
      return #maps.decode(nodes[1]:client():call("GROUPS", "MAP")).moves == 0
    end, 30)
    back_up(nodes[1])
    nodes[1]:client():call("SET", "leaves", "new")
    nodes[2]:kill9()
    local page = "127.0.0.1:" .. ports.free()
    start(2, backup, "--http", page)
    wait.till(function()
      return maps.decode(nodes[1]:client():call("GROUPS", "MAP")).groups.g2.waiting
    end, 60)
    wait.till(function()
      local response = require("lunode.http").request("GET", "http://" .. page .. "/readyz")
      return response and response.body:find "replace%-group g2"
    end, 30)
    run("replace-group", "g2")
    wait.till(function()
      return nodes[2]:client():call("GET", "stays") == "old"
    end, 30)
    assert.equal("new", nodes[2]:client():call("GET", "leaves"))
    assert.equal(resp.null, nodes[1]:client():call("GET", "comes"))
    assert.same({ 3, 3 }, { nodes[1]:client():call "DBSIZE", #nodes[1]:client():call("KEYS", "*") })
  end)
end)
