-- The declarations of custom commands as data: name, arity, flags and keys, without the handler. They are logged with a
-- command, so that each member and each replay admits the same calls, whichever files it has loaded.
local collections = require "lunode.collections"
local command = require "lunode.kv.command"
local entries = require "lunode.kv.entry"
local msgpack = require "lunode.msgpack"
local sorted = require "lunode.sorted"

local M = {}

local FIELDS = {
  "arity", "flags", "effect", "keys", "access", "numkeys", "keyword", "behind", "group", "acl", "may_replicate",
  "touches",
}
local MAX_CACHED = 256

M.NONE = msgpack.encode {}

local declared = {} ---@type table<string, string>  encoded, by name
local alone = {} ---@type table<string, string>  the same, each as a list
local all = nil ---@type string?
local cache, cached = {}, 0

---Raises if the options cannot be encoded.
---@param name string
---@param options table
---@return string
function M.encode(name, options)
  local list = { name:lower(), options.run ~= nil } ---@type any[]
  for i, field in ipairs(FIELDS) do
    list[2 + i] = options[field] == nil and msgpack.null or options[field]
  end
  return msgpack.encode(list)
end

---@param name string
---@param declaration string  from `encode`
function M.add(name, declaration)
  declared[name:lower()], alone[name:lower()], all = declaration, msgpack.encode { declaration }, nil
end

---Returns a function that undoes the later calls of `add`. Nothing else removes a declaration, because a call that has
---arrived before a reload still needs it.
---@return fun()
function M.savepoint()
  local old_declared, old_alone = collections.merge({}, declared), collections.merge({}, alone)
  return function()
    declared, alone, all = old_declared, old_alone, nil
  end
end

---Whether this process has custom commands.
---@return boolean
function M.any()
  return next(declared) ~= nil
end

---The declarations that a logged command needs.
---@param entry lunode.kv.entry
---@return string
function M.of(entry)
  if entry.custom and entry.name == entry.log_name then
    return alone[entry.name]
  elseif not all then
    local list = {}
    for i, name in ipairs(sorted.keys(declared)) do -- a container comes before its subcommands
      list[i] = declared[name]
    end
    all = msgpack.encode(list)
  end
  return all
end

---As `of`, but one command has its keys at the given positions.
---@param entry lunode.kv.entry
---@param inner lunode.kv.entry  that command
---@param keys integer[]  first, last and step
---@return string
function M.with_keys(entry, inner, keys)
  local list, options = assert(msgpack.decode(M.of(entry))), collections.merge({}, inner.options)
  options.keys, options.access, options.numkeys, options.keyword, options.behind = keys, nil, nil, nil, nil
  list[#list + 1] = M.encode(inner.name, options) -- it replaces the earlier one
  return msgpack.encode(list)
end

-- A copy of a built-in container, to which declared subcommands can be added.
---@param name string
---@return table
local function copy_container(name)
  local original = command.built_in(command.find_registered(name)) or entries.new(name, { arity = -2 })
  local copy, subcommands = collections.merge({}, original), {}
  for spelling, entry in pairs(original.subcommands) do
    subcommands[spelling] = command.built_in(entry)
  end
  copy.subcommands = subcommands
  return copy
end

---@param bytes string
---@param make fun(name: string, options: table, container: table?): lunode.kv.entry
---@return table<string, lunode.kv.entry>
local function build(bytes, make)
  local by_name = {}
  for _, declaration in ipairs(assert(msgpack.decode(bytes))) do
    local list = assert(msgpack.decode(declaration))
    local name, options = list[1], { has_handler = list[2] }
    for i, field in ipairs(FIELDS) do
      if list[2 + i] ~= msgpack.null then
        options[field] = list[2 + i]
      end
    end
    local container_name, own_name = name:upper():match "^(.-)|(.+)$"
    if container_name then
      local container = by_name[container_name] or copy_container(container_name)
      by_name[container_name], container.direct = container, false
      local entry = make(name, options, container)
      container.subcommands[own_name], container.subcommands[own_name:lower()] = entry, entry
    else
      by_name[name:upper()] = make(name, options, nil)
      by_name[name] = by_name[name:upper()] -- as the log has it
    end
  end
  return by_name
end

---The commands that logged declarations describe, for command.pin.
---@param bytes string  from `of`
---@param make fun(name: string, options: table, container: table?): lunode.kv.entry
---@return table<string, lunode.kv.entry>  by name in upper case
function M.entries(bytes, make)
  if not cache[bytes] then
    if cached == MAX_CACHED then
      cache, cached = {}, 0
    end
    cache[bytes], cached = build(bytes, make), cached + 1
  end
  return cache[bytes]
end

return M
