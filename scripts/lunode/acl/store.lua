-- The users of a node, for kv and services alike. They are rows of the replicated state, so that all members and each
-- replay have the same users:
--
--   prefix name → the user's rules, as acl.rules.describe returns them
--
-- Without a row, the user `default` may do everything, with the node's password. The caller logs the changes.
--
-- One more row, the *record*, has the hash of the last `requirepass` that a member was given. It has the form of a user
-- that is off, so it is logged and copied between shards as users are, but `find` and `list` omit it.
--
-- A node has one password: its own `requirepass` while that is new, and otherwise the last recorded one. So a forgotten
-- option does not open the data, and an outdated one does not bring a revoked password back.
--
-- A *mark* is a row of the same form for each member. It has the digests of the password, the file of users and each
-- line that the member last applied, so that neither a restart nor an edit of other lines undoes changes of users.
local logger = require "lunode.logger"
local rules = require "lunode.acl.rules"
local sorted = require "lunode.sorted"

local M = {}

local DEFAULT, RECORD = "default", "lunode:requirepass"
local MARK = "lunode:applied:" -- followed by the ID of the member
local USES_RECORD = "this node has no --requirepass, so it requires the password that its data were last given. To "
  .. "replace that, start with --requirepass NEW. To remove it, authenticate, run `ACL SETUSER default nopass`, and "
  .. "omit the option from then on"
local IGNORES_OWN = "this node ignores its --requirepass, because its data were given another password, which it "
  .. "requires instead. Give it that password. To change that, give a new one to a member that has joined"

---@class lunode.acl.store
---@field rules table<string, string>  the rows, by user name
---@field is_own_new (fun(): boolean)?  whether the node's own password overrides the record; nil: it no longer does
---@field on_change fun()?  called after each `load`
---@field on_mark_lost fun()?  called when a mark is deleted
---@field recorded string?  the hash in the record
---@field prefix string
---@field limit string  the first row after those with the prefix
---@field vocabulary lunode.acl.vocabulary
---@field private handle lunode.store_handle  of the last `load`
---@field private everything string
---@field private users table<string, lunode.acl.user>  the users that have rows
---@field private plain lunode.acl.user?  `default` without a row, as it was last used
---@field private own string?  the hash of the node's `requirepass`
---@field private last_recorded string?  as `recorded`, but with a `requirepass` it outlasts the record
---@field private has_warned boolean  of the use of the record
local methods = {}
local metatable = { __name = "lunode.acl.store", __index = methods }

---@param prefix string
---@param vocabulary lunode.acl.vocabulary
---@param everything string  the rules that permit everything
---@return lunode.acl.store
function M.new(prefix, vocabulary, everything)
  return setmetatable({
    prefix = prefix, limit = prefix:sub(1, -2) .. string.char(prefix:byte(-1) + 1), vocabulary = vocabulary,
    everything = everything, rules = {}, users = {}, own = nil, is_own_new = nil, plain = nil,
    on_change = nil, on_mark_lost = nil, handle = nil, recorded = nil, last_recorded = nil, has_warned = false,
  }, metatable)
end

local function is_mark(name)
  return name:sub(1, #MARK) == MARK
end

---The hash of the node's password.
---@private
---@return string?
function methods:hash()
  if self.is_own_new and self.is_own_new() then
    return self.own
  end
  return self.last_recorded or self.own
end

---@private
function methods:warn_of_record()
  if not (self.own or self.has_warned) then
    self.has_warned = true
    logger.warn(USES_RECORD)
  end
end

---@private
function methods:password_rule()
  local hash = self:hash()
  return hash and "#" .. hash or "nopass"
end

---@private
function methods:default_text()
  return ("on %s %s"):format(self:password_rule(), self.everything)
end

local function always()
  return true
end

---Gives the node its own `requirepass`, which counts as new.
---@param password string?
---@param is_change? boolean  it is set at run time, so nil removes the recorded password too
function methods:set_password(password, is_change)
  self.own, self.last_recorded = password and rules.sha256(password), self.recorded
  self.is_own_new = (password or is_change) and always or nil
end

---The node's own password is no longer new. REQUIRES: if it was, it has been recorded.
function methods:follow_record()
  if self.is_own_new and self:hash() ~= self.own then
    logger.warn(IGNORES_OWN)
  end
  self.is_own_new = nil
end

---Whether `default` has neither a row nor a password, and so admits everybody to everything.
---@return boolean
function methods:is_open()
  return not (self.rules[DEFAULT] or self:hash())
end

---The name of the user whose credentials or permissions a row decides.
---@param name string  of the row
---@return string
function M.user_of_row(name)
  return name == RECORD and DEFAULT or name
end

---@param name string
---@return lunode.acl.user?  a new table after each change
function methods:find(name)
  if self.users[name] or name ~= DEFAULT then
    return self.users[name]
  end
  local hash = self:hash()
  if hash then
    self:warn_of_record()
  end
  if not self.plain or self.plain.passwords[1] ~= hash then
    self.plain = rules.parse(DEFAULT, self:default_text(), self.vocabulary)
  end
  return self.plain
end

---@return lunode.acl.user[]  ordered by name
function methods:list()
  return rules.sorted(self.users, assert(self:find(DEFAULT)))
end

---Records a user whose row the caller has just written, or deleted if `text` is nil.
---@param name string
---@param text string?
---@param user? lunode.acl.user  `text`, parsed
function methods:set(name, text, user)
  self.rules[name], user = text, user or text and rules.parse(name, text, self.vocabulary)
  if name == RECORD then
    self.recorded = user and user.passwords[1]
    self.last_recorded = self.recorded or self.own and self.last_recorded
  elseif not is_mark(name) then
    self.users[name] = user
  elseif not text and self.on_mark_lost then
    self.on_mark_lost()
  end
end

---The rows as they are in the store, by user name.
---@return table<string, string>
function methods:texts()
  local texts = {}
  for row, text in self.handle:scan(self.prefix, self.limit) do
    texts[row:sub(#self.prefix + 1)] = text
  end
  return texts
end

---Reads all rows.
---@param handle lunode.store_handle
---@return string[] names  of the users that have changed, sorted
function methods:load(handle)
  local before, changed = self.rules, {}
  self.handle = handle
  self.rules = self:texts()
  for _, texts in ipairs { before, self.rules } do
    for name in pairs(texts) do -- into a set
      changed[name] = before[name] ~= self.rules[name] or nil
    end
  end
  local names = sorted.keys(changed)
  for _, name in ipairs(names) do
    self:set(name, self.rules[name])
  end
  if self.on_change then
    self.on_change()
  end
  return names
end

---Writes a user's row, or deletes it if `text` is nil.
---@param rows lunode.store_handle|lunode.service.pending
---@param name string
---@param text string?
function methods:write(rows, name, text)
  if text then
    rows:put(self.prefix .. name, text)
  else
    rows:delete(self.prefix .. name)
  end
end

---Stores a user as another shard has it. REQUIRES: an entry of the log says so.
---@param name string
---@param text string?  nil deletes the user
function methods:take(name, text)
  self:write(self.handle, name, text and rules.describe(rules.parse(name, text, self.vocabulary)))
  self:load(self.handle)
end

-- ---------------------------------------------------------------- changes, as the log has them
--
--   "set" name rule…
--   "default" rules rule…       the user `default`, which starts with `rules` if it has no row
--   "delete" name…
--   "replace" (name rules)…     these users and no others

---The change for ACL SETUSER, with its passwords hashed. The rules are validated when it is applied.
---@param name string
---@param given string[]
---@return string[]
function methods:words_of_set(name, given)
  local ops = rules.for_log(given)
  return table.move(ops, 1, #ops, 3, name == DEFAULT and { "default", self:default_text() } or { "set", name })
end

---@param text string  the new rules of `default`
---@return string[]
local function words_of_reset(text)
  local words = { "set", DEFAULT, "reset" }
  for word in text:gmatch "%S+" do
    words[#words + 1] = word
  end
  return words
end

---The change that makes the node's password the only one of a stored `default`, if one is needed.
---@param allows_others? boolean  none is needed if `requirepass` is unset or is one of the passwords
---@return string[]?
function methods:words_of_password(allows_others)
  if self.rules[DEFAULT] == rules.UNDEFINED_DEFAULT then -- it was off only for lack of a password
    return self.own and words_of_reset(self:default_text())
  end
  local user, rule = self.users[DEFAULT], self:password_rule()
  if not user or rule == (user.nopass and "nopass" or "#" .. table.concat(user.passwords, " #"))
    or allows_others and (not self.own or table.concat(user.passwords, " "):find(rule:sub(2), 1, true)) then
    return nil
  end
  return { "set", DEFAULT, "resetpass", rule }
end

---The change that brings the record in line with the node's password, if one is needed.
---@return string[]?
function methods:words_of_record()
  local hash = self:hash()
  if hash == self.recorded then
    return nil
  end
  return hash and { "set", RECORD, "resetpass", "#" .. hash } or { "delete", RECORD }
end

---The change that makes `requirepass` the only password of `default` on all members, whatever their own is.
---@return string[]
function methods:words_of_shared_password()
  return self:words_of_set(DEFAULT, { "resetpass", self:password_rule() })
end

---@param digest string
---@param member? string  nil: any member
---@return boolean
function methods:has_mark(digest, member)
  for name, text in pairs(self.rules) do -- in any order
    if (name == MARK .. (member or "") or not member and is_mark(name)) and text:find(digest, 1, true) then
      return true
    end
  end
  return false
end

---The change that leaves these digests in a member's mark, if one is needed.
---@param member string
---@param digests string[]
---@return string[]?
function methods:words_of_mark(member, digests)
  local words, is_needed = { "set", MARK .. member, "resetpass" }, false
  for _, digest in ipairs(digests) do
    words[#words + 1] = "#" .. digest
    is_needed = is_needed or not self:has_mark(digest, member)
  end
  return is_needed and words or nil
end

---The rules of `default` after a file has replaced the users. It gets the node's password if the file gives it none.
---A node without a `requirepass` only keeps the password that `default` has, and turns an undefined `default` off.
---@private
---@param text string?  its rules in the file
---@return string?  nil: it needs no row
function methods:default_of_file(text)
  if not text then
    return not self.own and rules.UNDEFINED_DEFAULT or nil
  end
  local hash, stored, user = self:hash(), self.users[DEFAULT], rules.parse(DEFAULT, text, self.vocabulary)
  if hash and not user.passwords[1] and (self.own or user.nopass and (not stored or stored.passwords[1] == hash)) then
    self:warn_of_record()
    return rules.describe(assert(self:changed(DEFAULT, text, { "#" .. hash })))
  end
  return text
end

---Adds the node's password, the record and the marks to the users of a file, so that they can replace all rows.
---@param users string[]  (name, rules)…
---@return string[] users
function methods:with_record(users)
  local all = {}
  local default ---@type string?
  for i = 1, #users, 2 do
    local name, text = users[i], users[i + 1]
    if name == DEFAULT then
      default = text
    elseif name ~= RECORD and not is_mark(name) then
      all[#all + 1], all[#all + 2] = name, text
    end
  end
  default = self:default_of_file(default)
  if default then
    all[#all + 1], all[#all + 2] = DEFAULT, default
  end
  for _, name in ipairs(sorted.keys(self.rules)) do
    if name == RECORD or is_mark(name) then
      all[#all + 1], all[#all + 2] = name, self.rules[name]
    end
  end
  return all
end

---The change that leaves these users and no others, if one is needed.
---@param given string[]  (name, rules)…
---@param stays fun(name: string): boolean?  whether that user keeps its stored rules, or stays deleted
---@return string[]?
function methods:words_of_replace(given, stays)
  local all, users = self:with_record(given), {}
  local function add(name, text)
    if text then
      users[#users + 1], users[#users + 2] = name, text
    end
  end
  for i = 1, #all, 2 do
    if not stays(all[i]) then
      add(all[i], all[i + 1])
    end
  end
  for _, name in ipairs(sorted.keys(self.rules)) do
    if stays(name) then
      add(name, self.rules[name])
    end
  end
  local is_same = #sorted.keys(self.rules) * 2 == #users
  for i = 1, #users, 2 do
    is_same = is_same and self.rules[users[i]] == users[i + 1]
  end
  return not is_same and table.move(users, 1, #users, 2, { "replace" }) or nil
end

---Applies further rules to a user.
---@param name string
---@param text string?  the rules so far
---@param given string[]
---@return lunode.acl.user?, string? fault
function methods:changed(name, text, given)
  if name:find "[%s%z]" then
    return nil, "Usernames can't contain spaces or null characters"
  end
  return rules.change(name, text, given, self.vocabulary)
end

---Applies a change. An invalid one writes nothing.
---@param rows lunode.store_handle|lunode.service.pending  only read
---@param words string[]
---@param write fun(name: string, text: string?, user: lunode.acl.user?)  must put or delete the user's row at once
---@return integer? deleted  only for "delete"
---@return string? fault
function methods:apply(rows, words, write)
  local verb, prefix = words[1], self.prefix
  if verb == "delete" then
    local count = 0
    for i = 2, #words do
      if words[i] == DEFAULT then
        return nil, "The 'default' user cannot be removed"
      end
    end
    for i = 2, #words do
      if rows:get(prefix .. words[i]) then
        write(words[i])
        count = count + 1
      end
    end
    return count
  elseif verb == "replace" then
    local gone = {}
    for row in rows:scan(prefix, self.limit) do
      gone[row:sub(#prefix + 1)] = true
    end
    for i = 2, #words, 2 do
      local user = rules.parse(words[i], words[i + 1], self.vocabulary)
      gone[user.name] = nil
      write(user.name, rules.describe(user), user)
    end
    for _, name in ipairs(sorted.keys(gone)) do
      write(name)
    end
    return nil
  end
  assert(verb == "set" or verb == "default", "unknown change of users")
  local name = verb == "set" and words[2] or DEFAULT
  local text = rows:get(prefix .. name) or verb == "default" and words[2] or nil
  local user, fault = self:changed(name, text, table.move(words, 3, #words, 1, {}))
  if user then
    write(name, rules.describe(user), user)
  end
  return nil, fault
end

return M
