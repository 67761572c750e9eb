-- Keeps a client's commands for a slot in order while the slot moves, or is locked. A command that is refused is sent
-- again, so none behind it may get through meanwhile. That could happen in four ways:
--
--   by another way   INCR 1 is on its way to the old group; this node hears of the move; INCR 2 goes to the new one.
--                    So once ways have changed, a session sends nothing before all that it has under way is back.
--   by the same way  INCR 1 meets a locked slot; the lock ends; INCR 2, sent right behind it, is done.
--                    So a node that has refused another node a slot keeps doing so, until that one says RESUME. It does
--                    when it gets a refusal, and that counts as a change of ways.
--   by another slot  MSET x y meets a lock on y; SET x, in flight with it, is done. So a command for several slots
--                    guards them: later commands for any of them wait for its reply.
--   by a read        SET x meets a lock; GET x runs after its read index, when the lock has ended. So a read is
--                    repeated if it returns while an earlier command for its slot is parked.
local entries = require "lunode.kv.entry"
local errors = require "lunode.kv.errors"
local key_slots = require "lunode.kv.groups.key_slots"
local resp = require "lunode.resp"

local M = {}

-- ---------------------------------------------------------------- the node that is asked

local FENCED = errors.refusal("TRYAGAIN",
  "An earlier command for the same slot was refused; the command was not executed")

M.RESUME = entries.new("resume", {
  counted_as = false, log_name = "\0resume", flags = { "admin" },
  run = function()
    return resp.OK
  end,
})

---Another node's command is refused: so are those behind it that have any of its slots.
---@param session lunode.kv.session
---@param entry lunode.kv.entry
---@param args string[]
function M.fence(session, entry, args)
  if entry.write or entry.reads then -- who only subscribes never says RESUME
    local fenced = session.fenced or {}
    session.fenced = fenced
    key_slots.visit(entry, args, function(at)
      fenced[at] = true
    end)
  end
end

---Another node's command has come.
---@param session lunode.kv.session
---@param entry lunode.kv.entry
---@param args string[]
---@param refusal lunode.resp.raw?  why it cannot run here anyway
---@return lunode.resp.raw? refusal
function M.admit(session, entry, args, refusal)
  local fenced = session.fenced
  if entry == M.RESUME then
    session.fenced = nil -- now, not when its turn comes to be answered
  elseif fenced and not refusal then
    refusal = key_slots.visit(entry, args, function(at)
      return fenced[at] and FENCED
    end)
  end
  if refusal then
    M.fence(session, entry, args)
  end
  return refusal
end

-- ---------------------------------------------------------------- the client's node

local RESUME = resp.command(M.RESUME.log_name)

---A refusal has come by a link.
---@param groups lunode.kv.groups
---@param link lunode.kv.link
function M.resume(groups, link)
  groups.epoch = groups.epoch + 1
  link:send { session = nil, entry = M.RESUME, request = RESUME }
end

---Whether a session's next command could overtake one before it.
---@param groups lunode.kv.groups
---@param session lunode.kv.session
---@return boolean
function M.could_overtake(groups, session)
  local epoch = groups.epoch + groups.ownership.changes
  if session.epoch == epoch then
    return false
  elseif session.order.flying == 0 then
    session.epoch = epoch
    return false
  end
  return true
end

---Records a request's number for each of its slots, unless an unanswered earlier one is recorded there.
---@param numbers table<integer, integer>
---@param request lunode.kv.request
function M.mark(numbers, request)
  key_slots.visit(request.entry, request.args, function(at)
    local number = numbers[at]
    numbers[at] = number and number > request.order.answered and math.min(number, request.number) or request.number
  end)
end

---Whether an unanswered earlier request is recorded for one of this request's slots.
---@param numbers table<integer, integer>
---@param request lunode.kv.request
---@return boolean
function M.follows(numbers, request)
  return next(numbers) ~= nil and key_slots.visit(request.entry, request.args, function(at)
    local number = numbers[at]
    return number and number > request.order.answered and number < request.number
  end) or false
end

return M
