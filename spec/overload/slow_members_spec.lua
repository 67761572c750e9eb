-- Draws a cluster and a fault that makes one member slow. The oracle is the same cluster with that member dead: within
-- GRACE seconds, each client's p95 latency must be at most MARGIN above that cluster's, and another member must lead.
--
--   a, b     connected to one of the other members; in a sharded deployment, b begins at another shard
--   roaming  `service.connect` with all addresses, the slow member's first
--
-- In a control no member would be a better leader, so the term must stay. The rate and size of the calls are constant.
-- SLOW_FIRST and SLOW_CASES select the cases. 98 % must pass, and all controls.

local clusters = require "spec.overload.clusters"
local tier = require "spec.support.tier"

local FIRST, CASES = tonumber(os.getenv "SLOW_FIRST") or 1, tonumber(os.getenv "SLOW_CASES")
local SAMPLE, STRIDE = 6, 5 -- cases in CI; the stride gives them disks, links and controls
local GRACE, WINDOW, MIN_RUN, MARGIN = 25, 6, 12, 0.1 -- seconds
local TRAFFIC = clusters.RATE * clusters.SIZE -- bytes a second that two clients write
local KINDS, SERVICES = { "service", "machine", "kv", "shards" }, { "service", "shards" }

local function between(low, high) return low + (high - low) * math.random() end
local function pick(list) return list[math.random(#list)] end

local function stutter(c, period, kind, duration)
  c:every(period, function() c.world:fault { kind = kind, nodes = c.id, duration = duration } end)
end

local function set_latencies(c, latency_of)
  for i, id in ipairs(c.ids) do
    for j = i + 1, #c.ids do
      c.world:fault { kind = "latency", nodes = { id, c.ids[j] }, latency = latency_of(id, c.ids[j]) }
    end
  end
end

-- `begin` gets the cluster, whose `id` is the slow member, and a severity from `range`. It may return a fault.
local DEAD = { name = "dead", begin = function(c) c.world:crash(c.id) end }
local FAULTS = {
  { name = "hung disk", begin = function(c) return { kind = "disk_stall", nodes = c.id, duration = 1000 } end },
  { name = "slow disk", range = { 0.1, 0.8 }, begin = function(c, seconds)
    return { kind = "disk_latency", nodes = c.id, seconds = seconds }
  end },
  { name = "very slow disk", range = { 0.8, 4 }, begin = function(c, seconds)
    return { kind = "disk_latency", nodes = c.id, seconds = seconds }
  end },
  { name = "stuttering disk", range = { 3, 4.5 }, begin = function(c, seconds)
    stutter(c, 5, "disk_stall", seconds)
  end },
  { name = "delayed link", range = { 0.2, 0.45 }, begin = function(c, share)
    return { kind = "latency", nodes = c.id, latency = share * c.election }
  end },
  { name = "narrow link", range = { 0.3, 0.9 }, begin = function(c, share)
    return { kind = "bandwidth", nodes = c.id, bandwidth = share * TRAFFIC }
  end },
  { name = "starved CPU", range = { 0.6, 0.8 }, begin = function(c, share)
    stutter(c, share * c.election + 0.0005, "pause", share * c.election)
  end },
  { name = "cannot send", begin = function(c) return { kind = "one_way", from = { c.id }, to = c:others(c.id) } end },
  { name = "cannot receive", begin = function(c)
    return { kind = "one_way", from = c:others(c.id), to = { c.id } }
  end },
  { name = "cut from the leader", role = "follower", begin = function(c)
    c.world:partition { { c.id }, { (c:leader()) } }
  end },
  { name = "narrow client link", kinds = SERVICES, may_lead = true, range = { 0.1, 0.4 }, begin = function(c, share)
    return { kind = "bandwidth", nodes = { c.id, "roaming" }, bandwidth = share * TRAFFIC }
  end },
  { name = "slow disks everywhere", is_control = true, range = { 0.1, 0.8 }, begin = function(c, seconds)
    return { kind = "disk_latency", nodes = c.ids, seconds = seconds }
  end },
  { name = "delay everywhere", is_control = true, range = { 0.2, 0.3 }, begin = function(c, share)
    return { kind = "latency", nodes = c.ids, latency = share * c.election }
  end },
  { name = "narrow links everywhere", is_control = true, range = { 2.5, 4 }, begin = function(c, share)
    return { kind = "bandwidth", nodes = c.ids, bandwidth = share * TRAFFIC }
  end },
  { name = "short stall", is_control = true, range = { 1, 4 }, begin = function(c, seconds)
    return { kind = "disk_stall", nodes = c.id, duration = seconds }
  end },
  { name = "busy leader", is_control = true, range = { 0.2, 0.4 }, begin = function(c, share)
    c:every(1.1 * share * c.election, function()
      c:on(c.id, function(_, node) node.loop.lag = node.loop.lag + share * c.election end)
    end)
  end },
  { name = "regions", is_control = true, range = { 0.01, 0.02 }, begin = function(c, near)
    set_latencies(c, function(a, b) return ((a == c.id or b == c.id) and between(0.12, 0.15) or near) / 2 end)
  end },
}

local function draw(number)
  math.randomseed(number)
  local fault = FAULTS[number % #FAULTS + 1]
  local case = { seed = number, fault = fault, kind = pick(fault.kinds or KINDS), size = pick { 3, 3, 5 } }
  case.role = fault.is_control and "leader" or fault.role or pick { "leader", "leader", "follower" }
  case.severity = fault.range and between(table.unpack(fault.range)) or 0
  return case
end

-- The worst client's p95 latency in the WINDOW that has ended a second ago.
local function latency(world, clients)
  local worst = 0
  for _, calls in ipairs(clients) do
    local times = {}
    for _, call in ipairs(calls) do
      if call.began >= world.now - 1 - WINDOW and call.began < world.now - 1 then
        times[#times + 1] = call.seconds or math.huge
      end
    end
    table.sort(times)
    worst = math.max(worst, times[math.ceil(0.95 * #times)])
  end
  return worst
end

-- Returns the cluster after the fault has begun, and its clients.
local function start(case, fault)
  local c = clusters.start(case)
  c.id, c.election = c.ids[1], case.kind == "machine" and 1 or 0.3
  if (c:leader() == c.id) ~= (case.role == "leader") then
    c:transfer(case.role == "leader" and c.id or c.ids[3])
  end
  local others = c:others(c.id)
  local clients = { c:client("a", { others[1] }), c:client("b", { case.kind == "shards" and "g2-1" or others[2] }) }
  if case.kind == "service" or case.kind == "shards" then
    clients[3] = c:client("roaming", { c.id, table.unpack(others) })
  end
  c.world:run(1)
  local description = fault.begin(c, case.severity)
  if description then
    c.world:fault(description)
  end
  return c, clients
end

local oracles = {} -- cases of the same shape share one
local function latency_if_dead(case)
  local shape = case.kind .. case.size
  if not oracles[shape] then
    local c, clients = start({ kind = case.kind, size = case.size, role = "leader" }, DEAD)
    c.world:run(MIN_RUN + 1)
    oracles[shape] = latency(c.world, clients)
    assert(oracles[shape] < MARGIN, shape .. " does not recover from a dead member")
  end
  return oracles[shape]
end

local function run_control(case)
  local c, clients = start(case, case.fault)
  local _, term = c:leader()
  c.world:run(GRACE)
  local failed = 0
  for _, calls in ipairs(clients) do
    for _, call in ipairs(calls) do
      failed = failed + (call.err and 1 or 0)
    end
  end
  local _, last_term = c:leader()
  return last_term == term and failed == 0, ("term %d, then %d; %d calls fail"):format(term, last_term, failed)
end

-- It ends as soon as the clients have recovered, because most of its cost is heartbeats.
local function run_fault(case)
  local limit = latency_if_dead(case) + MARGIN
  local c, clients = start(case, case.fault)
  c.world:run(MIN_RUN - 1)
  for recovered = MIN_RUN - WINDOW - 1, GRACE do
    c.world:run(1)
    if latency(c.world, clients) <= limit and (case.fault.may_lead or c:leader() ~= c.id) then
      return true, ("recovers within %d s"):format(recovered)
    end
  end
  return false, ("p95 of %.0f ms; %s leads in term %d"):format(1000 * latency(c.world, clients), c:leader())
end

it("a slow member costs no more than a dead one", function()
  local count, failures, has_flapped = CASES or tier.is_full and 2 * #FAULTS or SAMPLE, {}, false
  for i = 0, count - 1 do
    local number = FIRST + i * (CASES and 1 or STRIDE)
    local case = draw(number)
    local ok, text = (case.fault.is_control and run_control or run_fault)(case)
    local line = ("case %d: %s of %d, %s, %s %.2f: %s"):format(number, case.kind, case.size,
      case.role, case.fault.name, case.severity, text)
    if not ok then
      failures[#failures + 1], has_flapped = line, has_flapped or case.fault.is_control
    end
    if CASES then
      print((ok and "ok " or "FAILED ") .. line)
    end
  end
  assert(#failures <= count // 50 and not has_flapped, table.concat(failures, "\n")
    .. "\nreplay a case with SLOW_FIRST=CASE SLOW_CASES=1 lunode test spec/overload/slow_members_spec.lua")
end)
