-- How clients watch. Over RPC they ask for one batch at a time, and the answer waits until there is one:
--
--   service.watch(prefix, {after, key, wait})   →   {cursor, snapshot, changes = {{key, value}, …}}
--
-- Over HTTP the batches are server-sent events:
--
--   GET /service.watch?prefix=…&after=…&key=…

local access = require "lunode.service.access"
local changes = require "lunode.service.changes"
local errors = require "lunode.rpc.errors"
local handlers = require "lunode.rpc.handlers"
local json = require "lunode.json"
local task = require "lunode.task"
local write_set = require "lunode.service.write_set"

local M = {}

local KEEP_BIN = { bin = true, max_values = 1 << 26 }
local OPTIONS = { after = true, key = true, wait = true }
local BAD_OPTIONS = errors.definite("EINVAL", "service.watch takes a prefix, and a map with after, key or wait")
local STATUS = { EINVAL = 400, EAUTH = 401, ENOAUTH = 401, EPERM = 403, ECURSOR = 410, EMSGSIZE = 413, ERESULT = 500 }
local HEADERS = { ["Content-Type"] = "text/event-stream", ["Cache-Control"] = "no-store" }
local null = require("lunode.msgpack").null

-- ---------------------------------------------------------------- RPC

local function reply_rpc(watcher, batch, err)
  if batch and not batch.message then
    batch.message = changes.decode(batch, KEEP_BIN)
  end
  handlers.unpark(watcher.conn, watcher.ticket)
  handlers.complete(watcher.conn, watcher.msgid, err, batch and batch.message)
end

local function cancel_rpc(watcher)
  watcher.watchers:cancel(watcher)
end

---@param member lunode.service.member
---@param conn lunode.rpc.connection
---@param msgid integer?
---@param params any[]
---@param request table  of the connection: its `caller`, and `is_node`
function M.start_rpc(member, conn, msgid, params, request)
  local options = params[2] or {}
  if type(options) ~= "table" then
    return handlers.complete(conn, msgid, BAD_OPTIONS)
  end
  for name, value in pairs(options) do -- the result does not depend on the order
    if not OPTIONS[name] then
      return handlers.complete(conn, msgid, BAD_OPTIONS)
    elseif value == null then
      options[name] = nil
    end
  end
  local watcher = {
    prefix = params[1], after = options.after, key = options.key, is_eager = options.wait == false,
    caller = request.is_node and access.CONSOLE or request.caller, is_relayed = request.is_node, reply = reply_rpc,
    cancel = cancel_rpc, watchers = member.watchers, conn = conn, msgid = msgid, ticket = false, since = 0,
    list = false, prev = false, next = false,
  }
  watcher.ticket = handlers.park(conn, msgid, watcher)
  member.watchers:request(watcher)
end

-- ---------------------------------------------------------------- server-sent events

local function reply_event(watcher, batch, err)
  watcher.done:resolve(batch, err)
end

local as_subscription = { __close = cancel_rpc }

local function event_of(batch)
  if not batch.is_snapshot and not batch.rows[1] then -- moves the client's Last-Event-ID, and keeps proxies awake
    return ("id: %s\n\n"):format(batch.cursor)
  end
  local ok, text = pcall(json.encode, changes.decode(batch, write_set.LARGE))
  if not ok then
    return nil, errors.definite("ERESULT", "a row has no form in JSON, so it can only be watched over RPC: " .. text)
  end
  return ("id: %s\ndata: %s\n\n"):format(batch.cursor, text)
end

local function next_event(watcher)
  watcher.done = task.event()
  watcher.watchers:request(watcher)
  local batch, err = watcher.done:wait()
  if batch and not batch.event then
    batch.event, err = event_of(batch)
  end
  if err then
    return nil, err
  end
  watcher.after, watcher.is_eager = batch.cursor, false
  return batch.event
end

---Answers GET /service.watch. In the request's task.
---@param member lunode.service.member
---@param request lunode.http.request
---@param caller lunode.service.caller
---@param refuse fun(err: lunode.rpc.error, status: integer): table, integer, table?
---@return any body, integer status, table? headers
function M.serve_events(member, request, caller, refuse)
  local query = request.query
  local watcher = setmetatable({
    prefix = query.prefix, after = request.headers["last-event-id"] or query.after, key = query.key, caller = caller,
    is_eager = true, reply = reply_event, watchers = member.watchers,
  }, as_subscription)
  local event, err = next_event(watcher)
  if err then
    return refuse(err, STATUS[err.code] or 503)
  end
  return function(write)
    local _ <close> = watcher
    while event do
      write(event)
      event = nil -- a snapshot is not kept while the watcher is idle
      event, err = next_event(watcher)
    end
    write(("event: failure\ndata: %s\n\n"):format(json.encode((refuse(assert(err), 503)))))
  end, 200, HEADERS
end

return M
