-- Keeps a bare driver from applying its log again with an edited script. A node's log names its code, but a plain
-- script has no earlier code to return to, so it can only save its state in time, or be refused.

local core = require "lunode.raft.core"
local file_io = require "lunode.file_io"
local hash = require "lunode.hash"
local logger = require "lunode.logger"

local M = {}

local NOTE = "script" -- the hash of the file that has `apply`, while that may have applied unsaved entries
local MAX_BYTES = 8 << 20
local REFUSAL = "%s has changed, but entries that it has applied were not saved, so it would change their results; run "
  .. "the earlier script once without clients, which saves them, and close the driver before the next edit"

---@class lunode.raft.script_guard
---@field private driver lunode.raft.driver
---@field private unsaved integer?  the last command that an earlier process may have applied
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.script_guard" }

local function last_command(driver)
  local log, last = driver:log(), nil
  for index, _, kind in log:entries(math.max(driver.applied + 1, log:first()), log:last()) do
    last = kind == core.COMMAND and index or last
  end
  return last
end

---@param driver lunode.raft.driver  whose state is open
---@param apply function  the script's
---@return lunode.raft.script_guard? guard
---@return string? refusal
function M.open(driver, apply)
  local path = type(apply) == "function" and debug.getinfo(apply, "S").source:match "^@(.*)"
  local text = path and file_io.read_now(path, MAX_BYTES)
  local own, earlier = text and ("%016x"):format(hash.of(0, text)), driver:note(NOTE)
  local unsaved = own and earlier and last_command(driver) or nil
  if unsaved and own ~= earlier then
    return nil, REFUSAL:format(path)
  elseif own and own ~= earlier then
    driver:keep_note(NOTE, own)
  end
  local guard = setmetatable({ driver = driver, unsaved = unsaved }, metatable)
  return guard
end

local function save(driver)
  local ok, is_saved, err = pcall(function()
    return driver:save_state(not driver.store and driver:read_snapshot() or nil)
  end)
  if not (ok and is_saved) then
    logger.warn("raft: the state was not saved, so the next start applies entries again: %s", err or is_saved)
  end
  return ok and is_saved
end

---Saves the entries of an earlier process once they are applied again. To be called regularly.
function methods:tick()
  if self.unsaved and self.driver.applied >= self.unsaved and not self.driver:is_within_entry() then
    self.unsaved = nil
    save(self.driver)
  end
end

---Lets any script have the unsaved entries, as one must that corrects an error in `apply`.
function methods:release()
  if self.driver:note(NOTE) then
    self.driver:keep_note(NOTE, false)
    self.driver:sync_notes()
  end
end

---Saves the state, because the script is about to close the driver.
function methods:before_close()
  local driver = self.driver
  if driver:is_started() and not (driver.closed or driver:is_in_apply()) and save(driver) and not self.unsaved then
    self:release()
  end
end

return M
