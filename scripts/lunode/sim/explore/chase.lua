-- A fault that follows the coordinator: it hits the next node that broadcasts (sends to two peers at once), and moves
-- on when another node takes over. That makes many short-lived leaders, each of which leaves work half done. Faults at
-- random times rarely do so, because they mostly hit followers, and last longer than an election.

local collections = require "lunode.util.collections"
local random = require "lunode.sim.random"
local swarm = require "lunode.sim.swarm"
local words_of = require("lunode.sim.explore.triggers").words_of

local M = { SHARES = { latencies = 0.3 } } -- of the conditions: slow links leave time for few changes of coordinator
M.SCATTER = "some connections to clients are reset"

local BOTH = { "from", "to" }
local NO_BROADCASTS = 1 -- seconds without one, after which any message to a peer counts
local SAME_BROADCASTS = 3 -- after so many, a node is hit although its protocol has shown no second phase

-- A short fault ends before most timeouts, so it matters only together with restarts. Those of the peers show whether
-- they have stored what they told the coordinator.
local function draw(plan, rng)
  local is_short = rng:chance(0.35)
  local is_cut = not plan.allowed.latency or plan.allowed.split and not is_short and rng:chance(0.3)
  return {
    kind = is_cut and "one_way" or "hold", stop = rng:chance(0.75) and "kill" or "crash", faults = {}, entries = {},
    longest = is_short and rng:between(0.15, 0.35) or rng:spread(0.5, 2), kept = {},
    directions = (is_short or rng:chance(0.7)) and BOTH or { rng:pick(BOTH) },
    companion = rng:chance(is_short and 0.8 or 0.3) and "peers" or rng:pick { "peer", "self", "self", "clock", "none" },
  }
end

---Returns the options of the quick restart or the clock jump that accompanies a fault at `node`, if any.
---@param plan lunode.sim.plan
---@param series {companion: string, stop: string}
---@param entry lunode.sim.planned
---@param node lunode.sim.node
---@param peers lunode.sim.node[]
---@return table|false|nil
function M.companion_of(plan, series, entry, node, peers)
  local rng = random.new(plan.world.seed, "explore " .. entry.id)
  local fault = { kind = series.stop, id = entry.id, duration = math.min(rng:spread(0.001, 0.01), entry.duration) }
  if series.companion == "clock" then
    fault.kind, fault.nodes, fault.duration = "clock_jump", { node }, entry.duration
    fault.seconds = rng:spread(0.5, 60) * rng:pick { -1, -1, 1 }
    fault.text = ("the clock of %s jumps by %+.1f s"):format(node.name, fault.seconds)
  elseif series.companion ~= "none" then
    fault.nodes = ({ peers = peers, peer = { rng:pick(peers) }, self = { node } })[series.companion]
    fault.text = (series.stop == "kill" and "%s killed" or "power cut of %s"):format(swarm.names(fault.nodes))
  end
  return fault.text and plan.allowed[fault.kind] and fault
end

-- Ends the fault, and starts it at `node` if there is an entry.
local function move(plan, series, entry, node)
  for _, fault in ipairs(series.faults) do
    fault:stop()
  end
  if not entry then
    return
  end
  local peers, verb = table.move(plan.nodes, 1, #plan.nodes, 1, {}), series.kind == "hold" and "held" or "lost"
  table.remove(peers, collections.index_of(peers, node))
  for i, direction in ipairs(series.directions) do
    series.faults[i] = plan.world:fault {
      kind = series.kind, id = entry.id, text = ("messages %s %s are %s"):format(direction, node.name, verb),
      duration = entry.duration, [direction] = { node }, [direction == "to" and "from" or "to"] = peers,
    }
  end
  local companion = M.companion_of(plan, series, entry, node, peers)
  entry.cause = node.name .. " broadcasts"
  entry.text = ("messages %s %s are %s for up to %.1f ms, after it broadcasts%s"):format(
    table.concat(series.directions, " and "), node.name, verb, entry.duration * 1000,
    companion and "; " .. companion.text or "")
  return companion and plan:begin(companion)
end

-- Returns the function that decides from the nodes' messages when the fault moves, and to whom.
local function follower(plan, series)
  local world, rng, count = plan.world, plan.world:stream "chase", #series.entries
  local patience, interval = rng:pick { 0.2, 0.5, 0.7 }, (plan.to - plan.from) / count
  local moves, resumes, last_broadcast = 0, plan.from + series.longest * rng:float(), -math.huge
  local subject, ends, sent_at, sent_to, rounds, chosen, sends_left = nil, 0, {}, {}, {}, nil, 0

  local function hit(node, at)
    local entry, due = series.entries[moves + 1], plan.from + moves * interval
    rounds, chosen = {}, nil
    if not entry or at < due then -- the remaining moves must last until the end
      subject, resumes, entry = nil, due, nil
    else
      entry.at, entry.duration = at, math.min(series.longest * rng:between(0.3, 1), plan.to - at)
      moves, subject, ends = moves + 1, node, at + entry.duration
    end
    world:at(at, function() move(plan, series, series.kept[entry] and entry, node) end)
  end

  return function(node, at, data, to)
    local is_to_peer = plan.targets[to] and to ~= node
    if is_to_peer then
      local is_second = sent_at[node] == at and sent_to[node] ~= to
      sent_at[node], sent_to[node], last_broadcast = not is_second and at, to, is_second and at or last_broadcast
    end
    local is_broadcast = is_to_peer and (not sent_at[node] or at > last_broadcast + NO_BROADCASTS)
    if at >= resumes and node == chosen then
      sends_left = sends_left - 1
      return sends_left == 0 and hit(node, at)
    elseif at < resumes or not is_broadcast or node == subject and at < ends then
      return
    end
    -- A node's first kind of broadcast asks for permission, such as votes, and the next kind uses it.
    local round = rounds[node] or { words = words_of(data), count = 0 }
    rounds[node], round.count = round, round.count + 1
    if round.count <= SAME_BROADCASTS and words_of(data) == round.words then
      return
    elseif not rng:chance(patience) then
      hit(node, at)
    elseif rng:chance(0.6) then -- a few steps later
      chosen, sends_left = node, rng:integer(1, 5)
    else -- it makes progress while its predecessor is still cut off
      resumes, rounds, chosen = at + series.longest * rng:float(), {}, nil
    end
  end
end

---Clients leave a node that fails, and so they soon all use the same one. Resets of some replies spread them out again.
---@param plan lunode.sim.plan
---@param id integer  of the schedule's entry
---@param share number  of the replies
---@param node lunode.sim.node  that has sent a message
---@param at number
---@param to lunode.sim.node
function M.scatter(plan, id, share, node, at, to)
  local world = plan.world
  if not plan.targets[to] and world:stream "scatter":chance(share) then
    world:at(at, world.fault, world, { kind = "reset", id = id, nodes = { node, to } })
  end
end

---Adds the faults to the schedule. Returns the function that takes each message of the plan's nodes.
---@param plan lunode.sim.plan
---@param rng lunode.sim.random
---@return fun(node: lunode.sim.node, at: number, data: string, to: lunode.sim.node)
function M.add(plan, rng)
  local series = draw(plan, rng)
  for i = 1, math.ceil(rng:between(3, 8) * (plan.to - plan.from)) do
    series.entries[i] = { at = plan.to, kind = series.kind, text = "a fault that waited for a broadcast in vain" }
    series.kept[series.entries[i]] = plan:enlist(series.entries[i])
  end
  local follow, scatter = follower(plan, series), plan.world:stream "scatter"
  local resets = { at = plan.from, kind = "reset", text = M.SCATTER }
  local scatters = plan.allowed.reset and scatter:chance(0.8) and plan:enlist(resets)
  return function(node, at, data, to)
    follow(node, at, data, to)
    if scatters then
      M.scatter(plan, resets.id, 0.08, node, at, to)
    end
  end
end

return M
