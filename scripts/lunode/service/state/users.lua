-- What the operations of a service ask of its users: rules as Redis has them (lunode.acl.rules), where a command is an
-- operation. The users are rows with the prefix "u": see acl.store.

local check = require "lunode.acl.check"
local collections = require "lunode.util.collections"
local stores = require "lunode.acl.store"

local M = {}

M.CATEGORIES = { "read", "write", "admin" }
M.CHANGE = "service.acl" -- what changes users, in the log: as no operation can be called
M.WATCH = "service.watch"
M.UNKNOWN_KEYS = 1 -- `at` of the fault "command" if only the lack of a declaration of keys causes it
local WATCH_KEYS = { 1 }

-- What members are asked beside operations, and only some may.
local ADMIN = { [M.CHANGE] = true, ["service.raft"] = true, ["service.failures"] = true }

-- Rules outlive the code: one may be about an operation that is gone, or comes with the next version.
---@type lunode.acl.vocabulary
M.VOCABULARY = {
  is_category = function(name)
    return name == "read" or name == "write" or name == "admin"
  end,
  is_command = function(name)
    return name:find "^%a[%w_.-]*$" ~= nil
  end,
  has_subcommands = function()
    return true
  end,
  changes = function()
    return true
  end,
}

---@return lunode.acl.store
function M.new()
  return stores.new("u", M.VOCABULARY, "~* +@all")
end

---The names that a rule can have, other than categories.
---@param definition lunode.service
---@return table<string, boolean>
function M.names(definition)
  local known = collections.merge({ [M.WATCH] = true }, ADMIN)
  local names = table.move(definition.operations, 1, #definition.operations, 1, {})
  for _, operations in ipairs(definition.protocol and { definition.deferrable, definition.readable } or {}) do
    for name in pairs(operations) do -- into a set: the order does not show
      names[#names + 1] = name
    end
  end
  for _, name in ipairs(names) do
    known[name:lower()], known[(definition.name .. "." .. name):lower()] = true, true
  end
  return known
end

-- ---------------------------------------------------------------- what is refused

-- Whether a rule is about an operation: by its name, alone or behind the service's.
local function is_about(rule, asked)
  local name = rule.name
  return name == "@all" or name == "@" .. asked.category or name == asked.name or name == asked.long_name
end

-- The selector with only those key patterns that, if they match a prefix, match all keys under it: those that end with
-- a star which is neither escaped nor in a class, or with question marks after that.
local function open_ended(selector)
  local keys = {}
  for _, one in ipairs(selector.keys) do
    local plain = one.text:gsub("\\.", "x"):gsub("%-%]", "xx"):gsub("%[[^%]]*%]?", "x")
    keys[#keys + 1] = plain:find "%*%?*$" and one or nil
  end
  return { keys = keys }
end

-- Whether the rules permit an operation: false, "by name" or "by category".
local function permission_of(selector, asked)
  local allowed = false ---@type string|false
  for _, rule in ipairs(selector.rules) do
    if is_about(rule, asked) then
      allowed = rule.allow and (rule.name:find "^@" and (allowed or "by category") or "by name")
    end
  end
  return allowed
end

local function may_use_any_key(selector, writes)
  for _, one in ipairs(selector.keys) do
    if one.text == "*" and one.read and (one.write or not writes) then
      return true
    end
  end
  return false
end

-- What an operation writes, it may have read.
local function fault_of(selector, asked, args)
  local allowed = asked.allowed[selector]
  if allowed == nil then
    allowed = permission_of(selector, asked)
    asked.allowed[selector] = allowed -- a changed user has new selectors
  end
  if not allowed then
    return "command", 0
  elseif selector.all_keys then
    return nil
  elseif asked.has_unknown_keys and allowed ~= "by name" and not may_use_any_key(selector, asked.category == "write")
  then
    return "command", M.UNKNOWN_KEYS
  end
  selector = args.is_prefix and asked.name == M.WATCH and open_ended(selector) or selector
  for i = 1, asked.keys and #asked.keys or 0 do
    local at = asked.keys[i]
    local kind = type(args[at])
    local key = kind == "string" and args[at] or kind == "number" and tostring(args[at])
    if not key or not check.may_use(selector, key, true, asked.category == "write") then
      return "key", at
    end
  end
end

local WEAK_KEYS = { __mode = "k" }
local asked_of = setmetatable({}, WEAK_KEYS) -- by definition and operation

---What keeps a user from an operation. nil: nothing.
---@param user lunode.acl.user
---@param definition lunode.service
---@param name string
---@param args any[]
---@return "command"|"key"|nil fault
---@return integer? at  which argument
function M.fault(user, definition, name, args)
  local first = user.selectors[1]
  if first.all_keys and #first.rules == 1 and first.rules[1].allow then -- as most have it: everything
    return nil
  end
  local known = asked_of[definition] or {}
  local asked = known[name]
  if not asked then
    local short, is_defined = name:lower(), definition.deferrable[name] or definition.readable[name]
    asked = {
      name = short, long_name = definition.name:lower() .. "." .. short, allowed = setmetatable({}, WEAK_KEYS),
      keys = name == M.WATCH and WATCH_KEYS or definition.keys[name],
      has_unknown_keys = is_defined and not definition.keys[name],
      category = ADMIN[name] and "admin" or definition.deferrable[name] and "write" or "read",
    }
    asked_of[definition], known[name] = known, is_defined and asked
  end
  return check.fault(user, fault_of, asked, args)
end

-- ---------------------------------------------------------------- changes

---Applies a change (see acl.store) to the rows, or raises.
---@param rows lunode.store_handle|lunode.service.pending
---@param ... string
---@return integer? deleted
function M.change(rows, ...)
  local store, words = M.new(), { ... }
  if words[1] == "set" and words[2] == "" then
    error({ code = "EINVAL", message = "a user name cannot be empty" }, 0)
  end
  local deleted, fault = store:apply(rows, words, function(name, text)
    store:write(rows, name, text)
  end)
  return fault and error({ code = "EINVAL", message = fault }, 0) or deleted
end

return M
