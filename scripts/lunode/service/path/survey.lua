-- Tells the leader whether the store may have the rare kinds of deduplication records (requests.lua), so that an
-- idempotency key needs no lookups for them. Nothing of this is stored.
--
-- The leader notes the records that it writes. It finds the others in their index, a few with each keyed call, and
-- starts again whenever the writer clears its cursors: in each term, after a snapshot, and after a slot migration.

local buggify = require "lunode.buggify"
local requests = require "lunode.service.state.requests"

local M = {}

local STEP = buggify.value("service surveyed records", 128, 2) -- index rows that are read together
local COMPLETE = ""

---@class lunode.service.survey
---@field private expiries table<integer, integer>  the latest one by the length of the row, which tells the kind
---@field private credit integer  index rows that may be read: one for each question, which costs less than a lookup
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
local function step(self, store, cursors)
  local count = 0
  for index_row, row, expiry in requests.latest_first(store, cursors.records, cursors.survey) do
    self:note(row, expiry)
    count = count + 1
    if count == STEP then
      return index_row
    end
  end
  return COMPLETE
end

---Whether there may be records of a kind, and continues the survey. For a job of the writer. An expired record counts
---until it is deleted: if it were written again before that, the sweep would delete the new one.
---@param writer lunode.service.writer
---@param length integer  of their rows
---@return boolean
function methods:may_have(writer, length)
  local cursors, expiry = writer.cursors, self.expiries[length]
  if cursors.survey ~= COMPLETE then
    self.credit = self.credit + 1
    if self.credit >= STEP or not cursors.survey then
      self.credit = 0
      cursors.survey = step(self, writer.machine.store, cursors)
    end
    return cursors.survey ~= COMPLETE or self.expiries[length] ~= nil
  elseif expiry and expiry < writer.time and requests.is_swept(cursors.records, expiry) then
    self.expiries[length] = nil
    return false
  end
  return expiry ~= nil
end

return M
