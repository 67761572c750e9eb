-- Removes or demotes a member so that its clients notice nothing. Part of admin.lua, whose requests it uses.
--
-- The leader stops replicating to a member as soon as it proposes its removal, so that member never learns the outcome
-- of the writes that it has forwarded. It is therefore asked first to refuse new requests and to finish the others.
-- A leader hands over first, because the others would otherwise have to wait for an election timeout.
--
--   {"admin", number, "leave", is_leaving}    answered once no forwarded write is in progress

local loop = require "lunode.loop"

local M = {}

local DRAIN, POLL = 2, 0.01 -- seconds for which a member may finish its writes, and between two checks
local LAPSE = 10 -- seconds after which a member serves again if it has not been removed
local LEAVING = "this member is being removed from the cluster"
local LAST_HEALTHY = "%s is the only healthy voter; repair or add another one first (see `lunode cluster status`)"
local NO_MAJORITY = "without %s, the voters would have no majority, because the leader cannot reach %s; start or "
  .. "remove the members that are down first (see `lunode cluster status`)"

---@class lunode.raft.departure
---@field is_busy fun(): boolean  whether this member waits for the outcome of its clients' writes
---@field control lunode.raft.control  Raft has started before any method is called
---@field health lunode.raft.health
---@field applier lunode.raft.applier
---@field reads lunode.raft.reads
---@field questions lunode.raft.questions
---@field private lapses_at number
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.departure" }

---@param parts lunode.raft.admin_parts
---@param is_busy fun(): boolean
---@return lunode.raft.departure
function M.new(parts, is_busy)
  local self = setmetatable({
    control = parts.control, health = parts.health, applier = parts.applier, reads = parts.reads,
    questions = parts.questions, lapses_at = 0, is_busy = is_busy,
  }, metatable)
  self.health:watch("leaving", function()
    return loop.now() < self.lapses_at and LEAVING
  end)
  return self
end

-- Calls fn(condition()) once that holds, or after DRAIN seconds.
local function poll(control, condition, fn)
  local deadline = loop.now() + DRAIN
  local function check()
    if control.closed then
      return
    elseif not condition() and loop.now() < deadline then
      return loop.unowned_timer(POLL, check)
    end
    fn(condition())
  end
  loop.unowned_timer(POLL, check) -- the requests of this iteration are not counted yet
end

---The leader is about to remove this member, or has failed to.
---@param is_leaving boolean
---@param reply fun(result: true)
function methods:was_asked(is_leaving, reply)
  self.lapses_at = is_leaving and loop.now() + LAPSE or 0
  self.health:set("leaving", is_leaving and LEAVING)
  poll(self.control, function() return not (is_leaving and self.is_busy()) end, function() reply(true) end)
end

---Finds out whether a removal has succeeded whose answer was lost. The connection to a member ends with its removal,
---and that can be the connection that was to bring the answer.
---@param id string
---@param fn fun(was_removed: any)
function methods:confirm(id, fn)
  poll(self.control, function()
    return self.applier:was_removed(id) or id == self.control.id and self.health.causes.removed
  end, fn)
end

local function is_healthy(self, id)
  local peer = self.control.core.peers[id]
  if not peer then
    return self.health.handicap == 0 or self.health.state == "disk full"
  end
  return self.control.is_reachable(id) and (peer.handicap == 0 or peer.handicap == 1 and peer.full)
end

-- Damaged voters still acknowledge entries, so they would commit the loss of the only member that can repair them.
local function is_last_healthy(self, id)
  for _, voter in ipairs(self.control.core.config.voters) do
    if voter ~= id and is_healthy(self, voter) then
      return false
    end
  end
  return self.control.core.config:is_voter(id) and is_healthy(self, id)
end

-- A configuration takes effect before it is committed, so no later change could undo one whose majority is missing.
local function lack_of_majority(self, change)
  local control, missing = self.control, {}
  local config = control.core.role == "leader" and control.core.config:with(change)
  if not config then
    return nil
  end
  for _, voter in ipairs(config.voters) do
    if voter ~= control.id and not control.is_reachable(voter) then
      missing[#missing + 1] = voter
    end
  end
  if #config.voters - #missing < config.quorum then
    return NO_MAJORITY:format(change.id, table.concat(missing, ", "))
  end
end

-- The new leader refuses changes until it has committed an entry, which a read waits for.
local function hand_over(self, successor, change, fn, change_here)
  self.control.transfer(successor, function(ok)
    if not ok then
      return change_here()
    end
    self.reads:add(false, function()
      self:was_asked(change.kind == "remove", function()
        self.questions:ask(successor, LAPSE, function(is_done, text, definite, passing)
          if definite then
            self:was_asked(false, function() end)
          end
          fn(is_done, text, definite, passing)
        end, "change", change)
      end)
    end)
  end)
end

---Makes a change that takes a member's vote or its membership.
---@param change { kind: "remove"|"demote", id: string }
---@param fn fun(ok: boolean?, text: string?, definite: boolean?, passing: boolean?)
function methods:change(change, fn)
  local control, core, questions, id = self.control, self.control.core, self.questions, change.id
  local is_valid = core.role == "leader" and core.config:with(change)
  local successor = is_valid and id == control.id and core:successor(self.health.handicap)
  local drains = is_valid and id ~= control.id and change.kind == "remove" and control.is_reachable(id)
  local function finish(_, err)
    if not err then
      return fn(true)
    elseif drains and err.definite and not control.closed then
      questions:ask(id, DRAIN, function() end, "leave", false)
    end
    fn(false, err.message, err.definite, err.passing)
  end
  local function change_here()
    local is_last = is_valid and core.role == "leader" and is_last_healthy(self, id)
    local refusal = is_last and LAST_HEALTHY:format(id) or lack_of_majority(self, change)
    if refusal then
      return loop.unowned_defer(function()
        finish(nil, { message = refusal, definite = true, passing = true })
      end)
    end
    control.change(change, finish)
  end
  if lack_of_majority(self, change) then -- the member must keep its leadership and its clients
    change_here()
  elseif successor then
    hand_over(self, successor, change, fn, change_here)
  elseif drains then
    questions:ask(id, DRAIN + 1, change_here, "leave", true) -- whatever it answers
  else
    change_here()
  end
end

return M
