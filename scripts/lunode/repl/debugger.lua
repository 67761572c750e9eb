-- The prompt on a simulated world, for `lunode test --repl` and `lunode repl --sim`: the commands that move through its
-- timeline, look at its nodes, and branch it. It is a backend of lunode.repl.prompt. Guide: docs/guide/debugging.md.

local activity = require "lunode.repl.tools.activity"
local breakpoints = require "lunode.repl.debugger.breakpoints"
local causes = require "lunode.repl.debugger.causes"
local collections = require "lunode.util.collections"
local complete = require "lunode.repl.complete"
local inspect = require "lunode.repl.inspect"
local listing = require "lunode.repl.listing"
local names = require "lunode.repl.names"
local sessions = require "lunode.repl.session"
local sim_clients = require "lunode.repl.debugger.clients"
local sim_lines = require "lunode.repl.debugger.lines"
local sim_nodes = require "lunode.repl.debugger.nodes"
local sim_scopes = require "lunode.repl.debugger.scopes"
local sorted = require "lunode.sorted"
local source_lines = require "lunode.repl.source_lines"
local traces = require "lunode.sim.trace"

local M = {}

local NAME = "sim"
local CONTEXT, MAX_PASSED = 4, 10 -- trace records that are shown after a jump, and after a step
local MAX_MATCHES, MAX_CAUSES = 60, 12 -- records of trace "text", and steps of why()
local WAIT = 60 -- virtual seconds that `run` waits for a condition
local MAX_VALUE = 500 -- bytes that `changed` shows
local UNSEEN = "the prompt sees a local variable only while a callback or a task uses it"
local WHOLE = { depth = 16, items = 10000, bytes = 1 << 20, size = 1 << 20, width = math.huge }

local HELP = {
  { "step", "step(events?)", "runs one event, or several" },
  { "back", "back(events?)", "goes back one event, or several" },
  { "run", "run(seconds)", "runs for a virtual time, or goes back if it is negative; run() runs a test to its end" },
  { "run", 'run("n1.x > 3", seconds?)', "runs until an expression or a function is true" },
  { "run", 'run("node.lua:12", condition?)', "runs until a node reaches a line, and shows its local variables" },
  { "back", 'back("node.lua:12", condition?)', "goes back to the last event that ran a line" },
  { "go", "go(time)", "goes to a virtual time" },
  { "changed", 'changed "n1.x"', "goes back to the event and the line that last changed an expression" },
  { "why", "why(steps?)", "the messages and timers that led to this event, and the lines that they ran" },
  { "enter", 'enter "n1"', "makes a node's variables visible without the prefix n1.; enter() leaves it" },
  { "rows", "rows(prefix?)", "the entered node's rows, decoded; its store is `store`, `self.store` or kv's `db`" },
  { "tasks", "tasks()", "the entered node's tasks: what each waits for, its stack and its local variables" },
  { "connections", "connections()", "the entered node's connections" },
  { "nodes", "nodes()", "the nodes and their states" },
  { "messages", "messages()", "the messages in flight" },
  { "trace", "trace(records?)", "the transcript before this event" },
  { "trace", 'trace "text"', "the records of the whole run that contain a text" },
  { "crash", 'crash "n1"', 'cuts the power of a node, until restart "n1" or heal()' },
  { "partition", 'partition { isolate = "n1" }', "as world:partition" },
  { "fault", "fault(options)", 'as world:fault: fault { kind = "pause", nodes = { "n1" } }' },
  { "heal", "heal()", "ends all active faults" },
  { "faults", "faults()", "the faults that the seed has scheduled" },
  { "drop", "drop(id, ...)", "replays the run without these scheduled faults, and without injected ones" },
  { "reset", "reset()", "returns to the original run, where the prompt began" },
  { "save", 'save "x_spec.lua"', "writes what was typed as a spec that asserts the results" },
}

---@class lunode.repl.debugger : lunode.repl.backend
---@field timeline lunode.repl.timeline
---@field session lunode.repl.session
---@field scopes lunode.repl.sim_scopes
---@field entered string?  a node's name
---@field name string  for the prompt
---@field home integer  the position at which the prompt began
---@field keep integer[]?  of the original run
---@field schedule lunode.sim.planned[]  of a run to its end
---@field schedule_branch integer?  the branch of the timeline that had this schedule
---@field save? fun(path: string)
---@field endless boolean?
---@field found { what: any, at: integer }?  the last result of `changed`
---@field print fun(text: string)
local methods = {}
local metatable = { __index = methods, __name = "lunode.repl.debugger" }

local commands = {}

local function check(is_valid, usage)
  if not is_valid then
    error(usage, 0)
  end
end

local function is_finite(value)
  return type(value) == "number" and value > -math.huge and value < math.huge
end

-- ---------------------------------------------------------------- moving

local function print_records(self, count)
  local records = self.timeline.world.log:all_records()
  for _, line in ipairs(traces.lines(records, math.max(1, #records - count + 1), #records)) do
    self.print(inspect.escape(line, "\n") .. "\n")
  end
end

---Prints the last trace records and the position.
---@param records? integer
function methods:show(records)
  local timeline = self.timeline
  print_records(self, records or CONTEXT)
  local ending = timeline.failure and ": the run has failed\n" .. inspect.escape(timeline.failure, "\n\t")
    or timeline.ended and ": the test has passed" or ""
  self.print(("event %d at %.6f s%s\n"):format(timeline.at, timeline.world.now, ending))
end

local function step(self, events, direction)
  check(events == nil or math.type(events) == "integer" and events >= 0, "expected a number of events, as in step(10)")
  local timeline = self.timeline
  local before = timeline.world.log:total()
  timeline:go(timeline.at + direction * math.min(events or 1, 1 << 53))
  self:show(direction > 0 and math.min(timeline.world.log:total() - before, MAX_PASSED) or nil)
end

function commands.step(self, events)
  step(self, events, 1)
end

local line_of = source_lines.parse

local function note_skipped(self)
  if self.timeline.lines.has_skipped then
    self.print(("the prompt has examined only the first %d passes in an event with a long loop\n")
      :format(sim_lines.MAX_REPEATS))
  end
end

local function go_to_line(self, place, condition, is_back)
  check(condition == nil or type(condition) == "string", [[expected a condition in quotes, such as "key == 'k1'"]])
  local timeline, from = self.timeline, self.timeline.at
  local breakpoint = breakpoints.new(timeline, place, condition, self.entered, is_back)
  if is_back then
    local is_repeated = self.found and self.found.what == place.text and self.found.at == from
    timeline:replay(from - (is_repeated and 1 or 0), function() end, breakpoint.on_line)
  else
    timeline:go(from)
    local limit = self.endless and timeline.world.now + WAIT or math.huge
    local _ <close> = timeline:watch(breakpoint.on_line)
    timeline:scan(function() return breakpoint.hit or timeline.world.now >= limit end)
  end
  local hit = breakpoint.hit
  note_skipped(self)
  timeline.touched = timeline.touched or condition ~= nil
  timeline:go(hit and hit.at or from)
  if not hit then
    local later = self.endless and ("in the next %d seconds"):format(WAIT) or "after this event"
    error(breakpoints.explain_miss(breakpoint, is_back and "before this event" or later), 0)
  end
  self.found = { what = place.text, at = hit.at }
  self:show()
  self.print(breakpoints.describe(hit))
end

function commands.back(self, events, condition)
  if line_of(events) then
    return go_to_line(self, line_of(events), condition, true)
  end
  step(self, events, -1)
end

function commands.go(self, time)
  check(is_finite(time), "go: expected a virtual time in seconds, as in go(2.5)")
  self.timeline:go_to_time(time)
  self:show()
end

local function compile(self, what)
  if type(what) == "function" then
    return what
  end
  check(type(what) == "string", 'expected a function, or an expression in quotes such as "n1.x"')
  local chunk, err = load("return " .. what, "=expression", "t", self.session.env)
  return chunk or error(err, 0)
end

local function evaluate(timeline, fn)
  timeline.touched, timeline.locked = true, true
  timeline.world:set_observed(true)
  local ok, value = pcall(fn)
  timeline.locked = false
  timeline.world:set_observed(false)
  return ok, value
end

function commands.run(self, what, seconds)
  local timeline = self.timeline
  if line_of(what) then
    local is_back = type(seconds) == "number" and seconds < 0
    return go_to_line(self, line_of(what), not is_back and seconds or nil, is_back)
  elseif type(what) == "number" then
    return commands.go(self, timeline.world.now + what)
  elseif what == nil then
    check(not self.endless, "run: this cluster runs for ever; give seconds or a condition")
    timeline:go(math.huge)
    return self:show()
  end
  check(seconds == nil or is_finite(seconds), "run: the time limit must be a number of seconds")
  local limit, holds, err = timeline.world.now + (seconds or self.endless and WAIT or math.huge), false, nil
  local fn = compile(self, what)
  timeline:scan(function()
    local ok, value = evaluate(timeline, fn) -- it has no value while a node is down, or has not created its variables
    holds, err = ok and value and true or false, not ok and value
    return holds or timeline.world.now >= limit
  end)
  self:show()
  check(holds, "run: the condition did not become true" .. (err and "; it raises: " .. tostring(err) or ""))
end

local function text_of(self, fn)
  local ok, value = evaluate(self.timeline, fn)
  return ok and inspect.inspect(value, WHOLE)
end

-- Runs the event at a position again, and returns the line after which the expression last had a new value.
local function changing_line(self, fn, at)
  local timeline, follow, found, text = self.timeline, breakpoints.follower(self.timeline), nil, nil
  timeline:go(at - 1)
  local function look(file, line, thread)
    local now, previous = text_of(self, fn), follow(file, line, thread)
    if now and now ~= text then -- a value that has only become visible, as after `start`, was set by an unknown line
      found = text and previous or nil
    end
    text = now
  end
  local _ <close> = timeline:watch(function(file, line, thread)
    look(thread and file, line, thread)
  end)
  local _ <close> = timeline.lines:follow_returns(look)
  timeline:scan(function() return timeline.at >= at end)
  look()
  return found
end

-- A handler of a service or of kv writes on the leader, and each member's rows change at a later event. So this
-- evaluates the expression on the leader's uncommitted rows, in the handlers of the entries that the event applies.
local function writing_line(self, fn, at, entries, wanted)
  local timeline, follow, found, text = self.timeline, breakpoints.follower(self.timeline), nil, nil
  timeline:go(1)
  local function look(file, line, thread)
    if thread and not timeline.lines.is_runner[thread] then
      return
    end
    local now = self.scopes:as_writer(timeline.world.cpu.node, entries, text_of, self, fn)
    local previous = follow(now and thread and file, line, thread)
    if previous and now == wanted and text ~= wanted then
      found = previous
    end
    text = now
  end
  local _ <close> = timeline:watch(look)
  timeline:scan(function() return timeline.at >= at end)
  return found
end

-- Of a long text, the part in which it begins to differ from another.
local function excerpt(text, other)
  local same = 0
  while same < #text and text:byte(same + 1) == other:byte(same + 1) do
    same = same + 1
  end
  local first = same > MAX_VALUE // 2 and math.max(#text, #other) > MAX_VALUE and same - MAX_VALUE // 5 or 1
  local head, tail = first > 1 and "… " or "", #text >= first + MAX_VALUE and " …" or ""
  return head .. inspect.escape(text:sub(first, first + MAX_VALUE - 1)) .. tail
end

function commands.changed(self, what)
  local timeline, fn = self.timeline, compile(self, what)
  check(evaluate(timeline, fn)) -- reports a mistake at once
  local is_repeated = self.found and self.found.what == what and self.found.at == timeline.at
  local last, at, old, new = timeline.at - (is_repeated and 1 or 0), timeline.at, nil, nil
  local applied, entries = 0, nil -- of the member whose replicated rows the expression reads
  timeline:go(1)
  timeline:scan(function()
    self.scopes.applied = nil
    local text = text_of(self, fn)
    if text and text ~= new then
      at, old, new = timeline.at, new, text
      entries = self.scopes.applied and { first = applied + 1, last = self.scopes.applied }
    end
    applied = text and self.scopes.applied or applied
    return timeline.at >= last
  end)
  local line
  if old and entries then
    line = writing_line(self, fn, at, entries, new)
  elseif old then
    line = changing_line(self, fn, at)
  end
  if old then
    note_skipped(self)
  end
  timeline:go(at)
  self.found = { what = what, at = at }
  self:show()
  if line then
    self.print(breakpoints.describe(line, at))
  elseif old then
    self.print "the prompt has seen no line of a script write this value\n"
  end
  self.print(old and ("before: %s\nafter:  %s\n"):format(excerpt(old, new), excerpt(new, old))
    or ("it has been %s since it first had a value\n"):format(excerpt(new or "the same", "")))
end

-- ---------------------------------------------------------------- looking

local function node_of(self, name)
  check(name, 'enter a node first, as in enter "n1"')
  self.timeline.touched = true
  return self.timeline.world.by_name[name] or error(("there is no node %s at this event; see nodes()"):format(name), 0)
end

function commands.enter(self, name)
  name = type(name) == "table" and getmetatable(name) and getmetatable(name).node or name
  check(name == nil or type(name) == "string", 'enter: expected the name of a node, as in enter "n1"')
  self.entered = name and node_of(self, name).name
  self.name = self.entered or NAME
end

function commands.rows(self, prefix)
  return self.scopes:rows(node_of(self, self.entered), prefix)
end

for _, name in ipairs { "tasks", "connections" } do
  commands[name] = function(self)
    local node = node_of(self, self.entered)
    local list = activity[name](node.env.require)
    if not node:is_running() then
      listing.cut(list, ("%s is down at this event"):format(node.name))
    end
    return list
  end
end

function commands.require(self, name)
  if self.entered then
    return node_of(self, self.entered).env.require(name)
  end
  return sim_clients.require(self.timeline, name)
end

function commands.nodes(self)
  return sim_nodes.nodes(self.timeline.world)
end

function commands.messages(self)
  self.timeline.touched = true
  return sim_nodes.messages(self.timeline.world)
end

local function search_trace(self, text)
  local timeline, from, found, before = self.timeline, self.timeline.at, {}, 0
  timeline:replay(self.endless and from or math.huge, function(records)
    for _, record in ipairs(records) do
      local line = { text = ("%s  %s"):format(record.node or "*", traces.describe(record)) }
      if traces.carries(record, text) or traces.carries(line, text) then
        found[#found + 1], before = record, timeline.at <= from and #found + 1 or before
      end
    end
  end)
  timeline:go(from)
  local first = math.max(1, math.min(before - MAX_MATCHES * 3 // 4, #found - MAX_MATCHES) + 1)
  local lines = traces.lines(found, first, math.min(#found, first + MAX_MATCHES - 1))
  local summary = ("%d of %d matching records"):format(#lines, #found)
  if before < #found then
    table.insert(lines, before - first + 2, "   ---------  this event")
  end
  lines[#lines + 1] = summary
  self.print(inspect.escape(table.concat(lines, "\n"), "\n") .. "\n")
end

function commands.trace(self, what)
  if type(what) == "string" then
    return search_trace(self, what)
  end
  check(what == nil or math.type(what) == "integer", "trace: expected a number of records, or a text to search for")
  self:show(what or 20)
end

function commands.why(self, steps)
  check(steps == nil or math.type(steps) == "integer" and steps > 0, "why: expected a number of steps")
  self.print(inspect.escape(causes.explain(self.timeline, steps or MAX_CAUSES), "\n") .. "\n")
end

function commands.save(self, path)
  check(self.save, "save: only an interactive session can be saved")
  check(pcall(self.save, path))
end

-- `n1` at the prompt. It holds no object of a replay, so it stays valid when the run moves.
local function scope_of(self, name)
  return setmetatable({}, {
    node = name,
    __index = function(_, key)
      local value, is_local = self.scopes:variable(node_of(self, name), key)
      if value == nil and not is_local then
        value = self.scopes:get(node_of(self, name), key)
      end
      local is_defined = is_local or not names.is_typed(debug.getinfo(2, "S").source)
      return self.session.names:check(key, value, is_defined, UNSEEN)
    end,
    __newindex = function()
      error("the variables of a node cannot be assigned; branch the run with a fault, or edit the script", 0)
    end,
    __tostring = function()
      return ("node %s: %s"):format(name, table.concat(sorted.keys(self.scopes:all(node_of(self, name))), ", "))
    end,
  })
end

local function global(self, name)
  if _G[name] ~= nil then
    return _G[name]
  elseif name == "world" then
    self.timeline.touched = true
    return self.timeline.world
  elseif self.timeline.world.by_name[name] then
    return scope_of(self, name)
  end
  local of_test, node = self.timeline.test_variables[name], self.entered and node_of(self, self.entered)
  if node and (of_test == nil or node.state == "up" or node.state == "paused") then
    local value, is_local = self.scopes:variable(node, name)
    if value ~= nil or is_local and of_test == nil then
      return value, true
    elseif of_test == nil then
      return self.scopes:get(node, name)
    end
  end
  self.timeline.touched = self.timeline.touched or of_test ~= nil
  return of_test
end

-- ---------------------------------------------------------------- branching

local function branch(self, action)
  local before = self.timeline.world.log:total()
  self.timeline:act(action)
  self:show(self.timeline.world.log:total() - before)
end

for _, name in ipairs { "partition", "fault", "heal", "restart" } do
  commands[name] = function(self, argument)
    check(name ~= "fault" or type(argument) == "table", 'expected options, as in fault { kind = "pause" }')
    argument = sim_clients.copy(argument)
    branch(self, function(world)
      world[name](world, sim_clients.copy(argument))
    end)
  end
end

function commands.crash(self, name)
  check(type(name) == "string", 'crash: expected the name of a node, as in crash "n1"')
  commands.fault(self, { kind = "crash", nodes = { name } })
end

-- Faults follow the nodes' activity, so each branch has its own, and only its end knows all of them.
local function schedule_of(self)
  local timeline, from = self.timeline, self.timeline.at
  if self.schedule_branch ~= timeline.branch and not self.endless then
    timeline:go(math.huge)
    self.schedule, self.schedule_branch = timeline.world.schedule, timeline.branch
    timeline:go(from)
  end
  return self.schedule
end

function commands.faults(self)
  local list, kept = {}, collections.set_of(self.timeline.keep or {})
  for _, fault in ipairs(schedule_of(self)) do
    list[#list + 1] = (not self.timeline.keep or kept[fault.id]) and fault or nil
  end
  return listing.table(list, { "ID", "TIME", "FAULT" }, function(fault)
    return { fault.id, ("%.3f"):format(fault.at), fault.text }
  end)
end

function commands.drop(self, ...)
  local dropped, keep, time = collections.set_of { ... }, {}, self.timeline.world.now
  local faults = commands.faults(self)
  for _, fault in ipairs(faults) do
    keep[#keep + 1] = not dropped[fault.id] and fault.id or nil
  end
  check(... and #keep + select("#", ...) == #faults, "drop: expected ids that faults() lists, as in drop(3)")
  self.timeline:reset(keep)
  commands.go(self, time)
end

function commands.reset(self)
  self.timeline:reset(self.keep)
  self.timeline:go(self.home)
  self:show()
end

-- ---------------------------------------------------------------- the backend

---@param code string
---@param format? lunode.repl.format
---@return lunode.repl.outcome
function methods:eval(code, format)
  self.timeline.locked = false -- Ctrl-C may have ended an expression
  local outcome = self.session:eval(code, format)
  if self.timeline:is_altered() and pcall(self.timeline.go, self.timeline, self.timeline.at) then
    outcome.note = "that changed the world, and was undone; fault, partition, crash and clients branch the run"
  end
  return outcome
end

---@param before string
---@return lunode.repl.completion
function methods:complete(before)
  local function variables(name)
    local ok, values = pcall(function() return self.scopes:all(node_of(self, name)) end)
    return ok and values or {}
  end
  local env, root = setmetatable({}, { __index = self.session.env }), before:match "([%a_][%w_]*)[%w_.:]*$"
  collections.merge(env, self.timeline.test_variables)
  collections.merge(env, self.entered and variables(self.entered))
  for _, node in ipairs(self.timeline.world.nodes) do
    env[node.name] = node.name == root and variables(root) or {}
  end
  return complete.complete(env, before)
end

---@param timeline lunode.repl.timeline  at the position where the prompt begins
---@param options { print: function, schedule: table?, endless: boolean?, ports: table? }
---@return lunode.repl.debugger
function M.new(timeline, options)
  local self = setmetatable({
    timeline = timeline, home = timeline.at, keep = timeline.keep, schedule = options.schedule or {},
    schedule_branch = options.schedule and timeline.branch, save = nil,
    endless = options.endless, print = options.print, session = nil, entered = nil, name = NAME, found = nil,
    scopes = sim_scopes.new(timeline),
  }, metatable)
  local objects = sim_clients.objects(timeline, options.ports or {})
  for name, command in pairs(commands) do
    objects[name] = function(...)
      return command(self, ...)
    end
  end
  self.session = sessions.new(objects, {
    print = options.print, commands = HELP,
    globals = function(name) return global(self, name) end,
  })
  return self
end

return M
