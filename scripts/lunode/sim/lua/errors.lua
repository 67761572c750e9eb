-- What the code of a node raises, as text: with the line of the script, and without the simulator's own frames. Where
-- the real world has functions in C, the simulator has Lua, whose lines an error would name.

local advise = require("lunode.errors.traceback").advise
local own_files = require "lunode.util.own_files"
local watchdog = require "lunode.watchdog"
require "lunode.errors.advice" -- now, because while a node runs it would get that node's modules

local M = {}

local DEEPEST = 1000 -- levels that are searched: the search takes quadratic time

---What was raised, as text: objects may say for themselves what went wrong.
---@param err any
---@return string
function M.describe(err)
  if type(err) == "string" then
    return err
  end
  local meta = getmetatable(err)
  if type(meta) == "table" and meta.__tostring then
    return tostring(err)
  end
  return ("(error object is a %s value)"):format(type(err))
end

---The error that a client's call has returned, as text. A spec's protocol may return a plain table with a `message`.
---@param err any
---@return string
function M.of_call(err)
  return tostring(type(err) == "table" and not getmetatable(err) and err.message or err)
end

-- As Lua's own functions count when they are called as methods.
local function count_as_method(text)
  return (text:gsub("^bad argument #(%d+) to ('[^']*') ", function(position, name)
    position = math.tointeger(position) - 1
    return position > 0 and ("bad argument #%d to %s "):format(position, name) or "calling " .. name .. " on bad self "
  end))
end

---As luaL_checkstring, for a function that replaces one in C.
---@param value any
---@param position integer
---@param name string
---@return string
function M.check_string(value, position, name)
  if type(value) ~= "string" and type(value) ~= "number" then
    error(("bad argument #%d to '%s' (string expected, got %s)"):format(position, name, type(value)))
  end
  return value .. ""
end

---As luaL_checkinteger.
---@param value any
---@param position integer
---@param name string
---@return integer
function M.check_integer(value, position, name)
  local number = tonumber(value)
  local integer = number and math.tointeger(number)
  if not integer then
    local why = number and "number has no integer representation" or "number expected, got " .. type(value)
    error(("bad argument #%d to '%s' (%s)"):format(position, name, why))
  end
  return integer
end

local last_assertion -- the message of the latest failure of luassert in a node

---Whether an error that a node reports is a failed assertion of the spec, which no `loop.on_error` may swallow.
---@param text string
---@return boolean
function M.is_assertion(text)
  return last_assertion ~= nil and text:find(last_assertion, 1, true) ~= nil
end

---Whether a store has raised the value, because its disk has failed or is full.
---@param err any
---@return boolean
function M.is_store_error(err)
  return type(err) == "userdata" and (getmetatable(err) or {}).__name == "lunode.store_error"
end

local MISTAKES = { "attempt to ", "bad argument #", "number has no integer representation", "stack overflow", "'for' " }

---Whether Lua itself has raised an error, which a script then has not done on purpose.
---@param err any
---@return boolean
function M.is_mistake(err)
  for _, start in ipairs(type(err) == "string" and MISTAKES or {}) do
    if err:find("^[^\n]-:%d+: " .. start) then
      return true
    end
  end
  return false
end

---Classifies an error that a node reports. Lua gives its own errors nothing but their text.
---@param text string
---@return lunode.sim.failure_kind
function M.kind_of(text)
  if M.is_assertion(text) then
    return "assertion"
  elseif not M.is_mistake(text) then
    return "error"
  end
  return text:find "^[^\n:]*_spec%.lua:" and "spec_mistake" or "mistake"
end

local THIS = debug.getinfo(1, "S").source

---The same error, blamed on the line of the script that called into the simulator. To be called while the stack is
---there: in a message handler, or with the coroutine that has failed.
---@param err any
---@param thread? thread
---@return any err
function M.blame(err, thread)
  if type(err) == "table" and (getmetatable(err) or err).__type == "failure" then
    last_assertion = tostring(err) -- servers take a table for a handler's answer, and a string for its bug
    return last_assertion
  end
  local text = type(err) == "string" and own_files.after_position(err, "sim/")
  if not text then
    return err
  end
  local level = thread and 0 or 1
  local function look()
    if thread then
      return debug.getinfo(thread, level, "Sln")
    end
    return debug.getinfo(level + 1, "Sln")
  end
  local info = look()
  while info and info.source == THIS do -- the handler
    level = level + 1
    info = look()
  end
  if not info or info.what ~= "C" then
    return err -- a fault of the simulator's
  end
  local called_as
  while info and (info.what == "C" or own_files.path(info.source, "sim/")) do
    called_as = info.namewhat
    level = level + 1
    info = look()
  end
  if called_as == "method" then
    text = count_as_method(text)
  end
  return info and ("%s:%d: %s"):format(info.short_src, info.currentline, text) or err
end

---Takes the results of pcall around a binding, which blames a bad argument on the simulator's line that called it.
---REQUIRES: a tail call.
---@param ok boolean
---@param ... any
---@return any ...
function M.blame_caller(ok, ...)
  if ok then
    return ...
  end
  local message = type((...)) == "string" and own_files.after_position(..., "sim/")
  error(message or (...), message and 2 or 0)
end

-- Whether the simulator has called the node on this thread, so that the outermost frames are the spec's.
local function is_on_thread_of_spec()
  for level = 1, DEEPEST do
    local info = debug.getinfo(level, "f")
    if not info or info.func == watchdog.call then
      return info ~= nil
    end
  end
  return false
end

-- Removes the simulator's frames, each with the C function that it has called.
local function without_simulator(frames)
  local kept, previous = {}, ""
  for frame in frames:gmatch "\n[^\n]*" do
    if not own_files.without_position(frame:sub(3), "sim/") then
      kept[#kept + 1] = frame
    elseif previous:find "^\n\t%[C%]: in " then
      kept[#kept] = nil
    end
    previous = frame
  end
  return table.concat(kept)
end

-- Cuts the simulator's and the spec's own frames off a traceback: they did not run in the node.
local function trim(text, is_of_other_thread)
  local message, frames = text:match "^(.*\nstack traceback:)(.*)$"
  if not message then
    return text
  end
  local own, cuts = frames:gsub("\n\t%[C%]: in function 'lunode%.watchdog%.call'.*$", "")
  own = own:gsub("\n\t%[C%]: in %?\n\t%[C%]: in function 'lunode%.sim%.process%.run'$", "")
  local before_gap = cuts == 0 and not is_of_other_thread and own:match "^.*%(skipping %d+ levels%)"
  frames = without_simulator(before_gap and is_on_thread_of_spec() and before_gap or own)
  return message .. frames:gsub("%(skipping %d+ levels%)", "(skipping levels)")
end

local SHALLOW = 16 -- levels
local tracebacks = {} -- by stack

-- Identifies the stack of a coroutine, from a level of the caller on.
local function name_of_stack(first)
  local frames = {}
  for level = 1, SHALLOW do
    local info = debug.getinfo(first + level, "Slnt")
    if not info then
      return table.concat(frames, "\n")
    end
    frames[level] = info.short_src .. ":" .. info.currentline .. ":" .. info.linedefined
      .. (info.istailcall and "^" or " ") .. (info.name or "")
  end
end

---debug.traceback, as a node sees it. Lua searches all modules for the name of each frame, and a task takes a traceback
---whenever a handler refuses a call, so those are cached.
function M.traceback(...)
  local message, level = ...
  if type(message) == "thread" or level ~= nil and not math.tointeger(level) then
    return debug.traceback(...)
  end
  level = (level or 1) + 1
  local stack = message == nil and name_of_stack(level)
  if stack then
    tracebacks[stack] = tracebacks[stack] or debug.traceback(nil, level)
    return tracebacks[stack]
  end
  local text = debug.traceback(message, level)
  return type(text) == "string" and trim(text) or text
end

-- The hint must not depend on the modules that the spec has loaded, because it becomes a part of the trace.
local function explain(err, thread)
  return advise(M.describe(M.blame(err, thread)), thread, {})
end

---A message handler: any error as a string with its traceback, except for a store error, which keeps its kind.
---@param err any
---@return any
function M.handle(err)
  if M.is_store_error(err) then
    return err
  end
  return trim(explain(err) .. debug.traceback("", 2))
end

---A message handler: strings with their traceback, other values as they are.
---@param err any
---@return any
function M.handle_strings(err)
  return type(err) == "string" and trim(M.blame(err) .. debug.traceback("", 2)) or err
end

---What a coroutine has raised, with its traceback.
---@param thread thread
---@param err any
---@return string
function M.of_thread(thread, err)
  return trim(explain(err, thread) .. debug.traceback(thread, ""), true)
end

---pcall and xpcall as a node has them. A handler does not run under a budget that is spent: the error goes on as it is.
---@param fn function
---@param ... any
---@return boolean ok
---@return any ...
function M.pcall(...)
  if select("#", ...) == 0 then
    return pcall() -- raises
  end
  return xpcall((...), M.blame, select(2, ...))
end

local function wrap(handler)
  return function(err)
    if watchdog.ending() then
      return err
    end
    return handler(M.blame(err))
  end
end

local wrapped = setmetatable({}, { __mode = "k" }) -- by handler: every loop iteration makes several of these calls

function M.xpcall(fn, handler, ...)
  local known = wrapped[handler]
  if known then
    return xpcall(fn, known, ...)
  elseif type(handler) ~= "function" then
    return xpcall(fn, handler, ...) -- raises
  end
  wrapped[handler] = wrap(handler)
  return xpcall(fn, wrapped[handler], ...)
end

M.trim = trim

return M
