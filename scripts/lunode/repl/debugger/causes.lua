-- The prompt's why(): replays a run up to its position, and follows the messages and timers that led there. A step is
-- what a node does in response to one of them: a loop iteration, and the iterations that only continue it.

local sorted = require "lunode.sorted"
local traces = require "lunode.sim.trace"

local M = {}

local OUTCOMES = { invoke = true, ok = true, failed = true, unknown = true, print = true, error = true }
-- The line hook makes a replay many times slower, and most causes are recent. So it covers only the last events, and
-- more of them if that was not enough.
local HOOKED_SHARES = { 1 / 32, 1 / 6, 1 }
local MIN_HOOKED = 500 -- events

-- Each life of a node has an entry in `loops`, with the state of its loop before the current event.
local function step_of_turn(state, world, loop)
  local known = state.loops[loop]
  local step = { t = world.now, node = loop.node.name, files = {}, records = {}, is_partial = not state.is_hooked }
  if not known.step then
    step.text = "starts"
  elseif known.arrivals[1] and not known.is_suspended then
    local last = known.arrivals[#known.arrivals]
    step.text, step.cause, step.arrivals, known.arrivals = last.text, last.cause, known.arrivals, {}
  elseif known.due >= 0 and known.due <= world.now then
    step.text, step.cause = "a timer fires", state.last_of[state.threads[1] or false]
    step.is_partial = step.is_partial or state.threads[1] ~= nil and not step.cause
  elseif state.places[1] and world.now > known.step.t and not known.is_suspended then
    step.text, step.cause = "continues after a wait, as for its disk", state.last_of[state.threads[1] or false]
    step.cause = step.cause or known.step
  else
    return known.step
  end
  return step
end

-- An iteration may take several messages. What it sends on the connection of one of them is the reply to that one.
local function sender_of(step, record)
  for _, arrival in ipairs(step.arrivals or {}) do
    if arrival.conn == record.conn then
      return setmetatable({ text = arrival.text, cause = arrival.cause or false }, { __index = step })
    end
  end
  return step
end

local function add_event(state, world, records)
  local loop = world.event and world.event.a
  local known = state.loops[loop or false]
  local step = known and (loop.turns ~= known.turns or loop.phase > 0 or loop.dead) and step_of_turn(state, world, loop)
  if step then
    known.step, state.latest = step, step
    for _, place in ipairs(state.places) do
      step.files[place.file] = step.files[place.file] or {}
      step.files[place.file][place.line] = true
    end
    for _, thread in ipairs(state.threads) do
      state.last_of[thread] = step
    end
  end
  for _, record in ipairs(records) do
    if record.kind == "send" then
      state.senders[record.id or false] = step and sender_of(step, record) or nil
    elseif record.kind == "deliver" then
      state.latest = {
        t = record.t, node = record.node, text = traces.describe(record), cause = state.senders[record.id],
        conn = record.conn,
      }
      local receiver = world.by_name[record.node]
      table.insert(receiver and state.loops[receiver.loop] and state.loops[receiver.loop].arrivals or {}, state.latest)
    elseif step and OUTCOMES[record.kind] then
      table.insert(step.records, record)
    end
  end
  for _, node in ipairs(world.nodes) do
    local entry = state.loops[node.loop] or { arrivals = {} }
    entry.turns, entry.due, entry.is_suspended = node.loop.turns, node.loop.due, node.loop.phase > 0
    state.loops[node.loop] = entry
  end
  state.places, state.threads = {}, {}
end

local function ranges(set)
  local parts = {}
  for _, line in ipairs(sorted.keys(set)) do
    if not set[line - 1] then
      parts[#parts + 1] = tostring(line)
    elseif not set[line + 1] then
      parts[#parts] = parts[#parts] .. "-" .. line
    end
  end
  return table.concat(parts, ",")
end

local function describe(step)
  local lines, indent = { ("%12.6f  %s  %s"):format(step.t, step.node, step.text) }, (" "):rep(16 + #step.node)
  for _, file in ipairs(sorted.keys(step.files or {})) do
    lines[#lines + 1] = ("%sruns %s:%s"):format(indent, file, ranges(step.files[file]))
  end
  for i = 1, math.min(#(step.records or {}), 4) do
    local text = traces.describe(step.records[i]):gsub("\nstack traceback:.*", "")
    lines[#lines + 1] = indent .. text:gsub("%s*\n%s*", " ")
  end
  return table.concat(lines, "\n")
end

-- Returns the latest step. Steps whose lines or cause may lie before the event `first` have `is_partial`.
local function replay(timeline, first)
  local state = { loops = {}, senders = {}, last_of = {}, places = {}, threads = {}, latest = nil, is_hooked = false }
  local function on_line(file, line, thread)
    state.places[#state.places + 1] = { file = file, line = line }
    local is_task = thread and thread ~= timeline.thread and not timeline.lines.is_runner[thread]
    if is_task and thread ~= state.threads[#state.threads] then
      table.insert(state.threads, thread)
    end
  end
  timeline:replay(timeline.at, function(records)
    add_event(state, timeline.world, records)
    if timeline.at == first then
      state.is_hooked = true
      timeline:watch(on_line) -- until the replay ends
    end
  end, first <= 0 and on_line or nil)
  return state.latest
end

---@param timeline lunode.repl.timeline
---@param limit integer  of steps
---@return string  the steps, oldest first
function M.explain(timeline, limit)
  local texts, step
  for _, share in ipairs(HOOKED_SHARES) do
    local first, is_partial = math.floor(timeline.at * (1 - share)) - MIN_HOOKED, false
    texts, step = {}, replay(timeline, first)
    while step and #texts < limit do
      table.insert(texts, 1, describe(step))
      step, is_partial = step.cause, is_partial or step.is_partial
    end
    if first <= 0 or not is_partial then
      break
    end
  end
  if step then
    table.insert(texts, 1, ("… why(%d) shows earlier steps"):format(3 * limit))
  end
  return texts[1] and table.concat(texts, "\n") or "no node has run yet"
end

return M
