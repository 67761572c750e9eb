-- `self.peers` of a custom node: calls and messages to one member, to all, or to a quorum. The connections are in
-- links.lua.

local calls = require "lunode.rpc.calls"
local errors = require "lunode.rpc.errors"
local ignored = require "lunode.errors.ignored"
local link = require "lunode.node.link"
local loop = require "lunode.loop"
local membership = require "lunode.node.membership"
local rpc_options = require "lunode.net.options"
local scheduler = require "lunode.task.scheduler"
local scope = require "lunode.task.scope"
local sorted = require "lunode.sorted"
local task = require "lunode.task"

local getmetatable, math_type, next, type = getmetatable, math.type, next, type

local M = {}

M.CALLBACKS = {
  on_close = true, on_connect = true, on_gap = true, on_members = true, on_read = true, on_writable = true,
}

---The members of the cluster, this one included. Connections are authenticated, are opened again with backoff, and
---count as lost after two seconds of silence.
---@class lunode.node.peers
---@field package member lunode.node.custom.member
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.peers", __inspect = function() return {} end }

-- `ipairs` asks for the first item, and would end at once.
setmetatable(methods, { __index = function(_, key)
  if key == 1 then
    ignored.refuse("self.peers", "it is not a list; the ids are in self.members and in self.peers:connected()")
  end
end })

function metatable.__text(self)
  return require("lunode.node.peer_status").describe(self.member.links)
end

---The callbacks of `peers:listen`.
---@class lunode.node.peer_callbacks
---@field on_connect? fun(id: string)  `write` can reach that member from now on
---@field on_read? fun(id: string, value: any)  called with each value that a member has written, in order
---@field on_writable? fun(id: string)  called when the queue has drained after `write` returned false
---@field on_close? fun(id: string)  the connection is lost, and the last values written may be lost with it
---@field on_gap? fun(id: string)  that member has opened a connection to this one, so its earlier values may be
---  missing; called before its next value
---@field on_members? fun(ids: string[], previous: string[])  called when the member list has changed

---The options of a call to other members.
---@class lunode.node.call_options
---@field timeout? number  seconds (default 1)
---@field inherit_deadline? boolean  the call ends on the other member when the calling task reaches its deadline or is
---  cancelled, or its client leaves (default false: the call continues)
---@field members? string[]  `all` and `quorum`: the ids to call (default: all members)
---@field count? integer  `quorum`: the number of successful replies to wait for (default: a majority of `members`;
---  required with `discover`)

---One member's result or error, from `peers:all` or `peers:quorum`.
---@class lunode.node.reply
---@field id string  the member that was called
---@field value any  the handler's result
---@field err lunode.rpc.error?  set if the call failed

local MAX_ARGS = 255
local MAX_NAME, MAX_SEEDS = 255, 1024
local RETRY_PAUSE = 0.001 -- seconds before a refusal is returned, so that a script that retries at once does not spin
local MIN_TIMEOUT = 0.001 -- seconds
local TIMEOUT, INHERIT, MEMBERS = { "seconds", link.TIMEOUT }, { "boolean", false }, { "table" }
local CALL = { timeout = TIMEOUT, inherit_deadline = INHERIT }
local ALL = { timeout = TIMEOUT, inherit_deadline = INHERIT, members = MEMBERS }
local QUORUM = { timeout = TIMEOUT, inherit_deadline = INHERIT, members = MEMBERS, count = { "count" } }

---@return lunode.node.custom.member
local function member_of(self, what)
  if getmetatable(self) ~= metatable then
    error(("call it with a colon, as in self.%s(…)"):format(what), 3)
  end
  return self.member
end

-- Whether the members change while the script runs, without a reload.
local function is_open_ended(member)
  return member.cluster or member.cluster_name
end

-- An id that is not listed is a mistake, unless the script may know it from an earlier or a later list.
local function check_id(member, id, what, level)
  if not (member.is_member[id] or member.links.former[id] or is_open_ended(member) and type(id) == "string") then
    local shown = type(id) == "table" and "with a table as its id" or tostring(id)
    error(("%s: there is no member %s; the ids are %s"):format(what, shown, table.concat(member.ids, ", ")),
      level or 3)
  elseif not (member.staged or member.shape.peers) then
    error(what .. ": the members are not connected; call self.peers:serve or self.peers:listen in start", level or 3)
  end
end

local NO_OPTIONS = {}

-- Tells valid options quickly; rpc_options.check words the error for the others.
local function are_valid(options, known)
  if type(options) ~= "table" then
    return false
  end
  for name, value in next, options do -- any order gives the same answer
    if not (known[name] and (name == "members" and type(value) == "table"
      or name == "timeout" and type(value) == "number" and value > 0 and value < math.huge
      or name == "count" and math_type(value) == "integer" and value > 0
      or name == "inherit_deadline" and type(value) == "boolean")) then
      return false
    end
  end
  return true
end

local function timeout_of(options, waiter)
  if not (options.inherit_deadline and waiter.scope) then
    return options.timeout
  end
  return math.min(options.timeout or link.TIMEOUT, math.max(waiter.scope.deadline - loop.clock(), MIN_TIMEOUT))
end

-- Whether the keys are 1 … n.
local function is_list(args)
  if getmetatable(args) then
    return false
  end
  local count = 0
  for _ in next, args do
    count = count + 1
    if args[count] == nil then
      return false
    end
  end
  return true
end

-- A list with nils, such as { key, nil, ballot }, needs its length in `n`, or it would be encoded as a map.
local function params_of(args)
  if args and is_list(args) then
    return args
  end
  local last = 0
  for i in next, args or NO_OPTIONS do
    if math_type(i) ~= "integer" or i < 1 or i > MAX_ARGS then
      return calls.params(args)
    end
    last = math.max(last, i)
  end
  return calls.params(table.move(args or {}, 1, last, 1, { n = last }))
end

local function not_connected(id)
  return errors.definite("ENOTCONN", ("there is no connection to %s"):format(id))
end

-- The caller has stopped waiting. Calls continue, except those that would need its arguments.
local function finish(request)
  request.task, request.params, request.replies = false, false, false
  if request.unencoded then
    for _, waiting in ipairs(request.unencoded) do
      waiting:withdraw(request)
    end
  end
end

local function cancel(request)
  for _, id in ipairs(type(request.to) == "table" and request.to or { request.to }) do
    if request.links[id] then
      request.links[id]:cancel(request)
    end
  end
end

local function leave(waiter)
  local request = waiter.object --[[@as lunode.node.custom.request]]
  finish(request)
  waiter.object = false
  if request.links then
    cancel(request)
  end
end

-- `to` is also for the prompt's tasks().
local function wait(member, request, waiter, to, options)
  request.task, request.to, waiter.object = waiter, to, request
  local outcome
  if options and options.inherit_deadline then -- only the caller's client needs the result
    request.links = member.links.outgoing
    outcome = scope.call_for_client(waiter, scheduler.park, waiter, leave)
  else
    outcome = scheduler.park(waiter, leave)
  end
  waiter.object = false
  return outcome
end

---@type lunode.node.custom.on_end
local function on_only_reply(request, _, value, err, wake)
  local waiter = request.task
  if waiter then
    request.replies = err or false
    wake(waiter, value)
  end
end

---@type lunode.node.custom.on_end
local function on_reply(request, id, value, err, wake)
  local replies = request.replies
  if not replies then
    return
  end
  local count, successes, pending = request.count, #replies, request.pending - 1
  request.pending = pending
  if err then
    table.insert(request.failures, { id = id, err = err })
  else
    successes = successes + 1
    replies[successes] = { id = id, value = value }
  end
  if successes == count or pending == 0 or count and successes + pending < count then
    local waiter = request.task
    finish(request)
    if waiter then
      wake(waiter, true)
    end
  end
end

local function check_members(member, what, ids, count)
  local is_member, total = member.is_member, #ids
  if total > 0 then
    check_id(member, ids[1], what, 5)
  end
  for i = 2, ids == member.ids and 0 or total do
    local id = ids[i]
    if not is_member[id] then
      check_id(member, id, what, 5)
    end
    for j = 1, i - 1 do -- for a few replicas, this is faster than a set
      if ids[j] == id then
        error(("%s: %s is listed twice in members"):format(what, id), 4)
      end
    end
  end
  if total < (count or 1) and not (is_open_ended(member) or next(member.links.former)) then
    error(("%s: needs at least %d members to call, got %d"):format(what, count or 1, total), 4)
  end
end

-- Waits until `count` calls have succeeded, or cannot any more; without it, until all have ended.
local function gather(member, what, waiter, name, args, options, count)
  local ids, outgoing = options.members or member.ids, member.links.outgoing
  check_members(member, what, ids, count)
  local request, bytes = link.request(name, params_of(args), timeout_of(options, waiter), on_reply,
    waiter.origin == member.links.gate)
  local replies, failures, total = { nil, nil }, {}, #ids -- with room for the usual majority
  request.replies, request.failures, request.count, request.pending = replies, failures, count, total
  for i = 1, total do
    local id = ids[i]
    local to = outgoing[id]
    local err = not to and not_connected(id) or to:send(request, bytes)
    if err then
      on_reply(request, id, nil, err, scheduler.wake)
    end
  end
  bytes = "" -- luacheck: ignore 311 (a waiting task must not keep them)
  if request.replies and total >= (count or 1) then
    wait(member, request, waiter, ids, options)
  else
    finish(request)
    task.sleep(RETRY_PAUSE)
  end
  return replies, failures
end

---Answers calls from members. Each handler runs in a task, as for `rpc.serve`; `ctx.peer` is the caller's id. Call it
---in `start`.
---@param handlers table<string, fun(ctx: lunode.rpc.context, ...): ...>
function methods:serve(handlers)
  member_of(self, "peers:serve"):register("peers:serve", handlers)
end

---Receives the values that members send with `write`. Call it in `start`.
---@param callbacks lunode.node.peer_callbacks
function methods:listen(callbacks)
  member_of(self, "peers:listen"):register("peers:listen", callbacks)
end

---Makes `self.members` the connected processes that have this script's name, this cluster's name and the secret. Call
---it in `start`, and again whenever the seeds change. Names are looked up every five seconds, and a failed lookup
---removes nobody. A member leaves the list when its connection closes, or after two seconds of silence.
---@param cluster string  a name that no other deployment of the script has
---@param seeds string[]|string  "HOST:PORT" of any members' --cluster-listen; every address of a name is tried. A
---  string, such as a setting, separates them with commas
function methods:discover(cluster, seeds)
  local member = member_of(self, "peers:discover")
  if type(seeds) == "string" then
    seeds = require("lunode.raft.links.names").split(seeds)
  end
  if type(cluster) ~= "string" or #cluster < 1 or #cluster > MAX_NAME then
    error(("peers:discover: the cluster's name must be a string of 1 to %d bytes"):format(MAX_NAME), 2)
  elseif type(seeds) ~= "table" or #seeds > MAX_SEEDS then
    error(('peers:discover: the seeds must be a list of at most %d addresses, such as { "cache.internal:7001" }')
      :format(MAX_SEEDS), 2)
  end
  local list = {}
  for key, seed in pairs(seeds) do -- the search sorts them
    if math_type(key) ~= "integer" then
      error(("peers:discover: the seeds must be a list, but have the key %s"):format(tostring(key)), 2)
    end
    local _, port = rpc_options.address(seed, "peers:discover")
    if port == 0 then
      error(("peers:discover: the seed %s needs the port of a member's --cluster-listen"):format(seed), 2)
    end
    list[#list + 1] = seed
  end
  local err = membership.discover(member, cluster, list)
  if err then
    error("peers:discover: " .. err, 2)
  end
end

---Calls a method on one member and waits, in a task. Without a connection the call fails with "ENOTCONN"; it is never
---retried. On a congested connection it waits for its turn until its timeout.
---@param id string
---@param name string
---@param args? any[]
---@param options? lunode.node.call_options
---@return any result
---@return lunode.rpc.error? err
function methods:call(id, name, args, options)
  local member = member_of(self, "peers:call")
  check_id(member, id, "peers:call")
  calls.check_method(name, args, "peers:call")
  if options and not are_valid(options, CALL) then
    rpc_options.check(options, CALL, "peers:call")
  end
  local waiter, to = scheduler.waiter "peers:call", member.links.outgoing[id]
  local request, bytes = link.request(name, params_of(args), options and timeout_of(options, waiter), on_only_reply,
    waiter.origin == member.links.gate)
  local err = not to and not_connected(id) or to:send(request, bytes)
  bytes = "" -- luacheck: ignore 311 (a waiting task must not keep them)
  if err then
    task.sleep(RETRY_PAUSE)
    return nil, err
  end
  return wait(member, request, waiter, id, options), request.replies or nil
end

---Calls a method on all members at once, and waits until each call has succeeded or failed.
---@param name string
---@param args? any[]
---@param options? lunode.node.call_options
---@return lunode.node.reply[] replies  in the order of their arrival
---@return lunode.node.reply[] failures
function methods:all(name, args, options)
  local member = member_of(self, "peers:all")
  calls.check_method(name, args, "peers:all")
  options = options or NO_OPTIONS
  options = are_valid(options, ALL) and options or rpc_options.check(options, ALL, "peers:all")
  local replies, failures = gather(member, "peers:all", scheduler.waiter "peers:all", name, args, options)
  return replies, failures
end

---Calls a method on all members at once, and waits for the first successful replies of a majority. The other calls
---continue.
---@param name string
---@param args? any[]
---@param options? lunode.node.call_options
---@return lunode.node.reply[]? replies
---@return lunode.rpc.error? err  "ENOQUORUM", which is never definite, because some members may have run the method
function methods:quorum(name, args, options)
  local member = member_of(self, "peers:quorum")
  calls.check_method(name, args, "peers:quorum")
  options = options or NO_OPTIONS
  options = are_valid(options, QUORUM) and options or rpc_options.check(options, QUORUM, "peers:quorum")
  if member.cluster_name and not options.count then
    error("peers:quorum: discovered members have no majority, because each side of a partition would have its own; "
      .. "give `count`", 2)
  end
  local count = options.count or #(options.members or member.ids) // 2 + 1
  local replies, failures = gather(member, "peers:quorum", scheduler.waiter "peers:quorum", name, args, options, count)
  if #replies == count then
    return replies
  end
  for i, failure in ipairs(failures) do
    failures[i] = ("%s: %s"):format(failure.id, failure.err.message)
  end
  return nil, errors.indefinite("ENOQUORUM", ("%s needs %d replies; %s"):format(name, count,
    failures[1] and table.concat(failures, "; ") or "there are too few members"))
end

---Sends a value to a member's `on_read`, at most once. It does not wait.
---@param id string
---@param value any  a string, number, boolean or a table of such values
---@return boolean? room  false if more than 1 MiB is queued; wait for `on_writable`
---@return string? err, string? code  "ENOTCONN", or "EMSGSIZE" above 16 MiB: nothing was sent; "ENOBUFS": 64 MiB are
---  queued, and the connection closes
function methods:write(id, value, excess, excess2)
  if excess ~= nil or excess2 then
    ignored.argument("peers:write", "put the values in a table", excess or excess2)
  end
  local member = member_of(self, "peers:write")
  check_id(member, id, "peers:write")
  local to = member.links.outgoing[id]
  if not to then
    return nil, not_connected(id).message, "ENOTCONN"
  end
  return to:write(value)
end

---Returns the sorted ids of the members that calls and `write` can reach now, including this one.
---@return string[]
function methods:connected()
  return sorted.keys(member_of(self, "peers:connected").links.outgoing)
end

---@param member lunode.node.custom.member
---@return lunode.node.peers
function M.new(member)
  return setmetatable({ member = member }, metatable)
end

return M
