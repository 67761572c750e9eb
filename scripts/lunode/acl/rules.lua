-- Users as Redis 7.0's rules describe them: `on #hash ~cache:* %R~* &news -@all +@read (~tmp:* +@all)`. Reads rules
-- into a user and writes them again; what a user may do is for acl/check.lua, and for who knows the commands. Rules
-- about commands stand as they were given: the last one that is about a command counts.

local M = {}

---What there is to have rules about.
---@class lunode.acl.vocabulary
---@field is_category fun(name: string): boolean  all names are in lower case
---@field is_command fun(name: string): boolean
---@field has_subcommands fun(name: string): boolean
---@field changes fun(selector: lunode.acl.selector, allow: boolean, name: string): boolean  whether a rule would change
---  what a selector permits
---@field stored lunode.acl.vocabulary?  replaces this vocabulary for rules that were accepted earlier

---@class lunode.acl.selector  what its rules permit together
---@field all_keys boolean
---@field all_channels boolean
---@field keys {text: string, read: boolean, write: boolean}[]
---@field channels string[]
---@field rules {allow: boolean, name: string}[]  name: "@read", "get", "config|get", "select|0"

---@class lunode.acl.user
---@field name string
---@field enabled boolean
---@field nopass boolean       any password is right
---@field sanitize string?     as it was given; it changes nothing here
---@field passwords string[]   SHA-256, in hexadecimal digits
---@field selectors lunode.acl.selector[]  the first one has the user's own rules

---The rules of `default` if a file of users does not define it. The second word has no effect. It tells this user, whom
---a later `requirepass` turns on, from one that an administrator has turned off.
M.UNDEFINED_DEFAULT = "off skip-sanitize-payload resetchannels -@all"

local FAULTS = {
  unknown = "Unknown command or category name in ACL",
  syntax = "Syntax error",
  all_keys = "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. "
    .. "Try 'resetkeys' to start with an empty list of patterns",
  all_channels = "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any "
    .. "effect. Try 'resetchannels' to start with an empty list of channels",
  no_password = "The password you are trying to remove from the user does not exist",
  hash = "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters",
  first_arg = "Allowing first-arg of a subcommand is not supported",
}

local function fail(what)
  error({ fault = FAULTS[what] }, 0)
end

local function new_selector()
  return {
    all_keys = false, all_channels = false, keys = {}, channels = {}, rules = { { allow = false, name = "@all" } },
  }
end

---@param name string
---@return lunode.acl.user
function M.new(name)
  return {
    name = name, enabled = false, nopass = false, sanitize = nil, passwords = {}, selectors = { new_selector() },
  }
end

-- ---------------------------------------------------------------- rules of a selector

local function index_of(list, text)
  for i, one in ipairs(list) do
    if (one.text or one) == text then
      return i
    end
  end
end

local function add_key(selector, op)
  local how, text = op:match "^%%([RWrw]*)~(.*)$"
  text = text or op:match "^~(.*)$"
  if selector.all_keys then
    fail "all_keys"
  elseif not text or text:find "[%s%z]" or how and (how == "" or how:lower():find "(.).*%1") then
    fail "syntax"
  end
  local at = index_of(selector.keys, text)
  local one = selector.keys[at] or { text = text, read = false, write = false }
  selector.keys[at or #selector.keys + 1] = one
  one.read, one.write = one.read or not how or how:find "[Rr]" ~= nil, one.write or not how or how:find "[Ww]" ~= nil
end

local function add_channel(selector, text)
  if selector.all_channels then
    fail "all_channels"
  elseif text:find "[%s%z]" then
    fail "syntax"
  elseif not index_of(selector.channels, text) then
    selector.channels[#selector.channels + 1] = text
  end
end

-- Raises where there is no such command or category.
local function check_name(allow, name, words)
  local container, sub = name:match "^(.*)|(.-)$"
  if name:sub(1, 1) == "@" then
    return words.is_category(name:sub(2)) or fail "unknown"
  elseif not container then
    return words.is_command(name) or fail "unknown"
  elseif not words.is_command(container) then
    fail "unknown"
  elseif container:find("|", 1, true) then
    fail "first_arg"
  elseif sub == "" then
    fail "syntax"
  elseif not words.is_command(name) and (not allow or words.has_subcommands(container)) then
    fail "unknown"
  end
end

local function add_rule(selector, allow, name, words)
  name = name:lower()
  if name == "@all" then
    selector.rules = { { allow = allow, name = name } }
    return
  end
  check_name(allow, name, words)
  if words.changes(selector, allow, name) then
    local rules = {}
    for _, rule in ipairs(selector.rules) do -- what it says anew, or for all subcommands
      if rule.name ~= name and rule.name:sub(1, #name + 1) ~= name .. "|" then
        rules[#rules + 1] = rule
      end
    end
    rules[#rules + 1] = { allow = allow, name = name }
    selector.rules = rules
  end
end

local OF_SELECTORS = {
  allkeys = function(selector)
    selector.all_keys, selector.keys = true, {}
  end,
  resetkeys = function(selector)
    selector.all_keys, selector.keys = false, {}
  end,
  allchannels = function(selector)
    selector.all_channels, selector.channels = true, {}
  end,
  resetchannels = function(selector)
    selector.all_channels, selector.channels = false, {}
  end,
  allcommands = function(selector)
    add_rule(selector, true, "@all")
  end,
  nocommands = function(selector)
    add_rule(selector, false, "@all")
  end,
}
OF_SELECTORS["~*"], OF_SELECTORS["&*"] = OF_SELECTORS.allkeys, OF_SELECTORS.allchannels

local function apply_to_selector(selector, op, words)
  local known, first = OF_SELECTORS[op:lower()], op:sub(1, 1)
  if known then
    known(selector)
  elseif first == "~" or first == "%" then
    add_key(selector, op)
  elseif first == "&" then
    add_channel(selector, op:sub(2))
  elseif first == "+" or first == "-" then
    add_rule(selector, first == "+", op:sub(2), words)
  else
    fail "syntax"
  end
end

-- ---------------------------------------------------------------- rules of a user

---A password as users keep it.
---@param text string
---@return string
function M.sha256(text)
  return require("lunode.mac").sha256(text)
end

-- What `>password`, `#hash` and their opposites speak of.
local function hash_of(op)
  local text = op:sub(2)
  if op:find "^[><]" then
    return M.sha256(text)
  end
  return #text == 64 and not text:find "[^0-9a-f]" and text or fail "hash"
end

local OF_USERS = {
  on = function(user)
    user.enabled = true
  end,
  off = function(user)
    user.enabled = false
  end,
  nopass = function(user)
    user.nopass, user.passwords = true, {}
  end,
  resetpass = function(user)
    user.nopass, user.passwords = false, {}
  end,
  clearselectors = function(user)
    user.selectors = { user.selectors[1] }
  end,
  reset = function(user)
    local new = M.new(user.name)
    user.enabled, user.nopass, user.passwords, user.selectors = false, false, {}, new.selectors
    user.sanitize = "sanitize-payload"
  end,
}
for _, word in ipairs { "sanitize-payload", "skip-sanitize-payload" } do
  OF_USERS[word] = function(user)
    user.sanitize = word
  end
end

local function apply(user, op, words)
  local known = OF_USERS[op:lower()]
  if op == "" then
    return
  elseif known then
    known(user)
  elseif op:find "^[>#]" then
    local password = hash_of(op)
    user.nopass = false
    if not index_of(user.passwords, password) then
      user.passwords[#user.passwords + 1] = password
    end
  elseif op:find "^[<!]" then
    table.remove(user.passwords, index_of(user.passwords, hash_of(op)) or fail "no_password")
  elseif op:find "^%(.*%)$" then
    local selector = new_selector()
    for word in op:sub(2, -2):gmatch "%S+" do
      apply_to_selector(selector, word, words)
    end
    user.selectors[#user.selectors + 1] = selector
  else
    apply_to_selector(user.selectors[1], op, words)
  end
end

---Applies a rule to a user.
---@param user lunode.acl.user
---@param op string
---@param words lunode.acl.vocabulary
---@return string? fault  what is wrong with it; the user is as before, or to be thrown away
function M.apply(user, op, words)
  local ok, err = pcall(apply, user, op, words)
  if ok then
    return nil
  elseif type(err) == "table" then
    return err.fault
  end
  error(err, 0)
end

---Rules with each selector in one word, however it came.
---@param words string[]
---@return string[]? ops
---@return string? open  the word that begins a selector without an end
function M.merge(words)
  local ops, open = {}, nil
  for _, word in ipairs(words) do
    if open then
      ops[#ops] = ops[#ops] .. " " .. word
    else
      ops[#ops + 1] = word
    end
    if not open and word:find "^%(" and not word:find "%)$" then
      open = word
    elseif open and word:find "%)$" then
      open = nil
    end
  end
  if open then
    return nil, open
  end
  return ops
end

-- Clear passwords become what is kept of them.
local function without_password(op)
  if op:find "^>" then
    return "#" .. M.sha256(op:sub(2))
  elseif op:find "^<" then
    return "!" .. M.sha256(op:sub(2))
  end
  return op
end

-- ---------------------------------------------------------------- as text

---@param selector lunode.acl.selector
---@return string
function M.commands(selector)
  local list = {}
  if selector.rules[1].name ~= "@all" then
    list[1] = "-@all"
  end
  for _, rule in ipairs(selector.rules) do
    list[#list + 1] = (rule.allow and "+" or "-") .. rule.name
  end
  return table.concat(list, " ")
end

---@param selector lunode.acl.selector
---@return string
function M.keys(selector)
  local list = { selector.all_keys and "~*" or nil }
  for _, key in ipairs(selector.keys) do
    list[#list + 1] = (key.read and key.write and "~" or key.read and "%R~" or "%W~") .. key.text
  end
  return table.concat(list, " ")
end

---@param selector lunode.acl.selector
---@return string
function M.channels(selector)
  return selector.all_channels and "&*" or #selector.channels > 0 and "&" .. table.concat(selector.channels, " &") or ""
end

local function describe_selector(selector)
  local keys, channels = M.keys(selector), M.channels(selector)
  return (keys ~= "" and keys .. " " or "") .. (selector.all_channels and "" or "resetchannels ")
    .. (channels ~= "" and channels .. " " or "") .. M.commands(selector)
end

---@param user lunode.acl.user
---@return string[]
function M.flags(user)
  local list = { user.enabled and "on" or "off" }
  list[#list + 1] = user.nopass and "nopass" or nil
  list[#list + 1] = user.sanitize
  return list
end

---The rules that make this user of a new one.
---@param user lunode.acl.user
---@return string
function M.describe(user)
  local list = M.flags(user)
  for _, password in ipairs(user.passwords) do
    list[#list + 1] = "#" .. password
  end
  for i, selector in ipairs(user.selectors) do
    list[#list + 1] = i == 1 and describe_selector(selector) or "(" .. describe_selector(selector) .. ")"
  end
  return table.concat(list, " ")
end

---Reads the result of `describe`. Drops the rules that the vocabulary does not know.
---@param name string
---@param text string
---@param words lunode.acl.vocabulary
---@return lunode.acl.user
function M.parse(name, text, words)
  local user, ops = M.new(name), {}
  for op in text:gmatch "%S+" do
    ops[#ops + 1] = op
  end
  for _, op in ipairs(M.merge(ops) or {}) do
    M.apply(user, op, words.stored or words)
  end
  return user
end

---The user that further rules make of one.
---@param name string
---@param text string?  the rules so far; nil: there is no such user yet
---@param given string[]  as ACL SETUSER has them
---@param words lunode.acl.vocabulary
---@return lunode.acl.user? user
---@return string? fault  which rule cannot be taken, and why
function M.change(name, text, given, words)
  local ops, open = M.merge(given)
  if not ops then
    return nil, ("Unmatched parenthesis in acl selector starting at '%s'."):format(open:match "^%Z*")
  end
  local user = text and M.parse(name, text, words) or M.new(name)
  for _, op in ipairs(ops) do
    local fault = M.apply(user, op, words)
    if fault then
      return nil, ("Error in ACL SETUSER modifier '%s': %s"):format(op:match "^%Z*", fault)
    end
  end
  return user
end

---Drops Valkey's rule `alldbs`, because every user has all databases. That is done on input, so that the log has only
---rules that earlier releases know.
---@param given string[]
---@return string[]
function M.without_alldbs(given)
  local ops = {}
  for _, op in ipairs(M.merge(given) or given) do
    local selector = op:match "^%((.*)%)$"
    if selector then
      ops[#ops + 1] = "(" .. selector:gsub("%S+", function(word)
        return word:lower() == "alldbs" and "" or word
      end) .. ")"
    elseif op:lower() ~= "alldbs" then
      ops[#ops + 1] = op
    end
  end
  return ops
end

---The same rules as the log may have them: clear passwords have become hashes.
---@param given string[]
---@return string[]
function M.for_log(given)
  local ops = {}
  for i, op in ipairs(given) do
    ops[i] = without_password(op)
  end
  return M.without_alldbs(ops)
end

---@param users table<string, lunode.acl.user>
---@param default lunode.acl.user  who is there in any case
---@return lunode.acl.user[]  ordered by name
function M.sorted(users, default)
  local list = { default }
  for name, user in pairs(users) do
    list[#list + 1] = name ~= default.name and user or nil
  end
  table.sort(list, function(a, b)
    return a.name < b.name
  end)
  return list
end

local MAX_LISTED = 20

---Lists the first rules that name no command, for a warning.
---@param users lunode.acl.user[]
---@param is_known fun(name: string): boolean?
---@return string?
function M.unknown(users, is_known)
  local list = {}
  for _, user in ipairs(users) do
    for _, selector in ipairs(user.selectors) do
      for _, rule in ipairs(selector.rules) do
        list[#list + 1] = not (rule.name:find "^@" or is_known(rule.name)) and #list < MAX_LISTED
          and ("%s%s of the user %s"):format(rule.allow and "+" or "-", rule.name, user.name) or nil
      end
    end
  end
  return list[1] and table.concat(list, ", ")
end

return M
