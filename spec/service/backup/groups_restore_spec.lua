-- A sharded service comes back from its backups, on new addresses and with an empty etcd.

local etcd = require "spec.support.etcd"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local service = require "lunode.service"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local KEYS = 20

local function start(server, group, dir)
  local address, member = "127.0.0.1:" .. ports.free(), "127.0.0.1:" .. ports.free()
  return { address = address, dir = dir, process = process.start {
    lunode.bin, "run", "spec/service/tally.lua", "--data", dir, "--listen", address, "--id", "n1",
    "--cluster-listen", member, "--cluster-init", "n1=" .. member, "--topology", server.endpoints[1], "--group", group,
  } }
end

local function cluster(node, ...)
  return lunode.run { "cluster", "--yes", "--node", node.address, "--timeout", "60", seconds = 90, ... }
end

local function succeed(node, ...)
  local words = { ... }
  return wait.till(function()
    local code, out = cluster(node, table.unpack(words))
    return code == 0 and out
  end, 120)
end

local function sums(node)
  local tally <close> = service.connect({ node.address }, { timeout = 60 })
  return assert(tally:total())
end

describe("a sharded service", function()
  it("refuses replace-group without a group", function()
    local code, _, err = lunode.run { "cluster", "replace-group" }
    assert.same({ 2, "replace-group wants GROUP" }, { code, err:match "replace%-group wants GROUP" })
  end)

  it("is restored with an empty etcd, and gives up a group that is lost after that", function()
    local dir, server = tmp.dir(), etcd.start()
    local nodes = { start(server, "g1", dir .. "/a"), start(server, "g2", dir .. "/b") }
    succeed(nodes[1], "add-group", "g1")
    local tally <close> = service.connect({ nodes[1].address }, { timeout = 60 })
    for key = 1, KEYS do
      assert.equal(1, tally:add(key, 1))
    end
    succeed(nodes[1], "add-group", "g2")
    succeed(nodes[1], "backup", dir .. "/backup")
    local before = sums(nodes[1])
    server:kill()
    server = etcd.start()
    for i = 2, 1, -1 do
      nodes[i].process:kill "KILL"
      nodes[i] = start(server, "g" .. i, dir .. "/backup/g" .. i)
      if i == 2 then
        wait.till(function() return select(2, cluster(nodes[i], "groups")):find "g2" end, 60)
      end
    end
    assert.same(before, sums(nodes[1])) -- the first answer, which must wait until each group has its slots
    succeed(nodes[1], "groups")
    assert.same(before, sums(nodes[2]))

    nodes[2].process:kill "KILL"
    start(server, "g2", dir .. "/empty")
    assert.matches("lost: all keys of 8192 slots %(8192%-16383%)", succeed(nodes[1], "replace-group", "g2"))
    assert.same({ before[1], 0 }, sums(nodes[1]))
  end)
end)
