-- A request as its handler has it, and the answer to it on its way out. What a handler cannot have, as the client broke
-- off or went too far, ends the handler: it is raised as a refusal.

local collections = require "lunode.collections"
local compress = require "lunode.compress"
local forwarded = require "lunode.http.forwarded"
local handshake = require "lunode.http.handshake"
local ignored = require "lunode.ignored"
local json = require "lunode.json"
local loop = require "lunode.loop"
local multipart = require "lunode.http.multipart"
local networks = require "lunode.networks"
local task = require "lunode.task"
local task_streams = require "lunode.task.stream"
local urls = require "lunode.http.url"
local wire = require "lunode.http.wire"

local encode_body, rawset, time = wire.encode_body, rawset, loop.time

local M = {}

local MOST_UNREAD = 64 << 10 -- bytes of a body that nobody wanted: for more than that the connection is not kept

local LARGE_JSON = 1 << 20 -- bytes up to which a body cannot reach any limit of json.decode

local REASONS = {
  [200] = "OK", [201] = "Created", [202] = "Accepted", [204] = "No Content", [205] = "Reset Content",
  [206] = "Partial Content", [301] = "Moved Permanently", [302] = "Found", [303] = "See Other", [304] = "Not Modified",
  [307] = "Temporary Redirect", [308] = "Permanent Redirect", [400] = "Bad Request", [401] = "Unauthorized",
  [403] = "Forbidden", [404] = "Not Found", [405] = "Method Not Allowed", [408] = "Request Timeout",
  [409] = "Conflict", [410] = "Gone", [412] = "Precondition Failed", [413] = "Content Too Large",
  [415] = "Unsupported Media Type", [417] = "Expectation Failed", [422] = "Unprocessable Content",
  [426] = "Upgrade Required", [429] = "Too Many Requests", [431] = "Request Header Fields Too Large",
  [500] = "Internal Server Error", [501] = "Not Implemented", [502] = "Bad Gateway", [503] = "Service Unavailable",
  [504] = "Gateway Timeout",
}

local STATUS_LINES = {}
for status = 200, 599 do
  STATUS_LINES[status] = ("HTTP/1.1 %d %s\r\n"):format(status, REASONS[status] or "")
end

local refusal_metatable = {
  __name = "lunode.http.refusal",
  __tostring = function(self)
    return self.text
  end,
}

-- With a status to answer; or without one, where nobody is there to read it.
local function refuse(status, text)
  error(setmetatable({ status = status, text = text }, refusal_metatable), 0)
end

---@param err any
---@return boolean
function M.is_refusal(err)
  return getmetatable(err) == refusal_metatable
end

---A request, as a server's handler receives it.
---@class lunode.http.request
---@field method string
---@field path string      as the client sent it: not decoded, and without the query
---@field query table<string, string>  decoded parameters; the last value of a repeated one
---@field query_lists table<string, string[]>  all values of each query parameter, in order
---@field raw_query string  the query as the client sent it, without the "?"; "" if there is none
---@field route string?  the route that matches, such as "GET /jobs/:id"; set only if the server has middleware
---@field params table<string, string>   the parameters of the route, decoded
---@field headers table<string, string>  by lower-case name; repeated headers are joined with ", "
---@field peer string      the client's address, without a port; see also `trusted_proxies` and `proxy_protocol`
---@field certificate lunode.certificate?  the client's, if the server has verified one (`tls.ca`)
---@field private reader lunode.http.reader
---@field private old boolean        HTTP/1.0
---@field private size integer       bytes of the body so far
---@field private left number        bytes of the body, as far as the head tells
---@field private max_body integer
---@field private max_fields integer
---@field private body_timeout number
---@field private complete boolean   all of it was read
---@field private expects boolean    the client waits for a word before it sends the body
---@field private keep boolean       the connection may go on after the answer
---@field private begun boolean      the answer's head is on its way
---@field private unframed boolean   only the end of the connection marks the end of the response
---@field private err string?        why the rest of the body cannot be read
---@field private code lunode.code?
---@field private unread string?     a body that came with the head, until it is read
---@field private query_text string?  not decoded
---@field private content string?    the result of `body`
---@field private guard lunode.http.guard
---@field private cors lunode.http.cors?
local methods = {}

local function decode_query(self, name)
  local query, lists = urls.decode_query(self.query_text or "")
  rawset(self, "query", query)
  rawset(self, "query_lists", lists)
  return self[name]
end

-- Fields that are made when they are first used, because most handlers use few of them.
local LAZY = {
  query = decode_query,
  query_lists = decode_query,
  raw_query = function(self)
    return self.query_text or ""
  end,
  params = function(self)
    self.params = {}
    return self.params
  end,
  peer = function(self, _, is_trusted)
    local peer = self.reader.peer
    return is_trusted and forwarded.client(peer, self.headers["x-forwarded-for"], is_trusted) or peer
  end,
  certificate = function(self)
    local reader = self.reader -- it keeps the result for the connection's other requests
    reader.certificate = reader.certificate or reader.stream.conn:certificate()
    return reader.certificate
  end,
}

-- Hot paths avoid this with rawset.
local function assign(self, name, value)
  if name == "body" or name == "status" then
    ignored.warn("request", "an assignment does not set the response's %s; return body, status, headers from the "
      .. "handler", name)
  end
  rawset(self, name, value)
end

---The metatable for the requests of one server. Its defaults describe a request from `parser:take_request`, which then
---needs only `reader` and `guard`: the time to create a request follows the number of its own fields.
---@param options table  the server's
---@param cors lunode.http.cors?
---@return table
function M.class(options, cors)
  local shared = {
    max_body = options.max_body, body_timeout = options.body_timeout, cors = cors or false, old = false, size = 0,
    left = 0, complete = true, expects = false, keep = true, begun = false, unframed = false,
    max_fields = options.max_fields,
  }
  -- This is not a field, because scripts keep their own fields in a request.
  local is_trusted = options.trusted_proxies and networks.new(options.trusted_proxies, "trusted_proxies")
  collections.merge(shared, methods)
  return {
    __name = "lunode.http.request",
    __newindex = assign,
    __index = function(self, name)
      local value = shared[name]
      if value == nil and LAZY[name] then
        return LAZY[name](self, name, is_trusted)
      end
      return value
    end,
  }
end

---A request whose body is still to be read.
---@param class table  from `M.class`
---@param reader lunode.http.reader
---@param guard lunode.http.guard
---@param head lunode.http_parser.head
---@return lunode.http.request
function M.new(class, reader, guard, head)
  local headers = head.headers
  local authority, target = head.target:match "^%a+://([^/?#]*)(.*)$"
  headers.host = authority or headers.host -- RFC 9112, section 3.2.2
  local path, query = (target or head.target):match "^([^?#]*)%??([^#]*)"
  return setmetatable({
    method = head.method, path = path == "" and "/" or path, query_text = query, headers = headers, reader = reader,
    guard = guard, old = head.minor == 0, size = 0,
    left = headers["transfer-encoding"] and math.huge or head.length or 0,
    complete = false, expects = head.minor > 0 and headers.expect ~= nil, keep = head.keep_alive,
  }, class)
end

local function write(self, data)
  local suspended <close> = self.guard:suspend() -- luacheck: ignore 211
  local ok, err = self.reader.stream:write(data)
  return ok or refuse(nil, err)
end

local function send_continue(self)
  if self.expects then
    self.expects = false
    write(self, "HTTP/1.1 100 Continue\r\n\r\n")
  end
end

-- ---------------------------------------------------------------- its body

local STATUS = { EMSGSIZE = 413, EPROTO = 400, ETIMEDOUT = 408 }

---Waits for the next chunk of the body. If it cannot be read, the handler is aborted and the client receives an error
---response.
---@return string? piece  nil at the end of the body
function methods:read()
  local unread = self.unread
  if unread then
    self.unread = nil
    return unread
  end
  send_continue(self)
  local suspended <close> = self.guard:suspend() -- luacheck: ignore 211
  local piece, err, code
  if self.begun then -- handler_timeout no longer applies, and a silent client must not hold its connection forever
    piece, err, code = task.with_timeout(self.body_timeout, self.reader.piece, self.reader, self)
  else
    piece, err, code = self.reader:piece(self)
  end
  if err then
    refuse(STATUS[code], err)
  end
  return piece
end

---Iterates over the body: `for piece in request:chunks() do`.
---@return fun(request: lunode.http.request): string?
---@return lunode.http.request
function methods:chunks()
  return self.read, self
end

local PIECE_OVERHEAD = 48 -- bytes; a client can send its body in chunks of one byte
local PIECES = { __close = function(pieces)
  task_streams.hold(pieces.stream, 0)
end }

local function read_all(self)
  local pieces <close>, bytes = setmetatable({ stream = self.reader.stream }, PIECES), 0
  for piece in self:chunks() do
    pieces[#pieces + 1], bytes = piece, bytes + #piece + PIECE_OVERHEAD
    task_streams.hold(pieces.stream, bytes)
  end
  return table.concat(pieces)
end

---Returns the whole body, except what `read` has consumed. Every call returns the same string. Fails as `read` does.
---It does not decompress.
---@return string
function methods:body()
  local unread = self.unread
  if unread then
    rawset(self, "content", unread)
    self.unread = nil
    return unread
  elseif self.left == 0 then
    return self.content or ""
  end
  self.content = self.content or task.with_timeout(self.body_timeout, read_all, self)
  if not self.content then
    self.err, self.code = ("the request body did not arrive within %g s (body_timeout)"):format(self.body_timeout),
    "ETIMEDOUT"
    refuse(408, self.err)
  end
  return self.content
end

local GZIP = { gzip = true, ["x-gzip"] = true }
local COMPRESSIONS = collections.set_of { "br", "compress", "deflate", "gzip", "snappy", "x-gzip", "zstd" }

-- Some clients put their character set into Content-Encoding, or name a compression that they have not applied.
local function is_compressed(body, coding)
  if GZIP[coding] then
    return body:find "^\x1f\x8b" ~= nil
  end
  return COMPRESSIONS[coding:match "^[^,%s]*"] and not utf8.len(body, 1, math.min(#body, 16))
end

---The body without its Content-Encoding; or nil, and the status and the text of a refusal.
---@param request lunode.http.request
---@return string? body
---@return integer? status, string? text
function M.decoded_body(request)
  local body, coding = methods.body(request), (request.headers["content-encoding"] or ""):lower()
  if coding == "" or not is_compressed(body, coding) then
    return body
  elseif not GZIP[coding] then
    return nil, 415, "the only supported Content-Encoding is gzip"
  end
  local plain, err, code = compress.gunzip(body, { max_bytes = request.max_body })
  if code == "EMSGSIZE" then
    return nil, 413, "after decompression, " .. wire.too_long(request)
  elseif not plain then
    return nil, 400, "the body cannot be decompressed: " .. err
  end
  return plain
end

local function decoded_body(self)
  local body, status, text = M.decoded_body(self)
  return body or refuse(status, text)
end

---Decodes the body as an HTML form, URL-encoded or multipart. For another content type the client receives 415, for a
---malformed form 400, and for more than `max_fields` fields 413; the handler is aborted in these cases. It decompresses
---gzip, as `json` does.
---@return table<string, string> values  the last value of each field
---@return table<string, string[]> lists  all values of each field, in order
---@return table<string, lunode.http.upload[]> files  uploads by field name
function methods:form()
  local content_type = self.headers["content-type"] or ""
  local kind = content_type:match("^[^;%s]*"):lower()
  local values, lists, files
  if kind == "application/x-www-form-urlencoded" then
    values, lists = urls.decode_query(decoded_body(self), self.max_fields)
  elseif kind == "multipart/form-data" then
    values, lists, files = multipart.parse(decoded_body(self), content_type, self.max_fields)
  else
    refuse(415, "the Content-Type of a form must be application/x-www-form-urlencoded or multipart/form-data")
  end
  if not lists then
    refuse(413, ("the form has more than %d fields, or more headers than these need (max_fields)"):format(
      self.max_fields))
  elseif not values then
    refuse(400, "the form is malformed: " .. lists)
  end
  return values, lists, files or {}
end

---The options of json.decode for a body. Tables and the keys of large objects take most of the time.
---@param request lunode.http.request
---@param body string
---@return lunode.json.decode_options?
function M.json_limits(request, body)
  local tables = math.max(request.max_body // 8, LARGE_JSON)
  return #body > LARGE_JSON and { max_bytes = #body, max_tables = tables, max_keys = tables // 4 } or nil
end

---Decodes the body as JSON. If it is not valid JSON, the handler is aborted and the client receives 400; if it has more
---than 1,048,576 arrays and objects or 262,144 keys in large objects, 413. Both grow with `max_body` above 8 MiB.
---A body with `Content-Encoding: gzip` is decompressed, up to `max_body` bytes; another compression gets 415.
---@return any
function methods:json()
  local body = decoded_body(self)
  local value, err, code = json.decode(body, M.json_limits(self, body))
  if code == "EMSGSIZE" then
    refuse(413, ("the body has %s (the limit grows with max_body)"):format(err))
  elseif value == nil then
    refuse(400, "the body is not valid JSON: " .. err)
  end
  return value
end

---Accepts a WebSocket: `return request:websocket(function(socket) … end)`. The function runs after the handler has
---returned, and the WebSocket closes when the function ends. Other requests get 426, and those from a page of an origin
---that `cors` does not allow get 403.
---@param fn fun(socket: lunode.http.websocket)
---@param options? lunode.http.websocket_options
---@return any body, integer? status, table? headers  for the handler to return
function methods:websocket(fn, options)
  if type(fn) ~= "function" then
    error(("request:websocket: expected a function, got a %s"):format(type(fn)), 2)
  end
  local is_plain_get = self.method == "GET" and not self.old and self.left == 0
  return handshake.accept(self, is_plain_get, self.cors or nil, fn, options)
end

local function skip(self)
  local piece, err
  repeat
    piece, err = self.reader:piece(self)
  until not piece
  return not err
end

---Reads what nobody has wanted of the body.
---@return boolean over  false: the connection cannot be kept
function methods:pass_over()
  if self.complete then
    return true
  elseif self.left - self.size <= 0 then
    return skip(self)
  end
  return task.with_timeout(self.body_timeout, skip, self) or false
end

-- ---------------------------------------------------------------- the answer

local SMALL_BODY = 16 << 10 -- bytes up to which a body is copied behind its head

local TYPE_LINES = setmetatable({}, {
  __index = function(self, kind)
    self[kind] = "Content-Type: " .. kind .. "\r\n"
    return self[kind]
  end,
})

local last_second, last_date_line = nil, nil

local function date_line()
  local second = time() // 1
  if second ~= last_second then
    last_second, last_date_line = second, "Date: " .. wire.date(second) .. "\r\n"
  end
  return last_date_line
end

-- Formatting a number costs as much as the rest of a small response.
local LENGTH_LINES = setmetatable({}, {
  __index = function(self, length)
    local line = ("Content-Length: %d\r\n"):format(length)
    self[length] = length <= 2048 and line or nil
    return line
  end,
})

local NO_CONTENT = { [204] = true, [205] = true, [304] = true }

-- The header that frames the body (RFC 9110, section 8.6; RFC 9112, section 6), and the length that it declares.
local function framing(self, status, given, streams, bytes)
  local length = bytes and #bytes or 0
  if status == 204 then
    return ""
  elseif status == 205 then
    length = 0
  elseif streams or status == 304 then
    length = wire.declared_length(given)
  elseif self.method == "HEAD" and length == 0 then -- the handler may describe a body without producing it
    length = wire.declared_length(given) or not given["transfer-encoding"] and 0
  end
  if length then
    return LENGTH_LINES[length], length
  end
  return streams and not self.old and status ~= 304 and "Transfer-Encoding: chunked\r\n" or ""
end

-- Decides whether the connection stays open, and returns the header that says so.
local function persistence(self, given)
  local closes = wire.has_token(given.connection, "close")
  local keep = self.keep and not closes and not self.unframed
    and (self.complete or not self.err and not self.expects and self.left - self.size <= MOST_UNREAD)
  rawset(self, "keep", keep)
  if not keep then
    return closes and "" or "Connection: close\r\n"
  end
  return self.old and not wire.has_token(given.connection, "keep-alive") and "Connection: keep-alive\r\n" or ""
end

local function send_stream(self, send, produce, length)
  local finished, ok, err = self.guard:call(math.huge, function()
    return wire.send_stream(send, produce, length, not length and not self.old)
  end)
  if not finished or not ok then
    refuse(nil, err)
  end
end

local NO_HEADERS = {}

-- The header lines that the server adds to those of a handler.
local function added_lines(self, given, streams)
  local lines = self.cors and not given["access-control-allow-origin"] and self.cors:header_lines(self.headers.origin)
  -- Without this header, nginx holds events back until its buffer is full.
  if streams and (given["content-type"] or ""):find "^text/event%-stream" and not given["x-accel-buffering"] then
    return (lines or "") .. "X-Accel-Buffering: no\r\n"
  end
  return lines or ""
end

---Raises an error for a wrong status, such as the message of a handler that has returned `nil, err`.
---@param status any
function M.check_status(status)
  if status and (math.type(status) ~= "integer" or not STATUS_LINES[status]) then
    error(("a status must be an integer from 200 to 599, got %s (a handler returns body, status, headers)"):format(
      type(status) == "string" and ("%q"):format(status) or tostring(status)), 0)
  end
end

---Sends the answer, as a handler returns it.
---@param body? string|table|fun(write: fun(piece: string))
---@param status? integer
---@param headers? table<string, string|string[]>
function methods:respond(body, status, headers)
  M.check_status(status)
  status = status or (body == nil and 204 or 200)
  local streams, bytes, kind = type(body) == "function", nil, nil
  if not streams then
    bytes, kind = wire.encode_body(body, "http")
  end
  local own, given = "", NO_HEADERS
  if headers then
    local lines = {}
    given = wire.add_headers(lines, headers)
    own = table.concat(lines)
  end
  own = own .. added_lines(self, given, streams)
  local frame, length = framing(self, status, given, streams, bytes)
  local has_body = self.method ~= "HEAD" and not NO_CONTENT[status]
  if streams and has_body and status < 300 then
    send_continue(self) -- the function may read the request, and an interim response cannot follow the head
  end
  if has_body and frame == "" then
    self.unframed = true
  end
  bytes = has_body and bytes or ""
  local is_small = #bytes <= SMALL_BODY
  local message = STATUS_LINES[status] .. own .. (given.date and "" or date_line()) .. persistence(self, given)
    .. (kind and not given["content-type"] and TYPE_LINES[kind] or "") .. frame .. "\r\n" .. (is_small and bytes or "")
  rawset(self, "begun", true)
  rawset(self, "expects", false)
  if is_small and not streams then
    return write(self, message)
  end
  local function send(data)
    return write(self, data)
  end
  task_streams.hold(self.reader.stream, #bytes)
  wire.send_message(send, { message }, not is_small and bytes or nil)
  task_streams.hold(self.reader.stream, 0)
  if streams and has_body then
    send_stream(self, send, body, length)
  end
end

---As `request:respond(body)`, in fewer steps, for a request from `parser:take_request` that is not HEAD.
---@param request lunode.http.request
---@param body string|table
---@param own string  more header lines
function M.respond_ok(request, body, own)
  local bytes, kind = encode_body(body, "http")
  if #bytes > SMALL_BODY then
    return request:respond(bytes, 200, { ["Content-Type"] = kind })
  end
  local message = STATUS_LINES[200] .. own .. date_line() .. TYPE_LINES[kind] .. LENGTH_LINES[#bytes] .. "\r\n" .. bytes
  if not request.reader.stream.conn:write(message) then
    request.begun = true
    write(request, "") -- waits for the queue to drain, or raises why the connection has closed
  end
end

---Sends the response that accepts a WebSocket.
---@param request lunode.http.request
---@param upgrade lunode.http.upgrade
---@param headers table?
function M.switch(request, upgrade, headers)
  local lines = handshake.response(upgrade, headers)
  request.begun = true
  request:pass_over()
  write(request, lines)
end

---Sends the head of a 200 response that lasts until the connection closes, and ends the handler. From then on the
---connection belongs to callbacks, which need much less memory than a task; the server does not close it.
---@param request lunode.http.request
---@param headers table<string, string>
---@param start fun(conn: lunode.conn)  is called unless the client has left
---@param on_room fun()  as for the stream's `detach`
---@param on_left fun()
function M.detach(request, headers, start, on_room, on_left)
  local lines = { "HTTP/1.1 200 OK\r\nConnection: close\r\nDate: ", wire.date(loop.time()), "\r\n" }
  local given = wire.add_headers(lines, headers)
  lines[#lines + 1] = added_lines(request, given, true)
  local conn = task_streams.detach(request.reader.stream, on_room, on_left)
  request.begun = true
  if conn then
    conn:write(table.concat(lines) .. "\r\n")
    start(conn)
  end
  refuse(nil, "the connection is detached")
end

---Drops the connection, so that the client cannot take half a response for a whole one.
---@param request lunode.http.request
function M.abort(request)
  local stream = request.reader.stream
  if request.unframed then
    stream.conn:reset()
  end
  stream:abort()
end

return M
