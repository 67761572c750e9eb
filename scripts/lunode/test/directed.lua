-- Turns the faults of a failed seed into the steps of a directed test. A step waits for a kind of message if its fault
-- has followed one, so it depends neither on what seeds draw nor on the number of other messages.

local collections = require "lunode.collections"
local decoded = require "lunode.sim.decoded"
local explain = require "lunode.test.explain"
local shrink = require "lunode.test.shrink"
local sorted = require "lunode.sorted"

local M = {}

local MAX_STEPS = 12 -- a longer test explains nothing
local LEAD = 0.05 -- seconds before its message from which a step waits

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

-- Adds a step for each fault that the world's schedule injects.
local function record(world, steps)
  local inject = world.fault
  function world.fault(_, options)
    local fault, step = inject(world, options), { at = world.now, id = options.id }
    local stop = fault.stop
    steps[#steps + 1], step.options = options.id and step, collections.merge({}, options)
    step.options.id, step.options.text = nil, nil
    function fault.stop(_)
      step.options.duration = fault.active and world.now - step.at or step.options.duration
      stop(fault)
    end
    return fault
  end
end

-- Returns the argument of world:when for a message that was sent at this time, if there is one.
local function match_at(records, at)
  local match
  for i = #records, 1, -1 do
    local sent = records[i]
    local is_message = sent.kind == "send" and sent.data -- not a FIN or a reset, which the fault itself may have sent
    local kind = is_message and sent.t <= at and sent.t > at - 2 * LEAD and decoded.kind(sent.data)
    if kind and sent.t == at and not (match and kind == "reply") then -- a request says more
      match = { kind = "send", from = sent.from, to = sent.to, message = kind, after = math.max(0, at - LEAD) }
    elseif match and kind == match.message and sent.from == match.from and sent.to == match.to then
      match.after = math.max(match.after, (sent.t + at) / 2)
    end
  end
  return match
end

local function source_of(steps, digits)
  local lines = {}
  for i, step in ipairs(steps) do
    local cause, call = step.cause, "world:fault " .. literal(step.options, digits)
    if i == 1 or steps[i - 1].cause ~= cause then
      lines[#lines + 1] = ("  world:%s(%s, function()"):format(cause.match and "when" or "at",
        literal(cause.match or cause.at, digits))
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

---Returns the text of a test that has been seen to fail in the same way, if a few steps do that.
---@param failure lunode.test.attempt
---@param options lunode.test.sim_options  of the test
---@param fails fun(keep: integer[]?, attach: fun(world: lunode.sim.world)): boolean  runs the test with the same seed
---@return string?
function M.spec(failure, options, fails)
  local steps, records, keep = {}, {}, {}
  local is_recorded = fails(failure.keep, function(world)
    record(world, steps)
    records = world.log:subscribe()
  end)
  if not (is_recorded and steps[1]) then
    return nil
  end
  for _, entry in ipairs(explain.applied(failure)) do
    local cause
    for _, step in ipairs(steps) do
      if step.id == entry.id then
        cause = cause or { at = entry.at, match = match_at(records, entry.at) }
        step.cause = cause
      end
    end
    keep[#keep + 1] = not cause and entry.id or nil -- a condition, such as the rates of the clocks
  end
  for i = #steps, 1, -1 do
    if not steps[i].cause then -- the test's own
      table.remove(steps, i)
    end
  end
  local merged, verdicts = merge_resets(steps), {}
  for _, digits in ipairs { 5, 17 } do
    local function suffice(list)
      local source = source_of(list, digits)
      if verdicts[source] == nil then
        verdicts[source] = fails(keep, assert(load("local world = ...\n" .. source, "=the directed test")))
      end
      return verdicts[source]
    end
    local failing = suffice(merged) and merged or suffice(steps) and steps
    if failing then
      steps = shrink.list(failing, suffice)
      return #steps <= MAX_STEPS and ('sim_it("survives", { seeds = { %d }, world = { keep = %s } }, function(world)\n'
        .. "%s\n  -- the body of the test%s\nend)"):format(failure.seed, literal(keep), source_of(steps, digits),
        (options.world or options.strict) and "; keep its other options too" or "") or nil
    end
  end
end

return M
