-- The reference for faults: each kind, in each world that has it, disturbs a probe that the control leaves alone, and
-- counts as effective. The same fault of a node that has ended does not count.

local collections = require "lunode.util.collections"
local fault_check = require "lunode.sim.checks.faults"
local kinds = require "lunode.sim.kinds"
local real = require "spec.support.real"
local sim = require "lunode.sim"
local sim_kit = require "spec.sim.kit"
local tmp = require "lunode.test.tmp"

local SERVER = { "server" }
local function sides(others) return { groups = { SERVER, others } } end
local function outgoing(others) return { from = SERVER, to = others } end

-- By kind: the server's `service` (default "echo"), the `probe` (default "connection"), the fault's `options` or a
-- function that returns them for the other nodes, and the seconds to `wait` before the probe.
local CASES = {
  split = { options = sides },
  isolate = {},
  one_way = { options = outgoing },
  bridge = { options = sides },
  hold = { options = outgoing },
  flapping = { options = function(others) return { groups = { SERVER, others }, period = 1000 } end },
  latency = { options = { latency = 2 } },
  bandwidth = { options = { bandwidth = 100 } },
  udp = { probe = "datagram", options = { loss = 1 } },
  hold_datagram = { probe = "datagram", options = outgoing },
  drop_datagram = { probe = "datagram", options = outgoing },
  reset = {},
  half_open = {},
  slow_reader = { options = { bandwidth = 100 } },
  accept_failures = { probe = "new_connection" },
  dns_outage = { service = "lookup" },
  disk_latency = { service = "write", options = { seconds = 2 } },
  disk_stall = { service = "write", options = { duration = 5 } },
  disk_eio = { service = "write" },
  disk_enospc = { service = "write" },
  disk_torn = { has_own_test = true },
  read_error = { service = "read" },
  bit_rot = { service = "read" },
  disk_lost = { service = "ticks", probe = "ticks", options = { duration = 0.01 }, wait = 2 },
  disk_rollback = { service = "ticks", probe = "ticks", options = { duration = 1.5 }, wait = 2 },
  file_cut = { service = "ticks", probe = "ticks", options = { duration = 0.01 }, wait = 2 },
  file_lost = { service = "ticks", probe = "ticks", options = { duration = 0.01 }, wait = 2 },
  kill = {},
  crash = {},
  pause = {},
  reload = { service = "hangup" },
  terminate = { ends = true },
  host_lost = {},
  worker_crash = { service = "worker" },
  clock_jump = { service = "clock" },
  clock_drift = { service = "clock", wait = 2 },
}

local function options_of(name, others)
  local options = CASES[name].options or {}
  options = type(options) == "function" and options(others) or collections.merge({ nodes = SERVER }, options)
  return collections.merge(options, { kind = name })
end

local function add_server(world, service)
  local options = not world.is_real and { workers = { job = { run = function() return true end } } } or nil
  return world:node("server", function(name) require("spec.sim.probes").serve(name) end, { service }, options)
end

local function wait_for(world, what, predicate)
  assert(world:run_until(predicate), what)
end

-- Runs the control and then the fault, and returns the verdicts of each place.
local function probe_from_all(world, name)
  local case = CASES[name]
  local probe, timeouts = case.probe or "connection", { world.is_real and 30 or 1, 1 }
  local server = add_server(world, case.service or "echo")
  world:run(world.is_real and 0 or 0.1)
  local node = world:node("node", function(which, ...)
    require("spec.sim.probes").run_in_node(which, { ... })
  end, { probe, table.unpack(timeouts) })

  local verdicts, ready, round = { client = {}, body = {} }, { client = 0, body = 0 }, 0
  local function run_both_rounds(place, load)
    for i, timeout in ipairs(timeouts) do
      verdicts[place][i] = load("spec.sim.probes").run(probe, function()
        ready[place] = i
        while round < i do
          load("lunode.task").sleep(0.01)
        end
        return timeout
      end)
    end
  end
  local has_begun = false
  world:workload({ "server:7000" }, "register", { clients = 1, check = false, protocol = function()
    if not has_begun then
      has_begun = true
      require("lunode.task").spawn(run_both_rounds, "client", require)
    end
    return nil, { definite = true }
  end })
  local others, load = { "node", "client1" }, require
  if not world.is_real then -- a simulated test's body reaches the network through a node that it drives
    local body = world:node "body"
    others[3], load = "body", function(module) return body:require(module) end
  end
  world:run(0)
  load("lunode.task").spawn(run_both_rounds, "body", load)

  local function count(word)
    return select(2, node:output():gsub(word, ""))
  end
  local fault
  for i = 1, 2 do
    wait_for(world, "the probes are ready", function()
      return count "ready" == i and ready.client == i and ready.body == i
    end)
    fault = i == 2 and world:fault(options_of(name, others))
    if fault and case.ends then
      wait_for(world, "the server exits", function() return server.state == "ended" end)
    end
    world:run(case.wait or 0.05)
    round = i
    node:signal "USR1"
    wait_for(world, "the probes end", function()
      return count "disturbed" == i and verdicts.client[i] and verdicts.body[i]
    end)
  end
  world:run(0.1)
  verdicts.node = { node:output():match "ready\n(%a+)\nready\n(%a+)" }
  return verdicts, fault
end

local function check_disturbs(world, name)
  local verdicts, fault = probe_from_all(world, name)
  local expected = { "undisturbed", "disturbed" }
  assert.same({ node = expected, client = expected, body = expected }, verdicts)
  assert.is_true(fault.effect.has_hit)
  assert.equal(1, (fault_check.count(world)))
end

local function check_misses(world, name)
  local server = world:node("server", function() end)
  world:node("other", function() -- it keeps calling in vain
    local socket = require("lunode.udp").bind("0.0.0.0", 0, { on_message = function() end })
    require("lunode.loop").timer(0.01, function() socket:send("ping", "127.1.0.1", 7000) end, 0.01)
  end)
  wait_for(world, "the server exits", function() return server.state == "ended" end)
  local fault = world:fault(options_of(name, { "other" }))
  world:run(0.1)
  fault:stop()
  world:run(0.01)
  assert.equal(0, (fault_check.count(world)))
end

for _, kind in ipairs(kinds.list) do
  local name = kind.name
  describe(name, function()
    if not kind.begin then
      it("counts when explore composes it", function()
        local has_hit = false
        for seed = 1, 2 do -- one of them must have each requested kind
          local world = sim.new { seed = seed }
          world:cluster("examples/glomers/unique_ids.lua", 3):workload("unique_ids", { check = false })
          world:run(0.2)
          world:explore { kinds = { name }, duration = 2 }
          world:run(2)
          world:emit("finish", "here")
          local immune = ("the requested fault %s hit nothing, although the nodes were working"):format(name)
          has_hit = has_hit or sim_kit.goals(world)[immune]
        end
        assert.is_true(has_hit)
      end)
      return
    end
    if not assert(CASES[name], "a kind of fault needs a case here").has_own_test then
      it("disturbs its probes in the simulator", function() check_disturbs(sim.new(), name) end)
    end
    it("does not count for a simulated node that has ended", function() check_misses(sim.new(), name) end)
    if kind.real then
      real.it("disturbs its probes on real processes", function(world) check_disturbs(world, name) end)
      real.it("does not count for a real node that has ended", function(world)
        check_misses(world, name)
      end, { "hit nothing" })
    end
  end)
end

-- Recovery discards a torn record, so no client can tell it from a lost one.
it("disk_torn tears a record in each power cut that loses one, which is otherwise left to chance", function()
  local function run(has_fault)
    local world = sim.new()
    world:node("server", function()
      local db = assert(require("lunode.store").open("data", { group_commit = false }))
      require("lunode.loop").timer(0.01, function() db:put("k", "v") db:commit() end, 0.01)
    end)
    local fault = has_fault and world:fault { kind = "disk_torn" }
    for _ = 1, 20 do
      world:run(0.1)
      world:crash "server"
      world:restart "server"
    end
    local trace = world:trace { kinds = { "disk" } }
    return select(2, trace:gsub("are lost", "")) - select(2, trace:gsub("is torn", "")), fault
  end
  assert.is_true(run(false) > 0)
  local whole, fault = run(true)
  assert.same({ 0, true }, { whole, fault.effect.has_hit })
end)

real.it("isolate cuts off a body that is the only client", function(world)
  add_server(world, "echo")
  world:run(0)
  local probes = require "spec.sim.probes"
  assert.equal("undisturbed", probes.run("connection", function() return 30 end))
  assert.equal("disturbed", probes.run("connection", function()
    world:partition { isolate = "server" }
    return 0.3
  end))
  world:heal()
  assert.equal(1, (fault_check.count(world)))
end)

it("a fault ends when its nodes run again, also before its planned end", function()
  local world = sim.new()
  add_server(world, "echo")
  world:run(1)
  world:fault { kind = "kill", duration = 9 }
  world:at(2, world.restart, world, "server")
  world:at(3, world.pause, world, "server")
  world:at(5, world.resume, world, "server")
  world:run(20)
  local kill, pause = table.unpack(world.effects.all)
  assert.same({ 1, 2, 3, 5 }, { kill.began_at, kill.ended_at, pause.began_at, pause.ended_at })
end)

describe("a fault of a link", function()
  local world
  before_each(function()
    world = sim.new()
    world:node("a", function() require("lunode.udp").bind("0.0.0.0", 7, { on_message = function() end }) end)
    world:node("b", function()
      local socket = require("lunode.udp").bind("0.0.0.0", 7, { on_message = function() end })
      require("lunode.loop").timer(2, function() socket:send("x", "127.1.0.1", 7) end)
    end)
  end)

  it("does not count for a packet that a later fault holds", function()
    local early = world:fault { kind = "hold", from = { "b" }, to = { "a" }, duration = 1 }
    world:run(1.5)
    local late = world:hold("b", "a")
    world:run(1)
    assert.same({ false, true }, { early.effect.has_hit, late.effect.has_hit })
  end)

  it("that waits for a datagram is a step that must happen", function()
    world:fault { kind = "drop_datagram", from = { "b" }, to = { "a" } }
    local warning, has_happened = next(sim_kit.goals(world))
    assert.matches("^no event matched the drop_datagram at ", warning)
    assert.is_false(has_happened)
    world:run(3)
    assert.is_true(sim_kit.goals(world)[warning])
  end)
end)

-- `lunode test --rewrite` updates it.
it("the manual's table has what the records say", function()
  local function explored(kind)
    local style = kind.explore
    if style and style.position or kind.when_used then
      return kind.when_used and "if used" or "yes"
    end
    return style and (style.member_share and "members" or "on request") or ""
  end
  local rows = { "| kind | what it does | options | counts if | `explore` | `swarm` | real |", ("|---"):rep(7) .. "|" }
  for _, kind in ipairs(kinds.list) do
    local cells = {
      "`" .. kind.name .. "`", kind.summary, (kind.options or ""):gsub("%S+", "`%0`"):gsub(" ", ", "),
      kind.effect and kind.effect.text or "its parts do", explored(kind),
      kind.swarm and (kind.when_used and "if used" or "yes") or "",
      kind.real and (kind.real.weight > 0 and "yes" or "on request") or "",
    }
    rows[#rows + 1] = ("| %s |"):format(table.concat(cells, " | ")):gsub("  ", " ")
  end
  local path, expected = "docs/guide/faults.md", table.concat(rows, "\n")
  local before, shown, after = tmp.read(path):match "^(.-\n)(| kind | what it does |.*)(\n)$"
  if (os.getenv "LUNODE_REWRITE" or "") ~= "" then
    tmp.write(path, before .. expected .. after)
  else
    assert.equal(expected, shown)
  end
end)
