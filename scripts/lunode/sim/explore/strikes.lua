-- The faults of a future (explore/futures.lua): one right after its mark, and more at one of three paces.

local by_name = require("lunode.sim.kinds").by_name
local chase = require "lunode.sim.explore.chase"
local collections = require "lunode.util.collections"
local random = require "lunode.sim.random"
local swarm = require "lunode.sim.swarm"

local M = { FAULTS = 24 }

local PATIENCE = 0.3 -- seconds without a fault, after which any mark starts the next one
local QUICK = 0.03 -- seconds
local RECENT = 24 -- messages that decide which node is the busiest
local KINDS = { "hold", "hold", "hold", "hold", "hold", "hold", "one_way", "kill", "crash", "pause" }
local PACES = { "repeated", "repeated", "repeated", "relay", "relay", "relay" } -- an outage overrides these
local ALLOWED_BY = { hold = "latency", one_way = "split" }

---@param plan lunode.sim.plan
---@return string[] kinds  that the plan allows, each as often as it weighs
function M.kinds(plan)
  local kinds = {}
  for _, kind in ipairs(KINDS) do
    kinds[#kinds + 1] = plan.allowed[ALLOWED_BY[kind] or kind] and kind or nil
  end
  return kinds
end

local function draw_style(plan, rng, fixed)
  return collections.merge({
    kind = rng:pick(M.kinds(plan)), hits = rng:pick { "self", "self", "sender", "busiest", "busiest" },
    duration = rng:chance(0.1) and rng:spread(0.005, 0.5) or rng:between(1, 2.5),
    steps = rng:pick { 0, 0, 4 }, -- the most events that the node may still run after the mark
    lead = rng:chance(0.5) and rng:spread(0.01, 0.15) or 0, -- see cut_off
    companion = rng:pick { "none", "clock", "clock", "clock", "peers", "peers", "peer" },
    stop = rng:pick { "kill", "kill", "crash" },
    moves = rng:chance(0.3), -- the next fault does not wait for its end, but ends it
  }, fixed)
end

-- The subject may stop hearing before it stops being heard, and it hears one peer again before the others. So it gets
-- old replies before the news that has made them obsolete.
local function cut_off(world, style, entry, subject, peers)
  local rng = random.new(world.seed, "links " .. entry.id)
  local function cut(from, to, share)
    local duration = entry.at + entry.duration * share - world.now
    entry.faults[#entry.faults + 1] = duration > 0 and not entry.is_over and world:fault {
      kind = style.kind, from = from, to = to, id = entry.id, duration = duration,
      text = ("messages from %s to %s are %s"):format(swarm.names(from), swarm.names(to), by_name[style.kind].verb),
    } or nil
  end
  local early = style.duration < math.huge and rng:pick(peers)
  for _, peer in ipairs(peers) do
    cut({ peer }, { subject }, peer == early and rng:between(0.4, 0.9) or 1)
  end
  world:at(world.now + style.lead, function() cut({ subject }, peers, 1) end)
  return ("messages from and to %s are %s"):format(subject.name, by_name[style.kind].verb)
end

local function strike(self, style, entry, subject)
  local plan, text = self.plan, ("%s %s"):format(subject.name, by_name[style.kind].verb)
  local world, peers = plan.world, table.move(plan.nodes, 1, #plan.nodes, 1, {})
  table.remove(peers, collections.index_of(peers, subject))
  if ALLOWED_BY[style.kind] then
    text = cut_off(world, style, entry, subject, peers)
  else
    entry.faults[1] = plan:begin {
      kind = style.kind, nodes = { subject }, id = entry.id, duration = entry.duration, text = text,
    }
  end
  local companion = peers[1] and chase.companion_of(plan, style, entry, subject, peers)
  entry.text = ("%s for up to %.1f ms, after %s%s"):format(text, entry.duration * 1000, entry.cause,
    companion and "; " .. companion.text or "")
  return companion and plan:begin(companion)
end

local function subject_of(self, hits, node)
  local counts, busiest = {}, node
  for _, sender in ipairs(hits == "busiest" and self.recent or {}) do
    counts[sender] = (counts[sender] or 0) + 1
    busiest = counts[sender] > (counts[busiest] or 0) and sender or busiest
  end
  return hits == "sender" and self.senders[node] or busiest
end

-- A future has one of these paces. Each returns the style of a fault, and the seconds after which the future's mark,
-- and then any mark, starts the next one.
local paces = {}

function paces.repeated(self)
  local style = self.style
  self.style = self.rng:chance(self.variety) and draw_style(self.plan, self.rng) or self.usual
  return style, style.moves and 0.1 or style.duration, style.duration + PATIENCE
end

-- Nodes fail one after the other and stay so, which outlasts long timers.
function paces.outage(self)
  local rng, is_first = self.rng, self.count == 1
  return draw_style(self.plan, rng, {
    duration = math.huge, companion = "none", hits = is_first and rng:chance(0.7) and "sender" or "self",
    delay = not is_first and rng:between(0, 0.2) or nil, -- the step that the node has begun may complete
  }), self.count < #self.plan.nodes - 1 and 0.1 or math.huge, rng:between(0.8, 1.8)
end

-- The fault moves to each node that takes over: see `relay`.
function paces.relay(self)
  local fixed = { hits = "self", lead = 0, duration = 1, companion = self.rng:pick { "none", "peers" } }
  if self.variety > 0 and self.plan.allowed.kill and self.rng:chance(0.4) then -- all restart, and any may take over
    fixed.kind, fixed.duration, fixed.companion = "kill", 0.01, "peers"
  end
  return draw_style(self.plan, self.rng, fixed), 1, 1.3
end

-- Starts the next fault after the node's event. A fault that `keep` leaves out still takes its turn.
local function hit(self, node, cause)
  local plan, at = self.plan, node.loop:time()
  local previous, entry = self.entries[self.count], self.entries[self.count + 1]
  if self.may_be_outage and not previous and at < plan.from + (plan.to - plan.from) / 4 then
    self.pace = "outage"
  end
  self.count = self.count + 1
  local style, soonest, latest = paces[self.pace](self)
  local subject = subject_of(self, style.hits, node)
  at = math.min(at + (style.delay or 0), plan.to)
  self.subject, self.ends, self.resumes, self.overdue = subject, at + style.duration, at + soonest, at + latest
  entry.at, entry.duration = at, math.min(style.duration, plan.to - at)
  entry.kind, entry.cause = style.kind, ("%s %s"):format(node.name, cause)
  entry.text = entry.cause
  plan.world:at(at, function()
    plan.world.net.extra_latency = nil -- slow links leave time for few faults
    for _, fault in ipairs(previous and self.pace ~= "outage" and previous.faults or {}) do
      previous.is_over = true
      fault:stop()
    end
    return plan.keep[entry.id] and strike(self, style, entry, subject)
  end)
end

---@param self table
---@param node lunode.sim.node  that has reached the mark
---@param mark lunode.sim.mark
---@param number integer?  to compare with the future's: the mark's, or that of its pair
function M.on_mark(self, node, mark, number)
  local world, chosen, steps = self.plan.world, self.chosen, self.style.steps
  local now = world.now
  if self.count == M.FAULTS or now < self.resumes or node == self.subject and now < self.ends then
    return
  elseif not chosen or now > chosen.ends then
    chosen = (number == self.base // 1000 or now > self.overdue)
      and { node = node, steps = self.rng:integer(-steps // 2, steps), ends = now + PATIENCE }
  end
  if chosen and chosen.node == node and chosen.step ~= world.steps then
    chosen.step, chosen.steps = world.steps, chosen.steps - 1
  end
  self.chosen = chosen and chosen.steps >= 0 and chosen
  if chosen and chosen.steps < 0 then
    hit(self, node, mark.text)
  end
end

-- In a relay, the fault moves to each node that takes over, at once or a few messages later. Such a node broadcasts
-- twice in quick succession: to ask for permission, and to use it.
local function relay(self, node, at, to)
  local last = self.last_sends[node] or { broadcast = -math.huge }
  local is_broadcast, is_new = last.at == at and last.to ~= to, last.at ~= at
  if is_broadcast and not last.steps and at > last.broadcast and at < last.broadcast + QUICK then
    last.steps = self.rng:pick { 0, 0, 0, 0, 1, 2, 2, 2, 3, 5 }
  elseif last.steps and is_new then
    last.steps = last.steps - 1
  end
  self.last_sends[node], last.at, last.to, last.broadcast = last, at, to, is_broadcast and at or last.broadcast
  if last.steps == 0 then
    self.last_sends = {}
    hit(self, node, "has taken over")
  end
end

---@param self table
---@param node lunode.sim.node  one of the plan's
---@param at number
---@param to lunode.sim.node
function M.on_send(self, node, at, to)
  self.sends = self.sends % RECENT + 1
  self.recent[self.sends], self.senders[to] = node, to ~= node and node or self.senders[to]
  if self.count == 0 or node == self.subject and at < self.ends then
    return
  elseif self.pace == "relay" and self.count < M.FAULTS and self.plan.targets[to] then
    relay(self, node, at, to)
  elseif self.scatters then
    chase.scatter(self.plan, self.base, self.scatters, node, at, to)
  end
end

---Adds a future's faults to the schedule, with the ids from `base` on.
---@param plan lunode.sim.plan
---@param base integer
---@return table
function M.new(plan, base)
  local rng, schedule = random.new(plan.world.seed, "future " .. base), plan.world.schedule
  local usual, share = draw_style(plan, rng), rng:pick { 0.08, 0.25, 0.25 }
  local self = {
    plan = plan, base = base, rng = rng, entries = {}, count = 0,
    usual = usual, style = usual, variety = rng:pick { 0, 0.7 }, -- the share of faults with a style of their own
    may_be_outage = rng:chance(0.4) and (plan.has_members or plan.allowed.outage),
    pace = rng:pick(PACES), last_sends = {},
    scatters = plan.allowed.reset and plan.keep[base] and share,
    subject = nil, ends = math.huge, -- of the latest fault
    resumes = 0, overdue = math.huge, chosen = nil, -- when the next one may begin, and the node whose events it counts
    senders = {}, recent = {}, sends = 0, -- the latest sender by receiver, and a ring of all senders
  }
  schedule[#schedule + 1] = self.scatters and { id = base, at = plan.from, kind = "reset", text = chase.SCATTER } or nil
  for i = 1, M.FAULTS do
    self.entries[i] = { id = base + i, at = plan.to, kind = usual.kind, faults = {}, text = "a fault that never began" }
    schedule[#schedule + 1] = self.entries[i]
  end
  return self
end

return M
