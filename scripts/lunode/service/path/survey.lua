-- Tells the leader whether the store may have the rare kinds of deduplication records (requests.lua), so that an
-- idempotency key needs no lookups for them. Nothing of this is stored.
--
-- The leader notes the records that it writes. It finds the others in their index, a few with each keyed call, and
-- starts again whenever the writer clears its cursors: in each term, after a snapshot, and after a slot migration.

local buggify = require "lunode.buggify"
local requests = require "lunode.service.state.requests"

local M = {}

local STEP = buggify.value("service surveyed records", 128, 2) -- index rows that are read together
local ROWS_PER_CALL = 2 -- they cost less than the lookups that the call might have saved
local COMPLETE = ""

---@class lunode.service.survey
---@field private expiries table<integer, integer>  the latest one by the length of the row, which tells the kind
---@field private credit integer  index rows that may be read
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.survey" }

---@return lunode.service.survey
function M.new()
  return setmetatable({ expiries = {}, credit = 0 }, metatable)
end

---A record has been written.
---@param row string
---@param expiry integer
function methods:note(row, expiry)
  local latest = self.expiries[#row]
  if not latest or latest < expiry then
    self.expiries[#row] = expiry
  end
end

-- Reads backwards, so that new records do not prolong the survey.
local function step(self, store, past, now)
  local count = 0
  for index_row, row, expiry in requests.unexpired(store, now, past) do
    self:note(row, expiry)
    count = count + 1
    if count == STEP then
      return index_row
    end
  end
  return COMPLETE
end

---Continues the survey. For a job of the writer.
---@param writer lunode.service.writer
---@return table<integer, integer>? expiries  no record of a length expires later; nil: that is not known yet
function methods:latest(writer)
  local cursors = writer.cursors
  if cursors.survey ~= COMPLETE then
    self.credit = self.credit + ROWS_PER_CALL
    if self.credit >= STEP or not cursors.survey then
      self.credit = 0
      cursors.survey = step(self, writer.machine.store, cursors.survey, writer.time)
    end
  end
  return cursors.survey == COMPLETE and self.expiries or nil
end

return M
