-- Warns of a client in a spec that gives the test nothing to check: it got no answer, or the test has ended before it.
-- A client is a node that runs a function of the spec, and listens on no port. Workloads watch their own clients.

local decide = require "lunode.sim.history.decide"
local fields = require "lunode.sim.fields"
local own_files = require "lunode.util.own_files"
local patches = require "lunode.sim.patches"
local warnings = require "lunode.sim.warnings"

local M = {}

-- Any other error is an answer, which a handler may give on purpose.
local NO_ANSWER = fields.set "ECONNREFUSED ENOMETHOD ENOTFOUND ETIMEDOUT EUNAVAILABLE"
-- A lost connection is no answer, nor a sign of a wrong call: faults cause it, and a server may close on purpose.
local LOST = fields.set "ECONNRESET EHOSTDOWN ENOTCONN EPIPE"

local UNANSWERED = warnings.declare {
  scope = "no seed", severity = "strict", text = "no call of the client at %s was answered",
  manual = "See [below](#clients-that-test-nothing).",
}
local WAITING = warnings.declare {
  scope = "every seed", severity = "strict",
  text = "the test ended while the client at %s was still waiting, and no check had run",
  manual = "See [below](#clients-that-test-nothing).",
}

---What the calls of a client have come to.
---@class lunode.test.client
---@field calls table<lunode.rpc.call, true>  those in progress
---@field has_peer boolean?  of `rpc.peer`, which connects at its first call
---@field has_tried boolean?  to connect
---@field has_connected boolean?
---@field has_dialed boolean?  while nothing explained a failure
---@field has_failed boolean?  a call, in the same way
---@field has_answer boolean?
---@field has_listened boolean?
---@field is_noticed boolean?  the spec may have checked its failure

---@class lunode.sim.checks.clients
---@field world lunode.sim.world
---@field by_node table<lunode.sim.node, lunode.test.client>
---@field checks integer  the assertions and properties of the spec so far
---@field has_invariant boolean?
---@field has_awaited boolean?  the test's body has required that something happens

local has_helper_checked = false

---`expect` and `golden` check without an assertion, and know no world.
---@param has_checked boolean  false when a test begins
function M.note_helper(has_checked)
  has_helper_checked = has_checked
end

---@param source string  of a function
---@return boolean
function M.is_of_spec(source)
  return not own_files.path(source) and source ~= "=[C]" and not source:find "/luassert/"
end

local function place_of(node)
  local info = debug.getinfo(node.client_function or node.source, "S")
  return ("%s:%d"):format(info.short_src, info.linedefined)
end

local function runs_spec(node)
  if node.client_function then
    return true
  end
  return type(node.source) == "function" and M.is_of_spec(debug.getinfo(node.source, "S").source)
end

local function is_server(node)
  local host = node.world.net:host(node)
  return next(host.listeners) or next(host.udp_ports) or next(host.paths)
end

-- ---------------------------------------------------------------- answers

-- A test that keeps a node away may expect that no call succeeds.
local function is_disturbed(world)
  for _, effect in ipairs(world.effects.all) do
    if effect.place and not effect.ended_at then
      return true
    end
  end
  for _, node in ipairs(world.nodes) do
    if node.stopped_boot == node.boot then
      return true
    end
  end
  return false
end

local function client_of(self, node)
  self.by_node[node] = self.by_node[node] or { calls = {} }
  return self.by_node[node]
end

local function note_result(self, node, call, err)
  local client = client_of(self, node)
  if client.calls[call] and not call.done and not (err and LOST[err.code]) then
    if not (err and NO_ANSWER[err.code]) then
      client.has_answer = true
    elseif err.code == "ENOMETHOD" or not is_disturbed(self.world) then
      client.has_failed = true
    end
  end
  client.calls[call] = nil
end

local function note_dial(self, node, is_connected)
  if not runs_spec(node) then
    return
  end
  local client = client_of(self, node)
  client.has_tried = true
  client.has_listened = client.has_listened or is_server(node) ~= nil
  if is_connected then
    client.has_connected = true
  elseif not (client.has_dialed or is_disturbed(self.world)) then
    client.has_dialed = true
  end
end

local function are_empty(...)
  for i = 1, math.min(2, select("#", ...)) do
    local value = select(i, ...)
    if value ~= 0 and not (type(value) == "table" and next(value) == nil) then
      return false
    end
  end
  return true
end

-- After a call has failed, an assertion may be about that failure, unless it only compares zeros or empty tables.
local function note_assertion(self, source, ...)
  if self.world.checks.invariant.running then
    return
  end
  self.checks = self.checks + 1
  self.has_awaited = self.has_awaited or source == "call"
  for _, client in pairs(are_empty(...) and {} or self.by_node) do
    client.is_noticed = client.has_failed or client.has_dialed and not client.has_connected
  end
end

local function note_expectation(self, what)
  self.checks = self.checks + 1
  self.has_invariant = self.has_invariant or what == "always"
  self.has_awaited = self.has_awaited or what == "eventually" or what == "sometimes"
end

-- ---------------------------------------------------------------- waiting

---Whether a task is waiting within a function of the spec.
---@param scheduler table  lunode.task.scheduler, as the task's process has loaded it
---@param source string  of that function
---@return boolean
function M.has_waiting_task(scheduler, source)
  for task in next, scheduler.live() do
    for level = 0, scheduler.status_of(task) == "waiting" and math.maxinteger or -1 do
      local frame = debug.getinfo(scheduler.thread_of(task), level, "S")
      if not frame then
        break
      elseif frame.source == source then
        return true
      end
    end
  end
  return false
end

local function is_waiting(self, node)
  if node.client_function then -- its functions have returned
    return false
  elseif self.world.is_real then
    return node:is_waiting()
  elseif is_server(node) then
    return false
  end
  for call in pairs(client_of(self, node).calls) do
    if not call.done then
      return true
    end
  end
  local scheduler = node.env.package.loaded["lunode.task.scheduler"]
  return scheduler and M.has_waiting_task(scheduler, debug.getinfo(node.source, "S").source)
end

---@param world lunode.sim.world
---@return boolean  whether an assertion, a property or the check of a history has run
function M.has_checked(world)
  return world.checks.clients.checks > 0 or has_helper_checked or decide.counts.histories > 0
end

-- An invariant also passes if its client has a peer and never calls it, as when its task was not spawned.
local function should_have_answer(self, client)
  return client.has_dialed or client.has_connected or self.has_invariant and client.has_peer and not client.has_tried
end

local function judge(self)
  local world = self.world
  for _, node in ipairs(world.nodes) do
    if runs_spec(node) and node.state == "up" and not M.has_checked(world) and is_waiting(self, node) then
      world.warnings:note(WAITING, true, place_of(node))
    end
    local client = self.by_node[node]
    if client and should_have_answer(self, client) and not (client.has_listened or is_server(node)) then
      local is_answered = client.has_answer or client.has_connected and not client.has_failed
      local may_await_failure = (self.has_awaited or has_helper_checked) and not self.has_invariant
      world.warnings:note(UNANSWERED, not (is_answered or client.is_noticed or may_await_failure), place_of(node))
    end
  end
end

---@param world lunode.sim.world
---@return lunode.sim.checks.clients
function M.attach_to_test(world)
  local self = { world = world, by_node = {}, checks = 0 }
  patches.watch_rpc_clients(world, {
    is_watched = runs_spec,
    on_peer = function(node) client_of(self, node).has_peer = true end,
    on_call = function(node, call, method)
      client_of(self, node).calls[call] = not method:find "^%$/" or nil -- lunode's own, such as pings
    end,
    on_result = function(...) note_result(self, ...) end,
  })
  world:on("dial", function(...) note_dial(self, ...) end)
  world:on("assertion", function(...) note_assertion(self, ...) end)
  world:on("expectation", function(what) note_expectation(self, what) end)
  world:on("skip", function() self.checks = self.checks - 1 end)
  world:on("finish", function() judge(self) end)
  return self
end

return M
