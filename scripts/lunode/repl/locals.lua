-- Finds the local variables of a running script. They outlive its main chunk as upvalues of its callbacks, so this
-- walks the objects that lead to those. Calls none of their functions.

local M = {}

local LIBRARY = debug.getinfo(1, "S").source:match "^(.*/)repl/locals%.lua$" or "\0"
local MAX_OBJECTS = 100000
local IS_OBJECT = { table = true, ["function"] = true, userdata = true, thread = true }

---@class lunode.repl.locals
---@field cells table<string, { fn: function, index: integer }>  by name; of several, the nearest to the roots
---@field stores lunode.store_handle[]

local function is_library(source, folder)
  return source:sub(1, #LIBRARY + #folder) == LIBRARY .. folder
end

-- The variables of the simulator lead to other nodes, and those of the prompt to its sessions.
local function is_hidden(source)
  return is_library(source, "sim/") or is_library(source, "repl/")
end

---Calls `fn(name, value)` for the functions and local variables on a coroutine's stack, outermost last.
---@param thread thread
---@param fn fun(name: string?, value: any)
function M.each_on_stack(thread, fn)
  for level = 0, 200 do
    local info = debug.getinfo(thread, level, "Sf")
    if not info then
      return
    end
    fn(nil, info.func)
    for i = 1, is_hidden(info.source) and 0 or 255 do
      local name, value = debug.getlocal(thread, level, i)
      if not name then
        break
      end
      fn(name:match "^[%a_].*", value)
    end
  end
end

local function visit_function(found, fn, add)
  local source = debug.getinfo(fn, "S").source
  for index = 1, is_hidden(source) and 0 or 255 do
    local name, value = debug.getupvalue(fn, index)
    if not name then
      break
    elseif not is_library(source, "") and source ~= "=prompt" and name:find "^%a" then
      found.cells[name] = found.cells[name] or { fn = fn, index = index }
    end
    add(value)
  end
end

---@param roots any[]
---@param seen? table<any, true>  objects to leave out
---@return lunode.repl.locals
function M.find(roots, seen)
  local found, queue = { cells = {}, stores = {} }, {}
  seen = seen or {}
  local function add(value)
    if IS_OBJECT[type(value)] and not seen[value] and #queue < MAX_OBJECTS then
      seen[value], queue[#queue + 1] = true, value
    end
  end
  add(roots)
  for _, object in ipairs(queue) do
    local kind, meta = type(object), debug.getmetatable(object)
    local name = tostring(meta and rawget(meta, "__name"))
    if kind == "function" then
      visit_function(found, object, add)
    elseif kind == "thread" then
      M.each_on_stack(object, function(_, value) add(value) end)
    elseif name == "lunode.store_handle" then
      found.stores[#found.stores + 1] = object
    elseif kind == "userdata" then
      for i = 1, 32 do
        add((debug.getuservalue(object, i)))
      end
    elseif not name:find "^lunode%.sim%." then -- the simulator's objects lead to other nodes
      for key, value in next, object do
        add(key)
        add(value)
      end
    end
  end
  return found
end

return M
