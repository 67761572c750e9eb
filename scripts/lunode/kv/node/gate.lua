-- Holds a client's commands until the node knows by which users to judge them. Checks no password and no rule.
--
-- A member that has restarted, joined or been cut off may have an old version of the users (runtime/gate), and a new
-- shard has none. A session that begins or authenticates at such a time has a `ticket`, in one of two stages:
--
--   waiting      The users are unknown. No command runs.
--   provisional  The users are known but may be out of date. Commands that this member answers alone run; the others
--                wait for a read index. If a change of users arrives first and the session's credentials no longer
--                hold, kv.acl closes the session.
--
-- A server that has not reached its cluster or its shard map yet, and has no data, falls back on its own users. It runs
-- administrative commands only for clients that have given a password.
local errors = require "lunode.kv.errors"
local gates = require "lunode.runtime.gate"
local loop = require "lunode.loop"
local resp = require "lunode.resp"

local M = {}

---Returned instead of a refusal if the command has to wait.
M.HOLD = {}

local UNKNOWN_USERS = "this node does not know its current users yet"
local LOADING = resp.error(("LOADING %s, and the command was not executed; retry, or use `lunode attach`")
  :format(UNKNOWN_USERS))

---@class lunode.kv.ticket
---@field session lunode.kv.session
---@field is_waiting boolean  false: provisional
---@field password string?    that the session authenticated with
---@field is_confirmed boolean  a read index that was requested after the ticket was issued has been reached
---@field deadline number?    set while a command is held
---@field refuses_until number  commands are refused instead of held, so that a pipeline does not time out one by one

---@class lunode.kv.gate: lunode.node.gate
---@field private node lunode.kv.node
---@field private tickets lunode.kv.ticket[]  in the order of issue
local methods = setmetatable({}, { __index = gates.methods })
local metatable = { __index = methods, __name = "lunode.kv.gate" }

---@param node lunode.kv.node
---@return lunode.kv.gate
function M.new(node)
  return gates.init(setmetatable({ node = node, tickets = {} }, metatable))
end

function methods:driver()
  return self.node.cluster
end

function methods:users()
  return self.node.acl.users
end

-- Entries contain command names verbatim. A value that merely looks like one errs on the safe side.
function methods.changes_users(_, payload)
  return (payload:find("\0acl", 1, true) or payload:find("\0common", 1, true)) ~= nil
end

function methods:submit(words)
  self.node.writes:submit_own("acl", table.unpack(words))
end

-- ---------------------------------------------------------------- what the node knows

local function has_waited(self)
  return loop.now() >= self.started + self.node.writes.patience / 2
end

local function awaits_other_shards(node)
  return node.groups ~= nil and not node.has_own_users and node.groups:is_new()
end

function methods:may_configure()
  return not awaits_other_shards(self.node)
end

local function is_outsider(node)
  local driver = node.cluster
  local config = driver:config()
  return driver:is_started() and not (config.members[driver.id] or config.removed[driver.id])
    or awaits_other_shards(node)
end

---Whether the node is waiting to be added to a cluster, whose password it may inherit.
---@return boolean
function methods:is_joining()
  local driver = self.node.cluster
  return driver ~= nil and not self.has_caught_up and not driver:is_bootstrapping()
    and not driver:config().members[driver.id]
end

---Whether the node knows its users well enough to judge a client by them.
---@return boolean
function methods:knows_users()
  local node = self.node
  return (not node.cluster or self.has_caught_up or has_waited(self) and self:may_fall_back(node.lasting ~= nil))
    and (not awaits_other_shards(node) or node.groups.map.version == 0 and has_waited(self))
    and self:is_configured()
end

---Why new clients are not served, if they are not.
---@return string?
function methods:problem()
  return not self:knows_users() and UNKNOWN_USERS or nil
end

local function may_be_stale(self)
  local driver = self.node.cluster
  return driver ~= nil and not (self.has_caught_up and driver:leader() and not driver:is_behind()
    and self.node.writes.standing:silence() <= driver:election_timeout() and not awaits_other_shards(self.node))
end

-- ---------------------------------------------------------------- sessions

---A session has begun or authenticated. It gets a ticket unless the users are current.
---@param session lunode.kv.session
---@param password string?
function methods:watch(session, password)
  local is_waiting = not self:knows_users()
  if is_waiting or may_be_stale(self) or session.ticket then
    local ticket = session.ticket
    if not ticket then
      ticket = {
        session = session, is_waiting = true, is_confirmed = false, deadline = nil, refuses_until = -math.huge,
      }
      session.ticket, self.tickets[#self.tickets + 1] = ticket, ticket
    end
    ticket.is_waiting, ticket.password, ticket.is_confirmed = is_waiting, password, not may_be_stale(self)
    self:wake()
  end
end

local function needs_leader(node, session, entry)
  return entry.write or entry.may_replicate or entry.becomes_another or entry.name == "exec"
    or node.cluster ~= nil and not node.writes.standing:may_answer(session, entry)
end

local function may_run(self, ticket, entry)
  local node = self.node
  if entry.name == "quit" or entry.name == "cluster|link" and node.cluster and node.cluster:secret() then
    return true -- another shard's node proves itself with the secret, whoever the users are
  elseif ticket.is_waiting then
    return false
  elseif node.cluster and entry.admin and entry.name ~= "raft|status" and is_outsider(node) then
    return ticket.password ~= nil and node.requirepass ~= nil and not needs_leader(node, ticket.session, entry)
  end
  -- A shard without a leader still forwards commands to other shards, and a member that lags has its own refusals.
  return ticket.is_confirmed or self.has_caught_up and (node.groups or node.lasting or node.cluster:is_behind())
    or not needs_leader(node, ticket.session, entry)
end

---Decides on a command of a session that has a ticket.
---@param session lunode.kv.session
---@param entry lunode.kv.entry
---@return lunode.resp.raw|table|nil  a refusal, M.HOLD, or nil if the command may proceed
function methods:refusal(session, entry)
  local ticket, node = assert(session.ticket), self.node
  if session.is_node or may_run(self, ticket, entry) then
    ticket.deadline = nil
    return nil
  elseif node.health.always_refuses then -- it would be refused after the wait, too
    ticket.deadline = nil
    return resp.error(("%s %s; the command was not executed"):format(
      needs_leader(node, session, entry) and "CLUSTERDOWN" or "LOADING", node.health.refusal))
  elseif loop.now() < ticket.refuses_until then
    ticket.deadline = nil
    local is_down = node.cluster and needs_leader(node, session, entry)
    return is_down and errors.for_member(errors.DOWN, node.cluster) or LOADING
  end
  ticket.deadline = ticket.deadline or loop.now() + node.writes.patience
  session.order:gate(true) -- the size limits for what follows depend on whether a held AUTH succeeds
  return M.HOLD
end

-- Returns whether the session still needs its ticket.
local function advance(self, ticket, knows_users)
  local session = ticket.session
  if session.closed then
    return false
  elseif ticket.is_waiting and knows_users then
    ticket.is_waiting = false
    if not session.is_node and not self.node.acl:welcome_late(session) then
      return false
    end
  end
  if ticket.is_confirmed and not ticket.is_waiting then
    session.ticket = nil
    session:update()
  end
  if ticket.deadline then
    if loop.now() >= ticket.deadline then
      ticket.refuses_until = loop.now() + self.node.writes.patience / 10
    end
    session.order:resume() -- the command proceeds, is refused, or is held again
  end
  session.order:gate(ticket.deadline ~= nil and session.ticket == ticket)
  return session.ticket == ticket
end

function methods:review()
  local tickets, knows_users, unconfirmed = self.tickets, self:knows_users(), {}
  self.tickets = {}
  for _, ticket in ipairs(tickets) do
    if advance(self, ticket, knows_users) then
      self.tickets[#self.tickets + 1] = ticket
      unconfirmed[#unconfirmed + 1] = not ticket.is_confirmed and ticket or nil
    end
  end
  if unconfirmed[1] and not awaits_other_shards(self.node) then
    self:request_read_index(function()
      for _, ticket in ipairs(unconfirmed) do
        ticket.is_confirmed = true
      end
    end)
  end
  return self.tickets[1] ~= nil
end

return M
