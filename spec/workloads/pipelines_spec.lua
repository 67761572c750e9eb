-- Handlers of batches under explored faults and a reload, through examples/expiring_store.lua.

local common = require "spec.workloads.common"
local resp = require "lunode.resp"
local sim = require "lunode.sim"

local SCRIPT = "examples/expiring_store.lua"

-- In a node: sends the commands at once and half-closes. Returns the bytes of the replies.
local function exchange(address, commands)
  local host, port = address:match "^(.*):(%d+)$"
  local task, parts = require "lunode.task", {}
  local closed = task.event()
  local conn <close> = require("lunode.tcp_client").connect(host, tonumber(port), {
    connect_timeout = 2, read_timeout = 2,
    on_read = function(_, data) parts[#parts + 1] = data end,
    on_close = function() closed:resolve() end,
  })
  conn:write(table.concat(commands, "\r\n") .. "\r\n")
  conn:shutdown()
  closed:wait()
  return table.concat(parts)
end

local function ask(world, address, commands)
  local replies
  world:node(("client%d"):format(world.now * 1e6 // 1), function()
    require("lunode.task").spawn(function() replies = exchange(address, commands) end)
  end)
  assert(world:run_until(function() return replies end, 10))
  return replies
end

-- Two clocks that are ahead at once are a majority, and can put the log's time ahead by up to an hour for each jump.
local function pass_clock_jumps(world)
  local jumps, overlap = {}, false
  for _, jump in ipairs(world.schedule) do
    local name = jump.kind == "clock_jump" and jump.text:match "clock of (%S+) jumps by %+"
    if name then
      for _, other in ipairs(jumps) do
        overlap = overlap or other.name ~= name and jump.at <= other.to and other.at <= jump.at + jump.duration
      end
      jumps[#jumps + 1] = { name = name, at = jump.at, to = jump.at + jump.duration }
    end
  end
  for _, name in ipairs(overlap and { "n1", "n2", "n3" } or {}) do
    world:jump_clock(name, 3600 * #jumps)
  end
  return overlap
end

describe(SCRIPT, function()
  local options = common.options(2, 200, "cluster:reload skipped", "a fault interrupted cluster:reload")
  sim_it("is linearizable, keeps a pipeline's order and expires keys", options, function(world)
    local cluster, reads, wrong = world:cluster(SCRIPT, 3), {}, nil
    local workload = cluster:workload("register", {
      protocol = function(address, name, key, value)
        local own, commands, expected = "own" .. #reads, {}, ""
        reads[#reads + 1] = "GET brief" .. own
        for i = 1, #reads % 20 == 0 and 60 or 2 do -- some take two batches
          table.move({ ("PSETEX %s 900000 %d"):format(own, i), "GET " .. own }, 1, 2, #commands + 1, commands)
          expected = expected .. "+OK\r\n" .. resp.encode(tostring(i))
        end
        commands[#commands + 1] = ("PSETEX brief%s 50 x"):format(own)
        commands[#commands + 1] = name == "read" and "GET " .. key or ("SET %s %s"):format(key, value)
        expected = expected .. "+OK\r\n"
        local replies = exchange(address, commands):gsub("%f[^\n%z]%-.*", "") -- up to the first error
        wrong = wrong or replies:sub(1, #expected) ~= expected:sub(1, #replies) and replies
        local last = replies:sub(#expected + 1)
        local found = last:match "^%$%d+\r\n(%w+)\r\n$"
        if found or last == (name == "read" and "$-1\r\n" or "+OK\r\n") then return found end
        return nil, "no reply"
      end,
    })
    common.explore(world, { duration = 6 })
    world:run(3)
    cluster:reload()
    workload:check()
    assert(not wrong, wrong)
    for second = 1, 110 do -- a clock that was ahead has set late deadlines
      if second == 101 and not pass_clock_jumps(world) then break end
      world:run(1)
      if ask(world, "n2:7000", reads) == ("$-1\r\n"):rep(#reads) then return end
    end
    error "keys do not expire"
  end)

  -- Not a sim_it: it has no faults, so a search should spend no time on it.
  it("makes one entry of a pipeline, and replaces deadlines", function()
    local world = sim.new { seed = 1 }
    world:cluster(SCRIPT, 3)
    world:run(5)
    local function seconds(count)
      local began = world.now
      assert.equal(("+OK\r\n"):rep(count), ask(world, "n1:7000", { ("SET a b"):rep(count, "\r\n") }))
      return world.now - began
    end
    assert.is_true(seconds(100) < 10 * seconds(1))
    ask(world, "n1:7000", { "PSETEX a 10 1", "PSETEX b 10 1", "SET b 2", "PSETEX c 10 1", "PSETEX c 9000 3" })
    world:run(1)
    assert.equal("$-1\r\n$1\r\n2\r\n$1\r\n3\r\n", ask(world, "n3:7000", { "GET a", "GET b", "GET c" }))
    local bad = { "GET", "SET a", "PSETEX a 0 b", "PSETEX a 1e9 b", "PSETEX a 99999999999999999999 b", "NONE" }
    assert.equal(#bad, select(2, ask(world, "n2:7000", bad):gsub("%-ERR", "")))
  end)
end)
