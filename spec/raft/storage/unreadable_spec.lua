-- A file that cannot be read is not a missing file: the second fault must not make the first one permanent.

local sim = require "lunode.sim"

local function open_member()
  local driver, err, code = require("lunode.raft.driver").open {
    id = "a", cluster = "c", dir = "data", listen = "0.0.0.0:7001", members = { a = "a:7001" },
    machine = { apply = function() end, attach = tostring },
  }
  return driver and getmetatable(driver).driver:disk_id(), err, code
end

-- Starts a node that calls `open`. Returns its disk, and a function that restarts it and returns the results.
local function start(open)
  local world, results = sim.new(), nil
  local node = world:node("a", function() results = { open() } end)
  world:run(2)
  return node.disk, function(damage, unreadable)
    world:kill "a"
    damage()
    local fault = unreadable and world:fault { kind = "read_error", nodes = { "a" } }
    world:restart "a"
    world:run(2)
    if fault then
      fault:stop()
    end
    return table.unpack(results, 1, 3)
  end
end

local function nothing() end

describe("a member whose metadata store is lost", function()
  it("keeps its identity through a start at which the copy cannot be read", function()
    local disk, restart = start(open_member)
    local identity = assert(restart(nothing))
    assert.equal("EIO", select(3, restart(function() disk:remove "data" end, true)))
    assert.equal(identity, (restart(nothing)))
  end)

  it("does not take a new identity if the copy is damaged", function()
    local disk, restart = start(open_member)
    local _, err, code = restart(function()
      disk:remove "data"
      disk.files["data/METADATA"] = "garbage"
    end)
    assert.equal("ECORRUPT", code)
    assert.matches("METADATA", err)
  end)
end)

it("a standalone node does not take an unreadable LOGGED for a missing one", function()
  local disk, restart = start(function() return require("lunode.kv").start { dir = "data", port = 6380 } end)
  disk.files["data/LOGGED"] = "" -- as `lunode kv` writes it
  local _, err = restart(function() disk:remove "data/log (log)" end, true)
  assert.matches("LOGGED", err)
  assert.matches("the log in data is missing", (select(2, restart(nothing))))
end)

it("an unreadable history of settings is reported", function()
  local warnings = {}
  local _, restart = start(function()
    require("lunode.logger").warn = function(format) warnings[#warnings + 1] = format end
    require("lunode.code.settings_history").new():load "data"
  end)
  assert.same({}, warnings)
  restart(nothing, true)
  assert.matches("cannot be read", warnings[1])
end)
