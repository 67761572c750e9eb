-- The C modules of other projects that a simulated node may load. C code is outside the simulation, so this module
-- supplies what each real process has for itself: default settings, and its own order of a table's keys.

local collections = require "lunode.util.collections"
local own_files = require "lunode.util.own_files"

local real_require = require -- while a world runs, the one in the globals leads to the nodes
local concat, find, match, sub = table.concat, string.find, string.match, string.sub -- a node may change its methods

local M = {}

-- The modules that reach nothing outside of the node. socket.http loads mime.core.
M.ALLOWED = collections.set_of { "bit", "cjson", "cjson.safe", "lpeg", "mime.core", "rex_pcre2" }

-- ---------------------------------------------------------------- cjson

local function end_of_string(json, at)
  while true do
    at = assert(find(json, '["\\]', at + 1))
    if sub(json, at, at) == '"' then
      return at
    end
    at = at + 1
  end
end

local reorder

local function reorder_array(json, at, traverse)
  local elements = {}
  while sub(json, at, at) ~= "]" do
    elements[#elements + 1], at = reorder(json, at + 1, traverse)
  end
  return "[" .. concat(elements, ",") .. "]", at + 1
end

local function reorder_object(json, at, traverse)
  local by_key, members = {}, {}
  while sub(json, at, at) ~= "}" do
    local key_end = end_of_string(json, at + 1)
    local key = sub(json, at + 2, key_end - 1)
    local value
    value, at = reorder(json, key_end + 2, traverse)
    by_key[key] = by_key[key] or {} -- 1 and "1" are the same key in JSON
    table.insert(by_key[key], '"' .. key .. '":' .. value)
  end
  for _, same_key in traverse(by_key) do
    table.sort(same_key)
    members[#members + 1] = concat(same_key, ",")
  end
  return "{" .. concat(members, ",") .. "}", at + 1
end

---Returns the value at a position of cjson's output, with the members of its objects in the order of `traverse`.
---@param json string
---@param at integer
---@param traverse function  a `pairs`
---@return string value
---@return integer after
function reorder(json, at, traverse)
  local first = sub(json, at, at)
  if first == '"' then
    local last = end_of_string(json, at)
    return sub(json, at, last), last + 1
  elseif first == "[" then
    return reorder_array(json, at, traverse)
  elseif first == "{" and sub(json, at + 1, at + 1) ~= "}" then
    return reorder_object(json, at, traverse)
  end
  return match(json, first == "{" and "^({})()" or "^([^,%]}]*)()", at)
end

local function new_cjson(shared, traverse)
  local module = shared.new()
  local encode = module.encode
  function module.encode(...)
    local ok, json, err = pcall(encode, ...)
    if not ok then
      error(json, 2) -- at the caller's place, as C does
    elseif not json then -- of cjson.safe
      return nil, err
    end
    return find(json, "{", 1, true) and reorder(json, 1, traverse) or json
  end
  function module.new()
    return new_cjson(shared, traverse)
  end
  return module
end

-- ---------------------------------------------------------------- loading

local LPEG_STACK = 400 -- its default limit, which it keeps in the registry
local has_lpeg = setmetatable({}, { __mode = "k" }) -- by world

local function load_shared(name, cpath)
  local original = package.cpath
  local _ <close> = setmetatable({}, { __close = function() package.cpath = original end })
  package.cpath = original .. ";" .. cpath
  return real_require(name)
end

-- A spec may have replaced the module with its own.
local function has_c_function(module, name)
  return type(module) == "table" and type(module[name]) == "function" and debug.getinfo(module[name], "S").what == "C"
end

-- A spec's stubs and spies must see the calls of the nodes.
local function is_stock_cjson(module)
  return has_c_function(module, "new") and has_c_function(module, "encode") and has_c_function(module, "decode")
end

-- A member is a function of lunode's that runs a script.
local function is_of_spec(node)
  local source = node.source
  if type(source) == "function" then
    return not own_files.path(debug.getinfo(source, "S").source)
  end
  return source == nil
end

-- Copies what the spec has set or added. A setting's function returns its values if it gets no arguments.
local function inherit(module, shared)
  for name, value in next, shared do
    if module[name] == nil then
      module[name] = value
    elseif find(name, "^..code_") and has_c_function(shared, name) then
      module[name](value())
    end
  end
end

---Loads a module for one life of a node.
---@param node lunode.sim.node
---@param name string
---@param cpath string  the node's
---@param traverse function  the node's `pairs`
---@return any module
---@return any path
function M.require(node, name, cpath, traverse)
  local module, path = load_shared(name, cpath)
  if (name == "cjson" or name == "cjson.safe") and is_stock_cjson(module) then
    local own = new_cjson(module, traverse)
    if is_of_spec(node) then -- a real one runs in the spec's process
      inherit(own, module)
    end
    return own, path
  elseif name == "lpeg" and not has_lpeg[node.world] and has_c_function(module, "setmaxstack") then
    has_lpeg[node.world] = true
    module.setmaxstack(LPEG_STACK)
  end
  return module, path
end

return M
