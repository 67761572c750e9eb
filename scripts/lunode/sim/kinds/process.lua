-- The faults of processes and clocks. lunode.sim.kinds describes the fields of a record.

local targets = require "lunode.sim.kinds.targets"
local workers = require "lunode.sim.os.workers"

local each, one = targets.each, targets.one

---@type lunode.sim.kind[]
local kinds = {}

---@param kind lunode.sim.kind
local function add(kind)
  table.insert(kinds, kind)
end

local RUNS = "the process runs"

local function is_running(node)
  return node:is_running()
end

-- A power cut also loses the unsynced data of a process that has ended, which the next one sees.
local function loses_power(node, fault)
  if node.state == "ended" and not fault.id then
    return nil
  end
  return node:is_running()
end

local function is_up(node)
  return node:is_running() and node.state == "up"
end

-- ---------------------------------------------------------------- processes

add {
  name = "kill", summary = "SIGKILL, and a restart at the end", verb = "killed",
  options = "nodes duration", stops = true, takes_down = true, is_visible = true,
  effect = { text = RUNS, at_start = is_running, until_up = true },
  begin = each(function(node, fault) targets.stop(node, fault, "kill") end),
  finish = each(targets.restart),
  draw = one "%s killed, then started again",
  swarm = 2,
  explore = { weight = 11, position = 2, several = "%s killed", short = 0.5 },
  real = { weight = 1, seconds = { 0.01, 0.5 } },
}

add {
  name = "crash", summary = "a power cut, and a restart at the end", verb = "without power",
  options = "nodes duration", stops = true, takes_down = true, is_visible = true,
  effect = { text = RUNS .. ", or starts again", at_start = loses_power, event = "boot", until_up = true },
  begin = each(function(node, fault) targets.stop(node, fault, "crash") end),
  finish = each(targets.restart),
  draw = one "power cut of %s, then started again",
  swarm = 3,
  explore = { weight = 12, position = 1, several = "power cut of %s", short = 0.5 },
}

add {
  name = "pause", summary = "SIGSTOP, and SIGCONT at the end", verb = "paused",
  options = "nodes duration", takes_down = true, is_visible = true,
  effect = { text = RUNS .. ", and time passes", at_start = is_up, until_up = true, needs_time = true },
  begin = each(function(node, fault)
    fault.ended[node] = node.state == "up" and node.boot or nil
    node:pause()
  end),
  finish = each(function(node, fault)
    if fault.ended[node] == node.boot then
      node:resume()
    end
  end),
  draw = one "%s paused",
  swarm = 2,
  explore = { weight = 3, position = 3, several = "%s paused", short = 0.3 },
  real = { weight = 1, seconds = { 0.5, 2.5 } },
}

add {
  name = "reload", summary = "SIGHUP",
  options = "nodes", at_once = true,
  effect = {
    text = RUNS .. " and handles SIGHUP", is_lasting = true,
    at_start = function(node) return node:is_running() and not not node.loop:catches "HUP" end,
  },
  begin = each(function(node)
    if node.loop:catches "HUP" then
      if node.edit_script then
        node.edit_script()
      end
      node:signal "HUP"
    end
  end),
  explore = { weight = 4, member_share = 0.06, several = "%s reloaded" },
}

add {
  name = "terminate", summary = "SIGTERM; at the end, SIGKILL if the process still runs, and a restart",
  options = "nodes duration", takes_down = true,
  effect = { text = RUNS, at_start = is_up },
  begin = each(function(node, fault)
    fault.ended[node] = node.state == "up" and node.boot or nil
    if fault.ended[node] then
      node:signal "TERM"
    end
  end),
  finish = each(function(node, fault)
    if fault.ended[node] == node.boot and not node.is_lost then
      node:signal "KILL" -- `restart` would count this as another fault
      node.world:restart(node)
    end
  end),
  explore = { weight = 4, member_share = 0.12, several = "%s stopped by SIGTERM" },
  real = { weight = 1, seconds = { 0.3, 1 } },
}

add {
  name = "host_lost", summary = "a power cut without a restart",
  options = "nodes", at_once = true, takes_down = true,
  effect = { text = RUNS, at_start = is_running, is_lasting = true },
  begin = each(function(node)
    node.is_lost = true
    node:cut_power()
  end),
  explore = { weight = 8, victim = "%s loses its power and stays down", is_rare = true },
}

add {
  name = "worker_crash", summary = "worker processes are killed, before or after a call has run",
  options = "nodes duration",
  effect = { text = "a worker is killed", event = "worker" },
  begin = each(workers.crash_all),
  draw = one "workers of %s crash", when_used = "workers",
  swarm = 3,
  explore = { weight = 3 },
}

-- ---------------------------------------------------------------- clocks

add {
  name = "clock_jump", summary = "the wall clock jumps",
  options = "nodes seconds", defaults = { seconds = 60 }, at_once = true,
  effect = targets.CHANGED_HOST,
  begin = each(function(node, fault) node:set_clock(fault.seconds) end),
  draw = function(rng, nodes)
    local node = rng:pick(nodes)
    local seconds = rng:between(0.1, 3600, 4) * (rng:chance(0.5) and 1 or -1)
    return { nodes = { node }, seconds = seconds }, ("the clock of %s jumps by %+.1f s"):format(node.name, seconds)
  end,
  swarm = 1,
  explore = { weight = 1, position = 20, is_corrected = true },
}

add {
  name = "clock_drift", summary = "the wall clock runs faster or slower",
  options = "nodes drift duration", defaults = { drift = 0.1 },
  effect = targets.CHANGED_HOST,
  begin = each(function(node, fault) node:set_clock(0, fault.drift) end),
  finish = each(function(node) node:set_clock(0, node.options.drift or 0) end),
  draw = function(rng, nodes)
    local node = rng:pick(nodes)
    local drift = rng:between(-0.2, 0.2)
    return { nodes = { node }, drift = drift }, ("the clock of %s drifts by %+.1f %%"):format(node.name, drift * 100)
  end,
  swarm = 1,
  explore = { weight = 1, position = 21 },
}

add {
  name = "clock_step", summary = "the wall clock steps back by up to 30 s, sometimes during a restart",
  verb = "with its clock set back",
  explore = {
    weight = 4, member_share = 0.12,
    aim = function(rng, subject, series)
      local seconds = rng:spread(0.05, 30)
      local text = ("the clock of %s steps back by %.2f s"):format(subject.name, seconds)
      return { nodes = { subject }, seconds = -seconds, restarts = series.restarts },
        series.restarts and text .. " while it is killed" or text
    end,
  },
}

-- ---------------------------------------------------------------- the cluster

-- Other faults would restart the timers that it has to outlast.
add {
  name = "outage", summary = "all but one or two nodes stay down for most of the duration",
  explore = { weight = 4, member_share = 0.15, is_alone = true },
}

return kinds
