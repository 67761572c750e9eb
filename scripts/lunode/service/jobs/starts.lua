-- Bounds how often the leaders start one piece of background work: a scheduled call, an effect, a timer or a migration.
-- Work that blocks or kills its leader commits nothing, so each new leader would start it again.
--
-- A leader commits a count before it starts work that its predecessor may have started; other work costs nothing. The
-- last counted starts run one at a time, and only under a leader that has lasted without them, so that work is not
-- blamed for what ran beside it or for a series of crashes. A leader that was elected by a transfer counts nothing,
-- because its predecessor was working.
--
-- Scheduled calls and effects have the count in their records. For other work it is a row:
--
--   "h" id → code:i64be count:u8      id: "t" and a timer's name, "c" for `migrate`, "m" for a step of `migrate_row`

local loop = require "lunode.loop"

local M = {}

local TOGETHER, MAX = 2, 4 -- counted starts
local STABLE = 4 -- seconds for which a leader must have led before work runs alone
local GRACE = 10 -- seconds after which work that was to run alone is taken to have been dropped
local ROW, COUNT = "h", ">i8B"
M.RETRY = 1 -- seconds until work that has to wait is looked at again
M.ERROR = ("EINTERRUPTED: it was started %d times, and each time the leader stopped or lost its leadership; it may "
  .. "block the member for longer than the election timeout, or exhaust its memory"):format(MAX)

---"count": the caller stores the count, and starts the work once that is committed.
---@alias lunode.service.verdict "run"|"count"|"wait"|"fail"

---@class lunode.service.starts
---@field is_wary boolean  the last leader may have been lost because of its work
---@field elected_at number
---@field since integer?  the service's time then
---@field counted table<string, integer>  what this leader has written, by the id of the work
---@field finished table<string, boolean>  timers and migrations that have committed a run in this term
---@field pardoned table<string, boolean>  migrations that an operator wants to be tried again
---@field alone string?  the work that runs alone
---@field alone_until number
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.starts" }

---The state of one term.
---@param is_wary? boolean  this member has just been elected, and its predecessor may have crashed
---@return lunode.service.starts
function M.new(is_wary)
  return setmetatable({
    is_wary = is_wary == true, elected_at = loop.now(), since = nil, counted = {},
    finished = {}, pardoned = {}, alone = nil, alone_until = 0,
  }, metatable)
end

---The time up to which due work may have been started by an earlier leader.
---@param writer lunode.service.writer  that runs a job, so the service's time includes all earlier entries
---@return integer milliseconds
function methods:horizon(writer)
  self.since = self.since or writer.time - math.floor((loop.now() - self.elected_at) * 1000)
  return self.is_wary and self.since or -1
end

---@return boolean  work may start to run alone
function methods:is_free()
  local now = loop.now()
  return now >= self.elected_at + STABLE and (not self.alone or now >= self.alone_until)
end

---Decides on work that an earlier leader may have started.
---@param id string
---@param count integer  as it is stored
---@param seconds? number  that it may take; 0 if it must not take its turn to run alone yet
---@return lunode.service.verdict
function methods:judge(id, count, seconds)
  if self.counted[id] == count then
    return "run"
  elseif count >= MAX then
    return "fail"
  elseif count >= TOGETHER then
    if seconds == 0 or self.alone ~= id and not self:is_free() then
      return "wait"
    end
    self.alone, self.alone_until = id, loop.now() + (seconds or 0) + GRACE
  end
  self.counted[id] = count + 1
  return "count"
end

---The work has committed its outcome, or is gone.
---@param id string
function methods:release(id)
  self.counted[id], self.alone = nil, self.alone ~= id and self.alone or nil
end

---Decides on a timer or a migration, and keeps its row. For jobs, which call `finish` when a run has committed.
---@param writer lunode.service.writer
---@param id string
---@param code_id integer  other code starts with a count of 0
---@return lunode.service.verdict
function methods:admit(writer, id, code_id)
  if self.finished[id] then
    return "run"
  end
  local pending = writer.pending --[[@as lunode.service.pending]]
  local value, err = pending:get(ROW .. id)
  local code, count = COUNT:unpack(value or err and error("the store failed: " .. err, 0) or COUNT:pack(0, 0))
  local is_used_up = count >= MAX and self.counted[id] ~= count
  count = code == code_id and not (is_used_up and self.pardoned[id]) and count or 0
  local verdict = (self.is_wary or count >= MAX) and self:judge(id, count) or "run"
  if verdict == "count" then
    pending:put(ROW .. id, COUNT:pack(code_id, count + 1))
  elseif verdict == "run" and value then
    M.forget(pending, id)
  end
  self.pardoned[id] = verdict == "wait" and self.pardoned[id] or nil
  return verdict
end

---@param pending lunode.service.pending
---@param id string
function M.forget(pending, id)
  pending:delete(ROW .. id)
end

---A run of a timer or of a migration's step has committed: the next ones of this term are not counted.
---@param id string
function methods:finish(id)
  self.finished[id] = true
  self:release(id)
end

---An operator has asked for a reload: migrations that have used up their starts get new ones.
function methods:pardon()
  self.pardoned = { c = true, m = true }
end

return M
