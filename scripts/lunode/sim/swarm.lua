-- Faults by chance: draws a schedule from the seed, and lets it happen. What the faults do is in lunode.sim.kinds.
-- Nothing here draws chance when a fault happens, so leaving one out does not change the others.
--
--   world:swarm { duration = 60, intensity = 2, kinds = { "partition", "crash" } }

local collections = require "lunode.util.collections"
local fields = require "lunode.sim.fields"
local kinds = require "lunode.sim.kinds"
local targets = require "lunode.sim.kinds.targets"

local M = {}

local DEFAULT = kinds.names(function(kind) return kind.swarm and not kind.when_used end)
-- Among the default kinds, these would change the schedule of every seed, also in worlds without their feature.
local WHEN_USED = kinds.names(function(kind) return kind.when_used end)

-- Names of kinds, each as often as it weighs: those the caller wants, or all that this world can have.
local function choose(world, wanted, count)
  local list = {}
  for _, name in ipairs(wanted or DEFAULT) do
    local known = kinds.by_name[name]
    if not (known and known.swarm) then
      local all = ("%s, %s"):format(table.concat(DEFAULT, ", "), table.concat(WHEN_USED, ", "))
      error(("world:swarm: there is no fault '%s'; there are %s"):format(tostring(name), all), 4)
    elseif count < known.needs and wanted then
      error(("world:swarm: '%s' needs %d nodes, and there are %d"):format(name, known.needs, count), 4)
    elseif count >= known.needs and (wanted or world:has_fault(name)) then
      for _ = 1, known.swarm do
        list[#list + 1] = name
      end
    end
  end
  if #list == 0 then
    error("world:swarm: no kinds of faults are left", 4)
  end
  return list
end

local OPTIONS = fields.set "duration intensity quiet kinds nodes"

local function check(options)
  fields.check("world:swarm", options, OPTIONS, 4)
  for _, name in ipairs { "duration", "intensity", "quiet" } do
    local value = options[name]
    if value ~= nil and (type(value) ~= "number" or not (value >= 0 and value < math.huge)) then
      error(("world:swarm: %s must be a number, finite and not negative, got %s"):format(name, tostring(value)), 4)
    end
  end
end

-- One fault: what, whom, when, how long.
local function draw(rng, list, nodes, from, to)
  local name = rng:pick(list)
  local options, text = kinds.by_name[name].draw(rng, nodes)
  local at = rng:between(from, to)
  local duration = math.min(rng:between(0.05, math.max(0.1, (to - from) / 3), 2), to - at)
  options.text = text -- the trace shows when it ends, which may be before its planned end
  if kinds.by_name[name].at_once then
    duration = nil
  else
    text = ("%s, for %s"):format(text, duration < 1 and targets.milliseconds(duration) or ("%.1f s"):format(duration))
  end
  return { id = 0, at = at, kind = name, duration = duration, text = text, options = options }
end

local function start(world, entry)
  local options = { kind = entry.kind, duration = entry.duration, id = entry.id }
  world:fault(collections.merge(options, entry.options))
end

---Returns the set of ids in the world's option `keep`, or nil if all faults apply.
---@param world lunode.sim.world
---@return table<integer, true>?
function M.kept(world)
  return world.options.keep and collections.set_of(world.options.keep)
end

local function draw_all(rng, count, list, nodes, from, to)
  local drawn = {}
  for i = 1, math.max(1, math.floor(count + 0.5)) do
    drawn[i] = draw(rng, list, nodes, from, to)
    drawn[i].drawn = i
  end
  table.sort(drawn, function(a, b)
    return a.at < b.at or a.at == b.at and a.drawn < b.drawn
  end)
  return drawn
end

---Gives an entry its id, and adds it to the world's schedule. The faults of a future have ids of their own.
---@param world lunode.sim.world
---@param entry lunode.sim.planned
function M.add(world, entry)
  entry.id = world.plans:next_id()
  table.insert(world.schedule, entry)
end

-- Adds the faults that are not yet past to the world's schedule, and starts those that `keep` allows.
local function enlist(world, drawn)
  local keep = M.kept(world)
  for _, entry in ipairs(drawn) do
    if entry.at >= world.now then
      entry.drawn = nil
      M.add(world, entry)
      if not keep or keep[entry.id] then
        world:at(entry.at, start, world, entry)
      end
    end
  end
end

---The options of `world:swarm`.
---@class lunode.sim.swarm_options
---@field duration? number   virtual seconds from now on (default 30)
---@field quiet? number  seconds without faults at the end of the duration (default: a quarter of it)
---@field intensity? number  faults per ten seconds (default 2)
---@field kinds? string[]  the kinds of fault to use (default: all; "udp" faults are added once a node binds a UDP
---  socket)
---@field nodes? (lunode.sim.node|string)[]  the nodes to target (default: all current nodes except "caller")

---An entry of `world.schedule`.
---@class lunode.sim.planned
---@field id integer  the number that `--keep` takes
---@field at number         virtual time
---@field kind string
---@field duration? number  nil for an instantaneous fault
---@field text string  its description
---@field cause? string  the event that it has waited for, unless its faults' own text names that
---@field is_condition? boolean  it shapes the whole run, and injects no fault

---Draws a schedule of faults, and lets those happen that the world's option `keep` allows.
---@param world lunode.sim.world
---@param options lunode.sim.swarm_options
---@return lunode.sim.planned[] schedule  in the order of time
function M.plan(world, options)
  check(options)
  local nodes = {}
  for _, which in ipairs(fields.list("world:swarm: nodes", options.nodes, 3) or world.nodes) do
    local node = world:get(which)
    if options.nodes or not node.client_function then
      nodes[#nodes + 1] = node
    end
  end
  local list = choose(world, fields.list("world:swarm: kinds", options.kinds, 3), #nodes)
  local duration = options.duration or 30
  local from, to = world.now, world.now + duration - (options.quiet or duration / 4)
  if to < from then
    error("world:swarm: quiet must not be longer than duration", 3)
  end
  local count = (options.intensity or 2) * duration / 10
  local drawn = draw_all(world:stream "swarm", count, list, nodes, from, to)
  enlist(world, drawn)
  -- Nodes usually start after this call, so it is not yet known what they use.
  for _, name in ipairs(options.kinds and {} or WHEN_USED) do
    local kind = kinds.by_name[name]
    if #nodes >= kind.needs and world:has_fault(name) then
      local extra = draw_all(world:stream("swarm." .. kind.when_used), count / 3, { name }, nodes, from, to)
      world.net:when_used(kind.when_used, function()
        enlist(world, extra)
      end)
    end
  end
  return drawn
end

---A schedule as a table for people: a line a fault.
---@param schedule lunode.sim.planned[]
---@return string
function M.format(schedule)
  local lines = {}
  for i, entry in ipairs(schedule) do
    lines[i] = ("%4d  %10.3f s  %s\n"):format(entry.id, entry.at, entry.text)
  end
  return table.concat(lines)
end

M.kinds, M.catalog, M.names = DEFAULT, kinds.by_name, targets.names

return M
