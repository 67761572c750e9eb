-- The startup gate: whether a node knows the users by which to judge its clients. Checks no password and no rule.
--
-- Users are replicated state. The store may be behind the log, and the log behind the cluster, so the rows alone do not
-- show whether a password was set. A member knows its users once it has reached a read index. Without a leader it may
-- fall back on the users in its store, provided that its log has no later change of them, so that operators can inspect
-- a cluster that has lost its quorum.
--
-- The gate also brings the users in line with the node's --aclfile and --requirepass, at a start only if they have
-- changed. Each kind of node derives a class from it, which decides what happens to clients in the meantime.

local core = require "lunode.raft.core"
local files = require "lunode.acl.file"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local rules = require "lunode.acl.rules"
local sorted = require "lunode.sorted"

local M = {}

local STANDALONE_INTERVAL = 0.1 -- seconds

---The derived class defines the functions among these fields.
---@class lunode.node.gate
---@field driver fun(self): lunode.raft.driver?  nil without a replicated log
---@field users fun(self): lunode.acl.store
---@field changes_users fun(self, payload: string): boolean  whether a log entry may change users
---@field may_configure fun(self): boolean  whether the users of a member that has caught up may be changed now
---@field submit fun(self, words: string[])  logs a change (see acl.store), and calls `was_applied` afterwards. It is
---  repeated until then, because a change can be lost
---@field review fun(self): boolean  looks at the clients that wait; true if it has to be called again
---@field started number
---@field has_caught_up boolean  a read index has been reached since the start
---@field file_text string?  of the file of users, as it was last applied or saved
---@field password string?  the node's `requirepass`, as it was last applied
---@field private closed boolean
---@field private timer lunode.timer?
---@field private is_reading boolean
---@field private scanned integer  the last log index that was searched for changes of users
---@field private last_change integer  the index of the last such change
---@field private pending (fun(): string[]?)[]  each returns the words of a change, or nil if none is needed
---@field private submitted string?  the words of the first of them, once they were submitted
---@field private must_record boolean  the node's password has not been compared with the record (acl.store) yet
---@field private recording string[]?  the change of the record that has been submitted
---@field private must_mark boolean  `file_text` and `password` have not been compared with the mark (acl.store) yet
---@field private loading { words: string, text: string }?  of an ACL LOAD that has not been applied yet
local methods = {}
M.methods = methods

---Adds the gate's own fields to an object of a derived class.
---@param self table
---@return any self
function M.init(self)
  self.started, self.has_caught_up, self.closed, self.is_reading = loop.now(), false, false, false
  self.scanned, self.last_change, self.pending, self.must_record = 0, 0, {}, false
  self.must_mark = false
  return self
end

-- ---------------------------------------------------------------- what a member knows

---Whether the store has every change of users that is in the log.
---@return boolean
function methods:has_logged_users()
  local driver = assert(self:driver())
  if driver.closed or driver:get_health().causes.blank then
    return false
  end
  local log = driver:log()
  while math.max(self.scanned, driver.applied) < log:last() do
    local entries = log:read(math.max(self.scanned, driver.applied) + 1)
    if not entries then
      return false -- an unreadable entry may change the users
    end
    for _, entry in ipairs(entries) do
      self.scanned = entry.index
      if entry.type == core.COMMAND and self:changes_users(entry.payload) then
        self.last_change = entry.index
      end
    end
  end
  return driver.applied >= self.last_change
end

---Whether a member that has not caught up may judge clients by the users in its store.
---@param is_stalled? boolean  it applies no entries for now, so waiting would not help
---@return boolean
function methods:may_fall_back(is_stalled)
  local driver = assert(self:driver())
  if not driver:is_started() and not driver:is_bootstrapping() then
    return false
  elseif driver:is_catching_up() and not is_stalled then
    self.scanned = 0 -- the leader may replace entries
    return false
  end
  return self:has_logged_users()
end

---Requests a read index, unless a request is in flight.
---@param fn? fun()  called if the member reaches it
function methods:request_read_index(fn)
  if self.is_reading or self.closed then
    return
  end
  self.is_reading = true
  self:driver():read_index(function(ok)
    self.is_reading = false
    if ok then
      self.has_caught_up = true
      if fn then
        fn()
      end
      self:wake()
    end
  end)
end

-- ---------------------------------------------------------------- changes that the configuration asks for

---Whether the users are as the node's options and files want them.
---@return boolean
function methods:is_configured()
  for _, words_of in ipairs(self.pending) do
    if words_of() then
      return false
    end
  end
  return true
end

---A change of users was applied. If it is the gate's own, it is not submitted again, whatever changes follow it.
---@param words string[]
function methods:was_applied(words)
  if self.loading and self.loading.words == table.concat(words, "\n") then
    self:note_file(self.loading.text)
  end
  if self.submitted and self.submitted == table.concat(words, "\n") then
    self.submitted = nil
    table.remove(self.pending, 1)
    self:wake()
  elseif self.recording and table.concat(self.recording, "\n") == table.concat(words, "\n") then
    self.recording = nil
    self:wake()
  end
end

-- Submits the next pending change, and returns whether none is left. REQUIRES: the users are current.
local function configure(self)
  while self.pending[1] do
    local words = self.pending[1]()
    self.submitted = words and table.concat(words, "\n")
    if words then
      self:submit(words)
    else
      table.remove(self.pending, 1)
    end
    if self.submitted then
      return false
    end
  end
  return true
end

-- Submits the change of the record, and returns whether none is left. Clients do not wait for it, because it changes
-- nothing on this node. REQUIRES: the users are current.
local function record(self)
  if not self.recording then
    local users = self:users()
    self.recording, self.must_record = self.must_record and users:words_of_record() or nil, false
    if not self.recording then
      users:follow_record()
    end
  end
  if self.recording then
    self:submit(self.recording)
  end
  return not (self.recording or self.must_record)
end

---Has the data record the node's password, or that it was removed.
function methods:record_password()
  self.must_record = true
  if self:driver() or not record(self) then
    self:wake()
  end
end

local function member_id(self)
  local driver = self:driver()
  return driver and driver.id or ""
end

local function password_digest(password)
  return rules.sha256("password " .. password)
end

-- Without a password, the same file may give other rules to `default`.
local function file_digest(text, password)
  return rules.sha256((password and "file with password " or "file ") .. text)
end

-- Returns the digest of each user's line, by name.
local function line_digests(text, password)
  local digests = {}
  for name, line in pairs(text and files.lines(text) or {}) do -- into another table
    digests[name] = file_digest("line" .. line, name == "default" and password or nil)
  end
  return digests
end

-- Submits the change of this member's mark, and returns whether none is left. REQUIRES: no change is pending.
local function mark(self)
  if self.must_mark then
    local digests = { self.password and password_digest(self.password) }
    digests[#digests + 1] = self.file_text and file_digest(self.file_text, self.password)
    local lines = line_digests(self.file_text, self.password)
    for _, name in ipairs(sorted.keys(lines)) do
      digests[#digests + 1] = lines[name]
    end
    local words = self:users():words_of_mark(member_id(self), digests)
    self.must_mark = words ~= nil
    if words then
      self:submit(words)
    end
  end
  return not self.must_mark
end

local function mark_soon(self)
  self.must_mark = true
  self:wake()
end

---The file of users has this text, which is not to be applied again.
---@param text string
function methods:note_file(text)
  self.file_text, self.loading = text, nil
  mark_soon(self)
end

---ACL LOAD is about to submit this change for this text.
---@param words string[]
---@param text string
function methods:expect_load(words, text)
  self.loading = { words = table.concat(words, "\n"), text = text }
end

local function add_pending(self, words_of)
  self.pending[#self.pending + 1] = words_of
  if self:driver() or not configure(self) then
    self:wake()
  end
end

---These users, and no others, from now on. One whose line is unchanged stays as ACL commands have left it.
---@param users string[]  (name, rules)…
---@param text string  of their file
---@param has_new_password? boolean  `default` gets its rules from the file again, because they depend on the password
function methods:replace_users(users, text, has_new_password)
  local old, new = self.file_text and files.lines(self.file_text) or {}, files.lines(text)
  if has_new_password then
    new.default = nil
  end
  add_pending(self, function()
    return self:users():words_of_replace(users, function(name)
      return new[name] and new[name] == old[name]
    end)
  end)
  self:note_file(text)
end

-- A new `requirepass` replaces the stored passwords of `default`, unless it is one of them. An old one only closes a
-- `default` that needs no password.
local function enforce_password(self, is_new)
  local users, has_warned = self:users(), false
  add_pending(self, function()
    local is_undefined = users.rules.default == rules.UNDEFINED_DEFAULT
    local is_open = users.rules.default and users:find("default").nopass
    local words = (is_undefined or is_open or is_new()) and users:words_of_password(true) or nil
    if words and not has_warned and not is_undefined then
      has_warned = true
      logger.warn("the stored user default does not require the password of --requirepass, which replaces its "
        .. "passwords; its other rules stay")
    end
    return words
  end)
end

---At the start: applies the node's `requirepass` and its file of users, unless it has applied the same ones before.
---A member with an empty directory does not replace the password of its cluster, nor apply a file that another has.
---@param password? string
---@param file_users? string[]  (name, rules)…
---@param text? string  of their file
function methods:apply_options(password, file_users, text)
  local users, driver = self:users(), self:driver()
  local is_empty = driver ~= nil and driver:log():last() == 0 and not next(users.rules)
  local function is_password_new()
    return not (users.recorded and (is_empty or users:has_mark(password_digest(assert(password)), member_id(self))))
  end
  self.password, self.file_text = password, text
  users.is_own_new = password and is_password_new or nil
  if file_users then
    -- A member that replaces the users deletes the marks and the record that it has not seen yet.
    function users.on_mark_lost()
      self.must_record = true
      mark_soon(self)
    end
    local digest, lines = file_digest(assert(text), password), line_digests(text, password)
    local function was_applied(applied)
      return applied ~= nil and users:has_mark(applied, not is_empty and member_id(self) or nil)
    end
    add_pending(self, function()
      return not was_applied(digest) and users:words_of_replace(file_users, function(name)
        return was_applied(lines[name])
      end) or nil
    end)
  end
  if password then
    enforce_password(self, is_password_new)
    self:record_password()
  end
  if password or text then
    mark_soon(self)
  end
end

---The node's options have another `requirepass`.
---@param password? string
function methods:note_password(password)
  self.password = password
  mark_soon(self)
end

---The users' store has another `requirepass`, which becomes the only password of `default`.
---@param is_shared? boolean  it is written to the row of `default`, which also members of earlier versions obey
function methods:password_changed(is_shared)
  local users = self:users()
  add_pending(self, function()
    return is_shared and not users.rules.default and users:words_of_shared_password() or users:words_of_password()
  end)
  self:record_password()
end

-- ---------------------------------------------------------------- the timer

local function stop_timer(self)
  if self.timer then
    self.timer:close()
    self.timer = nil
  end
end

local function tick(self)
  local is_current = self.has_caught_up or not self:driver()
  local is_done = is_current and self:may_configure() and configure(self) and record(self) and mark(self)
  if not self:review() and is_done and self:is_configured() then
    stop_timer(self)
  elseif not is_current then
    self:request_read_index()
  end
end

---Has the gate look at the waiting clients and the pending changes in the next iteration, and then periodically until
---none are left.
function methods:wake()
  stop_timer(self)
  local driver = self:driver()
  self.timer = not self.closed and loop.unowned_timer(0, function()
    tick(self)
  end, driver and driver:heartbeat() or STANDALONE_INTERVAL) or nil
end

function methods:close()
  self.closed = true
  stop_timer(self)
end

return M
