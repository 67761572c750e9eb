local lunode = require "spec.support.lunode"
local own_files = require "lunode.util.own_files"
local tmp = require "lunode.test.tmp"

local OWN = debug.getinfo(require("lunode.task.scheduler").runner, "S").source:sub(2)

describe("lunode.util.own_files", function()
  it("knows a file by the directory that lunode was loaded from", function()
    assert.equal("task/scheduler.lua", own_files.path("@" .. OWN))
    assert.equal("task/scheduler.lua", own_files.path("@" .. OWN, "task/"))
    assert.is_nil(own_files.path("@" .. OWN, "sim/"))
    assert.is_nil(own_files.path "@/etc/lunode/task/scheduler.lua")
    assert.is_nil(own_files.path "=[C]")
  end)

  it("knows a name that Lua has shortened", function()
    assert.equal("task/scheduler.lua", own_files.path_in_message("..." .. OWN:sub(-30)))
    assert.is_nil(own_files.path_in_message("..." .. OWN:sub(-30), "sim/"))
    assert.is_nil(own_files.path_in_message "...tc/lunode/task/scheduler.lua")
    assert.is_nil(own_files.path_in_message "...shop/main.lua")
  end)

  it("removes only its own positions from a message", function()
    assert.equal("no\nmore", own_files.without_position(OWN .. ":3: no\nmore"))
    assert.is_nil(own_files.without_position "/etc/lunode/shop.lua:3: no")
    assert.is_nil(own_files.without_position("shop.lua:1: " .. OWN .. ":3: no"))
    assert.equal("no\nmore", own_files.after_position("shop.lua:1: failed: " .. OWN .. ":3: no\nmore"))
    assert.is_nil(own_files.after_position("shop.lua:1: failed\n" .. OWN .. ":3: no"))
  end)

  it("leaves the line in the error of a node in a directory named lunode", function()
    local dir = tmp.dir()
    assert(os.execute("mkdir " .. dir .. "/lunode"))
    tmp.write(dir .. "/lunode/shop.lua", [[
      return require("lunode.node").define { name = "shop", start = function()
        local config
        print(config.port)
      end }]])
    local script = dir .. "/lunode/shop.lua"
    local _, _, err = lunode.run { "run", script, "--data", dir .. "/data", "--listen", "127.0.0.1:0" }
    assert.matches("lunode/shop.lua:3: attempt to index", err:match "[^\n]*attempt to index", 1, true)
  end)
end)
