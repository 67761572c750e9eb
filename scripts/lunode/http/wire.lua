-- HTTP/1.1 as both sides need it: messages that come in over a task's stream, and heads that go out. Does not know what
-- is asked or answered.

local calendar = require "lunode.util.calendar"
local collections = require "lunode.util.collections"
local ignored = require "lunode.errors.ignored"
local json = require "lunode.json"
local suggest = require "lunode.errors.suggest"

local M = {}

local MAX_INTERIM = 1000 -- responses to one request; a slow WebDAV server repeats 102 for as long as it works

-- ---------------------------------------------------------------- coming in

---@class lunode.http.reader
---@field stream lunode.task.stream
---@field parser lunode.http_parser.object|false  a server gives it one when that is needed
---@field ended boolean
---@field peer string  the other side's address
---@field certificate lunode.certificate?  its certificate, once a request has asked for it
local reader_methods = {}
local reader_metatable = { __index = reader_methods }

---@param stream lunode.task.stream
---@param parser lunode.http_parser.object|false
---@return lunode.http.reader
function M.reader(stream, parser)
  return setmetatable({
    stream = stream, parser = parser, ended = false, peer = (stream:peer()) or "",
  }, reader_metatable)
end

---What comes next, as the parser has it; waits for it.
---@return "head"|"body"|"end"|nil what
---@return any value
---@return lunode.code? code  "EOF": the connection has ended between two messages
function reader_methods:next()
  local parser = self.parser
  while true do
    local what, value, code = parser:next()
    if what or value then
      return what, value, code
    elseif self.ended then
      return nil, "the connection was closed", "EOF"
    end
    local data
    data, value, code = self.stream:read()
    if data then
      parser:feed(data)
    elseif value then
      return nil, value, code
    else
      self.ended = true
      parser:finish()
    end
  end
end

---The head of the next response, after any interim responses.
---@return table? head  with the status 101, or 200 and above
---@return string? err, lunode.code? code
function reader_methods:final_head()
  local interim = 0
  while interim <= MAX_INTERIM do
    local what, value, code = self:next()
    if not what then
      return nil, value, code
    elseif what == "head" and (value.status == 101 or value.status >= 200) then
      return value
    elseif what == "head" then
      interim = interim + 1
    end
  end
  return nil, ("the server has sent more than %d interim (1xx) responses"):format(MAX_INTERIM), "EPROTO"
end

---Whether nothing has arrived since the last message. Such bytes would be taken for the response to the next request.
---@return boolean
function reader_methods:is_idle()
  local stream = self.stream
  return stream:is_open() and not stream.ended and stream.buffer.size == 0 and not self.parser:has_input()
end

---The next piece of the body of the message that is read. After an error, every call returns it.
---@param message lunode.http.exchange|lunode.http.response
---@return string? piece  nil alone at its end
---@return string? err, lunode.code? code  "EMSGSIZE": longer than max_body
function reader_methods:piece(message)
  if message.complete or message.err then
    return nil, message.err, message.code
  end
  local what, value, code = self:next()
  if what == "end" then
    message.complete = true
    return nil
  elseif what == "body" then
    message.size = message.size + #value
    if message.size <= message.max_body then
      return value
    end
    value, code = M.too_long(message), "EMSGSIZE"
  end
  message.err, message.code = value, code
  return nil, value, code
end

---@param message { max_body: integer }
---@return string
function M.too_long(message)
  return ("the body is longer than %d bytes (max_body)"):format(message.max_body)
end

-- ---------------------------------------------------------------- going out

local DAYS = { "Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed" } -- from the 1st of January 1970
local MONTHS = { "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec" }

---A time as HTTP writes it.
---@param time number  seconds since the Unix epoch
---@return string
function M.date(time)
  local second = math.floor(time)
  local year, month, day, hour, minute = calendar.split(second)
  return ("%s, %02d %s %04d %02d:%02d:%02d GMT"):format(DAYS[second // 86400 % 7 + 1], day, MONTHS[month], year, hour,
    minute, second % 60)
end

---Reads a date in any of the three forms of RFC 9110, section 5.6.7. A year of two digits is from 1970 to 2069.
---@param text any
---@return integer? time
---@return string? err, lunode.code? code
function M.parse_date(text)
  text = type(text) == "string" and text or ""
  local day, name, year, clock = text:match "^%a+, (%d%d)[ -](%a+)[ -](%d%d%d?%d?) (%d%d:%d%d:%d%d) GMT$"
  if not day then
    name, day, clock, year = text:match "^%a+ (%a+) +(%d%d?) (%d%d:%d%d:%d%d) (%d%d%d%d)$"
  end
  for month = 1, #MONTHS do
    if MONTHS[month] == name and #year ~= 3 then
      year = #year == 2 and (tonumber(year) < 70 and "20" or "19") .. year or year
      return calendar.time_of(("%04d-%02d-%02d"):format(year, month, day), clock, 0)
    end
  end
  return nil, "expected an HTTP date, such as Sun, 06 Nov 1994 08:49:37 GMT", "EINVAL"
end

M.TOKEN = "^[%w!#$%%&'*+.^_`|~-]+$" -- RFC 9110, section 5.6.2

local MAX_KNOWN, MAX_KNOWN_BYTES = 256, 64 -- names, and bytes of one; a proxy passes on those that its clients choose
local known_names, known_count = {}, 0

-- Checks the name of a header, and returns it in lower case. Most names recur, and a check costs more than a lookup.
local function learn_name(name)
  if type(name) ~= "string" or not name:find(M.TOKEN) then
    error(("a header name must consist of letters, digits and -, got %s"):format(tostring(name)), 0)
  end
  local key = name:lower()
  if known_count == MAX_KNOWN then
    known_names, known_count = {}, 0
  end
  if #name <= MAX_KNOWN_BYTES then
    known_names[name], known_count = key, known_count + 1
  end
  return key
end

local function check_value(name, value)
  local kind = type(value)
  if kind == "number" then
    return tostring(value)
  elseif kind ~= "string" then
    error(("the header %s must be a string, got a %s"):format(name, kind), 0)
  elseif not value:find "^[ -~\t\128-\255]*$" then -- RFC 9110, section 5.5
    local found = value:find "[\r\n]" and "line break" or "control character"
    error(("the header %s has a %s in it"):format(name, found), 0)
  end
  return value
end

local FRAMING = { ["content-length"] = true, ["transfer-encoding"] = true }

local function add_field(lines, given, name, value)
  local key = known_names[name] or learn_name(name)
  local text = check_value(name, value)
  given[key] = given[key] and given[key] .. ", " .. text or text
  if not FRAMING[key] then
    lines[#lines + 1] = name .. ": " .. text .. "\r\n"
  end
end

-- As `suggest.names`, but strings are sorted without a comparison in Lua.
local function sorted_names(headers)
  local names = {}
  for name in next, headers do
    if type(name) ~= "string" then
      return suggest.names(headers)
    end
    names[#names + 1] = name
  end
  if names[2] then
    table.sort(names)
  end
  return names
end

---Appends header fields as lines, by name; a list is a line for each of its values. Content-Length and
---Transfer-Encoding are left out: the caller writes the one that describes what it really sends.
---@param lines string[]
---@param headers table<string, string|number|string[]>
---@return table<string, string> given  all fields by lower-case name, repeated ones joined by ", "
function M.add_headers(lines, headers)
  local given, names = {}, sorted_names(headers)
  for i = 1, #names do
    local name = names[i]
    local value = headers[name]
    if type(value) == "table" then
      for _, one in ipairs(value) do
        add_field(lines, given, name, one)
      end
    else
      add_field(lines, given, name, value)
    end
  end
  return given
end

local ANY_CASE = {
  __index = function(headers, name)
    for _, other in ipairs(suggest.names(headers)) do
      if tostring(other):lower() == tostring(name):lower() then
        return rawget(headers, other)
      end
    end
  end,
  __newindex = function(headers, name, value)
    for other in pairs(headers) do -- removes each: the order does not show
      if tostring(other):lower() == tostring(name):lower() then
        headers[other] = nil
      end
    end
    rawset(headers, name, value)
  end,
}

---Copies a handler's headers, which it may return to every client. In the copy, a name in any case reads or replaces a
---header.
---@param headers table?
---@return table
function M.copy_headers(headers)
  return setmetatable(collections.merge({}, headers), ANY_CASE)
end

---Whether a header that is a comma-separated list contains a token.
---@param value string?
---@param token string  in lower case
---@return boolean
function M.has_token(value, token)
  return value ~= nil and ("," .. value:lower():gsub("%s", ",") .. ","):find("," .. token .. ",", 1, true) ~= nil
end

---The Content-Length that a script has given.
---@param given table<string, string>  as `add_headers` returns it
---@return integer?
function M.declared_length(given)
  local text = given["content-length"]
  local length = text and text:find "^%s*[%d.]+%s*$" and math.tointeger(tonumber(text))
  if text and not length then
    error(("the header Content-Length must be one number of bytes, got %s"):format(text), 0)
  end
  return length
end

M.CONTENT_TYPES = { string = "text/plain; charset=utf-8", table = "application/json" } -- by the type of a body

---What a body is that a script gives: a table is written as JSON.
---@param body any
---@param what string
---@return string? bytes, string? content_type
function M.encode_body(body, what)
  local kind = type(body)
  if kind == "table" or body == json.null then
    local ok, text = pcall(json.encode, body)
    return ok and text or error(require("lunode.errors.blame").path(text, body, json.encode), 0), M.CONTENT_TYPES.table
  elseif kind == "string" then
    return body, M.CONTENT_TYPES.string
  elseif body ~= nil then
    error(("%s: a body must be a string, a table (for JSON) or a function that writes, got a %s"):format(what, kind), 0)
  end
end

local SLICE = 1 << 20 -- bytes of one write; a connection closes if more than 64 MiB are queued

---@alias lunode.http.send fun(data: string|string[]): boolean?, string?, lunode.code?

---Frames a part of a chunked body.
---@param bytes string
---@return string[]
function M.chunk(bytes)
  return { ("%x\r\n"):format(#bytes), bytes, "\r\n" }
end

local function send_slices(send, bytes, chunked)
  for from = 1, #bytes, SLICE do
    local slice = #bytes > SLICE and bytes:sub(from, from + SLICE - 1) or bytes
    local ok, err, code = send(chunked and M.chunk(slice) or slice)
    if not ok then
      return nil, err, code
    end
  end
  return true
end

---Sends a head, and a body of any size.
---@param send lunode.http.send
---@param lines string[]
---@param bytes string?
---@return boolean? ok, string? err, lunode.code? code
function M.send_message(send, lines, bytes)
  if not bytes or #bytes <= SLICE then
    lines[#lines + 1] = bytes
    return send(lines)
  end
  local ok, err, code = send(lines)
  if not ok then
    return nil, err, code
  end
  return send_slices(send, bytes, false)
end

---Sends the body that a function writes. Raises an error if the body does not have the declared length. The last byte
---of such a body is held back until the function returns, so that the peer never takes a failed body for a whole one.
---@param send lunode.http.send
---@param produce fun(write: fun(piece: string): boolean?, string?, lunode.code?)
---@param length integer?  the declared length
---@param chunked boolean
---@return boolean? ok, string? err, lunode.code? code
function M.send_stream(send, produce, length, chunked)
  local size, ending, open = 0, chunked and "0\r\n\r\n" or "", true
  local ok, err, code = true, nil, nil
  local unfinished = 0 -- writes that raised an error, which the function may have caught
  local closing <close> = setmetatable({}, { __close = function() open = false end }) -- luacheck: ignore 211
  produce(function(piece, excess, excess2)
    if excess or excess2 then
      ignored.argument("write", "concatenate the strings", excess or excess2)
    end
    if type(piece) ~= "string" then
      error(("a body chunk must be a string, got a %s"):format(type(piece)), 2)
    elseif not open then -- the connection may carry the next message by now
      error("the body has ended: write must be called before the function that received it returns", 2)
    end
    size = size + #piece
    if length and size > length then
      error(("the body is longer than its Content-Length of %d bytes"):format(length), 2)
    elseif size == length and piece ~= "" then
      piece, ending = piece:sub(1, -2), piece:sub(-1)
    end
    if ok then
      unfinished = unfinished + 1
      local sent, why, status = send_slices(send, piece, chunked)
      unfinished = unfinished - 1
      if not sent then
        ok, err, code = nil, why, status
      end
    end
    return ok, err, code
  end)
  open = false
  if not ok then
    return nil, err, code
  elseif unfinished > 0 then
    return nil, "a write of the body was interrupted", "ECANCELED"
  elseif length and size ~= length then
    error(("the body has %d bytes, but its Content-Length is %d"):format(size, length), 0)
  end
  return send_slices(send, ending, false)
end

return M
