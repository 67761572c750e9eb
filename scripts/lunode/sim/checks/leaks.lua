-- The leak run: a seed without its drawn faults, which goes on after the test has passed. The clients leave, their
-- requests are repeated, and the peers of the scripts fail.
--
-- Each step compares a script with itself: a cache or a pool stops growing under the same load, and a leak does not.
-- Idle time is cheap only for a node without heartbeats, so the long waits come only after a first sign of growth.

local collections = require "lunode.util.collections"
local holdings = require "lunode.sim.checks.holdings"
local replay = require "lunode.sim.checks.replay"
local sorted = require "lunode.sorted"

local M = {}

M.ID = 700090 -- for the world's option `keep`; it follows those of the stream runs

local PAUSE, EXPIRY = 0.5, 7500 -- seconds after a round: at first, and for timeouts of up to two hours
local SHORT_OUTAGES = { 0.7, 3.3, 7.9, 12.1 } -- seconds
local OUTAGE, MAX_DIALS = 30, 3000 -- seconds, and the attempts that a node may make in them for each connection
local PATIENCE = 1000 -- seconds for a reconnect; longer than the system's keepalive probes
local MAX_EVENTS, MAX_BUSY_EVENTS = 30000, 300000 -- of a wait, and of a round or an outage
local LEAPS, SETTLE = 10, 3 -- of a long wait for busy nodes, and the seconds for which they run after each
local HANDSHAKE = 0.001 -- seconds
local CROWD = 2000 -- connections that fill a bounded holder
local ROUNDS = 4 -- in which a leak must grow; a member grows twice as it becomes the leader and then the controller
local ENDINGS = { "close", "reset", "cut" }

-- In the order of a report: the first ones often hold the others. Requests may add table entries on purpose.
local KINDS = { "accepted connections", "outgoing connections", "timers", "tasks", "closed connections", "functions" }
local IS_ACTIVE = collections.set_of { "accepted connections", "timers", "tasks" } -- no cache keeps these

---@class lunode.sim.checks.leaks
---@field world lunode.sim.world
---@field outgoing table<lunode.sim.socket, true>
---@field connected lunode.sim.socket[]  those of them that were established, in that order
---@field scripts lunode.sim.node[]  the nodes that are judged
---@field sessions lunode.sim.session[]
---@field barren table<lunode.sim.node, table<any, true>>  see lunode.sim.checks.holdings
---@field has_subject boolean  there were clients to replay, or connections to interrupt
local methods = {}
local metatable = { __index = methods }

-- ---------------------------------------------------------------- time

-- A replay may break the rules of the spec's own mocks. It also repeats the ids of calls, which then have two outcomes.
local function is_error_of_script(world, failure)
  return world.net.endpoints.runs_script(world.by_name[failure.node]) and world.verdicts:kind_of(failure) ~= "outcome"
end

-- Returns whether the predicate has held, and the seconds that have passed.
local function run(world, seconds, events, predicate)
  local began, limit, has_held = world.now, world.steps + events, false
  local function is_over()
    has_held = predicate ~= nil and predicate()
    return has_held or world.steps >= limit
  end
  while not is_over() and world.now < began + seconds do
    local failures = #world.failures
    local ok, err = pcall(world.drive, world, began + seconds, is_over)
    if not ok and #world.failures == failures then
      error(err, 0)
    elseif not ok and is_error_of_script(world, world.failures[#world.failures]) then
      error(world.verdicts:add { kind = "leak", text = tostring(err) }, 0)
    end
  end
  return has_held, world.now - began
end

local function play(self, endings, copies)
  local node = replay.start(self.world, { sessions = self.sessions, endings = endings, copies = copies or 1 })
  run(self.world, PATIENCE, MAX_BUSY_EVENTS, function() return not node:is_running() end)
end

-- ---------------------------------------------------------------- growth

-- Lets time pass while all nodes are paused, and then lets their timers fire.
local function leap(world, seconds)
  for _, node in ipairs(world.nodes) do
    node:pause()
  end
  run(world, seconds, MAX_EVENTS)
  for _, node in ipairs(world.nodes) do
    node:resume()
  end
  run(world, SETTLE, MAX_EVENTS)
end

-- Heartbeats make a long wait expensive, so it continues in leaps.
---@param is_quick boolean?  skip the objects that held nothing in the last whole census, which are most of them
local function census(self, seconds, is_quick)
  local _, waited = run(self.world, seconds, MAX_EVENTS // LEAPS)
  for _ = 1, waited < seconds - 1 and LEAPS or 0 do
    leap(self.world, seconds / LEAPS)
  end
  local counts = {}
  for _, node in ipairs(self.scripts) do
    if node.state == "up" and is_quick then
      counts[node] = holdings.count(node, self.outgoing, self.barren[node])
    elseif node.state == "up" then
      counts[node], self.barren[node] = holdings.count(node, self.outgoing)
    end
  end
  return counts
end

local NOTHING = { total = 0, by_holder = {} }

local function holding(counts, suspect)
  return (counts[suspect.node] or {})[suspect.kind] or NOTHING
end

local function growth(before, after, suspect)
  return holding(after, suspect).total - holding(before, suspect).total
end

local function growing(suspects, before, after, least)
  local list = {}
  for _, suspect in ipairs(suspects) do
    if growth(before, after, suspect) >= least then
      table.insert(list, suspect)
    end
  end
  return list
end

local function describe(suspect, counts, what)
  local before, after = holding(counts[2], suspect).by_holder, holding(counts[3], suspect).by_holder
  local most, holder = 0, nil
  for _, candidate in ipairs(sorted.keys(after)) do
    local added = after[candidate] - (before[candidate] or 0)
    if added > most then
      most, holder = added, candidate
    end
  end
  return ("%s leaks %s %s: it has %d, then %d, then %d after each %s"):format(suspect.node.name, suspect.kind,
    holder, holding(counts[1], suspect).total, holding(counts[2], suspect).total, holding(counts[3], suspect).total,
    what)
end

-- Plays ever larger rounds, and returns the suspects that keep growing with them.
local function without_bounded(self, suspects, counts, round)
  for _, suspect in ipairs(suspects) do
    if IS_ACTIVE[suspect.kind] then
      return suspects
    end
  end
  local before, copies = counts[#counts], 1
  while suspects[1] and copies < round.crowd / 2 do
    copies = copies * 2
    round.play(copies)
    local after, others = census(self, PAUSE), {}
    for _, suspect in ipairs(suspects) do
      if growth(before, after, suspect) >= growth(counts[2], counts[3], suspect) * copies / 2 then
        table.insert(others, suspect)
      end
    end
    before, suspects = after, others
  end
  return suspects
end

---@class lunode.sim.checks.leaks.round
---@field what string
---@field play fun(copies: integer?)
---@field kinds lunode.sim.holding_kind[]
---@field least integer  the growth in a round that counts
---@field crowd integer?  the copies that fill a bounded holder; nil if so many would take too long

-- REQUIRES: `before` follows a round, which has filled the caches. So whatever leaks holds something already.
---@param round lunode.sim.checks.leaks.round
---@return string? finding
---@return table after  the latest census
local function find_growth(self, round, before)
  local suspects = {}
  for _, node in ipairs(self.scripts) do
    for _, kind in ipairs(round.kinds) do
      table.insert(suspects, { node = node, kind = kind })
    end
  end
  round.play()
  local after = census(self, PAUSE, true)
  if not growing(suspects, before, after, round.least)[1] then
    return nil, after
  end
  local counts = { census(self, EXPIRY) }
  for i = 2, ROUNDS + 1 do
    round.play()
    counts[i] = census(self, EXPIRY)
    suspects = growing(suspects, counts[i - 1], counts[i], round.least)
    if not suspects[1] then
      return nil, counts[i]
    end
  end
  if round.crowd then
    suspects = without_bounded(self, suspects, counts, round)
  end
  if not suspects[1] then
    return nil, census(self, PAUSE)
  end
  local lines = {}
  for i, suspect in ipairs(suspects) do
    local is_consequence = suspect.kind == "functions" and i > 1 and suspects[i - 1].node == suspect.node
    if not is_consequence then
      table.insert(lines, describe(suspect, counts, round.what))
    end
  end
  table.insert(lines, "A holder with a timeout of over two hours, or with a high limit, may be bounded.")
  return table.concat(lines, "\n"), counts[#counts]
end

local function find_leak_of_clients(self)
  local count = #self.sessions
  local requests = {
    what = "round of the test's requests", kinds = KINDS, least = 1, crowd = CROWD // (count * #ENDINGS),
    play = function(copies) play(self, ENDINGS, copies) end,
  }
  local visits = {
    what = "round of clients that send nothing", kinds = { "table entries", table.unpack(KINDS) }, least = count,
    crowd = CROWD // count, play = function(copies) play(self, { "silent" }, copies) end,
  }
  play(self, { "silent", table.unpack(ENDINGS) })
  local finding, counts = find_growth(self, requests, census(self, PAUSE))
  return finding or find_growth(self, visits, counts)
end

-- ---------------------------------------------------------------- a peer that fails

-- The working connections that a script has opened to a peer, or to any.
local function list_links(self, node, peer)
  local links = {}
  for _, socket in ipairs(self.world.net:host(node):list_sockets()) do
    local endpoint = self.outgoing[socket] and socket.calm and self.world.net.endpoints:find(socket)
    local is_wanted = endpoint and not endpoint.is_link and (not peer or socket.peer.host.node == peer)
    if is_wanted and not socket.peer.dead then
      table.insert(links, socket)
    end
  end
  return links
end

local function count_links(self, node, peer)
  return #list_links(self, node, peer)
end

-- Returns the node's attempts to connect to the peer during `fn`, which gets a function that counts them so far.
local function count_dials(world, node, peer, fn, on_connected)
  local dials = 0
  local function note_dial(dialer, is_connected, socket)
    if dialer ~= node or socket.link.to.node ~= peer then
      return
    elseif not is_connected then
      dials = dials + 1
    elseif on_connected then
      on_connected(socket)
    end
  end
  world:on("dial", note_dial)
  fn(function() return dials end)
  world:off("dial", note_dial)
  return dials
end

---@return string? finding
---@return integer dials
local function find_flood(world, node, peer, limit, what, on_connected)
  local began = world.now
  local dials = count_dials(world, node, peer, function(so_far)
    run(world, OUTAGE, MAX_BUSY_EVENTS, function() return so_far() > limit end)
  end, on_connected)
  if dials <= limit then
    return nil, dials
  end
  return ("%s floods %s with reconnects: it has made %d attempts in %.1f s while %s %s; wait before each attempt, and "
    .. "start only one for each failure"):format(node.name, peer.name, dials, world.now - began, peer.name, what), dials
end

local function reset_once_accepted(socket)
  if socket.peer.listener and not socket.dead then
    socket.world:at(socket.world.now + HANDSHAKE, reset_once_accepted, socket)
  else
    socket:sever()
  end
end

---A script that stays connected to a peer. Each step below begins with both up, and returns its finding.
---@class lunode.sim.checks.leaks.pair
---@field check lunode.sim.checks.leaks
---@field world lunode.sim.world
---@field node lunode.sim.node
---@field peer lunode.sim.node
---@field links integer  before the first step
---@field other_links integer  the same, to other peers

local function is_linked(pair)
  return pair.node.state ~= "up" or count_links(pair.check, pair.node, pair.peer) > 0
end

-- Returns whether the node connects, and whether it has had all its time for that.
local function await_link(pair)
  local has_linked, seconds = run(pair.world, PATIENCE, MAX_EVENTS, function() return is_linked(pair) end)
  return has_linked, seconds > PATIENCE - 1
end

local function has_given_up(pair)
  local has_linked, has_waited = await_link(pair)
  local has_failed_over = count_links(pair.check, pair.node) > pair.other_links
  if has_linked or has_failed_over or not has_waited then
    return false
  end
  return count_dials(pair.world, pair.node, pair.peer, function() play(pair.check, { "close" }) end) == 0
end

local function interrupt_peer(pair, seconds)
  pair.world:kill(pair.peer)
  run(pair.world, seconds, MAX_EVENTS)
  pair.world:restart(pair.peer)
  await_link(pair)
end

local function try_outage(pair)
  local world, node, peer = pair.world, pair.node, pair.peer
  world:kill(peer)
  local finding, retries = find_flood(world, node, peer, MAX_DIALS * pair.links, "was down")
  world:restart(peer)
  if not finding and retries > 0 and has_given_up(pair) then
    return ("%s stops reconnecting to %s: it has made %d attempts during an outage of %d s, and none in the %d s after "
      .. "it, nor for a request"):format(node.name, peer.name, retries, OUTAGE, PATIENCE)
  end
  return finding
end

-- Two mechanisms of a script may both reconnect, depending on when the peer returns.
local function try_short_outages(pair)
  for _, seconds in ipairs(SHORT_OUTAGES) do
    interrupt_peer(pair, seconds)
    run(pair.world, OUTAGE, MAX_EVENTS)
    if count_links(pair.check, pair.node, pair.peer) > pair.links then
      run(pair.world, PATIENCE, MAX_EVENTS)
    end
    local count = count_links(pair.check, pair.node, pair.peer)
    if count > pair.links then
      return ("%s keeps duplicate connections to %s: it had %d before an outage, and has %d long after it; start only "
        .. "one attempt for each failure"):format(pair.node.name, pair.peer.name, pair.links, count)
    end
  end
end

local function try_restarts(pair)
  local round = {
    what = "restart of " .. pair.peer.name, kinds = KINDS, least = 1,
    play = function() interrupt_peer(pair, OUTAGE) end,
  }
  return (find_growth(pair.check, round, census(pair.check, PAUSE)))
end

local function try_power_cut(pair)
  pair.world:crash(pair.peer)
  pair.world:restart(pair.peer)
  local has_linked, has_waited = await_link(pair)
  if has_waited and not has_linked then
    return ("%s keeps a half-open connection to %s: it connects again after a kill, but not within %d s after a power "
      .. "cut; set keepalive or read_timeout"):format(pair.node.name, pair.peer.name, PATIENCE)
  end
end

local function try_resets(pair)
  pair.world:restart(pair.peer)
  local limit = MAX_DIALS * pair.links
  return (find_flood(pair.world, pair.node, pair.peer, limit, "reset each connection", reset_once_accepted))
end

local function try_late_peer(pair)
  pair.world:kill(pair.peer)
  pair.world:restart(pair.node)
  run(pair.world, OUTAGE, MAX_EVENTS)
  pair.world:restart(pair.peer)
  if has_given_up(pair) then
    return ("%s never connects to %s if that is down when it starts"):format(pair.node.name, pair.peer.name)
  end
end

-- A script may need a connection only once. One that connects again after a reset needs it after a kill too.
local function try_reset_instead(pair)
  local world, node, peer = pair.world, pair.node, pair.peer
  if not has_given_up(pair) then
    return nil
  end
  world:restart(node)
  await_link(pair)
  run(world, OUTAGE, MAX_EVENTS)
  local socket = list_links(pair.check, node, peer)[1]
  if not socket then
    return nil
  end
  socket:sever()
  if await_link(pair) and node.state == "up" then
    return ("%s stops reconnecting to %s: it connects again after a reset, but not after the peer has closed the "
      .. "connection, as a killed process does"):format(node.name, peer.name)
  end
end

local STEPS = { try_outage, try_short_outages, try_restarts, try_power_cut, try_resets, try_late_peer }

local function find_bad_reconnect(self, node, peer)
  local links = count_links(self, node, peer)
  local pair = {
    check = self, world = self.world, node = node, peer = peer, links = links,
    other_links = count_links(self, node) - links,
  }
  run(self.world, OUTAGE, MAX_EVENTS) -- a pool may still be filling
  pair.links = math.max(pair.links, count_links(self, node, peer))
  for _, step in ipairs(STEPS) do
    local finding = step(pair)
    local is_back = not finding and await_link(pair)
    if finding or node.state ~= "up" then -- it may exit
      return finding
    elseif not is_back then -- it may connect only on demand
      return step == try_outage and try_reset_instead(pair) or nil
    end
  end
end

-- ---------------------------------------------------------------- the run

local function dismiss_clients(self)
  local world, servers, sockets = self.world, {}, {}
  for _, node in ipairs(world.nodes) do
    if world.net.endpoints.runs_script(node) then
      table.insert(self.scripts, node)
    elseif next(world.net:host(node).listeners) then
      table.insert(servers, node)
    else
      node:stop("kill", nil, "the test is over")
    end
  end
  if world.net.endpoints:tests_spec() then -- otherwise they are mocks, which may be careless
    self.scripts = servers
  end
  for _, socket in ipairs(self.connected) do
    local node = socket.host.node
    local has_left = not node:is_running() and (node.exit_code == 0 or not world.net.endpoints.runs_script(node))
    if has_left and socket.family == "tcp" then
      table.insert(sockets, socket)
    end
  end
  self.sessions = replay.sessions_of(sockets)
end

---Continues the world of a test that has passed. Raises the error of a script.
---@return string? finding
function methods:find()
  local world = self.world
  for _, event in ipairs { "step", "idle" } do -- the test's properties know nothing of what follows
    while world.listeners[event][1] do
      world:off(event, world.listeners[event][1])
    end
  end
  dismiss_clients(self)
  world:heal()
  local finding ---@type string?
  if self.sessions[1] and self.scripts[1] then
    self.has_subject = true
    finding = find_leak_of_clients(self)
  end
  for _, node in ipairs(self.scripts) do
    for _, peer in ipairs(world.nodes) do
      local link = not finding and peer ~= node and peer.source and list_links(self, node, peer)[1]
      if link then
        self.has_subject = true
        local place = world.net.endpoints:find(link).place
        finding = find_bad_reconnect(self, node, peer)
        if finding and place then
          finding = ("%s\nThe connection is opened at %s."):format(finding, place)
        end
      end
    end
  end
  return finding
end

---Notes what the clients of a test send, so that `world.checks.leaks:find` can repeat it.
---@param world lunode.sim.world  without nodes
---@return lunode.sim.checks.leaks
function M.watch(world)
  local self = setmetatable({
    world = world, outgoing = {}, connected = {}, scripts = {}, sessions = {}, barren = {}, has_subject = false,
  }, metatable)
  world:on("dial", function(_, is_connected, socket)
    self.outgoing[socket] = true
    if is_connected then
      table.insert(self.connected, socket)
    else
      replay.record(socket)
    end
  end)
  world.checks.leaks = self
  return self
end

---@param keep integer[]?  of a world
---@return boolean
function M.is_run(keep)
  return collections.index_of(keep or {}, M.ID) ~= nil
end

---@param world lunode.sim.world
---@return lunode.sim.checks.leaks?  only in a leak run
function M.attach_to_test(world)
  if world.is_real or not M.is_run(world.options.keep) then
    return nil
  end
  local self = M.watch(world)
  world:on("finish", function(place)
    local ok, finding = pcall(self.find, self)
    if not ok and not world.verdicts.latest.leak then
      error(finding, 0)
    elseif finding then
      error(("%s: %s"):format(place, world.verdicts:add { kind = "leak", text = finding }), 0)
    end
  end)
  return self
end

return M
