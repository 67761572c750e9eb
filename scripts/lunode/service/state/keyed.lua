-- Where a service that is spread keeps what: all rows of a key are neighbours, and so are those of its slot, by which
-- they move between groups (lunode.groups). Keys with the same {tag} are one if the service has `tags`;
-- otherwise they only share a slot, so that clients route alike in both cases.
--
--   slot:u16be "d" length:u16be key …   what the operations with that key have stored there
--   slot:u16be "q" …                    its requests that were done: requests.lua
--   "\xFFtags"                          has_tags:u8 id:i64be: whether the code with this id took over with `tags`
--
-- Other rows are every member's of the group, as in any service.

local collections = require "lunode.util.collections"
local errors = require "lunode.rpc.errors"
local slots = require "lunode.slot"
local transaction = require "lunode.service.state.transaction"

local M = {}

M.DELIVER = "service.deliver" -- sends.lua; its first argument is the key, or false

local PREFIX = ">I2c1s2"
local MAX_KEY = 32768 -- bytes

-- A key as text: 7 is "7", as clients that know texts alone send it.
local function text_of(value)
  if type(value) == "number" then
    value = tostring(math.tointeger(value) or value)
  end
  return type(value) == "string" and value or nil
end

-- What is hashed, as in Redis Cluster.
local function tag_of(key)
  local tag = key:match "{([^}]*)}"
  return tag and tag ~= "" and tag or key
end

local FIRST_WITHOUT_TAGS = { 1 }
local without_tags = setmetatable({ [FIRST_WITHOUT_TAGS] = true }, { __mode = "k" }) -- lists of positions

---Sets whether keys with the same {tag} are one key, or braces are ordinary characters.
---@param definition lunode.service
---@param has_tags boolean
function M.set_tags(definition, has_tags)
  definition.tags = has_tags
  for _, positions in pairs(definition.keys) do -- in any order
    without_tags[positions] = not has_tags or nil
  end
end

---The key of a call: what decides where it runs, and which rows it sees.
---@param positions integer[]?  of the operation's keys
---@param name string
---@param args any[]
---@return string? key
---@return lunode.rpc.error? err  nil: it has no key
function M.key(positions, name, args)
  local found = nil
  for _, at in ipairs(positions or {}) do
    local key = text_of(args[at])
    if args[at] == nil then
      return nil, errors.definite("EINVAL", ("%s needs its key: argument %d"):format(name, at))
    elseif not key or #key > MAX_KEY then
      return nil,
        errors.definite("EINVAL", ("argument %d of %s is a key, and must be a string of at most %d bytes or a number")
        :format(at, name, MAX_KEY))
    end
    key = without_tags[positions] and key or tag_of(key)
    if found and found ~= key then
      return nil, errors.definite("EINVAL", ("%s has keys that may belong to different groups, %s and %s: %s"):format(
        name, found, key, without_tags[positions] and "call it once for each, or set `tags = true` and give them the "
        .. "same {tag}" or "give them the same {tag}"))
    end
    found = key
  end
  return found
end

---The key of deferred work: that of the values which its handler gets, once declared arguments are converted.
---@param definition lunode.service
---@param name string
---@param args any[]
---@return string? key
---@return lunode.rpc.error? err
function M.converted(definition, name, args)
  local positions, rules, keys = definition.keys[name], (definition.argument_rules or {})[name], {}
  for _, at in ipairs(positions or {}) do
    keys[at] = rules and rules[at] and rules[at]:key_text(args[at]) or args[at]
  end
  return M.key(positions, name, keys)
end

---The key that a watch, a repair or the prompt names.
---@param definition lunode.service?
---@param what string
---@param key any
---@return string? key
---@return lunode.rpc.error? err
function M.named(definition, what, key)
  return M.key(definition and not definition.tags and FIRST_WITHOUT_TAGS or { 1 }, what, { key })
end

---The key of a call to a service. The operations of a transaction must all have the same.
---@param keys table<string, integer[]>  of its definition
---@param name string
---@param args any[]
---@return string? key
---@return lunode.rpc.error? err
function M.key_of_call(keys, name, args)
  if name == M.DELIVER then
    return type(args[1]) == "string" and args[1] or nil
  elseif name ~= transaction.NAME then
    return M.key(keys[name], name, args)
  end
  local found
  local err = transaction.each(args, function(operation, own)
    local key, fault = M.key(keys[operation], operation, own)
    found = found or key
    return fault or (not key or key ~= found) and errors.definite("EINVAL", "in a sharded service, all operations of a "
      .. "transaction need the same key or {tag}; send the others without MULTI") or nil
  end)
  return not err and found or nil, err
end

M.MOVED = "EMOVED"

---The key of a call, if the service is sharded; or why the call cannot run in this group.
---@param machine lunode.service.machine
---@param name string
---@param args any[]
---@return string? key
---@return lunode.rpc.error? err
function M.served(machine, name, args)
  if not machine.is_spread then
    return nil
  end
  local key, err = M.key_of_call(machine.code.definition.keys, name, args)
  if key and not machine:has(key) then
    return nil, errors.definite(M.MOVED, ("%s belongs to another group"):format(key))
  end
  return key, err
end

M.slot = slots.of

---How the rows of a key begin.
---@param key string
---@return string
function M.prefix(key)
  return PREFIX:pack(slots.of(key), "d", key)
end

---Where the key that handlers see starts in a row of the store.
---@param row string
---@param is_spread boolean
---@return integer?  nil: it is one of the framework's rows
function M.key_position(row, is_spread)
  if not is_spread then
    return row:sub(1, 1) == "d" and 2 or nil
  end
  return row:byte() < 0x40 and row:sub(3, 3) == "d" and 6 + (">I2"):unpack(row, 4) or nil
end

M.behind = collections.prefix_end

---The first key that has rows, from a place on.
---@param store lunode.store_handle
---@param from string
---@param past string
---@return string? key
---@return string? prefix
function M.next_key(store, from, past)
  local row = store:scan(from, past)()
  while row and row:sub(3, 3) ~= "d" do -- its requests are no key's
    local slot = (">I2"):unpack(row)
    row = store:scan(row:sub(3, 3) < "d" and (">I2c1"):pack(slot, "d") or (">I2"):pack(slot + 1), past)()
  end
  if row then
    local _, _, key, at = PREFIX:unpack(row)
    return key, row:sub(1, at - 1)
  end
end

-- ---------------------------------------------------------------- the stored meaning of braces

-- The rows are stored according to `tags`, so it changes only if a script sets it and raises `version`. That also holds
-- in a group without rows, so that all groups decide alike. Earlier versions write no such row, and their default was
-- to have tags.
local TAGS_ROW, TAGS = "\xFFtags", ">Bi8"
local UNCHOSEN = "the stored keys with the same {tag} share their rows, but the script does not set `tags`; add "
  .. "`tags = true` to keep that. If users choose the keys, set `tags = false` and raise `version`; a key that has "
  .. "braces then starts empty"
local CHANGES = {
  [true] = "`tags` becomes true, so a key that has braces loses its rows: `a{b}c` then uses those of `b`, and only "
    .. "ctx:keys() reaches its own",
  [false] = "`tags` becomes false, so a key that has braces starts empty: the rows of `a{b}c` stay with the key `b`",
}
local CONSENT = "%s. Keep `tags = %s`; or, if no key has braces or you accept that, set `tags = %s` and raise "
  .. "`version` above %d"

local function stored_meaning(store, code_id, definition)
  local has_tags, id = TAGS:unpack(store:get(TAGS_ROW) or TAGS:pack(1, 0))
  if id == code_id then
    return has_tags == 1
  end
  return not definition or definition.declared_tags ~= false
end

---Gives the code in the store the meaning with which it has taken over.
---@param store lunode.store_handle
---@param code lunode.service.code?
function M.restore_tags(store, code)
  if code and code.definition.spread then
    M.set_tags(code.definition, stored_meaning(store, code.id, code.definition))
  end
end

local function running_meaning(machine)
  local running = machine.code or machine.unconfigured
  return stored_meaning(machine.store, machine.code_id, running and running.definition)
end

-- The meaning that code asks for, or nil if it leaves that to the store.
local function wanted_meaning(code)
  if code.definition.declared_tags == nil and code.release and code.resources.has_old_defaults then
    return true
  end
  return code.definition.declared_tags
end

---What happens to the stored rows if this code takes over, or nil if it keeps the meaning of braces.
---@param machine lunode.service.machine
---@param code lunode.service.code
---@return string?
function M.change_of_tags(machine, code)
  local wanted = wanted_meaning(code)
  if machine.is_spread and code.definition.spread and wanted ~= running_meaning(machine) then
    return CHANGES[wanted]
  end
end

---Decides the meaning for code that is about to take over.
---@param machine lunode.service.machine
---@param code lunode.service.code
---@return string? refusal
function M.choose_tags(machine, code)
  local definition, wanted = code.definition, wanted_meaning(code)
  if not definition.spread then
    return nil
  elseif code.id == machine.code_id then
    return M.restore_tags(machine.store, code)
  elseif wanted ~= nil then
    M.set_tags(definition, wanted)
    local change = M.change_of_tags(machine, code)
    if change and (definition.declared_tags == nil or definition.version <= machine.version) then
      return CONSENT:format(change, not wanted, wanted, machine.version)
    end
    return nil
  elseif not machine.is_spread then
    return M.set_tags(definition, false)
  end
  M.set_tags(definition, running_meaning(machine))
  if definition.tags and not code.resources.is_earlier then
    return UNCHOSEN
  end
end

---@param view lunode.service.pending
---@param code lunode.service.code  takes over in this write set
function M.record_tags(view, code)
  if code.definition.spread then
    view:put(TAGS_ROW, TAGS:pack(code.definition.tags and 1 or 0, code.id))
  end
end

return M
