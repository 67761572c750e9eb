-- The prompt on a simulated world, for `lunode test --repl` and `lunode repl --sim`: the commands that move through its
-- timeline, look at its nodes, and branch it. It is a backend of lunode.repl.prompt. Guide: docs/guide/debugging.md.

local activity = require "lunode.repl.activity"
local collections = require "lunode.collections"
local complete = require "lunode.repl.complete"
local inspect = require "lunode.repl.inspect"
local listing = require "lunode.repl.listing"
local sessions = require "lunode.repl.session"
local sim_clients = require "lunode.repl.sim_clients"
local sim_nodes = require "lunode.repl.sim_nodes"
local sorted = require "lunode.sorted"
local traces = require "lunode.sim.trace"

local M = {}

local NAME = "sim"
local CONTEXT, MAX_PASSED = 4, 10 -- trace records that are shown after a jump, and after a step
local WAIT = 60 -- virtual seconds that `run` waits for a condition
local WHOLE = { depth = 16, items = 10000, bytes = 1 << 20, size = 1 << 20, width = math.huge }

local HELP = {
  { "step", "step(events?)", "runs one event, or several" },
  { "back", "back(events?)", "goes back one event, or several" },
  { "run", "run(seconds)", "runs for a virtual time, or goes back if it is negative; run() runs a test to its end" },
  { "run", 'run("n1.x > 3", seconds?)', "runs until an expression or a function is true" },
  { "go", "go(time)", "goes to a virtual time" },
  { "changed", 'changed "n1.x"', "goes back to the event that last changed an expression or a function's result" },
  { "enter", 'enter "n1"', "makes a node's variables visible without the prefix n1.; enter() leaves it" },
  { "rows", "rows(prefix?)", "the rows in the entered node's store" },
  { "tasks", "tasks()", "the entered node's tasks: what each waits for, and its stack trace" },
  { "connections", "connections()", "the entered node's connections" },
  { "nodes", "nodes()", "the nodes and their states" },
  { "messages", "messages()", "the messages in flight" },
  { "trace", "trace(records?)", "the transcript before this event" },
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
---@field entered string?  a node's name
---@field name string  for the prompt
---@field home integer  the position at which the prompt began
---@field keep integer[]?  of the original run
---@field schedule lunode.sim.planned[]  of the original run, to its end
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
  local records = self.timeline.world:records()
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
  local before = timeline.world.log.count
  timeline:go(timeline.at + direction * math.min(events or 1, 1 << 53))
  self:show(direction > 0 and math.min(timeline.world.log.count - before, MAX_PASSED) or nil)
end

function commands.step(self, events)
  step(self, events, 1)
end

function commands.back(self, events)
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
  local ok, value = pcall(fn)
  timeline.locked = false
  return ok, value
end

-- An expression has no value while a node is down or has not yet created its variables, so errors are no results.
local function scan(self, fn, has_arrived)
  self.timeline:scan(function()
    return has_arrived(evaluate(self.timeline, fn))
  end)
end

function commands.run(self, what, seconds)
  local timeline = self.timeline
  if type(what) == "number" then
    return commands.go(self, timeline.world.now + what)
  elseif what == nil then
    check(not self.endless, "run: this cluster runs for ever; give seconds or a condition")
    timeline:go(math.huge)
    return self:show()
  end
  check(seconds == nil or is_finite(seconds), "run: the time limit must be a number of seconds")
  local limit, holds, err = timeline.world.now + (seconds or self.endless and WAIT or math.huge), false, nil
  scan(self, compile(self, what), function(ok, value)
    holds, err = ok and value and true or false, not ok and value
    return holds or timeline.world.now >= limit
  end)
  self:show()
  check(holds, "run: the condition did not become true" .. (err and "; it raises: " .. tostring(err) or ""))
end

function commands.changed(self, what)
  local timeline, fn = self.timeline, compile(self, what)
  check(evaluate(timeline, fn)) -- reports a mistake at once
  local is_repeated = self.found and self.found.what == what and self.found.at == timeline.at
  local last, at, old, new = timeline.at - (is_repeated and 1 or 0), timeline.at, nil, nil
  timeline:go(1)
  scan(self, fn, function(ok, value)
    local text = ok and inspect.inspect(value, WHOLE)
    if text and text ~= new then
      at, old, new = timeline.at, new, text
    end
    return timeline.at >= last
  end)
  timeline:go(at)
  self.found = { what = what, at = at }
  self:show()
  local function short(text)
    return #text > 500 and inspect.escape(text:sub(1, 500)) .. " …" or text
  end
  self.print(old and ("before: %s\nafter:  %s\n"):format(short(old), short(new))
    or ("it has been %s since it first had a value\n"):format(short(new or "the same")))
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
  check(prefix == nil or type(prefix) == "string", "rows: the prefix must be a string")
  return sim_nodes.rows(node_of(self, self.entered), prefix or "")
end

for _, name in ipairs { "tasks", "connections" } do
  commands[name] = function(self)
    return activity[name](node_of(self, self.entered).env.require)
  end
end

function commands.require(self, name)
  return (self.entered and node_of(self, self.entered).env.require or require)(name)
end

function commands.nodes(self)
  return sim_nodes.nodes(self.timeline.world)
end

function commands.messages(self)
  self.timeline.touched = true
  return sim_nodes.messages(self.timeline.world)
end

function commands.trace(self, records)
  check(records == nil or math.type(records) == "integer", "trace: expected a number of records")
  self:show(records or 20)
end

-- `n1` at the prompt. It holds no object of a replay, so it stays valid when the run moves.
local function scope_of(self, name)
  return setmetatable({}, {
    node = name,
    __index = function(_, key)
      return sim_nodes.variable(node_of(self, name), key, self.timeline.locked)
    end,
    __newindex = function()
      error("the variables of a node cannot be assigned; branch the run with a fault, or edit the script", 0)
    end,
    __tostring = function()
      return ("node %s: %s"):format(name, table.concat(sorted.keys(sim_nodes.variables(node_of(self, name))), ", "))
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
  return self.entered and sim_nodes.variable(node_of(self, self.entered), name, self.timeline.locked)
end

-- ---------------------------------------------------------------- branching

local function branch(self, action)
  local before = self.timeline.world.log.count
  self.timeline:act(action)
  self:show(self.timeline.world.log.count - before)
end

for _, name in ipairs { "partition", "fault", "heal", "restart" } do
  commands[name] = function(self, argument)
    check(name ~= "fault" or type(argument) == "table", 'expected options, as in fault { kind = "pause" }')
    branch(self, function(world)
      world[name](world, argument)
    end)
  end
end

function commands.crash(self, name)
  check(type(name) == "string", 'crash: expected the name of a node, as in crash "n1"')
  commands.fault(self, { kind = "crash", nodes = { name } })
end

function commands.faults(self)
  local list, kept = {}, collections.set_of(self.timeline.keep or {})
  for _, fault in ipairs(self.schedule) do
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
    local ok, values = pcall(function() return sim_nodes.variables(node_of(self, name)) end)
    return ok and values or {}
  end
  local env, root = setmetatable({}, { __index = self.session.env }), before:match "([%a_][%w_]*)[%w_.:]*$"
  collections.merge(env, self.entered and variables(self.entered))
  for _, node in ipairs(self.timeline.world.nodes) do
    env[node.name] = node.name == root and variables(root) or {}
  end
  return complete.complete(env, before)
end

---@param timeline lunode.repl.timeline  at the position where the prompt begins
---@param options { print: function, schedule: table?, endless: boolean?, ports: table?, objects: table? }
---@return lunode.repl.debugger
function M.new(timeline, options)
  local self = setmetatable({
    timeline = timeline, home = timeline.at, keep = timeline.keep, schedule = options.schedule or {},
    endless = options.endless, print = options.print, session = nil, entered = nil, name = NAME, found = nil,
  }, metatable)
  local objects = sim_clients.objects(timeline, options.ports or {})
  for name, command in pairs(commands) do
    objects[name] = function(...)
      return command(self, ...)
    end
  end
  collections.merge(objects, options.objects)
  self.session = sessions.new(objects, {
    print = options.print, commands = HELP,
    globals = setmetatable({}, { __index = function(_, name) return global(self, name) end }),
  })
  return self
end

return M
