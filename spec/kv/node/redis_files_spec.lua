-- A node that replaces a Redis server must not serve an empty database beside that server's data files.

local lunode = require "spec.support.lunode"
local redis = require "spec.support.redis"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

-- Starts a node in a directory. Returns its process once it listens or has exited, and its address if it listens.
local function start(dir, ...)
  local node = lunode.start { cwd = dir, "kv", "--listen", "127.0.0.1:0", ... }
  wait.till(function()
    return node:stdout():find "listens on %S+," or not node:is_alive()
  end)
  return node, node:stdout():match "listens on (%S+),"
end

describe("the first start of lunode kv beside the data of Redis", function()
  it("is refused, and the remedy brings the keys into the node", function()
    local server = redis.server()
    server:client():pipeline { { "SET", "order", "paid" }, { "SAVE" } }
    local dir = tmp.dir()
    tmp.write(dir .. "/redis.conf", ("dir %s\n"):format(server.dir))
    local refused = start(dir, "--config", "redis.conf")
    local data, dump = refused:stderr():match "%-%-data (%S+), .*`lunode import (%S+)`"
    assert.same({ 1, server.dir .. "/dump.rdb" }, { refused:wait(), dump })

    local node, address = start(dir, "--config", "redis.conf", "--data", data)
    assert.equal(0, (lunode.run { "import", dump, "--node", address }))
    node:kill "TERM"
    node:wait()
    address = select(2, start(dir, "--config", "redis.conf"))
    assert.equal("paid", redis.connect("127.0.0.1", tonumber(address:match "%d+$")):call("GET", "order"))
  end)

  for _, case in ipairs {
    { "without any option", "dump.rdb" },
    { "if the dump is in the data directory", "dump.rdb", "--data", "." },
    { "with a redis.conf that names no directory", "dump.rdb", config = "maxclients 50\n" },
    { "if the dump has another name", "shop.rdb", config = "dbfilename shop.rdb\n" },
    { "if there is only an append-only file", "appendonly.aof", config = "appendonly yes\n" },
  } do
    it("is refused " .. case[1], function()
      local dir = tmp.dir()
      tmp.write(dir .. "/" .. case[2], "Redis's")
      local config = case.config and "--config=" .. tmp.write(dir .. "/redis.conf", case.config)
      local node, address = start(dir, table.unpack(config and { config } or case, config and 1 or 3))
      assert.is_nil(address)
      assert.matches("/" .. case[2] .. " holds data of Redis.*lunode import", node:stderr())
    end)
  end

  it("is accepted with a data directory of the user's choice", function()
    local dir = tmp.dir()
    tmp.write(dir .. "/dump.rdb", "Redis's")
    assert.is_string(select(2, start(dir, "--data", "./data")))
    assert.is_string(select(2, start(dir, "--config", tmp.write(dir .. "/node.lua", 'data = "other"'))))
  end)
end)
