-- A chain is a future of a calm seed in which each fault begins during the recovery from the one before, and ends it.
-- A minority is always away, so the others depend on the nodes that have just returned.
--
-- It knows no protocol. A message is rare if its link has not carried that kind for a while, and a recovery is over
-- when clients succeed again.

local attempts = require "lunode.sim.explore.attempts"
local collections = require "lunode.util.collections"
local random = require "lunode.sim.random"
local swarm = require "lunode.sim.swarm"

local M = {}

local RARE = 0.3 -- seconds
local PATIENCE = 2 -- seconds for which a fault lasts at most
local REACTION = 0.02 -- seconds in which a node's message counts as the effect of one that it has got
local BACKLOG = 0.05 -- seconds in which replies that were held still arrive
local SETTLING = 0.1 -- seconds in which those that return connect again, and learn what they have missed
local QUICK = 0.002 -- seconds of a restart that no timeout notices
local MOMENTS = { "takeover", "takeover", "takeover", "news", "news", "news", "catch_up", "catch_up", "service" }

-- ---------------------------------------------------------------- when

-- Each returns whether a message begins the next fault.
local moments = {}

function moments.takeover(_, wait, message)
  return message.is_takeover and wait.rng:chance(0.85)
end

function moments.catch_up(self, wait, message)
  return not self.is_away[self.leader] and message.arrives and wait.rng:chance(0.7 / #self.plan.nodes)
end

-- The kind is chosen in advance. A chance at each message would seldom reach the last steps of a recovery.
function moments.news(_, wait, message)
  return message.is_news and message.kind == wait.kind
end

function moments.service()
  return false
end

-- ---------------------------------------------------------------- what

local strike

local function await(self)
  local world, attempt = self.plan.world, self.attempts[self.count + 1]
  if not attempt then
    return
  end
  local wait = { rng = attempt.rng, moment = attempt.rng:pick(MOMENTS), successes = math.huge }
  local successes = attempt.rng:pick { 1, 2, 3, 5 }
  wait.kind = self.news[1] and attempt.rng:pick(self.news)
  self.wait = wait
  world:at(world.now + BACKLOG, function() wait.successes = world.counts.succeeded + successes end)
  world:at(world.now + PATIENCE, function()
    if self.wait == wait then
      strike(self, "a while")
    end
  end)
end

-- Returns the node that goes away, one that may restart, and the seconds until then.
local function aim(self, attempt, message)
  local rng, leader = attempt.rng, self.leader
  if not message then
    local subject = rng:chance(0.8) and leader or attempt:others(leader)[1]
    return subject, attempt:others(subject)[1], 0
  elseif self.wait.moment == "takeover" then
    return message.from, attempt:others(message.from)[1], 0
  end
  local subject, other = message.from, message.to
  if other == leader then
    subject, other = other, subject
  end
  if rng:chance(0.2) then
    subject, other = other, subject
  end
  return subject, other, rng:pick { 0, 0, rng:spread(0.0005, 0.005) }
end

-- Without a reset, the nodes that return get all that was held, and have nothing to catch up on.
local function lose_backlog(self, attempt, lag)
  local text = ("connections of %s to the others reset"):format(swarm.names(self.side))
  for _, node in ipairs(self.side) do
    attempt:reset(node, attempt:others(table.unpack(self.side)), text, lag)
  end
end

function strike(self, cause, message)
  local plan, previous, attempt = self.plan, self.attempts[self.count], self.attempts[self.count + 1]
  local rng, world = attempt.rng, plan.world
  local subject, other, lag = aim(self, attempt, message)
  local is_mid_exchange = message and self.wait.moment ~= "takeover"
  local side = { subject }
  if rng:chance(0.8) then
    table.move(attempt:others(subject, other), 1, (#plan.nodes - 1) // 2 - 1, 2, side)
  end
  attempt.cause = cause
  if previous then
    if plan.allowed.reset and rng:chance(0.5) then
      lose_backlog(self, attempt, lag)
    end
    world:at(world.now + lag, previous.cancel, previous)
  end
  if rng:chance(self.stops / 3) then
    attempt:hit(self.stop, side, PATIENCE, lag)
  else -- the minority may still accept work for a moment
    local rest = attempt:others(table.unpack(side))
    attempt:hold(side, rest, PATIENCE, lag)
    attempt:hold(rest, side, PATIENCE, lag + rng:pick { 0, 0.1, 0.2 })
    attempt:free_clients(0.25)
    local call_through = world.traffic.call_through
    if rng:chance(0.5) and attempt.is_kept and call_through then
      world:at(world.now + lag, call_through, subject, true) -- a write that the next recovery has to keep or undo
    end
  end
  if rng:chance(is_mid_exchange and self.stops or self.stops / 3) then
    attempt:hit(self.stop, { other }, QUICK, lag)
  end
  self.count, self.wait = self.count + 1, nil
  self.side, self.is_away = side, collections.set_of(side)
  -- Without the leader, the first messages only answer the backlog. A fault there would just undo this one.
  self.settles_at = self.is_away[self.leader] and world.now + lag + SETTLING or 0
  world:at(world.now + lag, await, self)
end

-- Learns from the end of the warm-up which kinds are usual, and which of them only the leader sends.
local function learn(self, from, kind)
  self.leader = self.plan.watch:leader()
  if self.plan.world.now > self.plan.from - RARE then
    self.is_usual[kind] = true
    self.is_of_leader[kind] = from == self.leader and self.is_of_leader[kind] ~= false
  end
end

-- A node takes over if it reacts to a rare message with a rare broadcast. It cannot broadcast without connections to
-- the minority, so a kind of the leader counts too.
local function classify(self, from, to, kind)
  local now, key = self.plan.world.now, from.name .. " " .. kind
  local sent = self.sent[key] or {}
  local message = { from = from, to = to, kind = kind, arrives = not self.is_away[to] }
  local is_rare = now > (sent[to] or -math.huge) + RARE
  self.sent[key], sent[to] = sent, now
  if now < self.settles_at then
    return nil
  end
  if is_rare then
    sent.copies = sent.rare_at == now and sent.copies + 1 or 1
    sent.rare_at = now
    if sent.copies == 2 or self.is_of_leader[kind] and from ~= self.leader then
      message.is_takeover = now < (self.heard_at[from] or -math.huge) + REACTION
    end
    message.is_news = message.arrives and not self.is_usual[kind]
    self.heard_at[to] = now
  end
  if message.is_news and not collections.index_of(self.news, kind) then
    table.insert(self.news, kind)
  end
  if message.is_takeover or self.is_of_leader[kind] then
    self.leader = from
  end
  return message
end

local function on_message(self, from, to, kind)
  local plan, wait = self.plan, self.wait
  if self.count == 0 then
    learn(self, from, kind)
  end
  local message = not self.is_away[from] and classify(self, from, to, kind)
  if not (message and wait) then
    return
  elseif moments[wait.moment](self, wait, message) then
    strike(self, ("%s sends %q"):format(from.name, kind), message)
  elseif plan.world.counts.succeeded >= wait.successes and not self.is_away[self.leader] then
    strike(self, "calls succeed")
  end
end

---Adds a chain's faults to the schedule, with the ids after `base`.
---@param plan lunode.sim.plan  of a calm seed
---@param base integer
---@param count integer
function M.add(plan, base, count)
  local rng = random.new(plan.world.seed, "chain " .. base)
  local stop, watch = rng:pick { "crash", "crash", "crash", "kill" }, assert(plan.watch)
  local self = {
    plan = plan, attempts = {}, count = 0, leader = watch:leader(),
    side = {}, is_away = {}, -- the minority, as a list and as a set
    stop = stop, stops = plan.allowed[stop] and rng:pick { 0, 0.5, 0.9 } or 0, -- how likely restarts are
    sent = {}, heard_at = {}, -- times: by sender and kind, and of the last rare message to each node
    is_usual = {}, is_of_leader = {}, -- by kind, in the calm cluster
    news = {}, -- the other kinds, once they have occurred
    settles_at = math.huge, -- earlier messages begin no fault
  }
  for i = 1, count do
    self.attempts[i] = attempts.new(plan, "hold", base + i)
  end
  function watch.on_message(...)
    on_message(self, ...)
  end
  plan.world:at(plan.from, strike, self, "the start")
end

return M
