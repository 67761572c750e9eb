-- The sample is the backup of a kv node that was started with `--requirepass first` and the ACL file below. A client
-- has then set the key k, and deleted the user app.

local data = require "spec.support.data"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local redis = require "lunode.redis"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local USERS = "user app on >its ~* +@all\n"

describe("the recorded password, format 1,", function()
  local place
  before_each(function()
    place = tmp.dir()
    data.sh("tar -xzf spec/formats/passwords-1.tar.gz -C %s --no-same-owner", place)
  end)

  it("is required by a node that is given none", function()
    local address = "127.0.0.1:" .. ports.free()
    local node = lunode.start { "kv", "--data", place .. "/backup", "--listen", address }
    wait.till(function() return node:stdout():find "listens" end, 60)
    local stranger <close> = redis.connect(address, { timeout = 60 })
    local owner <close> = redis.connect(address, { timeout = 60, password = "first" })
    assert.matches("^NOAUTH", (select(2, stranger:get "k")))
    assert.equal("v", owner:get "k")
  end)

  it("keeps an unchanged ACL file from restoring a deleted user", function()
    local users = tmp.write(place .. "/users", USERS)
    local client = lunode.kv { dir = place .. "/backup", password = "first", "--aclfile", users }:client()
    assert.same({ "default" }, client:call("ACL", "USERS"))
  end)
end)
