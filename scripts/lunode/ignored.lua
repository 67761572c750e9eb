-- Warns of input that has no effect, but cannot be refused because a correct program may give it, as in
-- `conn:write(text:gsub(…))`. Each warning names the script's line and is logged once. Bindings come here too.
--
-- A function that would lose data in a further argument declares the parameter `excess`, which the reference omits.

local collections = require "lunode.collections"
local logger = require "lunode.logger"
local suggest = require "lunode.options.suggest"

local M = {}

local LIBRARY = debug.getinfo(1, "S").source:match "^(.*)ignored%.lua$" or "\0"
local MAX_SEARCHES = 100 -- of the stack for each subject, so that a correct program keeps its speed

local searches, is_logged = {}, {}

local function may_search(subject)
  local count = searches[subject] or 0
  searches[subject] = count + 1
  return count < MAX_SEARCHES
end

local function is_script(frame)
  return frame and frame.currentline > 0 and frame.source:sub(1, #LIBRARY) ~= LIBRARY
end

local function log(subject, text)
  local level, frame = 2, nil
  repeat
    frame, level = debug.getinfo(level, "Sl"), level + 1
  until not frame or is_script(frame)
  local where = frame and ("%s:%d: %s"):format(frame.short_src, frame.currentline, subject) or subject
  if not is_logged[where] then
    is_logged[where] = true
    logger.warn("%s: %s", where, text)
  end
end

---@param subject string  one of a fixed set, such as the name of the function
---@param format string  what is ignored, and the remedy
---@param ... any
function M.warn(subject, format, ...)
  if may_search(subject) then
    log(subject, format:format(...))
  end
end

---@param name string  of the function that was given an argument too many
---@param remedy string
function M.argument(name, remedy)
  if may_search(name) then
    log(name, ("an extra argument is ignored; %s, or put a call with several results in parentheses"):format(remedy))
  end
end

---Warns of an unknown key in a table that released versions did not check. New functions use `suggest.check`.
---@param name string  of the function
---@param given any
---@param known table<string, any>  a set
function M.keys(name, given, known)
  if type(given) == "table" then
    local key, hint = suggest.unknown_key(given, known)
    if key then
      M.warn(name, "the unknown key '%s' is ignored%s", key, hint)
    end
  end
end

---The `__newindex` of an object, on which `object.timeout = 1` would look like a change of that option.
---@param name string  of the function that takes the options
---@param options string[]
---@return fun(object: table, key: any, value: any)
function M.assignment(name, options)
  local is_option = collections.set_of(options)
  return function(object, key, value)
    if is_option[key] and is_script(debug.getinfo(2, "Sl")) then
      M.warn(name, "an assignment does not set the option '%s'; pass it to this function", key)
    end
    rawset(object, key, value)
  end
end

return M
