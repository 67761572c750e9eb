-- Keeps clients out of a member that has just started until it knows the current users (runtime/gate). Once open, it
-- stays open.

local core = require "lunode.raft.core"
local errors = require "lunode.rpc.errors"
local files = require "lunode.acl.file"
local gates = require "lunode.runtime.gate"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local task = require "lunode.task"
local users = require "lunode.service.state.users"
local write_set = require "lunode.service.state.write_set"

local M = {}

local RETRY_INTERVAL = 1 -- seconds between two attempts to change the users
M.CLOSED = errors.definite("ENOLEADER", "this member does not know the users yet: it has not caught up with a leader")

---@class lunode.service.gate: lunode.node.gate
---@field is_open boolean
---@field member lunode.service.member
---@field opened lunode.task.event
---@field private change lunode.task?  submits a change of users
local methods = setmetatable({}, { __index = gates.methods })
local metatable = { __index = methods, __name = "lunode.service.gate" }

---@param member lunode.service.member
---@return lunode.service.gate
function M.new(member)
  local self = { member = member, is_open = false, opened = task.completion(), change = nil }
  return gates.init(setmetatable(self, metatable))
end

function methods:driver()
  return self.member.driver
end

function methods:users()
  return self.member.machine.users
end

function methods.changes_users(_, payload)
  local _, head = write_set.open(payload, core.HEAD:packsize() + 1)
  return head[1] == "writes" and head[5] ~= nil and head[5].users or head[2] == users.CHANGE
    or head[1] == "groups" and head[2] == "common"
end

function methods:may_configure()
  return self.member.machine.code_id ~= nil
end

local function change_users(self, words)
  local outcome, err = self.member:change_users(table.move(words, 1, #words, 1, { n = #words }))
  err = outcome and outcome.err or err
  if not err then
    return self:was_applied(words)
  end
  logger.warn("the configured users have not been applied yet: %s", err.message)
  task.sleep(RETRY_INTERVAL)
end

function methods:submit(words)
  if not self.change or self.change:status() == "done" then
    self.change = task.spawn_unowned(change_users, self, words)
  end
end

---Whether the users here are the newest that this member has heard of. That is enough to show its status.
---@return boolean
function methods:knows_own_users()
  return self.is_open or self:has_logged_users() and self:is_configured()
end

---Whether clients may be judged by the users here.
---@return boolean
function methods:may_use_own_users()
  return self.is_open or self:may_fall_back() and self:is_configured()
end

function methods:review()
  local has_waited = loop.now() >= self.started + self.member.patience -- without a leader it still serves stale reads
  if not self.is_open and self:may_configure()
    and (self.has_caught_up and self:is_configured() or has_waited and self:may_use_own_users()) then
    self.is_open = true
    self.opened:resolve()
  end
  return not self.is_open
end

---@param member lunode.service.member
---@param password? string
---@return string[]? words
---@return string? fault
---@return string? text
local function read_aclfile(member, password)
  if member.aclfile then
    return files.configured(member.aclfile, users.VOCABULARY, password)
  end
end

---Has the users follow the member's --aclfile or --requirepass, in the background.
---@return string? fault  of the --aclfile
function methods:start()
  local password = self.member.requirepass
  local words, fault, text = read_aclfile(self.member, password)
  if fault then
    return fault
  end
  self:apply_options(password, words, text)
  self:wake()
end

---The password or the file of users has changed.
---@param password? string
---@param is_new? boolean  the password has changed
---@return string? fault  of the --aclfile; nothing has changed then
function methods:reconfigure(password, is_new)
  local words, fault, text = read_aclfile(self.member, password)
  if fault then
    return fault
  elseif is_new then
    self:users():set_password(password, true)
  end
  if words and text and (text ~= self.file_text or not password or not self.password) then
    self:replace_users(words, text, is_new) -- the users of the file get the password
    self:record_password()
  else
    self:password_changed()
  end
  self:note_password(password)
end

---Waits until it is open, in a task.
---@return lunode.rpc.error? err
function methods:wait()
  if not (self.is_open or self.member.health.always_refuses) then -- it would be refused after the wait, too
    self.opened:wait(self.member.patience + 1)
  end
  return not self.is_open and (self.member:unsound() or M.CLOSED) or nil
end

function methods:close()
  gates.methods.close(self)
  if self.change then
    self.change:cancel()
  end
  self.opened:resolve()
end

return M
