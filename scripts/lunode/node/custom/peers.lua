-- `self.peers` of a custom node: calls and messages to one member, to all, or to a quorum. The connections are in
-- links.lua; a member reaches itself without one.

local calls = require "lunode.rpc.calls"
local errors = require "lunode.rpc.errors"
local links = require "lunode.node.custom.links"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local rpc_options = require "lunode.rpc.options"
local scheduler = require "lunode.task.scheduler"
local task = require "lunode.task"

local M = {}

---The members of the cluster, this one included. Connections are authenticated, are opened again with backoff, and
---count as lost after two seconds of silence.
---@class lunode.node.peers
---@field package member lunode.node.custom.member
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.peers", __inspect = function() return {} end }

---@class lunode.node.peer_callbacks
---@field on_connect? fun(id: string)  `write` can reach that member from now on
---@field on_read? fun(id: string, value: any)  called with each value that a member has written, in order
---@field on_writable? fun(id: string)  called when the queue has drained after `write` returned false
---@field on_close? fun(id: string)  the connection is lost, and the last values written may be lost with it

---@class lunode.node.call_options
---@field timeout? number  seconds (default 1)
---@field members? string[]  `all` and `quorum`: the ids to call (default: all members)
---@field count? integer  `quorum`: the number of successful replies to wait for (default: a majority of `members`)

---@class lunode.node.reply
---@field id string
---@field value any  the handler's result
---@field err lunode.rpc.error?

local MAX_ARGS = 255
local TIMEOUT, MEMBERS = { "seconds", links.TIMEOUT }, { "table" }
local CALL, ALL = { timeout = TIMEOUT }, { timeout = TIMEOUT, members = MEMBERS }
local QUORUM = { timeout = TIMEOUT, members = MEMBERS, count = { "count" } }

---@return lunode.node.custom.member
local function member_of(self, what)
  if getmetatable(self) ~= metatable then
    error(("call it with a colon, as in self.%s(…)"):format(what), 3)
  end
  return self.member
end

local function check_id(member, id, what, level)
  if not member.is_member[id] then
    error(("%s: there is no member %s; the ids are %s"):format(what, tostring(id), table.concat(member.ids, ", ")),
      level or 3)
  elseif not (member.staged or member.shape.peers) then
    error(what .. ": the members are not connected; call self.peers:serve or self.peers:listen in start", level or 3)
  end
end

local function copy(value)
  return (msgpack.decode(msgpack.encode(value)))
end

-- A list with nils, such as { key, nil, ballot }, needs its length in `n`, or it would be encoded as a map.
local function packed(args)
  local list = { n = 0 }
  for i, value in next, args or list do
    if math.type(i) ~= "integer" or i < 1 or i > MAX_ARGS then
      return args
    end
    list[i], list.n = value, math.max(list.n, i)
  end
  return list
end

-- As over a connection, values are copied, and the handler's errors become those of lunode.rpc.
local function run_locally(member, name, params, timeout)
  local handler = member.links.methods[name]
  if not handler then
    return nil, errors.definite("ENOMETHOD", "there is no method " .. name)
  end
  local count, ctx = #params, { peer = member.id, deadline = loop.now() + timeout, cancelled = false }
  for i = 1, count do
    if params[i] == msgpack.null then
      params[i] = nil
    end
  end
  local finished, ok, result, err, code = task.with_timeout(timeout, function()
    return true, xpcall(handler, debug.traceback, ctx, table.unpack(params, 1, count))
  end)
  if not finished or task.is_interrupt(result) then
    return nil, errors.indefinite("ETIMEDOUT", ("no answer to %s in time"):format(name))
  elseif not ok and type(result) ~= "table" then
    loop.report(tostring(result))
  elseif ok and (result ~= nil or err == nil) then
    return result and copy(result)
  end
  return nil, errors.from_wire(errors.to_wire(ok and err or result, true, code))
end

local function send(member, id, name, args, timeout, callback)
  local connection = member.links.outgoing[id]
  if connection then
    return connection:call(name, args, { timeout = timeout, callback = callback })
  end
  if id ~= member.id then -- after a moment, so that a script that retries at once does not spin
    return loop.timer(0.001, function()
      callback(nil, errors.definite("ENOTCONN", ("there is no connection to %s"):format(id)))
    end)
  end
  local params = copy(calls.params(args))
  loop.defer(function()
    task.spawn(function()
      callback(run_locally(member, name, params, timeout))
    end)
  end)
end

-- Waits until `count` calls have succeeded, or cannot any more; without it, until all have ended.
local function gather(member, what, name, args, options, count)
  local ids, seen = options.members or member.ids, {}
  for _, id in ipairs(ids) do
    check_id(member, id, what, 4)
    seen[id] = seen[id] and error(("%s: %s is listed twice in members"):format(what, id), 3) or true
  end
  if #ids < (count or 1) then
    error(("%s: needs at least %d members to call, got %d"):format(what, count or 1, #ids), 3)
  end
  args = packed(args)
  local replies, failures, done = {}, {}, task.event()
  for _, id in ipairs(ids) do
    send(member, id, name, args, options.timeout, function(value, err)
      if not done:is_resolved() then
        table.insert(err and failures or replies, { id = id, value = value, err = err })
        if #replies == count or #replies + #failures == #ids or count and #failures > #ids - count then
          done:resolve(true)
        end
      end
    end)
  end
  done:wait()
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

---Calls a method on one member and waits, in a task. Without a connection the call fails with "ENOTCONN"; it is never
---retried.
---@param id string
---@param name string
---@param args? any[]
---@param options? lunode.node.call_options
---@return any result
---@return lunode.rpc.error? err
function methods:call(id, name, args, options)
  check_id(member_of(self, "peers:call"), id, "peers:call")
  calls.check_method(name, args, "peers:call")
  options = rpc_options.check(options, CALL, "peers:call")
  options.members = { id }
  scheduler.waiter "peers:call"
  local replies, failures = gather(self.member, "peers:call", name, args, options)
  local reply = replies[1] or failures[1]
  return reply.value, reply.err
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
  scheduler.waiter "peers:all"
  local replies, failures = gather(member, "peers:all", name, args, rpc_options.check(options, ALL, "peers:all"))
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
  options = rpc_options.check(options, QUORUM, "peers:quorum")
  scheduler.waiter "peers:quorum"
  local count = options.count or #(options.members or member.ids) // 2 + 1
  local replies, failures = gather(member, "peers:quorum", name, args, options, count)
  if #replies == count then
    return replies
  end
  for i, failure in ipairs(failures) do
    failures[i] = ("%s: %s"):format(failure.id, failure.err.message)
  end
  return nil, errors.indefinite("ENOQUORUM", ("%s needs %d replies; %s"):format(name, count,
    table.concat(failures, "; ")))
end

---Sends a value to a member's `on_read`, at most once. It does not wait.
---@param id string
---@param value any  a string, number, boolean or a table of such values
---@return boolean? room  false if more than 1 MiB is queued; wait for `on_writable`
---@return string? err, string? code  "ENOTCONN": nothing was sent; "ENOBUFS": 64 MiB are queued, and the connection
---  closes
function methods:write(id, value)
  local member = member_of(self, "peers:write")
  check_id(member, id, "peers:write")
  if id ~= member.id then
    return member.links:write(id, value)
  end
  value = value and copy(value)
  loop.defer(function()
    member.links:emit("on_read", id, value)
  end)
  return true
end

---@param member lunode.node.custom.member
---@return lunode.node.peers
function M.new(member)
  return setmetatable({ member = member }, metatable)
end

return M
