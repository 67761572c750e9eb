-- An error in `apply`. The script's variables may have half of the entry, so the process starts again, and its machine
-- halts before that entry. It tries the entry again only after a restart by the operator, who may have removed the
-- cause. succession.lua decides whether other code may have it instead.
--
--   note/failed entry   index [" first"] [" new"] LF message
--
-- `first`: this member has never applied the entry. `new`: the process has not started since.

local logger = require "lunode.logger"
local secrets = require "lunode.util.secrets"

local M = {}

local NOTE = "failed entry"

---@class lunode.node.custom.halt
---@field index integer?  of the entry that has failed
---@field is_first boolean  this member has never applied that entry
---@field may_retry boolean  the operator has restarted the member
---@field private message string
---@field private first_new integer  no earlier process can have applied this entry, or a later one
---@field private driver lunode.raft.driver
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.halt" }

---Reports an error of `apply`. The test runner wraps this function.
---@param text string
function M.log_failure(text)
  logger.traceback(text)
end

local function keep(self, is_new)
  local flags = (self.is_first and " first" or "") .. (is_new and " new" or "")
  self.driver:keep_note(NOTE, self.index and ("%d%s\n%s"):format(self.index, flags, self.message) or false)
  self.driver:sync_notes()
end

---REQUIRES: the driver has applied no entry yet.
---@param driver lunode.raft.driver
---@return lunode.node.custom.halt
function M.new(driver)
  local number, flags, message = (driver:note(NOTE) or ""):match "^(%d*)([^\n]*)\n?(.*)"
  local self = setmetatable({
    driver = driver, index = math.tointeger(number), message = message, is_first = flags:find "first" ~= nil,
    may_retry = not flags:find "new", first_new = driver:log():last() + 1,
  }, metatable)
  if self.is_first then
    self.first_new = math.min(self.first_new, self.index)
  end
  if not self.may_retry then
    keep(self, false)
  end
  driver:ask_before(self.index)
  return self
end

---Records that `apply` has raised an error at the next entry. The caller must then end the process.
---@param text string  the error, with the entry and a traceback
function methods:begin(text)
  self.index, self.message = self.driver.applied + 1, secrets.redact(text:match "^[^\n]*")
  self.is_first = self.index >= self.first_new
  keep(self, true)
  M.log_failure(text)
end

---Whether the next entry is the one that has failed.
---@return boolean
function methods:is_active()
  return self.index == self.driver.applied + 1
end

---Ends the halt. That is durable before the entry can succeed, so a restart cannot give it to other code afterwards.
function methods:clear()
  if self.index then
    self.index, self.is_first = nil, false
    keep(self, false)
  end
end

---Why the member applies nothing, and the remedy.
---@return string?
function methods:problem()
  if self.may_retry or not self:is_active() then
    return nil
  end
  local remedy = "correct the code, or run `lunode deploy --rollback DATA…`"
  if not self.is_first then
    remedy = "a client may have its result, so remove the cause and restart this member. As a last resort, deploy "
      .. "other code with --force, which can change acknowledged writes"
  end
  return ("`apply` has failed at entry %d: %s; %s"):format(self.index, self.message, remedy)
end

return M
