-- The users of a service, and what its operations ask of them: rules as Redis has them (lunode.acl.rules), where a
-- command is an operation. They are rows of the replicated state, so that all members and each replay have the same:
--
--   "u" name → its rules, as acl.rules.describe has them
--
-- Without a row, the user `default` may do everything, with the member's `requirepass`.

local check = require "lunode.acl.check"
local rules = require "lunode.acl.rules"

local M = {}

M.CATEGORIES = { "read", "write", "admin" }
M.CHANGE = "service.acl" -- what changes users, in the log: as no operation can be called
M.WATCH = "service.watch"
local WATCH_KEYS = { 1, 2 }
local ROW, BEHIND = "u", "v"
local DEFAULT = "default"

-- What members are asked beside operations, and only some may.
local ADMIN = { [M.CHANGE] = true, ["service.raft"] = true, ["service.failures"] = true }

---@class lunode.service.users
---@field private store lunode.store_handle
---@field private users table<string, lunode.acl.user>
---@field private rules table<string, string>  their rows
---@field on_change fun()?
---@field private plain lunode.acl.user  `default` without a row
---@field private own_rules string[]  that one's
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.users" }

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

---@return lunode.service.users
function M.new()
  local self = setmetatable({
    store = nil, users = {}, rules = {}, plain = nil, own_rules = nil, on_change = nil,
  }, metatable)
  self:set_password(nil)
  return self
end

-- With which `default` begins.
local function default_rules(password)
  return { "on", password and "#" .. rules.sha256(password) or "nopass", "~*", "+@all" }
end

---The member has another `requirepass`.
---@param password string?
function methods:set_password(password)
  self.own_rules = default_rules(password)
  self.plain = rules.change(DEFAULT, nil, self.own_rules, M.VOCABULARY)
end

---Reads the users: at the start, when another store has taken its place, and when their rows have changed.
---@param store lunode.store_handle
function methods:attach(store)
  local before, known = self.users, self.rules
  self.store, self.users = store, {}
  self.rules = self:texts()
  for name, text in pairs(self.rules) do -- from a table to a table
    self.users[name] = known[name] == text and before[name] or rules.parse(name, text, M.VOCABULARY)
  end
  if self.on_change then
    self.on_change()
  end
end

---@param name string
---@return lunode.acl.user?  another table after each change
function methods:find(name)
  return self.users[name] or name == DEFAULT and self.plain or nil
end

---Whether a user's rules are in the state: those of `default` may be the member's own.
---@param name string
---@return boolean
function methods:has(name)
  return self.users[name] ~= nil
end

---@return lunode.acl.user[]  ordered by name
function methods:list()
  return rules.sorted(self.users, self:find(DEFAULT))
end

-- ---------------------------------------------------------------- what is refused

-- Whether a rule is about an operation: by its name, alone or behind the service's.
local function is_about(rule, asked)
  local name = rule.name
  return name == "@all" or name == "@" .. asked.category or name == asked.name or name == asked.long_name
end

-- What an operation writes, it may have read.
local function fault_of(selector, asked, args)
  local allowed = false
  for _, rule in ipairs(selector.rules) do
    if is_about(rule, asked) then
      allowed = rule.allow
    end
  end
  if not allowed then
    return "command", 0
  elseif selector.all_keys then
    return nil
  end
  for _, at in ipairs(asked.keys or {}) do
    local key = args[at]
    if type(key) ~= "string" and type(key) ~= "number"
      or not check.may_use(selector, tostring(key), true, asked.category == "write") then
      return "key", at
    end
  end
end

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
  local short = name:lower()
  return check.fault(user, fault_of, {
    name = short, long_name = definition.name:lower() .. "." .. short,
    keys = name == M.WATCH and WATCH_KEYS or definition.keys[name],
    category = ADMIN[name] and "admin" or definition.write[name] and "write" or "read",
  }, args)
end

-- ---------------------------------------------------------------- changes

---What ACL SETUSER has as its arguments in the log. What is wrong with them is said where they are run.
---@param name string
---@param given string[]
---@return string[]
function methods:words_of_set(name, given)
  local ops = rules.for_log(given)
  local words = name == DEFAULT and { "default", table.concat(self.own_rules, " ") } or { "set", name }
  return table.move(ops, 1, #ops, 3, words)
end

local verbs = {}

---The rules of those that have rows, by name.
---@return table<string, string>
function methods:texts()
  local texts = {}
  for row, text in self.store:scan(ROW, BEHIND) do
    texts[row:sub(2)] = text
  end
  return texts
end

---A user is as another group has it. REQUIRES: an entry of the log says so.
---@param name string
---@param text string?  its rules; nil: it is gone
function methods:take(name, text)
  if text then
    self.store:put(ROW .. name, rules.describe(rules.parse(name, text, M.VOCABULARY)))
  else
    self.store:delete(ROW .. name)
  end
  self:attach(self.store)
end

local function change(rows, name, text, ...)
  local user, fault
  if name == "" or name:find "[%s%z]" then
    fault = "Usernames can't contain spaces or null characters"
  else
    user, fault = rules.change(name, text, { ... }, M.VOCABULARY)
  end
  if not user then
    error({ code = "EINVAL", message = fault }, 0)
  end
  rows:put(ROW .. name, rules.describe(user))
end

-- (name, rule…)
function verbs.set(rows, name, ...)
  change(rows, name, rows:get(ROW .. name), ...)
end

-- (rules, rule…): the user `default`, which begins with these where it has no row
function verbs.default(rows, text, ...)
  change(rows, DEFAULT, rows:get(ROW .. DEFAULT) or text, ...)
end

-- (name…)
function verbs.delete(rows, ...)
  local count = 0
  for _, name in ipairs { ... } do
    if rows:get(ROW .. name) then
      rows:delete(ROW .. name)
      count = count + 1
    end
  end
  return count
end

-- (name, rules, name, rules…): these, and no others
function verbs.replace(rows, ...)
  local given = { ... }
  for row in rows:scan(ROW, BEHIND) do
    rows:delete(row)
  end
  for i = 1, #given, 2 do
    rows:put(ROW .. given[i], rules.describe(rules.parse(given[i], given[i + 1], M.VOCABULARY)))
  end
end

---Changes the rows of users. `attach` reads them.
---@param rows lunode.store_handle|lunode.service.pending
---@param verb "set"|"default"|"delete"|"replace"
---@param ... string
---@return any result
function M.change(rows, verb, ...)
  return verbs[verb](rows, ...)
end

return M
