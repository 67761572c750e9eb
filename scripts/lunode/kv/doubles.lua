-- Chooses the text of the doubles in replies. Scripts and ONCE can store that text, so a log entry must get the text of
-- its keys format. Clients' reads always get the shortest one.

local resp = require "lunode.resp"
local score = require "lunode.score"

local M = {}

local applying ---@type lunode.kv.db?

local function uses_17_digits()
  return applying ~= nil and not applying.shortest_doubles
end

---Call it when a db has switched to another format, which may happen in the middle of an entry.
function M.refresh()
  score.use_17_digits(uses_17_digits())
end

local APPLIED = setmetatable({}, { __close = function()
  applying = nil
  M.refresh()
end })

---Makes replies follow the format of a log entry, until the result is closed. The caller may not yield meanwhile.
---@param db lunode.kv.db  to which the entry is applied
---@return table guard
function M.follow_format(db)
  applying = db
  M.refresh()
  return APPLIED
end

---A score as ZSCAN writes it. An integer has all its digits, up to half of the 64-bit range.
---@param number number
---@return string
function M.text(number)
  if number % 1 == 0 and number > -2 ^ 62 and number < 2 ^ 62 then
    return ("%d"):format(number)
  end
  return resp.encode(number, 3):sub(2, -3)
end

return M
