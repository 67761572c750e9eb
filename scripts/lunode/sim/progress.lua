-- The option `progress` of a workload: writes must succeed while a majority of the members is up and connected.

local fields = require "lunode.sim.fields"

local M = {}

local INTERVAL = 0.1 -- seconds
-- The states of nodes and links show all that these do. Any other fault excuses the cluster while it lasts.
local VISIBLE = fields.set "crash kill pause split bridge isolate one_way hold"

local function are_connected(net, a, b)
  local there, back = net:link(net:host(a), net:host(b)), net:link(net:host(b), net:host(a))
  return there.cuts + there.holds + back.cuts + back.holds == 0
end

-- Returns the names of a majority whose members reach each other and the clients. The search is greedy from each
-- member; if it misses a majority, it only demands less.
local function find_majority(world, members, clients)
  for first = 1, #members do
    local group, names = table.move(clients, 1, #clients, 1, {}), {}
    for i = first, first + #members - 1 do
      local node = members[(i - 1) % #members + 1]
      local fits = node.state == "up"
      for _, other in ipairs(group) do
        fits = fits and other.state == "up" and are_connected(world.net, node, other)
      end
      group[#group + 1], names[#names + 1] = fits and node or nil, fits and node.name or nil
    end
    if #names > #members / 2 then
      return table.concat(names, ", ")
    end
  end
end

local function is_excused(world)
  for _, list in ipairs { world.faults, world.net.active } do
    for _, fault in ipairs(list) do
      if not VISIBLE[fault.kind] then
        return true
      end
    end
  end
  return world.net.extra_latency and world.now < world.calm_at
end

---Fails the run after `seconds` with the same majority, without a new fault and without a successful write.
---@param world lunode.sim.world
---@param plan table  of the workload
---@param seconds number
function M.require(world, plan, seconds)
  local members, clients = plan.members, plan.clients
  local warning = ("no fault left a majority connected for the %g s of `progress`"):format(seconds)
  local majority, faults, stable_since = nil, 0, world.now
  local function look()
    if plan.is_stopped then
      return
    end
    local found = not (plan.pause and plan.is_stormy() or is_excused(world)) and find_majority(world, members, clients)
    if not found or found ~= majority or faults ~= world.counts.faults then
      majority, faults, stable_since = found, world.counts.faults, world.now
    elseif world.now > math.max(stable_since, plan.written_at) + seconds then
      error(("%s does not succeed within %g s although a majority is connected\nthe majority: %s; the last error: %s")
        :format(plan.model.write, seconds, majority, tostring(plan.errors[plan.model.write] or "none")), 0)
    elseif world.now > stable_since + seconds and not plan.is_whole() then
      world.exercised[warning] = true
    end
    world:at(world.now + INTERVAL, look)
  end
  world.exercised[warning], world.traffic.needs_progress = false, true
  look()
end

return M
