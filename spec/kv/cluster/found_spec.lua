-- A cluster that begins with data: those of a node by itself, or of a backup.
local data = require "spec.support.data"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local function address()
  return "127.0.0.1:" .. ports.free()
end

local function fill(client)
  for i = 1, 200 do
    client:call("SET", "key:" .. i, i)
  end
  client:call("RPUSH", "list", "a", "b", "c")
  client:call("ZADD", "zset", 1, "one", 2, "two")
  client:call("SET", "expires", "v", "PXAT", 4102444800000)
end

local function assert_filled(client)
  assert.same({ 203, "200", { "a", "b", "c" }, "2", 4102444800000 }, client:pipeline {
    { "DBSIZE" }, { "GET", "key:200" }, { "LRANGE", "list", 0, -1 }, { "ZSCORE", "zset", "two" },
    { "PEXPIRETIME", "expires" },
  })
end

-- A member that founds a cluster alone from what is in the directory.
local function first(dir, where, options)
  options = options or {}
  options.dir = dir
  for _, word in ipairs { "--id", "n1", "--cluster-listen", where, "--cluster-init", "n1=" .. where } do
    options[#options + 1] = word
  end
  return lunode.kv(options)
end

describe("a member that founds a cluster alone", function()
  it("begins with the data of the node that the directory was, its log included, and others get them", function()
    local node, where = lunode.kv {}, address()
    fill(node:client())
    node:kill9()
    local one = first(node.dir, where)
    assert_filled(one:client())
    local two = lunode.kv { "--id", "n2", "--cluster-listen", address(), "--join", where }
    assert_filled(two:client())
    assert.equal("OK", two:client():call("SET", "key:1", "changed").ok)
    one:kill9()
    one:start()
    assert.equal("changed", one:client():call("GET", "key:1"))
  end)

  it("begins with a backup of another cluster, whose members it does not know", function()
    local old, dir, where = first(tmp.dir() .. "/old", address()), tmp.dir(), address()
    fill(old:client())
    assert.equal(0, (lunode.run { "backup", old.dir, dir .. "/copy" }))
    old:stop()
    assert.equal(0, (lunode.run { "restore", dir .. "/copy", dir .. "/new" }))
    local new = first(dir .. "/new", where)
    assert_filled(new:client())
    local _, before = lunode.run { "dump", "--store", old.dir }
    new:stop()
    local _, after = lunode.run { "dump", "--store", new.dir }
    local function group(text)
      return assert(text:match 'group[^\n]-(%x%x%x%x%x%x%x%x%x%x%x%x%x%x%x%x)')
    end
    assert.not_equal(group(before), group(after))
  end)

  it("that is killed before it is one begins anew, and loses nothing", function()
    local node, where = lunode.kv {}, address()
    fill(node:client())
    data.fill(node:client(), 20, 1 << 20)
    node:kill9()
    for _, moment in ipairs { "/data-0", "/data-0/FORMAT", "/data-0/db/CURRENT" } do
      local killed = first(node.dir, where, { patient = false })
      wait.till(function()
        return data.exists(node.dir .. moment)
      end)
      killed:kill9()
    end
    local one = first(node.dir, where)
    assert.equal(223, one:client():call "DBSIZE")
    assert.equal("200", one:client():call("GET", "key:200"))
    one:stop()
    assert.equal(0, (lunode.run { "check", node.dir }))
  end)

  it("is what those are told to be who have data and want to join, or to found one with others", function()
    local node, where = lunode.kv {}, address()
    fill(node:client())
    node:stop()
    for _, option in ipairs { "--join=" .. address(), ("--cluster-init=n1=%s,n2=%s"):format(where, address()) } do
      local code, _, err = lunode.run {
        "kv", "--listen=127.0.0.1:0", "--data=" .. node.dir, "--id=n1", "--cluster-listen=" .. where, option,
      }
      assert.equal(1, code)
      assert.matches("or bootstrap a cluster from the data: %-%-cluster%-init with only n1, "
        .. "and %-%-join on the other members\n$", err)
    end
    node:start()
    assert_filled(node:client())
  end)
end)
