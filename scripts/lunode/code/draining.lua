-- Lets the handlers of a retired set of code/resources finish until its deadline. Meanwhile they keep its outgoing
-- connections, and the timers and tasks that they have started.

local grace = require "lunode.net.grace"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local ownership = require "lunode.code.ownership"
local rpc_handlers = require "lunode.rpc.handlers"
local scheduler = require "lunode.task.scheduler"
local task = require "lunode.task"
local task_streams = require "lunode.task.stream"
local unsent = require "lunode.net.unsent"

local M = {}

local POLL, SLOW_POLL = 0.01, 0.5 -- seconds
local MAX_NAMED = 10 -- requests in a line of the log

local owners, is_running, cancel = ownership.owners, ownership.is_running, ownership.cancel

---The streams of the tasks of `task.listen`.
---@type table<lunode.task, any>
M.streams = setmetatable({}, { __mode = "k" })

---Ends a task of `task.listen` if it waits for input, and sends what it has written. Any other may be answering a
---request.
---@param one lunode.task
function M.stop_stream(one)
  local stream, set = M.streams[one], owners[one]
  local is_idle = stream.reader == one
  if is_idle or set.is_shutting_down then
    task_streams.keep_output(stream)
  end
  if is_idle then
    cancel(one)
  end
end

---The handlers of a set at one moment.
---@class lunode.node.handlers
---@field has_handlers fun(): boolean  whether one is still running
---@field requests table[]  the RPC requests among them

---Notes the RPC requests that are running. Those that start later do not count, because they may belong to a successor.
---@param set lunode.node.resources
---@return lunode.node.handlers
function M.watch(set)
  local requests = {}
  for one in next, scheduler.live() do -- the order does not show
    local ctx = rpc_handlers.context_of(one)
    if ctx and set.served[ctx.conn.methods] then
      requests[#requests + 1], owners[ctx] = ctx, owners[ctx] or set
    end
  end
  local function has_handlers()
    while requests[1] and not is_running(requests[#requests]) do
      requests[#requests] = nil
    end
    for _, one in ipairs(requests[1] and {} or set:running()) do
      if set.handlers[one] and is_running(one) then
        return true
      end
    end
    return requests[1] ~= nil
  end
  return { has_handlers = has_handlers, requests = requests }
end

local function log_cut_off(set, requests, seconds, event)
  local names = {}
  for _, one in ipairs(set:running()) do
    names[#names + 1] = is_running(one) and set.routes[one] or nil
  end
  for _, ctx in ipairs(requests) do
    names[#names + 1] = is_running(ctx) and "an RPC from " .. ctx.peer or nil
  end
  table.sort(names)
  if names[1] then
    logger.warn("the %s cuts off %d request%s after %g s (--%s-grace): %s", event, #names, names[2] and "s" or "",
      event == "shutdown" and grace.shutdown or seconds, event,
      table.concat(names, ", ", 1, math.min(#names, MAX_NAMED)))
  end
end

---Logs the requests that are still running after that time.
---@param set lunode.node.resources
---@param requests table[]
---@param seconds number
---@param event "reload"|"shutdown"
function M.expect_cut_off(set, requests, seconds, event)
  local timer = loop.timer(seconds, function()
    log_cut_off(set, requests, seconds, event)
  end)
  set.cut_off = { timer = timer, requests = requests }
end

-- Spares the handlers, and the tasks that a running task or request has started.
local function cancel_orphans(set)
  for _, resource in ipairs(set.opened) do
    local one = resource.object
    if owners[one] == set and getmetatable(one) == scheduler.metatable
      and not (set.handlers[one] or is_running(resource.holder)) then
      cancel(one)
    end
  end
end

-- Whether a `task.handler` waits for a client that newer code has taken over. It may do so for as long as that runs.
local function has_waiting_client(set)
  local successor = set.versions.running
  if not successor or successor.is_retired then
    return false
  end
  for one, conn in next, set.handlers do -- the order does not show
    if conn ~= true and is_running(one) and conn:is_open() and not set.stopped_clients[conn] then
      return true
    end
  end
  return false
end

local function stop_idle_streams(set)
  for _, one in ipairs(set:running()) do
    if M.streams[one] and is_running(one) then
      M.stop_stream(one)
    end
  end
end

local function cut_off_streams(set)
  local conns = {}
  for _, one in ipairs(set:running()) do
    if M.streams[one] and is_running(one) then
      conns[#conns + 1] = M.streams[one].conn
      cancel(one)
    end
  end
  unsent.cut_off(conns)
end

---Closing the set would drop their output. At a reload, that may be a last reply which waits for the store's sync.
---@param set lunode.node.resources
function M.await_closing_connections(set)
  local conns = {}
  for _, resource in ipairs(set.opened) do
    local object = set:object_of(resource)
    local is_conn = type(object) == "userdata" and getmetatable(object).__name == "lunode.conn"
    local stats = is_conn and (object --[[@as lunode.conn]]):stats()
    if stats and stats.state == "closing" and (set.is_shutting_down or stats.queued > 0) then
      conns[#conns + 1] = object
    end
  end
  if set.is_shutting_down then
    unsent.await(conns, set.deadline)
  else
    unsent.wait(conns, math.min(set.deadline, loop.now() + grace.DEFAULT))
  end
end

-- The background work is cancelled, but one of its shields may still need the set's timers and connections.
local function has_shield(set)
  for _, one in ipairs(set.background:running()) do
    if scheduler.is_shielded(one) then
      return true
    end
  end
  return false
end

local function is_draining(set, has_handlers)
  if set.borrowers > 0 then
    return true
  elseif loop.now() < set.deadline then
    return has_handlers() or has_shield(set)
  end
  return has_handlers() and has_waiting_client(set)
end

---Waits, in a task, for the handlers, and interrupts the requests that outlast the deadline.
---@param set lunode.node.resources
---@param watched lunode.node.handlers
---@return number time  until which the set's other tasks may run
function M.run(set, watched)
  local has_handlers, requests = watched.has_handlers, watched.requests
  local period_ends = loop.now() + grace.DEFAULT
  local reads_end = period_ends -- until then, a handler that was at work may wait for the rest of its request
  while is_draining(set, has_handlers) do
    if set.borrowers > 0 or loop.now() < set.deadline then
      task.sleep(POLL)
    else
      task.sleep(SLOW_POLL)
    end
    if loop.now() >= reads_end then
      stop_idle_streams(set)
    end
    if loop.now() >= period_ends and loop.now() < set.deadline then
      cancel_orphans(set)
      period_ends = loop.now() + grace.DEFAULT
    end
  end
  if set.cut_off and not has_handlers() then
    set.cut_off.timer:close()
    set.cut_off = nil
  end
  for _, ctx in ipairs(requests) do
    rpc_handlers.interrupt(ctx, ownership.REPLACED)
  end
  if set.is_shutting_down then
    cut_off_streams(set)
    unsent.close_downloads(set.downloads, set.deadline - grace.DEFAULT) -- their queues need time too
  end
  return math.min(period_ends, set.deadline)
end

return M
