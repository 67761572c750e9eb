-- Runs a command as a client's is run, for code inside of the node: checks, the write path, the reply. In a task: it
-- waits until what the command wrote is committed. Not for commands about the connection itself, as there is none.
local acl = require "lunode.kv.acl"
local admission = require "lunode.kv.path.admission"
local command = require "lunode.kv.command"
local errors = require "lunode.kv.errors"
local prompt_writes = require "lunode.repl.writes"
local resp = require "lunode.resp"
local scheduler = require "lunode.task.scheduler"
local sessions = require "lunode.kv.path.session"
local task = require "lunode.task"

local M = {}

local NEEDS_CONNECTION = resp.error("ERR this command needs a client connection")

local OF_CONNECTIONS = { connection = true, transactions = true } -- groups
local ON_CONNECTIONS = { monitor = true, shutdown = true } -- they change their connection, or end with it

local PROTOCOL = 3
local HOLD_POLL = 0.001 -- seconds

local function find(session, name, args)
  local entry = command.find(name)
  if entry and (OF_CONNECTIONS[entry.options.group] or ON_CONNECTIONS[entry.name]
    or admission.SUBSCRIBING[entry.name]) then
    return nil, NEEDS_CONNECTION
  end
  return admission.admit(session, name, args)
end

-- With "always" nothing is told before it is on disk: neither what was written, nor what was read of others' writes.
local function settle(node)
  task.yield() -- an entry is written at the end of its turn
  local replica = node.replica
  if replica.sync == "always" and not node.closed and replica.log:synced() < replica.log:last() then
    local done = task.event()
    if replica.log:sync(function() done:resolve() end) then -- where it fails, the node does
      done:wait()
    end
  end
end

-- The reply's bytes.
local function run(node, request, name)
  local writes, session = node.writes, request.session
  if request.entry.write or request.entry.becomes_another or node.replica.sync == "always" then
    scheduler.check_wait() -- before anything is done
  end
  local admitted, reply, own = admission.apply_modes(session, request.entry, nil, name, request.args)
  if not admitted then
    return resp.encode(reply, PROTOCOL)
  end
  request.entry, request.args = writes:prepare(session, admitted, own)
  if not request.entry then
    return resp.encode(request.args)
  elseif writes.is_replicated or not writes:runs_now(nil, request.entry) then
    local done = task.event()
    function request.on_done(bytes)
      done:resolve(bytes)
    end
    node.router:route(request)
    return done:wait()
  end
  local entry, args = request.entry, request.args
  node.ctx:set_caller(session)
  node.dispatcher.interrupt()
  node.executor:select(0)
  local refusal = entry.write and writes:refusal_of(entry, args, nil)
  if refusal then
    node.executor:refuse(session, entry, refusal)
  end
  local bytes = refusal and resp.encode(refusal) or node.executor:execute(entry, args, PROTOCOL)
  node.ctx:set_caller(nil)
  if entry.write or node.replica.sync == "always" then
    settle(node)
  end
  return bytes
end

-- Returns the error if a user may not run the request.
local function authorize(node, name, request)
  local user = node.acl:find(name)
  if not user then
    return errors.quoting("ERR there is no user '%s'", name)
  end
  acl.restrict(user, request.entry, request.args)
  return node.acl:refusal(sessions.without_connection(node, { user = user }), request.entry, request.args)
end

---Runs a command as one of the users may, and waits for its reply.
---@param node lunode.kv.node
---@param user string|false|nil  false: the console; nil: a script, which CLIENT PAUSE does not hold
---@param name string
---@param ... string|number
---@return any reply  as resp.decode gives it; an error as `{err = "ERR …"}`
function M.call_as(node, user, name, ...)
  local args
  name, args = command.words(command.exact, name, ...)
  local session = sessions.without_connection(node, { protocol = PROTOCOL, user_name = user or nil })
  local entry, refusal = find(session, name, args)
  local request = { session = session, entry = entry, args = args, protocol = PROTOCOL }
  refusal = refusal or user and authorize(node, user, request)
  local may_write = not refusal and (entry.becomes_another or admission.may_write(session, entry, args))
  if may_write and node.writes.is_replicated then
    prompt_writes.announce(node.runtime.driver:group_id())
  end
  while not node.closing and (node.lasting and node.lasting.is_hold and not node.lasting:is_late()
    or may_write and node.paused and user ~= nil and task.current()) do
    task.sleep(HOLD_POLL)
  end
  local bytes
  if refusal then
    bytes = resp.encode(refusal)
  elseif node.closing or node.failed then
    error("call: the node is shutting down", 2)
  elseif node.lasting and not entry.allows_busy then
    bytes = resp.encode(node.lasting.busy)
  else
    if not node.ctx.now then
      node:read_clock()
    end
    bytes = run(node, request, name)
  end
  if node.failed then
    error("call: the node has stopped: " .. node.failed, 2)
  end
  return (resp.decode(bytes))
end

---Runs a command, and waits for its reply.
---@param node lunode.kv.node
---@param name string
---@param ... string|number
---@return any reply
function M.call(node, name, ...)
  local reply = M.call_as(node, nil, name, ...) -- no tail call: errors tell the caller's line
  return reply
end

return M
