-- Names the event that has made an invariant false. Most such events are a turn of a node's loop, which the trace does
-- not record, so the turn is named by what had reached the node since its previous one.

local decoded = require "lunode.sim.report.decoded"
local fields = require "lunode.sim.fields"
local traces = require "lunode.sim.trace"

local M = {}

local SUBJECT = "the event that made it false"
local INPUTS = fields.set "accept close deliver refused resume signal"
local MAX_RECORDS = 8

---@class lunode.sim.breach
---@field explanation string?  a section of the report
---@field reason any  what the property has returned with its verdict, or its error
---@field marker lunode.sim.marker?

---What the world was like when an invariant last held.
---@class lunode.sim.breach.watch
---@field private world table
---@field private held_at number?
---@field private steps integer
---@field private has_body_run boolean  since then
---@field private count integer  of the trace's records
---@field private turns table<lunode.sim.node, integer>  of the nodes' loops
---@field private counts table<lunode.sim.node, integer>  of the records at the end of each node's last turn
---@field private first integer  of the records when the watch began
local methods = {}
local metatable = { __index = methods, __name = "lunode.sim.breach.watch" }

---@param world table
---@return lunode.sim.breach.watch
function M.watch(world)
  local self = setmetatable({
    world = world, held_at = nil, steps = 0, has_body_run = false, count = 0, turns = {}, counts = {},
    first = world.log.count,
  }, metatable)
  world:on("run", function()
    self.has_body_run = true
  end)
  return self
end

-- The node whose loop the latest event has run, if any.
local function running_node(world)
  local subject = world.event and world.event.a
  local node = type(subject) == "table" and rawget(subject, "node")
  return type(node) == "table" and rawget(node, "loop") == subject and node or nil
end

function methods:note_holding()
  local world = self.world
  self.held_at, self.steps, self.has_body_run, self.count = world.now, world.steps, false, world.log.count
  local node = running_node(world)
  if node and self.turns[node] ~= node.loop.turns then -- a turn that waits for the disk has not ended
    self.turns[node], self.counts[node] = node.loop.turns, self.count
  end
end

-- What has reached a node since the trace had `count` records.
local function inputs_of(node, count)
  local inputs = {}
  local log = node.world.log
  for _, record in ipairs(log:mark_unread(log:records(count))) do
    local is_upkeep = record.data and not decoded.kind(record.data)
    if record.node == node.name and record.kind == "boot" then
      inputs = { record } -- what has arrived before has reached no process
    elseif record.node == node.name and INPUTS[record.kind] and not (is_upkeep or record.is_unread) then
      inputs[#inputs + 1] = record
    end
  end
  return inputs
end

---@private
---@return string description
---@return lunode.sim.record[] records
---@return boolean is_event  the last record is certain to be the event, and not only its context
function methods:latest_event()
  local node = running_node(self.world)
  if not node then
    local records = self.world.log:records(self.count)
    return records[1] and "" or " a callback of the test, or a step of the simulated network or disk", records, true
  end
  local inputs = inputs_of(node, self.counts[node] or self.first)
  if inputs[2] then -- an invariant is checked only between turns, so any of them may be the cause
    local which = #inputs > MAX_RECORDS and (", of which these are the last %d"):format(MAX_RECORDS) or ""
    return (" %s handled %d inputs at once%s"):format(node.name, #inputs, which), inputs, false
  elseif inputs[1] then
    return (" %s handled this input"):format(node.name), inputs, true
  end
  local earlier = inputs_of(node, 0)
  local description = (" %s ran a timer or continued a task"):format(node.name)
  return description .. (earlier[1] and "; its last input was" or ""), { earlier[#earlier] }, false
end

---@param reason any
---@return lunode.sim.breach?  nil on real processes, whose events the test does not see
function methods:explain(reason)
  local world = self.world
  if world.is_real then
    return nil
  elseif not self.held_at then
    return { reason = reason, explanation = "it was already false at its first check" }
  elseif world.steps == self.steps then
    local explanation = "no event made it false: it held at %.6f s, and only the test's body has run or time has passed"
    return { reason = reason, explanation = explanation:format(self.held_at) }
  end
  local description, records, is_event = self:latest_event()
  local is_certain = not self.has_body_run
  local lines = traces.lines(records, math.max(1, #records - MAX_RECORDS + 1), #records)
  local subject = is_certain and SUBJECT or SUBJECT .. ", unless the test's body did"
  table.insert(lines, 1, ("%s:%s"):format(subject, description))
  local marker = is_event and is_certain and records[1] and { record = records[#records], subject = SUBJECT } or nil
  return { reason = reason, explanation = table.concat(lines, "\n"), marker = marker }
end

return M
