-- Faults that damage synced data: read errors, flipped bits, a lost disk and an older copy.
local sim = require "lunode.sim"

describe("a simulated disk", function()
  local world, node

  local function open()
    return node:require("lunode.store").open("data", { cache = 1, group_commit = false })
  end

  local function open_log()
    return node:require("lunode.log").open "log"
  end

  -- Writes 50 rows and 50 entries, and restarts the node so that none of them is in memory.
  local function write(value)
    local db, log = assert(open()), assert(open_log())
    for i = 1, 50 do
      db:put("k" .. i, value)
      log:append(1, value)
    end
    assert(db:commit(true))
    assert(log:close())
    world:run(1)
    world:restart(node)
  end

  local function scan(db)
    local count = 0
    for _ in db:scan("k", "l") do
      count = count + 1
    end
    return count
  end

  before_each(function()
    world = sim.new { seed = 1 }
    node = world:node "a"
    write "old"
  end)

  it("fails reads with EIO while read_error lasts, and loses nothing", function()
    local db, log = assert(open()), assert(open_log())
    local fault = world:fault { kind = "read_error" }
    assert.matches("Input/output error", select(2, pcall(function() return assert(db:get "k1") end)))
    assert.matches("Input/output error", select(2, pcall(scan, db)))
    assert.equal("EIO", select(3, log:read(1)))
    fault:stop()
    assert.equal("old", db:get "k1")
    assert.equal(50, scan(db))
    assert.equal(50, #log:read(1))
  end)

  it("reports a flipped bit in a row as corruption, also after a restart", function()
    local db = assert(open())
    world:fault { kind = "bit_rot" }
    assert.matches("is damaged", select(2, pcall(scan, db)))
    world:restart(node)
    assert.matches("is damaged", select(2, pcall(function() return scan(assert(open())) end)))
  end)

  it("reports a flipped bit in the log to readers, to a check and at the next start", function()
    local log = assert(open_log())
    world:fault { kind = "bit_rot" }
    assert.equal("ECORRUPT", select(3, log:read(1)))
    assert.is_false(node:require("lunode.log").check("log").ok)
    world:restart(node)
    assert.equal("ECORRUPT", select(3, open_log()))
  end)

  it("is empty after disk_lost", function()
    world:fault { kind = "disk_lost", duration = 1 }
    assert.equal("crashed", node.state)
    world:run(2)
    assert.equal(0, scan(assert(open())))
    assert.equal(0, open_log():last())
  end)

  it("has its older contents after disk_rollback", function()
    local fault = world:fault { kind = "disk_rollback" }
    write "new"
    assert.equal("new", open():get "k1")
    fault:stop()
    assert.equal("old", open():get "k1")
    assert.equal(50, open_log():last())
  end)

  it("refuses a directory whose parent does not exist", function()
    local store, log = node:require "lunode.store", node:require "lunode.log"
    assert.equal("ENOENT", select(3, store.open("missing/n1", { group_commit = false })))
    assert.equal("ENOENT", select(3, log.open "./missing/n1"))
    assert(store.open("data/n1", { group_commit = false }))
    assert(log.open "./log/inner/")
    assert(world:node("b", nil, nil, { files = { ["given/"] = "" } }):require("lunode.store").open "given/n1")
  end)
end)
