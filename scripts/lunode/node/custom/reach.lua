-- Describes what some functions of a script can reach: their bytecode, and the values of the upvalues, globals and
-- fields that they use, recursively. It calls none of the script's code. Equal descriptions mean equal behavior,
-- unless they are partial: it cannot tell what some values lead to, such as `require` or an object of a C module.

-- luacheck: read globals _G debug.getmetatable

local bytecode = require "lunode.bytecode"
local collections = require "lunode.collections"
local modules = require "lunode.node.code.modules"
local own_files = require "lunode.own_files"
local sorted = require "lunode.sorted"

local M = {}

local MAX_PARTS = 50000 -- of a description; more would delay each start
local LIBRARIES = { "coroutine", "math", "os", "string", "table", "utf8" }

-- Through these, a function gets code or data that no value shows.
local LOADERS = collections.set_of {
  "dofile", "load", "loadfile", "require", "os.execute", "lunode.file", "lunode.process", "lunode.workers",
}

-- Objects that hold nothing of a release.
local OPAQUE = collections.set_of {
  "lunode.metrics.metric", "lunode.msgpack.null", "lunode.node.peers", "lunode.raft.driver", "lunode.resp.null",
  "lunode.store_handle", "lunode.task.channel", "lunode.task.event", "lunode.task.semaphore", "lunode.timer",
}

-- With these, a function can read an error message, which has line numbers.
local CATCHERS = { " pcall", " xpcall", " coroutine.resume", " debug.traceback" }

---Returns the fields of a table, or the upvalues of a function by their numbers.
---@alias lunode.node.custom.contents fun(holder: table|function): table

---What a description lacks.
---@class lunode.node.custom.gaps
---@field sees_lines boolean  the functions can read error messages, which have line numbers
---@field is_partial boolean
---@field may_load boolean  they reach a function that may get code or data from the release's other files

---@class lunode.node.custom.walk: lunode.node.custom.gaps
---@field contents lunode.node.custom.contents
---@field names table<function, string>  of the libraries' functions
---@field require function?  the script's own
---@field modules table<string, any>  that the script has loaded with that
---@field state table?
---@field parts string[]
---@field numbers table<any, integer>  of the tables and functions, so that it shows which of them are the same
---@field is_visited table<any, true>

-- ---------------------------------------------------------------- what a function uses

-- The string constant with which the value in a register is called next, as in `require "name"`.
local function only_argument(prototype, number, register)
  local opcode, a, _, _, constant = bytecode.instruction(prototype, number + 1)
  if opcode ~= bytecode.LOADK or a ~= register + 1 then
    return nil
  end
  local following, callee = bytecode.instruction(prototype, number + 2)
  local is_call = following == bytecode.CALL or following == bytecode.TAILCALL
  if is_call and callee == register then
    return prototype.strings[constant]
  end
  return nil
end

local function extend_path(prototype, number, register, path)
  local opcode, a, b, c = bytecode.instruction(prototype, number + 1)
  if opcode ~= bytecode.GETFIELD or a ~= register or b ~= register then
    path.argument = only_argument(prototype, number, register)
    return path
  end
  path[#path + 1] = prototype.strings[c]
  return extend_path(prototype, number + 1, register, path)
end

-- A path is the number of an upvalue, and the constant keys that follow: `config.fees.base` uses no other field of
-- `config`, and a global is a field of `_ENV`. `outer` has the outermost function's number of each upvalue.
local function add_paths(prototype, outer, paths)
  for number = 1, #prototype.code // 4 do
    local opcode, a, b, c = bytecode.instruction(prototype, number)
    if opcode == bytecode.GETUPVAL and outer[b] then
      paths[#paths + 1] = extend_path(prototype, number, a, { outer[b] })
    elseif opcode == bytecode.GETTABUP and outer[b] then
      paths[#paths + 1] = extend_path(prototype, number, a, { outer[b], prototype.strings[c] })
    elseif opcode == bytecode.SETTABUP and outer[a] then
      paths[#paths + 1] = { outer[a], prototype.strings[b], is_write = true }
    end
  end
  for _, index in ipairs(sorted.keys(prototype.strings)) do
    table.insert(paths.strings, prototype.strings[index])
  end
  for _, child in ipairs(prototype.children) do
    local inherited = {}
    for index = 0, #child.upvalues // 3 - 1 do
      local is_register, position = child.upvalues:byte(3 * index + 1, 3 * index + 2)
      inherited[index] = is_register == 0 and outer[position] or nil
    end
    add_paths(child, inherited, paths)
  end
  return paths
end

local function paths_of(prototype)
  local numbers = {}
  for number = 1, #prototype.upvalues // 3 do
    numbers[number - 1] = number
  end
  return add_paths(prototype, numbers, { strings = {} })
end

-- ---------------------------------------------------------------- the walk

local function add(walk, text)
  assert(#walk.parts < MAX_PARTS, "it reaches too many values")
  walk.parts[#walk.parts + 1] = ("s4"):pack(text)
end

local function add_identity(walk, value)
  walk.numbers[value] = walk.numbers[value] or #walk.parts
  add(walk, "#" .. walk.numbers[value])
end

local function metafield(value, name)
  local metatable = debug.getmetatable(value)
  return metatable and rawget(metatable, name)
end

local function opaque_name(walk, value)
  if rawequal(value, walk.state) then
    return "state"
  end
  local name = metafield(value, "__name")
  return OPAQUE[name] and name
end

local function is_script(fn)
  local info = debug.getinfo(fn, "S")
  return info.what ~= "C" and not own_files.path(info.source)
end

local visit

local function visit_path(walk, value, path, at)
  local module = not path[at] and rawequal(value, walk.require) and path.argument
  if module and modules.is_lunode(module) and not LOADERS[module] then
    return add(walk, "require") -- the name is in the bytecode
  elseif not path[at] or type(value) ~= "table" or opaque_name(walk, value) then
    return visit(walk, value)
  elseif metafield(value, "__name") == "lunode.settings" then
    value = metafield(value, "__inspect")()
  end
  add_identity(walk, value)
  local field, parent = walk.contents(value)[path[at]], metafield(value, "__index")
  if path.is_write then
    visit(walk, metafield(value, "__newindex"))
  end
  if field ~= nil or parent == nil then
    visit_path(walk, field, path, at + 1)
  elseif type(parent) == "table" then
    visit_path(walk, parent, path, at)
  else
    visit(walk, value)
  end
end

local function visit_unknown_function(walk, fn)
  walk.is_partial, walk.may_load = true, true
  if rawequal(fn, walk.require) then -- the script may have changed a module after loading it
    visit(walk, walk.modules)
  elseif debug.getinfo(fn, "S").what == "C" then -- that of `coroutine.wrap` runs the script's code
    visit(walk, walk.contents(fn))
  end
end

local function visit_function(walk, fn)
  local names = walk.names[fn]
  if not is_script(fn) then
    if not names then
      return visit_unknown_function(walk, fn)
    end
    for _, catcher in ipairs(CATCHERS) do
      walk.sees_lines = walk.sees_lines or names:find(catcher, 1, true) ~= nil
    end
    return add(walk, names)
  end
  local prototype = bytecode.read(fn)
  local paths, upvalues = paths_of(prototype), walk.contents(fn)
  add(walk, bytecode.canonical(prototype))
  for _, path in ipairs(paths) do
    visit_path(walk, upvalues[path[1]], path, 2)
  end
  for _, name in ipairs(paths.strings) do -- `text:trim()` needs no upvalue
    visit(walk, rawget(string, name))
  end
end

local function literal(value)
  return value ~= value and "nan" or ("%q"):format(value) -- it raises an error for a table or a function
end

local function visit_table(walk, value)
  local fields, keys, count = walk.contents(value), {}, 0
  for key in next, fields do -- sorted below
    count = count + 1
    assert(count < MAX_PARTS, "it reaches too many values")
    keys[literal(key)] = key
  end
  for _, text in ipairs(sorted.keys(keys)) do
    add(walk, text)
    visit(walk, fields[keys[text]])
  end
  add(walk, "end")
  visit(walk, debug.getmetatable(value))
end

function visit(walk, value)
  local kind = type(value)
  if kind ~= "table" and kind ~= "function" and kind ~= "userdata" then
    return add(walk, literal(value))
  elseif opaque_name(walk, value) then
    return add(walk, opaque_name(walk, value))
  elseif kind == "userdata" or metafield(value, "__name") == "lunode.node.store" then
    walk.is_partial = true
    return add(walk, tostring(metafield(value, "__name")))
  end
  add_identity(walk, value)
  if walk.is_visited[value] then
    return
  end
  walk.is_visited[value] = true
  if kind == "table" then
    visit_table(walk, value)
  else
    visit_function(walk, value)
  end
end

-- A function gets all of its names, because a script may add an alias to a library.
local function name_functions(loader)
  local libraries, names = { [""] = { print = loader.outer.print, warn = loader.outer.warn }, _G = _G }, {}
  for _, name in ipairs(LIBRARIES) do
    libraries[name] = rawget(_G, name)
  end
  libraries.debug = { traceback = debug.traceback }
  for name, module in next, loader.others do -- into another table
    if type(module) == "table" and tostring(name):find "^lunode%." and not LOADERS[name] then
      libraries[name] = module
    end
  end
  for _, library in ipairs(sorted.keys(libraries)) do
    local functions = {}
    for name, fn in pairs(libraries[library]) do -- sorted below
      if type(name) == "string" and type(fn) == "function" then
        functions[library == "_G" and name or library .. "." .. name] = fn
      end
    end
    for _, name in ipairs(sorted.keys(functions)) do
      local fn = functions[name]
      if LOADERS[name] then
        names[fn] = nil
      else
        names[fn] = (names[fn] or "") .. " " .. name
      end
    end
  end
  return names
end

---@param roots any[]
---@param script lunode.node.custom.code  for its `require`, and the modules of lunode that it has required
---@param state table?  is data, so its contents do not count
---@param contents lunode.node.custom.contents
---@return string description
---@return lunode.node.custom.gaps
function M.describe(roots, script, state, contents)
  ---@type lunode.node.custom.walk
  local walk = {
    contents = contents, names = name_functions(script.loader), require = script.own_require, modules = script.modules,
    state = state, parts = {}, numbers = {}, is_visited = {}, sees_lines = false, is_partial = false, may_load = false,
  }
  for _, root in ipairs(roots) do
    visit(walk, root)
  end
  local operators = debug.getmetatable "" or {}
  for _, name in ipairs(sorted.keys(operators)) do
    if type(operators[name]) == "function" and is_script(operators[name]) then
      add(walk, name)
      visit(walk, operators[name])
    end
  end
  return table.concat(walk.parts), walk
end

---The upvalues of a function that it uses, each with the constant keys that follow.
---@param fn function
---@return any[][] paths  none for a function of lunode or in C
function M.paths(fn)
  return is_script(fn) and paths_of(bytecode.read(fn)) or {}
end

return M
