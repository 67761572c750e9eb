-- Numbered questions to other members, each of which ends once: with its answer, its timeout or its connection.
--
--   {word, number, question…}    {word, number, answer…}

local loop = require "lunode.loop"
local sorted = require "lunode.sorted"
local timeouts = require "lunode.task.timeouts"

local M = {}

---@alias lunode.raft.answerer fun(from: string, reply: fun(...), ...)

---@class lunode.raft.questions: lunode.raft.listener
---@field count integer  of those that wait for an answer
---@field private link { tell: function }
---@field private word string
---@field private answer lunode.raft.answerer
---@field routes table<any, lunode.raft.answerer>  by the first word of a question
---@field private asked table<integer, { to: string, fn: function, timer: lunode.timer }>
---@field private number integer
---@field private silent table<string, true>  members that have missed a timeout, and have not answered since
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.questions" }

---@param link { tell: function }  the driver, or another way to send
---@param word string
---@param answer lunode.raft.answerer  handles the questions of other members that have no route
---@return lunode.raft.questions
function M.new(link, word, answer)
  return setmetatable({
    link = link, word = word, answer = answer, asked = {}, count = 0, number = 0, silent = {}, routes = {},
  }, metatable)
end

local function finish(self, number, ...)
  local question = self.asked[number]
  self.asked[number], self.count = nil, self.count - 1
  question.timer:close()
  question.fn(...)
end

---@param to string
---@param seconds number
---@param fn function  called later with the answer; or with nil, the reason, and whether the question was never sent
---@param ... any
function methods:ask(to, seconds, fn, ...)
  local number = self.number + 1
  self.number = number
  if not self.link:tell(to, { self.word, number, ... }) then
    return loop.unowned_defer(function()
      fn(nil, "not connected", true)
    end)
  end
  self.count = self.count + 1
  self.asked[number] = {
    to = to, fn = fn,
    timer = timeouts.timer(seconds, function()
      self.silent[to] = true
      finish(self, number, nil, "no answer", false)
    end),
  }
end

---Asks several members. It does not wait for the silent ones, so that a member that hangs delays only one question.
---@param targets string[]
---@param seconds number
---@param fn fun(answers: any[])  called once, later
---@param ... any
function methods:poll(targets, seconds, fn, ...)
  local answers, awaited = {}, 1
  local function count_down()
    awaited = awaited - 1
    return awaited == 0 and fn(answers)
  end
  for _, to in ipairs(targets) do
    local is_awaited = not self.silent[to]
    awaited = awaited + (is_awaited and 1 or 0)
    self:ask(to, seconds, function(answer)
      answers[#answers + 1] = awaited > 0 and answer or nil
      return is_awaited and count_down()
    end, ...)
  end
  loop.unowned_defer(count_down)
end

function methods:was_told(from, what, answer)
  local handler = self.routes[what[3]] or self.answer
  handler(from, function(...)
    answer { self.word, what[2], ... }
  end, table.unpack(what, 3, 10))
end

function methods:was_answered(from, what)
  self.silent[from] = nil
  if self.asked[what[2]] and self.asked[what[2]].to == from then
    finish(self, what[2], table.unpack(what, 3, 6))
  end
end

---Fails the open questions.
---@param id? string  only those to this member
function methods:abort(id)
  for _, number in ipairs(sorted.keys(self.asked)) do
    if self.asked[number] and (not id or self.asked[number].to == id) then
      finish(self, number, nil, "the connection was lost", false)
    end
  end
end

function methods:close()
  self:abort()
end

function methods:link_changed(id, up)
  self.silent[id] = nil
  if not up then
    self:abort(id)
  end
end

return M
