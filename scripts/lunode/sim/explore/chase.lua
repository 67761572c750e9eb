-- A fault that follows the coordinator: it hits the next node that broadcasts, and moves on when another node takes
-- over. That makes many short-lived leaders, each of which leaves work half done. Faults at random times rarely do so,
-- because they mostly hit followers, and last longer than an election.
--
-- This module decides when the fault moves, and to whom. It knows no protocol: a broadcast is data that a node sends to
-- two of its peers at once.

local words_of = require("lunode.sim.explore.triggers").words_of

local M = {}

local NO_BROADCASTS = 1 -- seconds without one, after which any message to a peer counts
local SAME_BROADCASTS = 3 -- after so many, a node is hit although its protocol has shown no second phase

---@param plan lunode.sim.plan
---@param longest number  seconds for which the fault stays with a node
---@param count integer  the most moves
---@param move fun(number: integer?, node: lunode.sim.node?, duration: number?)  without arguments, it ends the fault
---@return fun(node: lunode.sim.node, at: number, data: string, to: lunode.sim.node)  takes each message of plan.nodes
function M.new(plan, longest, count, move)
  local rng = plan.world:stream "chase"
  local patience, interval = rng:pick { 0.2, 0.5, 0.7 }, (plan.to - plan.from) / count
  local moves, resumes, last_broadcast = 0, plan.from + longest * rng:float(), -math.huge
  local subject, ends, sent_at, sent_to = nil, 0, {}, {}
  local rounds, chosen, sends_left = {}, nil, 0

  local function hit(node, at)
    rounds, chosen = {}, nil
    if moves == count or at < plan.from + moves * interval then -- the remaining moves must last until the end
      subject, resumes = nil, plan.from + moves * interval
      return move()
    end
    local duration = math.min(longest * rng:between(0.3, 1), plan.to - at)
    moves, subject, ends = moves + 1, node, at + duration
    move(moves, node, duration)
  end

  local function is_broadcast(node, at, to)
    local is_second = sent_at[node] == at and sent_to[node] ~= to
    sent_at[node], sent_to[node] = not is_second and at, to
    last_broadcast = is_second and at or last_broadcast
    return is_second or at > last_broadcast + NO_BROADCASTS
  end

  -- A node's first kind of broadcast asks for permission, such as votes, and the next kind uses it.
  local function is_second_phase(node, data)
    local words = words_of(data)
    local round = rounds[node] or { words = words, count = 0 }
    rounds[node], round.count = round, round.count + 1
    return words ~= round.words or round.count > SAME_BROADCASTS
  end

  return function(node, at, data, to)
    local broadcasts = plan.targets[to] and to ~= node and is_broadcast(node, at, to)
    if at < resumes then
      return
    elseif node == chosen then
      sends_left = sends_left - 1
      return sends_left == 0 and hit(node, at)
    elseif not broadcasts or node == subject and at < ends or not is_second_phase(node, data) then
      return
    elseif not rng:chance(patience) then
      hit(node, at)
    elseif rng:chance(0.6) then -- a few steps later
      chosen, sends_left = node, rng:integer(1, 5)
    else -- it makes progress while its predecessor is still cut off
      resumes, rounds, chosen = at + longest * rng:float(), {}, nil
    end
  end
end

return M
