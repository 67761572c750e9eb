-- A request as its handler has it, and the answer to it on its way out. What a handler cannot have, as the client broke
-- off or went too far, ends the handler: it is raised as a refusal.

local disconnect = require "lunode.http.disconnect"
local json = require "lunode.json"
local loop = require "lunode.loop"
local multipart = require "lunode.http.multipart"
local task = require "lunode.task"
local urls = require "lunode.http.url"
local wire = require "lunode.http.wire"

local M = {}

local MOST_UNREAD = 64 << 10 -- bytes of a body that nobody wanted: for more than that the connection is not kept

local REASONS = {
  [200] = "OK", [201] = "Created", [202] = "Accepted", [204] = "No Content", [205] = "Reset Content",
  [206] = "Partial Content", [301] = "Moved Permanently", [302] = "Found", [303] = "See Other", [304] = "Not Modified",
  [307] = "Temporary Redirect", [308] = "Permanent Redirect", [400] = "Bad Request", [401] = "Unauthorized",
  [403] = "Forbidden", [404] = "Not Found", [405] = "Method Not Allowed", [408] = "Request Timeout",
  [409] = "Conflict", [410] = "Gone", [412] = "Precondition Failed", [413] = "Content Too Large",
  [415] = "Unsupported Media Type", [417] = "Expectation Failed", [422] = "Unprocessable Content",
  [429] = "Too Many Requests", [431] = "Request Header Fields Too Large", [500] = "Internal Server Error",
  [501] = "Not Implemented", [502] = "Bad Gateway", [503] = "Service Unavailable", [504] = "Gateway Timeout",
}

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

---@class lunode.http.request
---@field method string
---@field path string      as the client sent it: not decoded, and without the query
---@field query table<string, string>  decoded; of a repeated parameter, the last value
---@field query_lists table<string, string[]>  all values of each query parameter, in order
---@field params table<string, string>   the parameters of the route, decoded
---@field headers table<string, string>  by names in lower case; those that came twice are joined by ", "
---@field peer string      the client's address
---@field private reader lunode.http.reader
---@field private old boolean        HTTP/1.0
---@field private size integer       bytes of the body so far
---@field private left number        bytes of the body, as far as the head tells
---@field private max_body integer
---@field private body_timeout number
---@field private complete boolean   all of it was read
---@field private expects boolean    the client waits for a word before it sends the body
---@field private keep boolean       the connection may go on after the answer
---@field private begun boolean      the answer's head is on its way
---@field private unframed boolean   only the end of the connection marks the end of the response
---@field private err string?        why the rest of the body cannot be read
---@field private code lunode.code?
---@field private content string?    the result of `body`
---@field private watch lunode.http.disconnect?  while the script's code runs
local methods = {}
local metatable = { __index = methods, __name = "lunode.http.request" }

---@param reader lunode.http.reader
---@param head lunode.http_parser.head
---@param options table  the server's
---@return lunode.http.request
function M.new(reader, head, options)
  local headers = head.headers
  local authority, target = head.target:match "^%a+://([^/?#]*)(.*)$"
  headers.host = authority or headers.host -- RFC 9112, section 3.2.2
  local path, query = (target or head.target):match "^([^?#]*)%??([^#]*)"
  local values, lists = urls.decode_query(query)
  return setmetatable({
    method = head.method, path = path == "" and "/" or path, query = values, query_lists = lists,
    params = {}, headers = headers, peer = reader.peer, reader = reader, old = head.minor == 0,
    size = 0, left = headers["transfer-encoding"] and math.huge or head.length or 0, max_body = options.max_body,
    body_timeout = options.body_timeout, complete = false, expects = head.minor > 0 and headers.expect ~= nil,
    keep = head.keep_alive, begun = false, unframed = false, content = nil, watch = nil, err = nil, code = nil,
  }, metatable)
end

---Calls the script's code. If the client disconnects, the enclosing `task.with_timeout` ends at the code's next wait.
---@param request lunode.http.request
---@param fn function
---@return true finished, any ...
function M.while_connected(request, fn, ...)
  request.watch = disconnect.watch(request.reader.stream)
  local watching <close> = setmetatable({}, { -- luacheck: ignore 211
    __close = function()
      request.watch, request.reader.stream.on_left = nil, false
    end,
  })
  return true, fn(...)
end

local function write(self, data)
  local suspended <close> = self.watch and self.watch:suspend() -- luacheck: ignore 211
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

---Waits for the next piece of the body. Where it cannot be had, the handler ends here, and the client hears why.
---@return string? piece  nil at its end
function methods:read()
  send_continue(self)
  local suspended <close> = self.watch and self.watch:suspend() -- luacheck: ignore 211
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

---The pieces of the body as they come: `for piece in request:chunks() do`.
---@return fun(request: lunode.http.request): string?
---@return lunode.http.request
function methods:chunks()
  return self.read, self
end

local function read_all(self)
  local pieces = {}
  for piece in self:chunks() do
    pieces[#pieces + 1] = piece
  end
  return table.concat(pieces)
end

---The whole body, where `read` has not taken of it. Every call returns the same string. Fails as `read` does.
---@return string
function methods:body()
  if self.left == 0 then
    return ""
  end
  self.content = self.content or task.with_timeout(self.body_timeout, read_all, self)
  if not self.content then
    self.err, self.code = ("the body takes longer than %g s (body_timeout)"):format(self.body_timeout), "ETIMEDOUT"
    refuse(408, self.err)
  end
  return self.content
end

---The body as an HTML form, URL-encoded or multipart. Another content type is answered with 415 and a malformed form
---with 400; the handler ends here in both cases.
---@return table<string, string> values  of a repeated field, the last value
---@return table<string, string[]> lists  all values of each field, in order
---@return table<string, lunode.http.upload[]> files  by the name of the field
function methods:form()
  local content_type = self.headers["content-type"] or ""
  local kind = content_type:match("^[^;%s]*"):lower()
  if kind == "application/x-www-form-urlencoded" then
    local values, lists = urls.decode_query(self:body())
    return values, lists, {}
  elseif kind ~= "multipart/form-data" then
    refuse(415, "the Content-Type of a form is application/x-www-form-urlencoded or multipart/form-data")
  end
  local values, lists, files = multipart.parse(self:body(), content_type)
  if not values then
    refuse(400, "the form is malformed: " .. lists)
  end
  return values, lists, files
end

---The body, which is JSON: any other is answered with 400, and the handler ends here.
---@return any
function methods:json()
  local value, err = json.decode(self:body(), { max_bytes = math.max(self.max_body, 1) })
  if value == nil then
    refuse(400, "the body is no JSON: " .. err)
  end
  return value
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
  if self.left - self.size <= 0 then
    return skip(self)
  end
  return task.with_timeout(self.body_timeout, skip, self) or false
end

-- ---------------------------------------------------------------- the answer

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
    return ("Content-Length: %d\r\n"):format(length), length
  end
  return streams and not self.old and status ~= 304 and "Transfer-Encoding: chunked\r\n" or ""
end

-- Decides whether the connection stays open, and returns the header that says so.
local function persistence(self, given)
  local closes = wire.has_token(given.connection, "close")
  self.keep = self.keep and not closes and not self.unframed
    and (self.complete or not self.err and not self.expects and self.left - self.size <= MOST_UNREAD)
  if not self.keep then
    return closes and "" or "Connection: close\r\n"
  end
  return self.old and not wire.has_token(given.connection, "keep-alive") and "Connection: keep-alive\r\n" or ""
end

local function send_stream(self, send, produce, length)
  local finished, ok, err = task.with_deadline(nil, M.while_connected, self, wire.send_stream, send, produce, length,
    not length and not self.old)
  if not finished or not ok then
    refuse(nil, err)
  end
end

---Sends the answer, as a handler returns it.
---@param body? string|table|fun(write: fun(piece: string))
---@param status? integer
---@param headers? table<string, string|string[]>
function methods:respond(body, status, headers)
  headers, status = headers or {}, status or (body == nil and 204 or 200)
  if math.type(status) ~= "integer" or status < 200 or status > 599 then
    error(("a status is an integer from 200 to 599, got %s"):format(tostring(status)), 0)
  end
  local streams, bytes, kind = type(body) == "function", nil, nil
  if not streams then
    bytes, kind = wire.encode_body(body, "http")
  end
  local lines = { ("HTTP/1.1 %d %s\r\n"):format(status, REASONS[status] or "") }
  local given = wire.add_headers(lines, headers)
  local frame, length = framing(self, status, given, streams, bytes)
  local has_body = self.method ~= "HEAD" and not NO_CONTENT[status]
  if streams and has_body and status < 300 then
    send_continue(self) -- the function may read the request, and an interim response cannot follow the head
  end
  self.unframed = has_body and frame == ""
  lines[#lines + 1] = not given.date and "Date: " .. wire.date(loop.time()) .. "\r\n" or nil
  lines[#lines + 1] = persistence(self, given)
  lines[#lines + 1] = kind and not given["content-type"] and "Content-Type: " .. kind .. "\r\n" or nil
  lines[#lines + 1] = frame .. "\r\n"
  self.begun, self.expects = true, false
  local function send(data)
    return write(self, data)
  end
  wire.send_message(send, lines, has_body and bytes or nil)
  if streams and has_body then
    send_stream(self, send, body, length)
  end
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
