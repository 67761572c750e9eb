-- Asks all other nodes of a deployment a question for a client, whose command waits meanwhile. Subscriptions and
-- running scripts are local to a node, but a client that is not cluster-aware expects a reply about the whole server.
-- A node that is down or slow is left out.
--
-- A question is a command's words, and its answer that command's reply for the asked node alone. Shards send it over
-- links. The members of an unsharded cluster know only each other's cluster addresses:
--
--   {"survey", number, words}   → {"survey", number, reply}
local blocking = require "lunode.kv.path.blocking"
local log_commands = require "lunode.kv.log_commands"
local loop = require "lunode.loop"
local questions = require "lunode.raft.links.questions"
local resp = require "lunode.resp"
local sorted = require "lunode.sorted"

local M = {}

---@class (partial) lunode.kv.node
---@field survey lunode.kv.survey?  of a member of a cluster

---@class lunode.kv.survey
---@field private node lunode.kv.node
---@field private driver lunode.raft.driver
---@field private questions lunode.raft.questions
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.survey" }

---@param node lunode.kv.node
---@return lunode.kv.survey
function M.new(node)
  local self = setmetatable({ node = node, driver = node.cluster }, metatable)
  self.questions = questions.new(node.groups and self or self.driver, "survey", function(_, reply, words)
    local entry = log_commands.find_own(words[1]:sub(2))
    local args = table.move(words, 2, #words, 1, { is_for_member = true })
    local result = entry and entry.options.is_question and entry.run(node.ctx, args)
    reply(result and resp.encode(result) or nil)
  end)
  self.driver:listen(self.questions, "survey")
  return self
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
  return groups and list or driver:others()
end

---Sends a question to a node of a sharded deployment. Each command has its own link, so that SCRIPT KILL waits behind
---no other.
---@param to string
---@param what any[]
---@return true
function methods:tell(to, what)
  self.node.router.pool:shared(to, 2, what[3][1]):send { entry = {}, request = resp.encode(what[3]),
    on_done = function(bytes)
      loop.defer(function() -- a link can fail within `send`
        self.questions:was_answered(to, { "survey", what[2], bytes })
      end)
    end }
  return true
end

---Asks the other nodes.
---@param words string[]
---@param fn fun(replies: any[], is_complete: boolean)  called once, never within this call, with the decoded replies
function methods:ask(words, fn)
  local targets = others(self)
  self.questions:poll(targets, self.node.writes.patience / 2, function(answers)
    local replies = {}
    for _, bytes in ipairs(answers) do
      replies[#replies + 1] = resp.decode(bytes) or nil
    end
    fn(replies, #replies == #targets)
  end, words)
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

return M
