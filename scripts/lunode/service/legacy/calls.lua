-- Sends calls through the log as entries of format 1, while the cluster has members that know no other. Every member
-- runs every entry, so the outcome comes from this member's own state machine; the leader answers only refusals.
--
--   {"call", number, payload}    {"call", number, code, message, definite}

local errors = require "lunode.rpc.errors"
local msgpack = require "lunode.msgpack"
local sorted = require "lunode.sorted"

local encode = msgpack.encode

local M = {}

---@class lunode.service.legacy_calls
---@field member lunode.service.member
---@field attempts table<integer, { call: lunode.service.call, to: string, term: integer }>  by number
---@field by_id table<string, integer[]>  numbers of attempts
---@field number integer
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.legacy_calls" }

---@param member lunode.service.member
---@return lunode.service.legacy_calls
function M.new(member)
  return setmetatable({ member = member, attempts = {}, by_id = {}, number = 0 }, metatable)
end

---@param code lunode.service.code
---@return string payload
function M.code(code)
  return encode { "code" } .. encode(code.packed)
end

---@param name string
---@param number integer
---@return string payload
function M.timer(name, number)
  return encode { "timer", name, number } .. encode(nil)
end

local LATER_METHODS = { after = true, cancel = true, effect = true }

-- The recorded error must be the same on members of the previous release, so only the reply can give the reason.
local function explain(err)
  local method = err and err.message:match "attempt to call a nil value %(method '(%a+)'%)"
  return LATER_METHODS[method] and errors.definite(err.code,
    ("%s; ctx:%s is not available until all members are upgraded"):format(err.message, method)) or err
end

local function finish(self, number, outcome)
  local attempt = self.attempts[number]
  if not attempt then
    return
  end
  local call, others = attempt.call, {}
  for _, other in ipairs(self.by_id[call.request.id]) do
    others[#others + 1] = other ~= number and other or nil
  end
  self.attempts[number], self.by_id[call.request.id] = nil, others[1] and others or nil
  call.mark, call.bytes, call.err, call.refusal = outcome.mark, outcome.bytes, explain(outcome.err), outcome.refusal
  self.member.calls:settle(call)
end

local function propose(self, payload, on_refusal)
  local member = self.member
  local name = msgpack.decode(payload)[2]
  member.writer:add {
    legacy = payload, frees = member.machine.code and member.machine.code.definition.frees[name],
    done = function(job)
      if job.refusal then
        on_refusal(job.refusal)
      end
    end,
  }
end

---@param call lunode.service.call  with an id and packed arguments
---@param leader string
function methods:send(call, leader)
  local request, driver = call.request, self.member.driver
  local id, number = request.id --[[@as string]], self.number + 1
  self.number, self.by_id[id] = number, self.by_id[id] or {}
  self.attempts[number] = { call = call, to = leader, term = driver:term() }
  table.insert(self.by_id[id], number)
  local payload = encode { "call", call.name, id, request.since } .. call.packed
  local function refuse(err)
    finish(self, number, { refusal = err })
  end
  if leader == driver.id then
    propose(self, payload, refuse)
  elseif not driver:tell(leader, { "call", number, payload }) then
    refuse(errors.definite("ENOLEADER", ("%s leads, and cannot be reached from here"):format(leader)))
  end
end

---@param id string
---@return boolean
function methods:awaits(id)
  return self.by_id[id] ~= nil
end

---The entry of a request has been run here.
---@param id string
---@param outcome lunode.service.legacy_outcome
function methods:was_done(id, outcome)
  for _, number in ipairs(self.by_id[id]) do
    finish(self, number, outcome)
  end
end

---Ends attempts whose outcome this member may never learn.
---@param err lunode.rpc.error
---@param concerns fun(to: string, term: integer): boolean
function methods:lose(err, concerns)
  for _, number in ipairs(sorted.keys(self.attempts)) do
    if concerns(self.attempts[number].to, self.attempts[number].term) then
      finish(self, number, { refusal = err })
    end
  end
end

---@param what any[]
---@param answer fun(what: any)
function methods:was_told(_, what, answer)
  if type(what[3]) == "string" then
    propose(self, what[3], function(err)
      answer { "call", what[2], err.code, err.message:sub(1, 1000), err.definite }
    end)
  end
end

---@param what any[]
function methods:was_answered(_, what)
  finish(self, what[2], { refusal = (what[5] and errors.definite or errors.indefinite)(what[3], what[4]) })
end

return M
