-- The faults of a calm seed: the cluster starts undisturbed on a fast network, and one tactic then changes the order of
-- a few messages, again and again. Most bugs need only two or three events in an unusual order, and a cluster that is
-- healthy enough to reach them.

local attempts = require "lunode.sim.explore.attempts"
local collections = require "lunode.util.collections"
local messages = require "lunode.sim.explore.messages"
local sorted = require "lunode.sorted"
local swarm = require "lunode.sim.swarm"

local M = {}

local WARM_UP = 1 -- seconds
local QUICK = 0.002 -- seconds of a restart that no timeout notices

-- `has_members` implies that the test has no `kinds`, and clock steps are among the defaults for members.
local function pick_allowed(plan, rng, kinds)
  local list = {}
  for _, kind in ipairs(kinds) do
    list[#list + 1] = (plan.allowed[kind] or kind == "clock_step" and plan.has_members) and kind or nil
  end
  return list[1] and rng:pick(list)
end

-- Once a period, chooses a kind of message, and calls `fn` at one of the next messages of that kind.
local function at_messages(plan, watch, kind, period, broadcast_share, fn)
  for at = plan.from, plan.to, period do
    local attempt = attempts.new(plan, kind)
    plan.world:at(at, function()
      local salt, n = attempt.rng:integer(0, math.maxinteger), attempt.rng:pick { 1, 1, 2, 3 }
      watch:await(salt, n, attempt.rng:chance(broadcast_share), function(from, to, message)
        attempt.cause = ("%s sends %q"):format(from.name, message)
        fn(attempt, from, to, message)
      end)
    end)
  end
end

local tactics = {}

-- A message is late on one link or on all, mostly until timeouts have fired.
function tactics.delay(plan, rng, watch)
  local longest = rng:chance(0.2) and rng:spread(0.1, 0.8) or rng:between(0.8, 1.5)
  at_messages(plan, watch, "hold", longest / 3, 0, function(attempt, from, to)
    local late = attempt.rng:chance(0.8) and { to } or attempt:others(from)
    attempt:hold({ from }, late, longest * attempt.rng:between(0.6, 1))
  end)
end

-- One datagram is lost or late, while the later ones on its link arrive. One end may restart meanwhile, so a message of
-- an earlier life, or for one, arrives in the middle of the recovery or after it.
function tactics.straggle(plan, rng, watch)
  local period, loss = rng:spread(0.1, 0.8), (plan.allowed.split or plan.allowed.udp) and rng:pick { 0, 0.3, 1 } or 0
  local stop = rng:chance(0.6) and pick_allowed(plan, rng, { "kill", "kill", "crash" })
  at_messages(plan, watch, "datagram", period, 0, function(attempt, from, to, message)
    local own, others = attempt.rng, attempt:others(from)
    local receivers = own:pick { { to }, { to }, { others[1] }, others }
    local is_lost, lag, duration = own:chance(loss) or not plan.allowed.latency, 0, period * own:spread(0.05, 4)
    if stop then
      lag, duration = own:spread(0.001, period), own:spread(QUICK, 2 * period)
      attempt:hit(stop, { own:chance(0.6) and from or receivers[1] }, QUICK, lag)
    end
    attempt:inject {
      kind = is_lost and "drop_datagram" or "hold_datagram", from = { from }, to = receivers, message = message,
      duration = is_lost and period or lag + duration,
      text = ("one %q from %s to %s is %s"):format(message, from.name, swarm.names(receivers),
        is_lost and "lost" or "held"),
    }
  end)
end

-- A broadcast reaches one node, and is held again when that node passes it on. So a few know what the rest do not.
function tactics.confine(plan, rng, watch)
  local period, relays = rng:spread(0.12, 0.3), {}
  for _ = plan.from, plan.to, period do
    relays[#relays + 1] = attempts.new(plan, "hold")
  end
  at_messages(plan, watch, "hold", period, 1, function(attempt, from, _, message)
    local late, ends = attempt:others(from), plan.world.now + period
    local reached, relay = table.remove(late), relays[attempt.entry.id - relays[#relays].entry.id]
    attempt:hold({ from }, late, period)
    watch:await_from(reached, message, ends, function()
      relay.cause = ("%s sends %q"):format(reached.name, message)
      relay:hold({ reached }, relay:others(reached), ends - plan.world.now)
    end)
  end)
end

-- A message reaches some nodes, and one of them fails right after it has answered. Another gets the message later, and
-- the rest later still, so the sender counts an answer that may no longer be true.
function tactics.forget(plan, rng, watch)
  local kind = plan.requested.disk_lost and "disk_lost"
    or pick_allowed(plan, rng, { "kill", "kill", "crash", "crash", "clock_step" })
  if not kind then
    return tactics.delay(plan, rng, watch)
  end
  local period = kind == "clock_step" and rng:between(0.7, 1.5) or rng:spread(0.15, 0.45)
  watch.ignored = kind == "disk_lost" and plan.victim or nil -- only it can be the subject, so it must be a receiver
  at_messages(plan, watch, kind, period, 0.7, function(attempt, from, to)
    local subject, lag = kind == "disk_lost" and plan.victim or to, attempt.rng:spread(0.003, 0.01)
    local late = attempt:others(from, subject)
    attempt:hold({ from }, { table.remove(late) }, period * attempt.rng:pick { 0, 0.4, 0.5, 0.6 })
    attempt:hold({ from }, late, period * 0.9)
    attempt:hold({ from }, { subject }, period * 0.9, lag)
    attempt:hit(kind, { subject }, kind == "clock_step" and period or QUICK, lag)
  end)
end

-- The leader is cut off, but still accepts work for a moment. Its successor is cut off as it takes over, with as many
-- followers as make no majority. Then the cluster heals, and it begins again.
function tactics.depose(plan, rng, watch)
  local world, list, longest, count = plan.world, {}, rng:spread(0.8, 1.4), 0
  for i = 1, math.ceil(2 * (plan.to - plan.from)) do
    list[i] = attempts.new(plan, "hold")
  end
  local function move(leader)
    if list[count] then
      list[count]:stop()
    end
    count = count + 1
    local attempt, side, previous = list[count], { leader }, watch.deposed
    if not attempt then
      return
    end
    table.move(attempt:others(leader, previous), 1, previous and #plan.nodes // 2 - 1 or 0, 2, side)
    local rest, duration = attempt:others(table.unpack(side)), previous and longest or 2 * longest
    local lag = previous and attempt.rng:pick { 0, 0, 0, 0, 0.003 } or 0
    if previous and not side[2] and attempt.rng:chance(0.5) then -- or no leader of the chain would ever commit
      lag = attempt.rng:spread(0.001, 0.3)
    end
    attempt.cause = ("%s %s"):format(leader.name, previous and "takes over" or "leads")
    attempt:hold(side, rest, duration, lag)
    attempt:hold(rest, side, duration, previous and lag or attempt.rng:between(0.2, 0.4))
    for i = 0, previous and 2 or 0 do
      attempt:free_clients(i * 0.25)
    end
    watch.deposed, watch.on_lead = leader, not side[2] and move or nil
    world:at(world.now + duration + attempt.rng:between(0.01, 0.1), function()
      if list[count] == attempt then
        watch.deposed, watch.on_lead = nil, move
      end
    end)
  end
  move(watch:leader())
end

-- One node is away and falls behind. As it returns, the leader fails, so the others depend on it at once.
function tactics.lag(plan, rng, watch)
  local kind, at, previous = pick_allowed(plan, rng, { "kill", "kill", "kill", "crash" }), plan.from, nil
  local period = rng:between(1, 1.8)
  if not kind then
    return tactics.depose(plan, rng, watch)
  end
  while at < plan.to do
    local attempt, duration = attempts.new(plan, kind), period * rng:between(0.8, 1.2)
    plan.world:at(at, function()
      local leader = watch:leader()
      local subject = previous and leader ~= previous and leader or attempt:others(leader)[1]
      attempt:hit(kind, { subject }, duration)
      attempt:hit(kind, previous and attempt.rng:chance(0.6) and attempt:others(subject, previous) or {}, QUICK)
      previous = subject
    end)
    at = at + duration
  end
end

-- A node stops in the middle of an exchange and stays away, and so may the receiver of the next such message. Then the
-- clients are cut off. So timers for expiry and cleanup fire, and no later work repairs what they leave.
function tactics.absence(plan, rng, watch)
  if not plan.allowed.kill then
    return tactics.delay(plan, rng, watch)
  end
  local second, idle, clients = attempts.new(plan, "kill"), attempts.new(plan, "hold"), {}
  for _, node in ipairs(plan.allowed.isolate and plan.world.nodes or {}) do
    clients[#clients + 1] = not plan.targets[node] and node or nil
  end
  idle:hold(clients, plan.nodes, math.huge, (plan.to - plan.from) * rng:between(0.1, 0.3))
  at_messages(plan, watch, "kill", math.huge, 0, function(attempt, from, _, message)
    attempt:hit("kill", { from }, (plan.to - plan.world.now) * 0.95)
    if (plan.has_members or plan.allowed.outage) and rng:chance(0.5) then
      watch:await_from(nil, message, plan.to, function(_, to) second:hit("kill", { to }, math.huge, 0.01) end)
    end
  end)
end

-- A minority, mostly with the leader, loses some or all of its links to the majority for the rest of the time.
function tactics.strand(plan, rng, watch)
  local attempt, side = attempts.new(plan, "hold"), { rng:chance(0.85) and watch:leader() or rng:pick(plan.nodes) }
  local rest = attempt:others(side[1])
  for i = 2, rng:integer(1, math.max(1, (#plan.nodes - 1) // 2)) do
    side[i] = table.remove(rest)
  end
  rest = table.move(rest, 1, rng:chance(0.5) and math.max(1, #rest - 1) or rng:integer(1, #rest), 1, {})
  attempt:hold(side, rest, math.huge)
  attempt:hold(rest, side, math.huge)
end

-- The weights of the tactics.
local WITH_LEADER = { depose = 8, lag = 2, delay = 2, confine = 1, forget = 1, absence = 1 }
local WITHOUT_LEADER = { delay = 5, forget = 3, confine = 4, absence = 4 }
local STRAGGLE = 0.4 -- of the calm seeds, if the nodes exchange datagrams
local PULLED = 0.6 -- the share that treats a node that answers the others as a leader; it may have no successor
local GOLDEN = 0x9E3779B97F4A7C15 -- 2^64 divided by the golden ratio

-- Multiples of the golden ratio spread evenly, so a short range of seeds gives each tactic its share. Independent draws
-- would often leave one out.
local function choose(plan, watch)
  plan.has_leader = watch:find_leader()
  local has_leader = plan.has_leader and (not watch.is_pulled or plan.world:stream "explore pulled":chance(PULLED))
  if watch.has_datagrams and plan.world:stream "explore datagrams":chance(STRAGGLE) then
    return "straggle"
  end
  local weights, list = collections.merge({}, has_leader and WITH_LEADER or WITHOUT_LEADER), {}
  weights.depose = weights.depose and #plan.nodes < 4 and 4 or weights.depose -- fewer ways to split the followers
  weights.strand = plan.world.traffic.needs_progress and 3 or nil
  weights.forget = plan.requested.disk_lost and 16 or weights.forget
  for _, name in ipairs(sorted.keys(weights)) do
    for _ = 1, weights[name] do
      list[#list + 1] = name
    end
  end
  return list[((plan.world.seed * GOLDEN >> 32) * #list >> 32) + 1]
end

---Adds the faults of one tactic after the warm-up. Returns the function that takes each message of the plan's nodes.
---@param plan lunode.sim.plan
---@return fun(node: lunode.sim.node, at: number, data: string, to: lunode.sim.node)
function M.add(plan)
  local world, watch = plan.world, messages.watch(plan)
  local rng = world:stream "explore tactic"
  world.net.is_steady, plan.watch = true, watch
  plan.from = plan.from + math.min(WARM_UP, (plan.to - plan.from) / 4) * rng:between(0.9, 1.1)
  if plan.from < plan.to then
    world:at(plan.from, function()
      plan.strategy = choose(plan, watch)
      tactics[plan.strategy](plan, rng, watch)
    end)
  end
  return function(...) watch:on_send(...) end
end

return M
