-- The printed part of a report shows the cause of a failure that follows a restart.

local kit = require "spec.test.kit"
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

kit.prepare()

-- `storage` defines `load` and `save` for a register that answers RPC.
local function report_of(storage, spec)
  tmp.write(kit.dir .. "/server.lua", storage .. [[
    require("lunode.rpc").serve("0.0.0.0:7000", {
      read = function(_, key) return load(key) end,
      write = function(_, key, value) return save(key, value) end,
    })]])
  local code, out = kit.run(([[sim_it("a", { seeds = { 1, 2, 3, 4 }, world = { trace = 300 } }, function(world)
    world:node("server", "server.lua")
    %s
  end)]]):format(spec))
  assert.equal(1, code, out)
  return out
end

local function workload_with(fault)
  return ([[local workload = world:workload({ "server:7000" }, "register", { clients = 1 })
    world:run(1)
    world:%s "server"
    world:run(0.1)
    world:restart "server"
    workload:check()]]):format(fault)
end

describe("the report of a lost write", function()
  it("names the rows that a power cut has taken from a store", function()
    local out = report_of([[
      local db = assert(require("lunode.store").open("data", { group_commit = false }))
      local function load(key) return db:get(key) end
      local function save(key, value) db:put(key, value) db:commit() end
    ]], workload_with "crash")
    local value = out:match 'have left ("v%d+")'
    assert.matches('server +disk data: %d+ of %d+ records are lost[^\n]*"k%d+" = ' .. value, out)
  end)

  it("names the output that a killed process has not flushed", function()
    local out = report_of([[
      local rows, file = {}, assert(io.open("rows", "a"))
      local function load(key) return rows[key] end
      local function save(key, value) rows[key] = value file:write(key, "=", value, ";") end
    ]], workload_with "kill")
    assert.matches('server +disk rows: the writes that were not flushed are lost: "k1=v%d+;', out)
  end)
end)

it("the record of a power cut lists exactly the writes that the store has forgotten", function()
  local has_lost_all = false
  for seed = 1, 8 do
    local world = sim.new { seed = seed }
    world:node("n", function()
      local db = assert(require("lunode.store").open("data", { group_commit = false }))
      for i = 1, 100 do db:put("same" .. i, "1") end
      db:put("changed", "old")
      db:put("deleted", "old")
      db:commit(true)
      db:put("same50", "1")
      db:put("added", "new")
      db:put("changed", "new")
      db:delete "deleted"
      db:commit()
      require("lunode.loop").timer(100, print)
    end)
    world:run(1)
    world:crash "n"
    local loss = world:trace():match "records are lost[^:]*: ([^\n]*)"
    if loss then
      assert.equal('"added" = "new", "changed" = "new", the deletion of "deleted"', loss)
      has_lost_all = true
    end
  end
  assert.is_true(has_lost_all)
end)

describe("the report of a timeout", function()
  local STUCK = [[
    local db = assert(require("lunode.store").open "data")
    local is_locked = db:get "lock"
    db:put("lock", "held")
    print(is_locked and "waiting for the lock" or "ready")
    local function load(key) return db:get(key) end
    local function save(key, value)
      if is_locked then return nil, "locked" end
      db:put(key, value)
    end
  ]]

  local function assert_shows_restart(out)
    assert.matches("around the last fault:\n.*server +kill.*server +boot again.*print waiting for the lock", out)
    assert.is_true(select(2, out:gsub("\n +[1-9]%d%.%d+  ", "")) <= 1, out) -- of the later retries, only the last
  end

  it("shows the restart after which a workload's calls fail", function()
    local out = report_of(STUCK, workload_with "kill")
    assert_shows_restart(out)
    kit.has("^  the first failure", out)
  end)

  it("shows the restart after which `eventually` waits in vain, also if the trace has overwritten it", function()
    assert_shows_restart(report_of(STUCK, [[
      local written = 0
      world:node("client", function(note)
        local peer, task = require("lunode.rpc").peer "server:7000", require "lunode.task"
        task.spawn(function()
          for i = 1, math.huge do
            task.sleep(0.05)
            if not select(2, peer:call("write", { "k", "v" .. i })) then note() end
          end
        end)
      end, { function() written = written + 1 end })
      world:run(0.2)
      world:kill "server"
      world:restart "server"
      world:eventually("writes succeed", function() return written > 100 end, 30)]]))
  end)
end)
