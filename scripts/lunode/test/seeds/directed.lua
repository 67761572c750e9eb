-- Turns the faults of a failed seed into the steps of a directed test. A step waits for a kind of message if its fault
-- has followed one, so it depends neither on what seeds draw nor on the number of other messages.

local collections = require "lunode.util.collections"
local decoded = require "lunode.sim.report.decoded"
local explain = require "lunode.test.explain"
local futures = require "lunode.sim.explore.futures"
local kinds = require "lunode.sim.kinds"
local shrink = require "lunode.test.shrink"
local sorted = require "lunode.sorted"

local M = {}

local LEAD, PATIENCE = 0.05, 1 -- seconds before and after the time of its message, in which a step waits for it

local function literal(value, digits)
  if math.type(value) == "float" then
    return ("%." .. digits .. "g"):format(value)
  elseif type(value) ~= "table" or value.world then
    return ("%q"):format(type(value) == "table" and value.name or value)
  end
  local parts = {}
  for _, key in ipairs(sorted.keys(value)) do
    local text = (math.type(key) and "" or key .. " = ") .. literal(value[key], digits)
    table.insert(parts, key == "kind" and 1 or #parts + 1, text)
  end
  return parts[1] and "{ " .. table.concat(parts, ", ") .. " }" or "{}"
end

-- Adds a step for each fault that the world's schedule injects. The nodes that a fault stops may restart one by one, so
-- each gets its own step. The correction of a clock is a second jump.
local function record(world, steps)
  local stopped_by, jumps = {}, {}
  local function add(options, id, changes)
    local step = { at = world.now, id = id, options = collections.merge(collections.merge({}, options), changes or {}) }
    steps[#steps + 1], step.options.id, step.options.text = step, nil, nil
    return step
  end
  world:on("fault", function(options, fault)
    local id = options.id
    if id and kinds.by_name[options.kind].stops then
      for _, node in ipairs(fault.nodes) do
        local step = add(options, id, { nodes = { node } })
        stopped_by[node] = fault.ended[node] and step or stopped_by[node]
      end
    elseif id then
      local step, stop = add(options, id), fault.stop
      jumps[options.kind == "clock_jump" and -fault.seconds] = step
      function fault.stop(_)
        step.options.duration = fault.active and world.now - step.at or step.options.duration
        stop(fault)
      end
    end
  end)
  world:on("restart", function(node)
    local step = stopped_by[node]
    if step then
      step.options.duration, stopped_by[node] = world.now - step.at, nil
    end
  end)
  world:on("jump", function(_, seconds)
    if jumps[seconds] then
      add(jumps[seconds].options, jumps[seconds].id, { seconds = seconds })
    end
  end)
end

-- Returns the argument of world:when for a message that was sent at this time, if there is one.
local function match_at(records, at)
  local match
  for i = #records, 1, -1 do
    local sent = records[i]
    local is_message = sent.kind == "send" and sent.data -- not a FIN or a reset, which the fault itself may have sent
    local kind = is_message and sent.t <= at and sent.t > at - 2 * LEAD and decoded.kind_of(sent)
    if kind and sent.t == at and not (match and kind == "reply") then -- a request says more
      match = { kind = "send", from = sent.from, to = sent.to, message = kind, after = math.max(0, at - LEAD) }
      match.before = at + PATIENCE
    elseif match and kind == match.message and sent.from == match.from and sent.to == match.to then
      match.after = math.max(match.after, (sent.t + at) / 2)
    end
  end
  return match
end

-- A step without a message begins just after its time, because its fault may have followed an event of that time.
local function source_of(steps, digits, is_by_time)
  local lines = {}
  for i, step in ipairs(steps) do
    local cause, call = step.cause, "world:fault " .. literal(step.options, digits)
    if i == 1 or steps[i - 1].cause ~= cause then
      local match = not is_by_time and cause.match
      lines[#lines + 1] = ("  world:%s(%s, function()"):format(match and "when" or "at",
        literal(match or cause.at + (digits < 17 and 0.6 * 10.0 ^ (1 - digits) * cause.at or 1e-12), digits))
    end
    lines[#lines + 1] = step.at == cause.at and "    " .. call
      or ("    world:at(world.now + %s, function() %s end)"):format(literal(step.at - cause.at, digits), call)
    lines[#lines + 1] = (i == #steps or steps[i + 1].cause ~= cause) and "  end)" or nil
  end
  return table.concat(lines, "\n")
end

-- Replaces the simultaneous resets between a node and several others with one reset of all its connections.
local function merge_resets(steps)
  local merged = {}
  for _, step in ipairs(steps) do
    local last, options = merged[#merged], step.options
    if last and last.at == step.at and options.kind == "reset" and last.options.kind == "reset"
      and last.options.nodes[1] == options.nodes[1] then
      merged[#merged] = { at = last.at, cause = last.cause, options = { kind = "reset", nodes = { options.nodes[1] } } }
    else
      merged[#merged + 1] = step
    end
  end
  return merged
end

-- Gives each step the cause of its entry in the schedule. Returns the steps that have one, which leaves out the test's
-- own faults, and the ids of the other entries: conditions such as the rates of the clocks.
local function attribute(failure, recorded, records)
  local steps, keep, entries, causes, future = {}, {}, {}, {}, futures.base_of(failure.keep)
  for _, entry in ipairs(explain.applied(failure)) do
    entries[entry.id] = not entry.is_last and entry or nil -- the workload waits for that fault
  end
  for _, step in ipairs(recorded) do
    local entry = entries[step.id]
    causes[step.id] = causes[step.id] or entry and { at = entry.at, match = match_at(records, entry.at) }
    steps[#steps + 1], step.cause = entry and step, causes[step.id]
  end
  for _, entry in ipairs(explain.applied(failure)) do
    keep[#keep + 1] = not (causes[entry.id] or future and entry.id >= future) and entry.id or nil
    if future and entry.kind == "latencies" then -- they end where the future begins
      keep[#keep + 1] = future + futures.NO_POSITION
    end
  end
  return steps, keep
end

-- Returns the source of as few steps as were found in time, if any form of them makes the test fail.
local function shortest_source(steps, fails, has_time)
  local verdicts = {}
  for _, form in ipairs { { 5 }, { 17 }, { 17, true } } do
    local function suffice(list)
      local source = source_of(list, table.unpack(form))
      if verdicts[source] == nil and has_time() then
        verdicts[source] = fails(assert(load("local world = ...\n" .. source, "=the directed test")))
      end
      return verdicts[source] == true
    end
    local merged = merge_resets(steps)
    local failing = suffice(merged) and merged or suffice(steps) and steps
    if failing then
      return source_of(shrink.list(failing, suffice), table.unpack(form))
    end
  end
end

---Returns the text of a test that has been seen to fail in the same way, unless the seed has drawn no fault. If no
---steps do that, the test names the faults of the seed instead.
---@param failure lunode.test.attempt
---@param options lunode.test.sim_options  of the test
---@param fails fun(keep: integer[]?, attach: fun(world: lunode.sim.world)): boolean  runs the test with the same seed
---@param has_time fun(): boolean  for another run
---@return string?  nil also if the time has not sufficed
function M.spec(failure, options, fails, has_time)
  local recorded, records, all = {}, {}, {}
  for i, entry in ipairs(explain.applied(failure)) do
    all[i] = entry.id
  end
  if not (failure.world.schedule[1] and has_time() and fails(failure.keep, function(world)
    record(world, recorded)
    records = world.log:subscribe()
  end)) then
    return nil
  end
  local steps, keep = attribute(failure, recorded, records)
  local source = steps[1] and shortest_source(steps, function(attach) return fails(keep, attach) end, has_time)
  if steps[1] and not source and not has_time() then
    return nil
  end
  return ('sim_it("survives", { seeds = { %d }, world = { keep = %s } }, function(world)\n%s\n'
    .. "  -- the body of the test%s\nend)"):format(failure.seed, literal(source and keep or all),
    source or all[1] and "  -- `keep` selects the faults that are listed above; they cannot be written as steps"
      or "  -- `keep` turns the faults off, because none is needed",
    (options.world or options.allow) and "; keep its other options too" or "")
end

return M
