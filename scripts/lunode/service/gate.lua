-- Keeps clients out of a member that has just started until it knows the current users. The store may be behind the
-- log, and the log behind the cluster, so the rows alone do not show whether a password was set. Also brings the users
-- in line with the member's --aclfile and --requirepass.

local core = require "lunode.raft.core"
local effects = require "lunode.raft.effects"
local errors = require "lunode.rpc.errors"
local files = require "lunode.acl.file"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local readiness = require "lunode.node.readiness"
local task = require "lunode.task"
local users = require "lunode.service.users"
local write_set = require "lunode.service.write_set"

local M = {}

local AGAIN = 0.02 -- seconds between two attempts to reach the leader
local AGAIN_REFUSED = 1 -- and to change the users
M.CLOSED = errors.definite("ENOLEADER", "this member does not know the users yet: it has not caught up with a leader")

---@class lunode.service.gate
---@field is_open boolean
---@field member lunode.service.member
---@field opened lunode.task.event
---@field words string[]?  the users of the file: name, rules, …
---@field last_change integer  the index of the last entry in the log that changes users
---@field scanned integer  the last log index that was searched for such entries
---@field tasks lunode.task[]
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.gate" }

---@param member lunode.service.member
---@return lunode.service.gate
function M.new(member)
  return setmetatable({
    member = member, is_open = false, opened = task.event(), words = nil, last_change = 0, scanned = 0, tasks = {},
  }, metatable)
end

local function changes_users(payload)
  local _, head = write_set.open(payload, effects.HEAD:packsize() + 1)
  return head[1] == "writes" and head[5] ~= nil and head[5].users or head[2] == users.CHANGE
    or head[1] == "groups" and head[2] == "common"
end

local function is_log_applied(self)
  local driver = self.member.driver
  local log = driver:log()
  while math.max(self.scanned, driver.applied) < log:last() do
    local entries = log:read(math.max(self.scanned, driver.applied) + 1)
    if not entries then
      return false -- an unreadable entry may change the users
    end
    for _, entry in ipairs(entries) do
      self.scanned = entry.index
      self.last_change = entry.type == core.COMMAND and changes_users(entry.payload) and entry.index or self.last_change
    end
  end
  return driver.applied >= self.last_change
end

-- The change that the member's configuration asks for, as arguments of users.change.
local function wanted_change(self, is_reload)
  local known = self.member.machine.users
  if self.words then
    return known:words_of_replace(self.words)
  end
  return known:words_of_password(not is_reload)
end

---Whether the users here are the newest that this member has heard of. That is enough to show its status.
---@return boolean
function methods:knows_own_users()
  return self.is_open or not self.member.health.causes.blank and is_log_applied(self) and not wanted_change(self)
end

---Whether clients may be judged by the users here. A member that has a leader, or has heard of committed entries that
---it lacks, has to catch up first: on a slow link it loses the leader again and again.
---@return boolean
function methods:may_use_own_users()
  local driver = self.member.driver
  if not self.is_open and driver:is_catching_up() then
    self.scanned = 0 -- the leader may replace entries
    return false
  end
  return self:knows_own_users()
end

local function change(self, args)
  args.n = #args
  local outcome, err = self.member:change_users(args)
  err = outcome and outcome.err or err
  if err then
    logger.warn("the configured users have not been applied yet: %s", err.message)
    task.sleep(AGAIN_REFUSED)
  end
  return not err
end

local function open(self)
  local member = self.member
  local alone_at = loop.now() + member.patience -- without a leader it still serves stale reads
  while true do
    local is_current = readiness.confirm(member.driver, member.patience)
    if member.driver.closed then -- that has ended the wait, before this task was cancelled
      return
    elseif member.machine.code_id and (is_current or loop.now() >= alone_at and self:may_use_own_users()) then
      local args = wanted_change(self)
      if args and not self.words then
        logger.warn "the default user's password differed from requirepass; setting it to requirepass"
      end
      if not args or change(self, args) then
        break
      end
    end
    task.sleep(AGAIN)
  end
  self.is_open = true
  self.opened:resolve()
end

local function read_file(self)
  local member = self.member
  local words, fault = files.configured(member.aclfile, users.VOCABULARY, member.requirepass)
  self.words = words or self.words
  return fault
end

---@return string? fault  of the --aclfile
function methods:start()
  local fault = self.member.aclfile and read_file(self)
  self.tasks[1] = not fault and task.spawn(open, self) or nil
  return fault
end

---The password or the file of users has changed: the users follow, in the background.
---@return string? fault  of the --aclfile
function methods:reconfigure()
  local member = self.member
  local fault = member.aclfile and read_file(self)
  if fault or not self.is_open then
    return fault
  elseif self.tasks[2] then
    self.tasks[2]:cancel()
  end
  self.tasks[2] = task.spawn(function()
    repeat
      local args = wanted_change(self, true)
    until not args or change(self, args)
  end)
end

---Waits until it is open, in a task.
---@return lunode.rpc.error? err
function methods:wait()
  if not (self.is_open or self.member.health.is_wrong) then -- it would be refused after the wait, too
    self.opened:wait(self.member.patience + 1)
  end
  return not self.is_open and (self.member:unsound() or M.CLOSED) or nil
end

function methods:close()
  for i = 1, 2 do
    if self.tasks[i] then
      self.tasks[i]:cancel()
    end
  end
  self.opened:resolve()
end

return M
