-- The users of a node, for kv and services alike. They are rows of the replicated state, so that all members and each
-- replay have the same users:
--
--   prefix name → the user's rules, as acl.rules.describe returns them
--
-- Without a row, the user `default` may do everything, with the node's `requirepass`. The caller logs the changes.
--
-- One more row, the *record*, has the hash of the last `requirepass` that a member was given. A node without a
-- `requirepass` uses it instead, so that a forgotten option does not open the data. The record has the form of a user
-- that is off, so it is logged and copied between shards as users are, but `find` and `list` omit it.
--
-- A *mark* is a row of the same form for each member. It has the digests of the password and the file of users that
-- the member last applied, so that a restart with the same ones does not undo later changes of users.
local check = require "lunode.acl.check"
local logger = require "lunode.logger"
local rules = require "lunode.acl.rules"
local sorted = require "lunode.sorted"

local M = {}

local DEFAULT, RECORD = "default", "lunode:requirepass"
local MARK = "lunode:applied:" -- followed by the ID of the member
local USES_RECORD = "this node has no --requirepass, so it requires the password that its data were last given. To "
  .. "replace that, start with --requirepass NEW. To remove it, authenticate, run `ACL SETUSER default nopass`, and "
  .. "omit the option from then on"

---@class lunode.acl.store
---@field rules table<string, string>  the rows, by user name
---@field password string?  the node's `requirepass`
---@field is_removed boolean  the password was removed at run time, and the record is about to be deleted
---@field on_change fun()?  called after each `load`
---@field on_mark_lost fun()?  called when a mark is deleted
---@field recorded string?  the hash in the record
---@field prefix string
---@field limit string  the first row after those with the prefix
---@field vocabulary lunode.acl.vocabulary
---@field private handle lunode.store_handle  of the last `load`
---@field private everything string
---@field private users table<string, lunode.acl.user>  the users that have rows
---@field private plain lunode.acl.user?  `default` without a row, created on first use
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
    everything = everything, rules = {}, users = {}, password = nil, plain = nil,
    on_change = nil, on_mark_lost = nil, handle = nil, recorded = nil, is_removed = false, has_warned = false,
  }, metatable)
end

local function is_mark(name)
  return name:sub(1, #MARK) == MARK
end

---The recorded hash, if it stands in for a `requirepass` that this node lacks.
---@private
---@return string?
function methods:inherited()
  return not (self.password or self.is_removed) and self.recorded or nil
end

---@private
function methods:warn_of_record()
  if not self.has_warned then
    self.has_warned = true
    logger.warn(USES_RECORD)
  end
end

---@private
function methods:password_rule()
  local hash = self.password and rules.sha256(self.password) or self:inherited()
  return hash and "#" .. hash or "nopass"
end

---@private
function methods:default_text()
  return ("on %s %s"):format(self:password_rule(), self.everything)
end

---@param password string?
---@param is_change? boolean  it is set at run time, so nil removes the recorded password too
function methods:set_password(password, is_change)
  self.password, self.plain, self.is_removed = password, nil, is_change == true and not password
end

---Drops the node's `requirepass` in favor of the recorded one.
function methods:defer_to_record()
  self:set_password(nil)
  self.has_warned = true
  logger.warn("this member ignores its --requirepass, because the cluster was given another password, which it "
    .. "requires instead. Give it the cluster's password. To change that, give a new one to a member that has joined")
end

---Whether `default` has neither a row nor a password, and so admits everybody to everything.
---@return boolean
function methods:is_open()
  return not (self.rules[DEFAULT] or self.password or self:inherited())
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
  elseif self:inherited() then
    self:warn_of_record()
  end
  self.plain = self.plain or rules.parse(DEFAULT, self:default_text(), self.vocabulary)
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
    self.recorded, self.plain = user and user.passwords[1], self.password and self.plain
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

---The change that makes `requirepass` the only password of a stored `default`, if one is needed.
---@param allows_others? boolean  none is needed if `requirepass` is unset or is one of the passwords
---@return string[]?
function methods:words_of_password(allows_others)
  if self.rules[DEFAULT] == rules.UNDEFINED_DEFAULT then -- it was off only for lack of a password
    return self.password and words_of_reset(self:default_text())
  end
  local user, rule = self.users[DEFAULT], self:password_rule()
  if not user or rule == (user.nopass and "nopass" or "#" .. table.concat(user.passwords, " #"))
    or allows_others and (not self.password or not user.nopass and check.is_right(user, self.password)) then
    return nil
  end
  return { "set", DEFAULT, "resetpass", rule }
end

---The change that brings the record in line with this node's `requirepass`, if one is needed.
---@return string[]?
function methods:words_of_record()
  if self.password then
    local hash = rules.sha256(self.password)
    return hash ~= self.recorded and { "set", RECORD, "resetpass", "#" .. hash } or nil
  end
  return self.is_removed and self.recorded and { "delete", RECORD } or nil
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

---Adds the record and the marks to the users of a file, so that they can replace all rows. If `default` has the
---recorded password, and the file gives it none, it keeps that password, as it would with the node's `requirepass`.
---@param users string[]  (name, rules)…
---@return string[] users
function methods:with_record(users)
  local hash, stored, all = self:inherited(), self.users[DEFAULT], {}
  local keeps_hash = hash and (not stored or stored.passwords[1] == hash)
  for i = 1, #users, 2 do
    local name, text = users[i], users[i + 1]
    if name == DEFAULT and keeps_hash and rules.parse(name, text, self.vocabulary).nopass then
      text = rules.describe(assert(self:changed(name, text, { "#" .. hash })))
      self:warn_of_record()
    end
    if name ~= RECORD and not is_mark(name) then
      all[#all + 1], all[#all + 2] = name, text
    end
  end
  for _, name in ipairs(sorted.keys(self.rules)) do
    if name == RECORD or is_mark(name) then
      all[#all + 1], all[#all + 2] = name, self.rules[name]
    end
  end
  return all
end

---The change that leaves these users and no others, if one is needed.
---@param users string[]  (name, rules)…
---@return string[]?
function methods:words_of_replace(users)
  users = self:with_record(users)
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
