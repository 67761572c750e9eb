-- Coordinates one `lunode reload`: has all members prepare, then commit or abort (docs/internals/deploys.md).
-- upgrades.lua has the members' side, and the messages.

local errors = require "lunode.rpc.errors"
local loop = require "lunode.loop"
local rejections = require "lunode.service.state.rejections"
local sorted = require "lunode.sorted"
local task = require "lunode.task"

local M = {}

M.NO_MAJORITY = "a majority of the members is not reachable"
M.UNDECIDED = "all members have the new code, and the leader has not switched yet"
local AGAIN = 0.05 -- seconds between two rounds of questions
local MAX_ABORT = 5 -- seconds

---@class lunode.service.reload
---@field upgrades lunode.service.upgrades
---@field token integer
---@field code lunode.service.code?  as this member has prepared it
---@field answers table<string, table<string, table>>  the latest, by step and member
---@field released table<string, boolean>  the members of 0.4.0 that were asked
---@field offer lunode.service.offer?  this member's, once the commit has begun
---@field unconfirmed string[]  after a success, the members that are not known to run the code
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.reload" }

---@param upgrades lunode.service.upgrades
---@return lunode.service.reload
function M.new(upgrades)
  local self = setmetatable({
    upgrades = upgrades, token = upgrades.new_token(), code = nil, answers = { prepare = {}, commit = {}, abort = {} },
    released = {}, offer = nil, unconfirmed = {},
  }, metatable)
  upgrades.reloads[self.token] = self
  return self
end

local function is_released(self, id)
  local fact = self.upgrades:fact_of(id)
  return fact[1] ~= nil and fact[8] == nil
end

-- Has a member of 0.4.0 read and offer its files, and makes an answer of what it tells.
local function ask_released(self, id)
  local upgrades, fact, code_id = self.upgrades, self.upgrades:fact_of(id), self.code.id
  if not self.released[id] then
    self.released[id], upgrades.faults[id] = upgrades.driver:tell(id, { "reload" }) or nil, nil
  end
  local fault = upgrades.faults[id]
  return (fault or fault == false and fact[1] == code_id) and {
    id = code_id, err = fault, runs = upgrades.machine.code_id == code_id, started = fact[5], failure = fact[6],
  } or nil
end

-- Asks the connected members once. Returns the first objection so far, and the ids of these members.
local function round(self, step, with_released)
  local upgrades, answers, code, asked, objection = self.upgrades, self.answers[step], self.code, {}, nil
  for _, id in ipairs(upgrades.driver:config().ids) do
    if upgrades:is_present(id) and not is_released(self, id) then
      asked[#asked + 1] = id
      upgrades:ask(id, step, self.token, code.id)
    elseif upgrades:is_present(id) and with_released then
      asked[#asked + 1], answers[id] = id, ask_released(self, id)
    end
    local answer = answers[id]
    local err = answer and (answer.err or answer.id ~= code.id and ("a different %s is on disk"):format(code.file))
    objection = objection or err and ("%s: %s"):format(id, err) or nil
  end
  return objection, asked
end

local function is_majority(self, test)
  local config, votes = self.upgrades.driver:config(), 0
  for _, id in ipairs(config.ids) do
    votes = votes + (config:is_voter(id) and test(id) and 1 or 0)
  end
  return votes >= config.quorum
end

-- If the script is unchanged, each member only takes its own settings, and needs none of the others for that.
local function collect(self, deadline, with_released)
  local upgrades = self.upgrades
  while true do
    local objection, asked = round(self, "prepare", with_released)
    local is_new = self.code.id ~= upgrades.machine.code_id
    local missing = is_new and not is_majority(self, function(id) return upgrades:is_present(id) end) and M.NO_MAJORITY
    for _, id in ipairs(asked) do
      missing = missing or not self.answers.prepare[id] and ("%s has not reported the same %s in time"):format(id,
        self.code.file)
    end
    if objection or not missing or loop.now() > deadline then
      return objection or is_new and missing or nil
    end
    task.sleep(AGAIN)
  end
end

---Has the members read their files, which changes nothing. In a task.
---@param deadline number
---@return string? objection
---@return boolean? is_own  it is this member's, so `code` cannot run
function methods:prepare(deadline)
  local upgrades = self.upgrades
  upgrades:ask(upgrades.driver.id, "prepare", self.token)
  local prepared = assert(upgrades.prepared)
  self.code = prepared.code
  if prepared.err then
    return prepared.err, true
  end
  return collect(self, deadline, false)
end

---Adds a warning of the modules that are not replicated, and may differ among the members. REQUIRES: prepared.
---@param warning string?
---@return string?
function methods:warning(warning)
  local list, answers = { warning }, self.answers.prepare
  local own = answers[self.upgrades.driver.id].modules
  for _, name in ipairs(sorted.keys(own)) do
    for _, id in ipairs(sorted.keys(answers)) do
      local modules = answers[id].modules
      list[#list + 1] = (not modules or (modules[name] or own[name]) ~= own[name])
        and ("%s %s another module %s; require it at the top of the script to make it a part of the replicated code")
          :format(id, modules and "has" or "may have", name) or nil
    end
  end
  return list[1] and table.concat(list, ". Also, ")
end

---@return lunode.rpc.error
local function abort(self, message, seconds)
  local upgrades, machine, code = self.upgrades, self.upgrades.machine, self.code
  local failure = { id = code and code.id, version = code and code.definition.version, message = message }
  local deadline = loop.now() + math.min(seconds, MAX_ABORT)
  repeat
    for _, id in ipairs(upgrades.driver:config().ids) do
      upgrades:ask(id, "abort", self.token, failure)
    end
    if not code or code.id == machine.code_id and not self.offer and not next(self.released)
      or rejections.find(machine.rejections, code.id, self.token) then
      return errors.definite("ECODE", message)
    end
    task.sleep(AGAIN)
  until loop.now() > deadline or code.id == machine.code_id or is_released(self, upgrades.driver:leader() or "")
  if self.offer or code.id == machine.code_id or is_majority(self, function(id)
    return upgrades:fact_of(id)[1] == code.id or self.released[id] and not upgrades.faults[id]
  end) then
    return errors.indefinite("ECODE", message .. "; other members have accepted it, so correct that or restore the old "
      .. "files, and reload again")
  end
  return errors.definite("ECODE", message)
end

-- Whether the members that were asked run the code and have tried its `serve`; and where that has failed.
local function review(self, asked)
  local answers, code, is_done, is_deciding, failures = self.answers.commit, self.code, true, false, {}
  for _, id in ipairs(asked) do
    local answer = answers[id] or {}
    is_deciding = is_deciding or answer.is_deciding
    is_done = is_done and answer.runs and (answer.started == code.id or not code.definition.serve)
    failures[#failures + 1] = answer.started == code.id and answer.failure and id .. ": " .. answer.failure or nil
  end
  self.unconfirmed = {}
  for _, id in ipairs(self.upgrades.driver:config().ids) do
    self.unconfirmed[#self.unconfirmed + 1] = not (answers[id] or {}).runs and id or nil
  end
  return is_done, is_deciding, failures[1] and table.concat(failures, "; ")
end

local function commit(self, seconds)
  local upgrades, deadline = self.upgrades, loop.now() + seconds
  while true do
    local runs = upgrades.machine.code_id == self.code.id
    if self.offer.rejection and not runs then
      return nil, errors.definite("ECODE", self.offer.rejection)
    elseif upgrades.own.id ~= self.code.id then
      return nil, errors.indefinite("ECODE", "another deploy has begun meanwhile")
    end
    local objection, asked = round(self, "commit", true)
    local is_done, is_deciding, failure = review(self, asked)
    self.offer = upgrades.offer
    if runs and not is_deciding and (is_done or loop.now() > deadline) then
      return upgrades.own, nil, failure
    elseif objection and not runs then
      return nil, abort(self, objection, seconds)
    elseif loop.now() > deadline then
      local obstacle = upgrades:obstacle() or not upgrades.driver:leader() and "there is no leader"
      return nil, obstacle and errors.indefinite("ETIMEDOUT", obstacle) or errors.indefinite("EINPROGRESS", M.UNDECIDED)
    end
    task.sleep(AGAIN)
  end
end

---Deploys what the members have in their files. In a task.
---@param seconds number  for each step
---@return lunode.service.code? code  that runs now
---@return lunode.rpc.error? err  definite: nothing of it can take effect. After "EINPROGRESS", call it again
---@return string? failure  of the new code's `serve`, after its rehearsal
function methods:run(seconds)
  if not self.offer then
    local upgrades, deadline = self.upgrades, loop.now() + seconds
    local objection = self:prepare(deadline) or collect(self, deadline, true)
    if not objection then
      upgrades:ask(upgrades.driver.id, "commit", self.token, self.code.id)
      objection = upgrades.offer.token ~= self.token
        and (self.answers.commit[upgrades.driver.id].err or "the files have changed meanwhile") or nil
    end
    if objection then
      return nil, (abort(self, objection, seconds))
    end
    self.offer = upgrades.offer
  end
  return commit(self, seconds)
end

return M
