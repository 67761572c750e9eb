-- Remembers the release that has passed a callback to something that a reload does not close, such as a log. Such a
-- callback belongs to the running code, so what it starts is not stopped with its own version. But its commands are
-- those of its own release, and so are those of the timers, tasks and callbacks that it starts.

local scheduler = require "lunode.task.scheduler"

local M = {}

local WEAK_KEYS = { __mode = "k" }

-- The release of the callback that is running, if the member runs another one; by task, and under false outside.
local carried = setmetatable({}, WEAK_KEYS) ---@type table<lunode.task|false, string>

---@return string? release  nil: that of the caller's owner
function M.current()
  return carried[scheduler.current() or false]
end

local function call(release, fn, ...)
  local current = scheduler.current() or false ---@type any
  local outer = carried[current]
  local _ <close> = setmetatable({}, { __close = function() carried[current] = outer end })
  carried[current] = release
  return fn(...)
end

---Hands the release of the running callback on to a function that it starts.
---@param fn any  a value other than a function is returned as it is
---@return any
function M.pass_on(fn)
  local release = M.current()
  if not release or type(fn) ~= "function" then
    return fn
  end
  return function(...)
    return call(release, fn, ...)
  end
end

---Gives a callback the release of the caller. With `cancel_timers`, a term of leadership also stays the owner of what
---the callback starts.
---@param owner lunode.node.resources?  of the caller
---@param fn any  a value other than a function is returned as it is
---@return any
function M.keep(owner, fn)
  if not (owner and owner.release_name and type(fn) == "function") then
    return fn
  elseif owner.term_of and owner.term_of.cancel_timers then
    return owner:bind(fn)
  end
  local release, versions = M.current() or owner.release_name, owner.versions
  return function(...)
    if versions.running and versions.running.release_name == release then
      return fn(...)
    end
    return call(release, fn, ...)
  end
end

-- Takes the results of pcall around a method, and raises its error as if the script had called it.
-- REQUIRES: a tail call.
local function blame_script(name, ok, ...)
  if ok then
    return ...
  end
  error((tostring((...)):gsub("^bad argument #2 to '%?'", ("bad argument #1 to '%s'"):format(name))), 2)
end

-- A handle of the C core has no fields, so this wraps the method of its class. The class holds the result, because the
-- nodes of a simulation share it. The objects that lunode has opened for itself are not in that table.
local function wrap_method(class, name)
  local method, keepers = class.__index[name], setmetatable({}, WEAK_KEYS)
  class.__index[name] = function(self, fn, ...)
    local keep = keepers[self]
    return blame_script(name, pcall(method, self, keep and keep(fn) or fn, ...))
  end
  return keepers
end

---The same for each callback that a script passes to a method of its object.
---@param name string  of the method, whose first argument is the callback; one for each class
---@param set lunode.node.resources  of any version of the script
---@param object any
---@return any object, any ...
function M.keep_in(name, set, object, ...)
  if object and set.release_name then
    local class = getmetatable(object)
    class.keepers = class.keepers or wrap_method(class, name)
    class.keepers[object] = function(fn) return M.keep(set:for_caller(), fn) end
  end
  return object, ...
end

return M
