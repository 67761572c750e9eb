-- The report of a seed that has failed: its faults, the tasks that were waiting, the transcript around the failure, and
-- the command that replays it.

local body = require "lunode.test.body"
local collections = require "lunode.collections"
local decoded = require "lunode.sim.decoded"
local exits = require "lunode.test.exits"
local options_of_run = require "lunode.test.options"
local tmp = require "lunode.test.tmp"
local traces = require "lunode.sim.trace"
local trail = require "lunode.sim.trail"

local M = {}

local DEFAULT_TIMEOUT = 30
local LAST = 30 -- records at the end of a transcript
local BEFORE, AFTER = 40, 10 -- records around a violation
local MAX_FAULTS, MAX_STACKS, MAX_FRAMES = 40, 12, 8
local LIBRARY = debug.getinfo(1, "S").source:match "^@(.*/)test/explain%.lua$" or "\0"

---The conditions and faults of the world's schedule that `keep` has allowed, by id.
---@param attempt { world: table, keep: integer[]? }
---@return lunode.sim.planned[]
function M.applied(attempt)
  local wanted, list = collections.set_of(attempt.keep or {}), {}
  for _, fault in ipairs(attempt.world.schedule) do
    if fault.kind ~= "limit" and (not attempt.keep or wanted[fault.id]) then
      list[#list + 1] = fault
    end
  end
  return list
end

local function entry_line(entry)
  return ("%5d  %10.3f s  %s"):format(entry.id, entry.at, entry.text)
end

local function faults(failure, original)
  local list, drawn = M.applied(failure), #M.applied { world = original.world }
  if drawn == 0 then
    return "no faults were drawn"
  elseif #list == 0 then
    return ("%d faults were drawn, none of which is needed"):format(drawn)
  end
  table.sort(list, function(a, b)
    return a.at < b.at or a.at == b.at and a.id < b.id
  end)
  local lines = { ("faults, %d of the %d that were drawn:"):format(#list, drawn) }
  for i = 1, math.min(#list, MAX_FAULTS) do
    lines[i + 1] = entry_line(list[i])
  end
  lines[#lines + 1] = #list > MAX_FAULTS and ("    … and %d more"):format(#list - MAX_FAULTS) or nil
  return table.concat(lines, "\n")
end

local function limits(world)
  local lines = { "shrinking has also limited the run:" }
  for _, entry in ipairs(world.schedule) do
    lines[#lines + 1] = entry.kind == "limit" and entry_line(entry) or nil
  end
  return lines[2] and table.concat(lines, "\n")
end

-- Returns a task's stack without the scheduler and the simulator, and whether it has a frame outside of lunode.
local function stack_of(thread)
  local frames, is_users = {}, false
  for level = 0, 200 do
    local info = debug.getinfo(thread, level, "Sln")
    if not info then
      break
    elseif info.currentline > 0 and not (info.source:find "/task/scheduler" or info.source:find "lunode/sim/") then
      local is_library = info.source:sub(2, #LIBRARY + 1) == LIBRARY
      is_users = is_users or not is_library
      frames[#frames + 1] = ("    %s:%d%s"):format(is_library and "lunode/" .. info.source:sub(#LIBRARY + 2)
        or info.short_src, info.currentline, info.name and ": in " .. info.name or "")
    end
  end
  return table.concat(frames, "\n", 1, math.min(#frames, MAX_FRAMES)), is_users
end

local function stopped_nodes(world)
  local lines = {}
  for _, node in ipairs(world.nodes) do
    local exit = node.last_exit
    local output = node.state == "up" and exit.output or node.last_output
    if node.state ~= "up" or exit.count > 1 then
      lines[#lines + 1] = ("  %s: %s, life %d%s%s"):format(node.name, node.state, node.boot,
        exit.count > 0 and ("; exits: %d, the last with code %s"):format(exit.count, exit.code) or "",
        output and "\n    last output: " .. output:match "^[^\n]*" or "")
    end
  end
  return lines[1] and "nodes that are down or keep exiting:\n" .. table.concat(lines, "\n")
end

-- Tasks with the same stack are listed together, and those in the user's code first.
local function waiting_tasks(world)
  local groups, by_stack = {}, {}
  for _, node in ipairs(world.nodes) do
    local is_alive = node.state == "up" or node.state == "paused"
    local scheduler = is_alive and node.env.package.loaded["lunode.task.scheduler"]
    for task in next, scheduler and scheduler.live or {} do
      local parker = task.state == "waiting" and debug.getinfo(task.thread, 2, "S") -- below yield and scheduler.park
      if task.state == "waiting" and not (parker and parker.source:find "/rpc/handlers%.lua$") then -- no idle worker
        local stack, is_users = stack_of(task.thread)
        local group = by_stack[stack] or { stack = stack, is_users = is_users, count = 0, nodes = {} }
        groups[#groups + 1], by_stack[stack] = not by_stack[stack] and group or nil, group
        group.count = group.count + 1
        group.nodes[#group.nodes + 1] = group.nodes[#group.nodes] ~= node.name and node.name or nil
      end
    end
  end
  table.sort(groups, function(a, b)
    return a.is_users and not b.is_users or a.is_users == b.is_users and a.stack < b.stack
  end)
  local lines = { "waiting tasks:" }
  for i = 1, math.min(#groups, MAX_STACKS) do
    lines[i + 1] = ("  %d on %s:\n%s"):format(groups[i].count, table.concat(groups[i].nodes, ", "), groups[i].stack)
  end
  lines[#lines + 1] = #groups > MAX_STACKS and ("  … and %d more stacks"):format(#groups - MAX_STACKS) or nil
  return #groups > 0 and table.concat(lines, "\n") or nil
end

---The virtual time of the violation that a history's check has found, if the test has failed because of it.
---@param failure lunode.test.attempt
---@return number?
function M.violated_at(failure)
  local violation = failure.world.violation
  return violation and failure.text:find(violation.text:match "^[^\n]*", 1, true) and violation.at or nil
end

-- Returns up to `count` records from a position on, in one direction, and in the order of time. The handshakes and
-- keepalives of lunode's connections are left out, because they are all that an idle cluster sends.
local function excerpt(records, position, step, count)
  local list = {}
  while records[position] and #list < count do
    local record = records[position]
    if not (record.conn and record.data) or decoded.kind(record.data) then
      table.insert(list, step > 0 and #list + 1 or 1, record)
    end
    position = position + step
  end
  return list
end

local function transcript(failure)
  local at, records, last = M.violated_at(failure), failure.world:records(), 0
  while at and records[last + 1] and records[last + 1].t <= at do
    last = last + 1
  end
  if last == 0 then
    local shown = excerpt(records, #records, -1, LAST)
    local text = table.concat(traces.lines(shown, 1, #shown), "\n")
    return "the end of the transcript (--trace prints all of it):\n" .. text
  end
  local shown = excerpt(records, last, -1, BEFORE)
  local before = #shown
  table.move(excerpt(records, last + 1, 1, AFTER), 1, AFTER, before + 1, shown)
  local lines = traces.lines(shown, 1, #shown)
  local subject = failure.world.violation.found_at and "the write" or "the violation"
  table.insert(lines, before + 1, "   ^^^^^^^^^  " .. subject)
  return ("the transcript around %s (--trace prints all of it):\n%s"):format(subject, table.concat(lines, "\n"))
end

---@param failure lunode.test.attempt
---@param name string  the test's
---@return string
function M.replay_command(failure, name)
  local words = { "lunode", "test", "--seed", tostring(failure.seed) }
  if failure.keep then
    words[#words + 1] = "--keep " .. (#failure.keep > 0 and table.concat(failure.keep, ",") or "none")
  end
  words[#words + 1] = options_of_run.strict and "--strict" or nil
  if body.timeout > DEFAULT_TIMEOUT then
    words[#words + 1] = ("--timeout %g"):format(body.timeout)
  end
  words[#words + 1] = "--filter " .. tmp.quote("^" .. name:gsub("[%^%$%(%)%%%.%[%]%*%+%-%?]", "%%%0") .. "$")
  local file = options_of_run.file or "FILE"
  words[#words + 1] = file:find "^[%w_./-]+$" and file or tmp.quote(file)
  return table.concat(words, " ")
end

---@param failure lunode.test.attempt
---@param name string  the test's
---@param shrinking? lunode.test.simplifier  that has led to this failure
---@param directed? string  a test that fails in the same way
---@return string
function M.failure(failure, name, shrinking, directed)
  local world, replaced = failure.world, shrinking and shrinking.replaced
  local original = shrinking and not replaced and shrinking.failure or failure
  local text = assert(failure.text):gsub("\nstack traceback:\n?$", "") -- it had only the runner's frames
  local parts = {
    exits.with_errors(world, text),
    ("seed %d, virtual time %.6f s; %s"):format(failure.seed, world.now, faults(failure, original)),
  }
  parts[#parts + 1] = limits(world)
  if shrinking and shrinking.is_out_of_time then
    parts[#parts + 1] = "shrinking ran out of time, so a simpler run may fail too"
  end
  local hangs = failure.late or world.timed_out_at == world.now and not M.violated_at(failure)
  parts[#parts + 1] = hangs and stopped_nodes(world) or nil
  parts[#parts + 1] = hangs and waiting_tasks(world) or nil
  parts[#parts + 1] = M.violated_at(failure) and trail.text(world) or nil
  parts[#parts + 1] = transcript(failure)
  parts[#parts + 1] = directed and "this directed test fails in the same way:\n  " .. directed:gsub("\n", "\n  ")
  local command = M.replay_command(failure, name)
  parts[#parts + 1] = ("to see it again:\n  %s\nto open it at the prompt:\n  %s --repl"):format(command, command)
  if world.unrepeatable then
    parts[#parts + 1] = ("the seed may not repeat: a node has called a function of the spec, and %s"):format(
      world.unrepeatable)
  end
  if replaced then -- two bugs can have the same message
    parts[#parts + 1] = ("this plain run has replaced a failure with the same message and %d faults:\n  %s"):format(
      #M.applied(replaced), M.replay_command(replaced, name))
  end
  return table.concat(parts, "\n")
end

return M
