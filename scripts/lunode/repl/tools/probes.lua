-- The prompt's probe(): the local variables at a line of the running script, or the calls of one of its functions,
-- without stopping it.

local limit = require "lunode.limit"
local listing = require "lunode.repl.listing"
local locals = require "lunode.repl.tools.locals"
local loop = require "lunode.loop"
local masks = require "lunode.repl.tools.masks"
local own_files = require "lunode.util.own_files"
local probe = require "lunode.probe"
local source_lines = require "lunode.repl.source_lines"
local task = require "lunode.task"

local M = {}

local INSTRUCTIONS, BYTES = 100000, 32 << 20 -- of one evaluation of a condition
local MAX_VALUES = 8 -- results, and variable arguments
local POLL = 0.02 -- seconds
local USAGE = [[probe: expected a line or a Lua function of the script, and an optional condition, as in ]]
  .. [[probe("node.lua:14", "key == 'k1'") or probe(charge, "ms > 10")]]

-- Returns a function that evaluates the condition with some variables, and counts the outcome.
local function compile(condition, tally)
  local scope = {}
  local chunk, err = load("return " .. condition, "=condition", "t", setmetatable({}, scope))
  if not chunk then
    error("probe: " .. err, 0)
  end
  return function(variables)
    scope.__index = variables
    local ok, value = limit.call(INSTRUCTIONS, BYTES, chunk)
    tally.passes, tally.failures = tally.passes + 1, tally.failures + (ok and 0 or 1)
    tally.failure = not ok and masks.new():error(value) or tally.failure
    return ok and value
  end
end

-- The values at some positions of the innermost frame, and their texts.
local function read_values(thread, first, count, step, call)
  local values, texts = {}, {}
  for i = 1, math.min(count, MAX_VALUES + 1) do
    local name, value = debug.getlocal(thread, 0, first + (i - 1) * step)
    if name then
      values[i], texts[i] = value, i > MAX_VALUES and "…" or call.mask:value(value)
    end
  end
  return values, texts
end

-- The script's line that has made the innermost call, also through a pcall. A tail call leaves only an outer line.
local function find_caller(thread)
  for level = 1, 2 do
    local info = debug.getinfo(thread, level, "Sl")
    local place = info and locals.place(info.source, info.currentline)
    if place then
      return (debug.getinfo(thread, 0, "t").istailcall and ", via " or ", from ") .. place
    end
  end
  return ""
end

-- Arguments become text at the start of a call, because the function may change them.
local function begin_call(thread, outer, name)
  local call = { name = name or debug.getinfo(thread, 0, "n").name or "function", time = loop.time() }
  call.mask = masks.new(name, thread)
  call.variables = source_lines.variables(thread, 0, outer)
  call.arguments = call.mask:locals(thread, 0)
  local _, extra = read_values(thread, -1, math.huge, -1, call)
  table.move(extra, 1, #extra, #call.arguments + 1, call.arguments)
  call.caller, call.started = find_caller(thread), loop.time() -- loop.clock() misses a short computation
  return call
end

-- Returns the record of a call that has ended, and the variables for the condition.
local function end_call(call, event, thread, err)
  local hit = { time = call.time, ms = (loop.time() - call.started) * 1000, arguments = call.arguments }
  local values, outcome = {}, rawget(debug.getmetatable(err) or {}, "__signal")
  if event ~= "error" then
    local info = debug.getinfo(thread, 0, "r")
    values, hit.results = read_values(thread, info.ftransfer, info.ntransfer, 1, call)
    outcome = hit.results[1] and "= " .. table.concat(hit.results, ", ") or "returned nothing"
  elseif not outcome then
    values[2], hit.error = err, call.mask:error(err)
    outcome = "raised " .. hit.error
  end
  hit.text = ("%s(%s) %s  (%.1f ms%s)"):format(call.name, table.concat(call.arguments, ", "), outcome, hit.ms,
    call.caller)
  return hit, setmetatable({}, { __index = function(_, name)
    if name == "err" then
      return values[1] == nil and values[2] or nil
    elseif name == "result" then
      return values[1]
    end
    return name == "ms" and hit.ms or call.variables[name]
  end })
end

---@param what string|function  "FILE:LINE", or a function
---@param name string?  of the function
---@param condition string?
---@param lookup fun(name: string): any  the variables outside the frame, for the condition
---@param run lunode.repl.tool_run
---@return { time: number, text: string, locals: string[]?, arguments: string[]?, results: string[]?, error: string? }[]
function M.run(what, name, condition, lookup, run)
  local place, source = source_lines.parse(what), type(what) == "function" and debug.getinfo(what, "S").source
  if not (place and place.line >= 1 and place.line < 1 << 31 or source and source:find "^@"
    and not own_files.path(source)) or condition ~= nil and type(condition) ~= "string" then
    error(USAGE, 0)
  end
  local tally, hits, calls, unfinished = { passes = 0, failures = 0, failure = nil }, {}, {}, 0
  local holds = compile(condition or "true", tally)
  local outer = setmetatable({}, { __index = function(_, key) return lookup(key) end })
  local _ <close> = setmetatable({}, { __close = function() probe.watch() end })
  local target = place and place.file:sub(2) or what
  -- This runs in the middle of the script's code, so it must not touch tasks or connections.
  probe.watch(function(event, frame, thread, err)
    if #hits == run.count then
      return
    elseif event == "call" then
      calls[frame], unfinished = begin_call(thread, outer, name), unfinished + 1
    elseif event ~= "line" then
      local hit, variables = end_call(calls[frame], event, thread, err)
      calls[frame], unfinished, hits[#hits + 1] = nil, unfinished - 1, holds(variables) and hit or nil
    elseif holds((source_lines.variables(thread, 0, outer))) then
      local texts = masks.new(nil, thread):locals(thread, 0)
      hits[#hits + 1] = { time = loop.time(), locals = texts, text = what .. "  " .. table.concat(texts, ", ") }
    end
  end, target, place and place.line)
  local shown = 0
  repeat
    task.sleep(POLL)
    for i = shown + 1, #hits do
      run.emit(hits[i].time, hits[i].text)
    end
    shown = #hits
  until shown == run.count or loop.clock() >= run.ends
  local skipped, is_short = probe.watch(), #hits < run.count
  if tally.failures > 0 and tally.failures == tally.passes then
    error("probe: the condition raises: " .. tally.failure, 0)
  end
  return listing.new(hits, function()
    local parts = { ("%d of %d %s matched"):format(#hits, tally.passes, place and "passes" or "calls") }
    if place and tally.passes == 0 then
      parts[1] = what .. " did not run; check the file's name, and that the line has a statement"
    end
    if is_short and unfinished > 0 then
      table.insert(parts, ("; %d had not returned"):format(unfinished))
    end
    if is_short and skipped > 0 then
      table.insert(parts, ("; %d more were skipped to limit the load"):format(skipped))
    end
    if tally.failures > 0 then
      table.insert(parts, ("; the condition raised in %d: %s"):format(tally.failures, tally.failure))
    end
    if hits[1] and type(what) == "function" then
      parts[#parts + 1] = source_lines.code_from(debug.getinfo(what, "S"), "\nthe code")
    end
    return table.concat(parts)
  end)
end

return M
