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

---@class lunode.raft.departure
---@field is_busy fun(): boolean  whether this member waits for the outcome of its clients' writes
---@field private questions lunode.raft.questions
---@field private driver lunode.raft.driver
---@field core table  once Raft has started
---@field private health lunode.raft.health
---@field private lapses_at number
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.departure" }

---@param questions lunode.raft.questions
---@param driver lunode.raft.driver
---@param health lunode.raft.health
---@param is_busy fun(): boolean
---@return lunode.raft.departure
function M.new(questions, driver, health, is_busy)
  local self = setmetatable({
    questions = questions, driver = driver, health = health, lapses_at = 0, is_busy = is_busy,
  }, metatable)
  self.health:watch("leaving", function()
    return loop.now() < self.lapses_at and LEAVING
  end)
  return self
end

-- Calls fn(condition()) once that holds, or after DRAIN seconds.
local function poll(driver, condition, fn)
  local deadline = loop.now() + DRAIN
  local function check()
    if driver.closed then
      return
    elseif not condition() and loop.now() < deadline then
      return loop.timer(POLL, check)
    end
    fn(condition())
  end
  loop.timer(POLL, check) -- the requests of this iteration are not counted yet
end

---The leader is about to remove this member, or has failed to.
---@param is_leaving boolean
---@param reply fun(result: true)
function methods:was_asked(is_leaving, reply)
  self.lapses_at = is_leaving and loop.now() + LAPSE or 0
  self.health:set("leaving", is_leaving and LEAVING)
  poll(self.driver, function() return not (is_leaving and self.is_busy()) end, function() reply(true) end)
end

---Finds out whether a removal has succeeded whose answer was lost. The connection to a member ends with its removal,
---and that can be the connection that was to bring the answer.
---@param id string
---@param fn fun(was_removed: any)
function methods:confirm(id, fn)
  local driver = self.driver
  poll(driver, function() return driver:was_removed(id) or id == driver.id and self.health.causes.removed end, fn)
end

local function is_healthy(self, id)
  local peer = self.core.peers[id]
  if not peer then
    return self.health.handicap == 0 or self.health.state == "disk full"
  end
  return self.driver:is_reachable(id) and (peer.handicap == 0 or peer.handicap == 1 and peer.full)
end

-- Damaged voters still acknowledge entries, so they would commit the loss of the only member that can repair them.
local function is_last_healthy(self, id)
  for _, voter in ipairs(self.core.config.voters) do
    if voter ~= id and is_healthy(self, voter) then
      return false
    end
  end
  return self.core.config:is_voter(id) and is_healthy(self, id)
end

-- The new leader refuses changes until it has committed an entry, which a read waits for. One of an earlier release
-- does not ask this member to finish its writes.
local function hand_over(self, successor, change, fn, change_here)
  local driver = self.driver
  driver:transfer(successor, function(ok)
    if not ok then
      return change_here()
    end
    driver:read_index(function()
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
  local driver, questions, id = self.driver, self.questions, change.id
  local is_valid = driver:is_leader() and driver:config():with(change)
  local successor = is_valid and id == driver.id and self.core:successor(self.health.handicap)
  local drains = is_valid and id ~= driver.id and change.kind == "remove" and driver:is_reachable(id)
  local function finish(_, err)
    if not err then
      return fn(true)
    elseif drains and err.definite and not driver.closed then
      questions:ask(id, DRAIN, function() end, "leave", false)
    end
    fn(false, err.message, err.definite, err.passing)
  end
  local function change_here()
    if is_valid and driver:is_leader() and is_last_healthy(self, id) then
      return loop.defer(function()
        finish(nil, { message = LAST_HEALTHY:format(id), definite = true, passing = true })
      end)
    end
    driver:change(change, finish)
  end
  if successor then
    hand_over(self, successor, change, fn, change_here)
  elseif drains then
    questions:ask(id, DRAIN + 1, change_here, "leave", true) -- whatever it answers: older releases refuse
  else
    change_here()
  end
end

return M
