-- Measures a workload: messages between the members, latency, and the time until a write is visible everywhere.
-- While the world runs, it only keeps references to what the members send.

local collections = require "lunode.util.collections"
local decoded = require "lunode.sim.report.decoded"
local msgpack = require "lunode.msgpack"
local sorted = require "lunode.sorted"
local visibility = require "lunode.sim.workload.visibility"

local M = {}

local INTERVALS = 50 -- of a plot
local TOLERANCE = 1.1 -- a percentile that may be higher by more than this factor is printed as a bound

---In virtual seconds. The table is empty without a sample.
---@class lunode.sim.percentiles
---@field p50 number
---@field p95 number
---@field p99 number
---@field max number

---The result of `workload:stats`.
---@class lunode.sim.workload_stats
---@field operations integer  the calls before the final reads
---@field failed integer  those of them that did not succeed
---@field messages number  between the members per operation, until the clients stop; without lunode's handshakes and
---  pings
---@field by_kind table<string, number>  the same for each RPC method, "reply", or type of message
---@field latency lunode.sim.percentiles  of the successful operations
---@field visibility lunode.sim.percentiles  from the call of a successful write until all members show it, or until
---  its reply if that is later; estimated from the reads

---@class lunode.sim.meter
---@field private world lunode.sim.world
---@field private plan table  of the workload
---@field private began number
---@field private sent any[]  for each segment or datagram: its time, its bytes, and its socket or false
local methods = {}
local metatable = { __index = methods }

---@param world lunode.sim.world
---@param plan table
---@return lunode.sim.meter
function M.start(world, plan)
  local sent, count, is_member = {}, 0, collections.set_of(plan.members)
  function world.traffic.on_send(link, data, socket)
    if is_member[link.from.node] and is_member[link.to.node] and link.from ~= link.to and not plan.is_stopped then
      sent[count + 1], sent[count + 2], sent[count + 3], count = world.now, data, socket or false, count + 3
    end
  end
  return setmetatable({ world = world, plan = plan, began = world.now, sent = sent }, metatable)
end

-- Calls `fn(time, kind)` for each message. A segment can have several MessagePack values, or a part of one.
local function each_message(sent, fn)
  local partial, own_calls = {}, {} -- by socket; by connection, caller and msgid
  for i = 1, #sent, 3 do
    local at, socket, position = sent[i], sent[i + 2], 1
    local bytes = (partial[socket] or "") .. sent[i + 1]
    partial[socket] = nil
    while socket and bytes:find("^[\x80-\x9f\xdc-\xdf]", position) do
      local message, after = msgpack.decode(bytes, position)
      if message == nil and not after then
        partial[socket], position = bytes:sub(position), math.maxinteger
        break
      elseif message == nil then
        break
      end
      local kind = decoded.kind(bytes:sub(position, after - 1))
      local call = ("%d %s %s"):format(socket.id, kind and socket.link.to.name or socket.host.name, message[2])
      if not kind then
        own_calls[call] = message[1] == 0 or nil
      elseif not (kind == "reply" and own_calls[call]) then
        fn(at, kind)
      end
      position = after --[[@as integer]]
    end
    if position <= #bytes then -- a datagram that looks like one of lunode's pings is the script's own
      local kind = decoded.kind(bytes:sub(position)) or (decoded.text(bytes) or ""):match "^[%a_]+"
      fn(at, kind or "bytes")
    end
  end
end

local function percentiles(samples)
  table.sort(samples)
  local function at(percent)
    return samples[(#samples * percent + 99) // 100]
  end
  return { p50 = at(50), p95 = at(95), p99 = at(99), max = at(100) }
end

-- Returns further lines, which name the figures that the run may understate.
local function describe_bounds(stats, delays, limits, ended)
  local highest, spreading = {}, 0
  for write, limit in pairs(limits) do
    table.insert(highest, math.max(limit, write.returned_at - write.called_at))
    if limit == math.huge or write.called_at + delays[write] > ended then
      spreading = spreading + 1
    end
  end
  if not highest[1] then
    return ""
  end
  local at_most, names = percentiles(highest), {}
  for _, name in ipairs { "p50", "p95", "p99" } do
    if at_most[name] > TOLERANCE * stats.visibility[name] then
      table.insert(names, name)
    end
  end
  table.insert(names, "max") -- the slowest write may lie between any two reads
  local text = "\nlower bound: visibility " .. table.concat(names, ", ")
  if spreading == 0 then
    return text
  end
  return ("%s\nlower bound: messages, as %d of %d writes were still spreading"):format(text, spreading, #highest)
end

local function describe(stats)
  local kinds, lines = {}, {}
  for i, kind in ipairs(sorted.keys(stats.by_kind)) do
    kinds[i] = ("%s %.2f"):format(kind, stats.by_kind[kind])
  end
  lines[1] = ("operations: %d, of which %d failed"):format(stats.operations, stats.failed)
  lines[2] = ("messages per operation: %.2f"):format(stats.messages)
    .. (kinds[1] and (" (%s)"):format(table.concat(kinds, ", ")) or "")
  for i, name in ipairs { "latency", "visibility" } do
    local of = stats[name]
    lines[2 + i] = not of.max and name .. ": no samples" or ("%s: p50 %.1f, p95 %.1f, p99 %.1f, max %.1f ms"):format(
      name, of.p50 * 1000, of.p95 * 1000, of.p99 * 1000, of.max * 1000)
  end
  return table.concat(lines, "\n")
end

local function add_operation(stats, op, delay)
  stats.operations = stats.operations + 1
  if op.status == "ok" then
    local latency = op.returned_at - op.called_at
    table.insert(stats.latency, latency)
    if op.is_write then
      table.insert(stats.visibility, math.max(latency, delay))
    end
  elseif op.ret then
    stats.failed = stats.failed + 1
  end
end

local function estimate_visibility(plan)
  local checker = plan.model.checker
  if checker and checker.lacks then
    return visibility.estimate(plan.turns.keys, checker)
  end
  return {}, {}
end

-- Returns the statistics of each of the equal intervals into which `count` divides the run, and their length.
local function measure(self, count, delays)
  local length, list = math.max((self.plan.stopped_at or self.world.now) - self.began, 1e-9) / count, {}
  for i = 1, count do
    list[i] = { operations = 0, failed = 0, messages = 0, by_kind = {}, latency = {}, visibility = {} }
  end
  local function at(time)
    return list[math.min(count, math.floor((time - self.began) / length) + 1)]
  end
  for _, op in ipairs(self.plan.history.operations) do
    if not op.is_final then
      add_operation(at(op.called_at), op, delays[op] or 0)
    end
  end
  each_message(self.sent, function(time, kind)
    local stats = at(time)
    stats.messages, stats.by_kind[kind] = stats.messages + 1, (stats.by_kind[kind] or 0) + 1
  end)
  local omitted = {} -- they count, so that the messages per operation do not depend on the length of the run
  for _, time in ipairs(self.plan.turns and self.plan.turns.omitted or {}) do
    omitted[at(time)] = (omitted[at(time)] or 0) + 1
  end
  for _, stats in ipairs(list) do
    local operations = math.max(stats.operations + (omitted[stats] or 0), 1)
    for kind, messages in pairs(stats.by_kind) do
      stats.by_kind[kind] = messages / operations
    end
    stats.messages = stats.messages / operations
    stats.latency, stats.visibility = percentiles(stats.latency), percentiles(stats.visibility)
  end
  return list, length
end

---@return lunode.sim.workload_stats
function methods:stats()
  local delays, limits = estimate_visibility(self.plan)
  local list, length = measure(self, 1, delays)
  local text = describe(list[1]) .. describe_bounds(list[1], delays, limits, self.began + length)
  return setmetatable(list[1], { __tostring = function() return text end })
end

---Returns what the trace page plots: the statistics of each interval, and the lines that sum them up.
---@return { began: number, length: number, intervals: lunode.sim.workload_stats[], summary: string }
function methods:series()
  local count = math.max(1, math.min(INTERVALS, #self.plan.history.operations // 10))
  local intervals, length = measure(self, count, (estimate_visibility(self.plan)))
  return { began = self.began, length = length, intervals = intervals, summary = tostring(self:stats()) }
end

return M
