-- Asks all other nodes of a deployment a question for a client, whose command waits meanwhile. Subscriptions and
-- running scripts are local to a node, but a client that is not cluster-aware expects a reply about the whole server.
-- A node that is down, slow or of an earlier release is left out.
--
-- A question is a command's words, and its answer that command's reply for the asked node alone. Shards send it over
-- links. The members of an unsharded cluster know only each other's cluster addresses:
--
--   {"survey", number, words}   → {"survey", number, reply}
local blocking = require "lunode.kv.path.blocking"
local log_commands = require "lunode.kv.log_commands"
local loop = require "lunode.loop"
local resp = require "lunode.resp"
local sorted = require "lunode.sorted"

local M = {}

local FIRST_FORMAT = 5 -- of entries, of the releases whose members answer

---@class (partial) lunode.kv.node
---@field survey lunode.kv.survey?  of a member of a cluster

---@class lunode.kv.survey
---@field private node lunode.kv.node
---@field private driver table  lunode.raft.driver, with the methods of raft.peers
---@field private number integer  of the last question
---@field private open table<integer, fun(from: string, bytes: string?)>  takes the answers to each open question
---@field private silent table<string, true>  nodes that did not answer in time, and are not waited for until they do
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.survey" }

---@param node lunode.kv.node
---@return lunode.kv.survey
function M.new(node)
  return setmetatable({ node = node, driver = node.cluster, number = 0, open = {}, silent = {} }, metatable)
end

---Whether the running command is to be answered for all nodes. A cluster-aware client asks each node itself, and a
---transaction or a script cannot wait.
---@param ctx lunode.kv.ctx
---@param name string  of the command
---@return boolean
function methods:is_wanted(ctx, name)
  local session, node = ctx.session, self.node
  if not (session and session.conn and session.command.name == name) or ctx.in_transaction then
    return false
  end
  return not (session.redirects or node.writes.standing.redirects)
end

-- The addresses of a sharded deployment's other nodes, or the ids of a cluster's other members.
local function others(self)
  local groups, driver, list = self.node.groups, self.driver, {}
  for _, name in ipairs(groups and not groups:is_new() and groups:names() or {}) do
    local nodes = groups.map.groups[name].nodes
    for _, id in ipairs(sorted.keys(nodes)) do
      list[#list + 1] = not (name == groups.name and id == driver.id) and nodes[id] or nil
    end
  end
  for _, id in ipairs(not groups and driver:config().ids or {}) do
    list[#list + 1] = id ~= driver.id and driver:format_of(id) >= FIRST_FORMAT and id or nil
  end
  return list
end

local function send(self, to, number, words)
  if self.node.groups then -- each command has its own link, so that SCRIPT KILL waits behind no other
    self.node.router.pool:shared(to, 2, words[1]):send { entry = {}, request = resp.encode(words),
      on_done = function(bytes)
        self:was_answered(to, { "survey", number, bytes })
      end }
  elseif not self.driver:tell(to, { "survey", number, words }) then
    self:was_answered(to, { "survey", number })
  end
end

---Asks the other nodes.
---@param words string[]
---@param fn fun(replies: any[], is_complete: boolean)  called once, never within this call, with the decoded replies
function methods:ask(words, fn)
  self.number = self.number + 1
  local number, targets, awaited, replies = self.number, others(self), {}, {}
  local timer ---@type lunode.timer
  local function finish()
    timer:close()
    self.open[number] = nil
    for to in pairs(awaited) do -- in any order
      self.silent[to] = true
    end
    fn(replies, #replies == #targets)
  end
  for _, to in ipairs(targets) do
    awaited[to] = not self.silent[to] or nil
  end
  timer = loop.timer(next(awaited) and self.node.writes.patience / 2 or 0, finish)
  self.open[number] = function(from, bytes)
    replies[#replies + 1] = bytes and resp.decode(bytes) or nil
    if awaited[from] then
      awaited[from] = nil
      if not next(awaited) then
        timer:close()
        timer = loop.timer(0, finish)
      end
    end
  end
  for _, to in ipairs(targets) do
    send(self, to, number, words)
  end
end

---Asks the other nodes, and answers the running command of a session with what `combine` makes of their replies.
---@param session lunode.kv.session
---@param words string[]
---@param combine fun(replies: any[], is_complete: boolean): any
---@return any reply  of the handler
function methods:answer(session, words, combine)
  local reply, finish = blocking.wait_for_end(session)
  self:ask(words, function(replies, is_complete)
    finish(resp.encode(combine(replies, is_complete), session.protocol))
  end)
  return reply
end

---@param _ string
---@param what any[]
---@param answer fun(what: any[])
function methods:was_told(_, what, answer)
  local words = what[3]
  local entry = log_commands.find_own(words[1]:sub(2))
  local args = table.move(words, 2, #words, 1, { is_for_member = true })
  local reply = entry and entry.options.is_question and entry.run(self.node.ctx, args)
  answer { "survey", what[2], reply and resp.encode(reply) or nil }
end

---@param from string
---@param what any[]
function methods:was_answered(from, what)
  self.silent[from] = nil
  if self.open[what[2]] then
    self.open[what[2]](from, what[3])
  end
end

---A lost connection brings no answers, and a new one may.
---@param id string
function methods:link_changed(id)
  for _, number in ipairs(sorted.keys(self.open)) do
    self.open[number](id)
  end
  self.silent[id] = nil
end

return M
