-- Serves HTTP/1.1: a task for each connection, which reads a request, has it answered, and reads the next one. So
-- requests that come together are answered in order, and one that is not answered yet holds back those behind it.

local endpoint = require "lunode.task.endpoint"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local options = require "lunode.rpc.options"
local requests = require "lunode.http.request"
local routing = require "lunode.http.routes"
local scheduler = require "lunode.task.scheduler"
local task = require "lunode.task"
local wire = require "lunode.http.wire"

local M = {}

local OPTIONS = {
  max_head = { "count", 16 << 10 },
  max_body = { "count", 8 << 20 },
  max_connections = { "count", 1000 },
  head_timeout = { "seconds", 10 },
  body_timeout = { "seconds", 60 },
  handler_timeout = { "seconds", 60 },
  idle_timeout = { "seconds", 60 },
  write_timeout = { "seconds", 60 },
  tls = { "tls", nil },
}

local LINGER = 1 -- seconds in which a client that goes on sending may read why it is refused

---@class lunode.http.server
---@field private options table
---@field private routes lunode.http.routes
---@field private listener lunode.server
---@field private waiting table<lunode.task.stream, boolean>  the connections: whether no request is under way
---@field private closing boolean
---@field on_close fun()?  is called once, when it stops listening
local methods = {}
local metatable = { __index = methods, __name = "lunode.http.server" }

-- ---------------------------------------------------------------- reading a request

-- What is wrong with a head, as a status and a text; or nothing.
local function fault_of(head)
  local host, expected, coding = head.headers.host, head.headers.expect, head.headers["transfer-encoding"]
  if head.minor > 0 and not host then
    return 400, "the header Host is missing"
  elseif host and host:find "[%s,]" then
    return 400, "the header Host does not name one host"
  elseif head.method == "CONNECT" then
    return 501, "this is no proxy"
  elseif coding and (head.minor == 0 or not (" " .. coding:lower()):find "[ ,]chunked$") then -- RFC 9112, section 6.1
    return 400, "Transfer-Encoding needs HTTP/1.1 and must end with chunked"
  elseif coding and coding:lower() ~= "chunked" then
    return 501, "the only supported Transfer-Encoding is chunked"
  elseif expected and expected:lower() ~= "100-continue" then
    return 417, "nothing but 100-continue can be expected"
  end
end

local function next_head(reader)
  local what, head, code = reader:next()
  return what or false, head, code -- nil is for a time that is over
end

-- The next head. Or nil, with a status and a text where the client is to hear why.
local function await_head(self, reader)
  local given, stream = self.options, reader.stream
  local what, head, code = reader.parser:next()
  if not what and not head then
    self.waiting[stream] = true
    local data = task.with_timeout(given.idle_timeout, stream.read, stream)
    self.waiting[stream] = false
    if not data then
      return nil -- who has nothing to ask is let go without a word
    end
    reader.parser:feed(data)
    what, head, code = reader.parser:next()
    if not what and not head then
      what, head, code = task.with_timeout(given.head_timeout, next_head, reader)
    end
  end
  if what == "head" then
    local status, why = fault_of(head)
    if not status then
      return head
    end
    return nil, status, why
  elseif what == nil and code == "ETIMEDOUT" then
    return nil, 408, ("the head takes longer than %g s (head_timeout)"):format(given.head_timeout)
  elseif code == "EMSGSIZE" then
    return nil, 431, ("the head is longer than %d bytes (max_head)"):format(given.max_head)
  elseif code == "EPROTO" then
    return nil, 400, "this is no HTTP/1.1: " .. head
  end
end

-- ---------------------------------------------------------------- answering it

-- What the handler says, or what is said instead of it.
local function ask(self, request)
  local handler, params = self.routes:find(request.method, request.path)
  if not handler and params then
    return ("%s is not for this path, but %s\n"):format(request.method, params), 405, { Allow = params }
  elseif not handler then
    return ("there is nothing at %s\n"):format(logger.escape(request.path)), 404
  elseif request.left < math.huge and request.left > request.max_body then
    return wire.too_long(request) .. "\n", 413
  end
  request.params = params
  local done, body, status, headers =
    task.with_timeout(self.options.handler_timeout, requests.while_connected, request, handler, request)
  if not done and (request.reader.stream.ended or request.reader.stream.gone) then
    return "whoever closes a side of the connection does not wait for the answer: it was given up\n", 400
  elseif not done then
    return ("the answer takes longer than %g s (handler_timeout)\n"):format(self.options.handler_timeout), 503
  end
  return body, status, headers
end

local function answer(self, request)
  local body, status, headers = ask(self, request)
  request.keep = request.keep and not self.closing
  request:respond(body, status, headers)
end

-- Tells an error of a handler's, with the traceback that its task has kept of it.
local function report(err)
  local current = scheduler.current()
  local kept = current.values
  loop.report(kept and rawequal(kept[1], err) and scheduler.failure_text(current) or tostring(err))
end

-- Returns false if the client has left, which is not an error of the server.
local function respond_error(request, text, status)
  local ok, err = pcall(request.respond, request, text .. "\n", status)
  if not ok and not requests.is_refusal(err) then
    error(err, 0)
  end
  return ok
end

-- Returns whether another request may follow.
local function serve_one(self, request)
  local ok, err = xpcall(answer, scheduler.on_raise, self, request)
  if ok then
    return request.keep and not self.closing and request:pass_over()
  elseif task.is_interrupt(err) then
    error(err, 0)
  end
  local refused = requests.is_refusal(err)
  if not refused then
    report(err)
  end
  if request.begun or refused and not err.status then
    requests.abort(request)
    return false
  end
  request.keep = request.keep and not refused
  return respond_error(request, refused and err.text or "this request has failed", refused and err.status or 500)
    and request.keep and not self.closing and request:pass_over()
end

-- A connection that closes while the client sends takes back what it was sent: so it may read that first.
local function linger(stream)
  stream:shutdown()
  task.with_timeout(LINGER, function()
    repeat until not stream:read()
  end)
end

local function refuse(self, reader, status, why)
  local head = { method = "GET", target = "/", headers = {}, minor = 1, keep_alive = false }
  respond_error(requests.new(reader, head, self.options), why, status)
end

local function serve(self, stream)
  local reader = wire.reader(stream, "request", self.options.max_head)
  local head, status, why
  repeat
    head, status, why = await_head(self, reader)
  until not head or not serve_one(self, requests.new(reader, head, self.options))
  if status then
    refuse(self, reader, status, why)
  end
  if head or status then
    linger(stream)
  end
  reader.parser:close()
end

-- ---------------------------------------------------------------- the server

---@param address string
---@param routes table<string, function>
---@param given table?
---@return lunode.http.server? server
---@return string? err, lunode.code? code
function M.listen(address, routes, given)
  local host, port = options.address(address, "http.listen")
  if type(routes) ~= "table" then
    error(("http.listen: a table of routes is needed, got a %s"):format(type(routes)), 2)
  end
  local self = setmetatable({
    options = options.check(given, OPTIONS, "http.listen"), routes = routing.new(routes, "http.listen"), listener = nil,
    waiting = {}, closing = false, on_close = nil,
  }, metatable)
  local listener, err, code = endpoint.listen(host, port, {
    max_connections = self.options.max_connections, write_timeout = self.options.write_timeout,
    tls = self.options.tls,
  }, function(stream)
    self.waiting[stream] = false
    local gone <close> = setmetatable({}, { -- luacheck: ignore 211
      __close = function()
        self.waiting[stream] = nil
      end,
    })
    serve(self, stream)
  end)
  if not listener then
    return nil, err, code
  end
  self.listener = listener
  return self
end

---Where it listens: with port 0, the one that the kernel chose.
---@return string address
function methods:address()
  return options.join(self.listener:sock())
end

---Other certificates for those who connect from now on: the files are read again where they have changed.
---@param tls lunode.tls_options
function methods:set_tls(tls)
  self.listener:set_tls(tls)
end

---Stops listening. Requests that are under way are answered, then their connections close.
function methods:close()
  if self.on_close and not self.closing then
    self.on_close()
  end
  self.closing = true
  self.listener:close()
  for stream, waits in pairs(self.waiting) do -- each closes in a later turn, in the order of the loop's
    if waits then
      stream:close()
    end
  end
end

metatable.__close = methods.close

return M
