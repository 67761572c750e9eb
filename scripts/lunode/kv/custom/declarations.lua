-- The declarations of custom commands as data: name, arity, flags and keys, without the handler. They are logged with a
-- command, so that each member and each replay admits the same calls, whichever files it has loaded.
--
-- From format 7, a command has only the declarations that it needs. A member cannot know those of a script before it
-- runs, so it stores all of its own in a row (kv.cluster.declaring), and logs a reference to that:
--
--   declarations             = list | "@" length:u16be member list
--   0xFF "declared/" member  → list
--   list                     = MessagePack array of strings, each the array {name, has a handler, FIELDS…}
local collections = require "lunode.util.collections"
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
local REFERENCE, AT = ">c1s2", ("@"):byte()

M.ROW = "\xFFdeclared/"
M.NONE = msgpack.encode {}

---@type table<string, {bytes: string, alone: string, replaces: boolean}>  by name; `alone` is `bytes` as a list
local declared = {}
local lists, list_count = {}, 0 -- results of `of_names`, by the names; that of `all` under true
local cache, cached = {}, 0
local resolved = setmetatable({}, { __mode = "k" }) -- by store: the results of `resolve`, and their count at index 1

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
---@param replaces boolean  it hides a built-in command
function M.add(name, declaration, replaces)
  declared[name:lower()] = { bytes = declaration, alone = msgpack.encode { declaration }, replaces = replaces }
  lists = {}
end

---Returns a function that undoes the later calls of `add`. Nothing else removes a declaration, because a call that has
---arrived before a reload still needs it.
---@return fun()
function M.savepoint()
  local before = collections.merge({}, declared)
  return function()
    declared, lists = before, {}
  end
end

---Whether this process has custom commands.
---@return boolean
function M.any()
  return next(declared) ~= nil
end

---@param key string|true
---@param names table<string, true>?
---@return string
local function make_list(key, names)
  local list = {}
  for _, name in ipairs(sorted.keys(declared)) do -- a container comes before its subcommands
    local one = declared[name]
    list[#list + 1] = (not names or one.replaces or names[name:match "^[^|]*"]) and one.bytes or nil
  end
  if list_count == MAX_CACHED then
    lists, list_count = {}, 0
  end
  lists[key], list_count = msgpack.encode(list), list_count + 1
  return lists[key]
end

---@return string list  of all custom commands
function M.all()
  return lists[true] or make_list(true)
end

---The list of some commands and their subcommands. Replacements are in each list, because a built-in command would run
---in their place.
---@param names table<string, true>  as the log has them
---@return string
function M.of_names(names)
  local first = next(names)
  local key = first and next(names, first) and table.concat(sorted.keys(names), " ") or first or ""
  return lists[key] or make_list(key, names)
end

---The list of a custom command that is logged by itself.
---@param entry lunode.kv.entry
---@return string
function M.of(entry)
  return entry.name == entry.log_name and declared[entry.name].alone or M.of_names { [entry.log_name] = true }
end

---@param member string
---@param list string
---@return string declarations  the list, and whatever the member has stored
function M.refer(member, list)
  return REFERENCE:pack("@", member) .. list
end

---The inverse of `refer`.
---@param logged string
---@return string list, string? member
function M.split(logged)
  if logged:byte() ~= AT then
    return logged
  end
  local _, member, at = REFERENCE:unpack(logged)
  return logged:sub(at), member
end

---@param db lunode.kv.db
---@param member string
---@param list string
function M.store(db, member, list)
  db:put_own(M.ROW .. member, list)
  resolved[db.store] = nil
end

---The whole list for logged declarations.
---@param store lunode.store_handle  a read error is left to its count of failures, which stops the entry
---@param logged string
---@return string
function M.resolve(store, logged)
  local known = resolved[store]
  if known and known[logged] then
    return known[logged]
  end
  local list, member = M.split(logged)
  if member then
    local row = store:get(M.ROW .. member)
    if not row then
      return list
    end
    local own, stored = assert(msgpack.decode(list)), assert(msgpack.decode(row))
    list = msgpack.encode(table.move(stored, 1, #stored, #own + 1, own))
  end
  known = known and known[1] < MAX_CACHED and known or { 0 }
  resolved[store], known[logged], known[1] = known, list, known[1] + 1
  return list
end

---A list in which one command has its keys at the given positions.
---@param bytes string  a list
---@param inner lunode.kv.entry  that command
---@param keys integer[]  first, last and step
---@return string
function M.with_keys(bytes, inner, keys)
  local list, options = assert(msgpack.decode(bytes)), collections.merge({}, inner.options)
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
---@param bytes string  a list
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
