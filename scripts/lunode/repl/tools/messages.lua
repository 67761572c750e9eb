-- Splits the bytes of a socket into messages, and describes them without their passwords, for `trace`.

local decoded = require "lunode.sim.report.decoded"
local forwarded = require "lunode.repl.tools.forwarded"
local inspect = require "lunode.repl.inspect"
local masks = require "lunode.repl.tools.masks"
local msgpack = require "lunode.msgpack"
local resp = require "lunode.resp"
local secrets = require "lunode.repl.secrets"

local M = {}

local BRIEF = { depth = 3, items = 8, bytes = 100, size = 240, width = math.huge }
local LOGIN_PARTS = 4 -- a user and a password, each after its length
local MAX_NAME = 60 -- bytes of a decoded message's type
local MAX_SEARCHED = 1000 -- fields of a decoded message, far more than are shown
local IS_HANDSHAKE = { hello = true, challenge = true, proof = true, welcome = true }

---@class lunode.repl.message
---@field name string?  nil: a reply
---@field values any[]  the arguments, or the result
---@field id any  pairs a call with its reply: a msgid, "order" in the Redis protocol, or "last" in unknown ones
---@field is_error boolean?
---@field is_hidden boolean?
---@field is_own boolean?  it is lunode's own traffic, such as Raft's, and no operation
---@field is_envelope boolean?  its reply needs lunode.repl.forwarded's `open_reply`
---@field is_cut boolean?  it is a part of a large message between members
---@field parts lunode.repl.message[]?  the calls or replies that it carries
---@field bytes string?
---@field size integer?
---@field time number?
---@field way string?

local function tail(list)
  return table.move(list, 2, math.min(#list, 64), 1, {})
end

local function from_msgpack(frame, socket, is_request, bytes)
  local kind = frame[1]
  if kind == 0 and type(frame[3]) == "string" then
    local call = forwarded.call(frame[3], type(frame[4]) == "table" and frame[4] or { frame[4] })
    call.id = frame[2]
    return call
  elseif kind == 1 and #frame == 4 then
    local is_error = frame[3] ~= msgpack.null
    return { values = { frame[is_error and 3 or 4] }, id = frame[2], is_error = is_error }
  elseif kind == 2 and type(frame[2]) == "string" and type(frame[3]) == "table" then
    return { name = frame[2], values = frame[3] }
  elseif kind == "message" and socket.member then -- without the entries, which may have passwords
    return { name = "raft", values = { decoded.text(bytes) }, is_own = true }
  elseif type(kind) == "string" then
    local is_mail = socket.member and kind ~= "data"
    return {
      name = kind, values = tail(frame), is_hidden = IS_HANDSHAKE[kind] or is_mail, is_own = is_mail,
      parts = is_mail and forwarded.read(frame, is_request),
    }
  end
  return { name = "message", values = { frame } }
end

local function from_resp(value, _, is_request)
  local fields = type(value) == "table" and value or {}
  if is_request and type(fields[1]) == "string" then
    local command = forwarded.command(fields)
    command.id = "order"
    return command
  end
  return { values = { fields.err or fields.ok or value }, id = "order", is_error = fields.err ~= nil }
end

-- HTTP headers are left out. In a stream, the bytes after a password's keyword may come with the next read.
local function from_bytes(bytes, socket, is_request)
  local head, id = bytes:sub(1, 4096), socket.kind ~= "udp" and "last" or nil
  local method, target = head:match "^(%u+) (%S+) HTTP/1"
  local status, body = head:match "^HTTP/1%.%d (%d%d%d)", head:match "\r\n\r\n(.+)"
  local is_hidden = socket.expects_secret and is_request
  if is_request or not socket.expects_secret then
    socket.expects_secret = id and not bytes:find("\n", -1) and (is_hidden or secrets.is_sensitive(bytes:sub(-200)))
      or method and not body and secrets.is_sensitive(target)
  end
  if method or status then
    return { name = method, values = { target or tonumber(status), body }, id = id, is_error = (status or "") >= "400" }
  end
  return { name = (is_request or not id) and "bytes" or nil, values = { bytes }, id = id, is_hidden = is_hidden }
end

-- A script that parses its own protocol may read a request line by line. The parts after a keyword are hidden.
local function follows_keyword(socket, bytes)
  local left = socket.hidden_parts or 0
  socket.hidden_parts = secrets.is_sensitive(bytes:sub(-200)) and LOGIN_PARTS or left - 1
  return left > 0
end

-- The leading elements of a list whose end was not recorded.
local function decode_start(decode, bytes, position)
  local list, at = {}, bytes:match("^[\x91-\x9f]()", position) or bytes:match("^%*%d+\r\n()", position)
  while math.type(at) and #list < 8 do
    list[#list + 1], at = decode(bytes, at)
  end
  list[#list + 1] = "…"
  return list[2] and list, #bytes + 1
end

---@param bytes string
---@param position integer
---@param socket table  see lunode.repl.trace
---@param is_request boolean  the bytes come from the side that has connected
---@param is_cut boolean  they are only the beginning
---@return lunode.repl.message, integer next_position
function M.read(bytes, position, socket, is_request, is_cut)
  local is_msgpack = bytes:find("^[\x80-\x9f\xdc\xde]", position)
  local decode = is_msgpack and msgpack.decode or bytes:find("^[*$+:_%%~>,#=-]", position) and resp.decode
  local value, after
  if decode then
    value, after = decode(bytes, position)
    if value == nil and is_cut then
      value, after = decode_start(decode, bytes, position)
    end
  end
  after = value ~= nil and after or #bytes + 1 ---@cast after integer
  bytes = bytes:sub(position, after - 1)
  local message = value == nil and from_bytes(bytes, socket, is_request)
    or (is_msgpack and from_msgpack or from_resp)(value, socket, is_request, bytes)
  message.bytes = bytes
  if socket.member and (value == nil or message.is_own and message.values[1] == "…") then
    message.is_own, message.is_hidden, message.is_cut = true, true, true -- a part of a frame, which may have secrets
  end
  if socket.is_own then -- etcd's values are in base64, where no keyword is found
    message.values = { message.name ~= "bytes" and message.name and message.values[1] or nil }
  end
  message.is_own = message.is_own or (message.name or ""):find "^%$/" and message.name ~= "$/cancel"
  if not is_request then
    socket.hidden_parts = nil
  elseif value == nil or not (is_msgpack or message.name) then
    message.is_hidden = follows_keyword(socket, bytes) or message.is_hidden
  end
  return message, after
end

-- Whether a string in a decoded message announces a credential, which may then be in a field of any name.
local function has_keyword(value, budget)
  if type(value) == "string" then
    return secrets.is_sensitive(value)
  end
  for _, field in next, type(value) == "table" and value or {} do
    budget.left = budget.left - 1
    if budget.left < 0 then
      return false
    elseif has_keyword(field, budget) then
      return true
    end
  end
  return false
end

-- A keyword hides its message, the next requests as in `follows_keyword`, and the reply, which may have a token.
local function from_declared(found, bytes, socket, is_request)
  local announces = secrets.is_sensitive(bytes) or has_keyword({ found.name, found.rest }, { left = MAX_SEARCHED })
  local left = socket.hidden_parts or 0
  local name = found.name or "message"
  if is_request then
    socket.hidden_parts = announces and LOGIN_PARTS or left - 1
  else
    socket.hidden_parts = nil
  end
  if is_request and left > 0 then -- its first word may be the password
    name = "message"
  end
  return {
    name = secrets.masked(name:sub(1, MAX_NAME)), values = { found.rest }, bytes = bytes, size = found.size,
    is_hidden = announces or left > 0,
  }
end

---Reads the bytes of a socket that has a script's protocol.
---@param bytes string
---@param socket table  see lunode.repl.trace
---@param is_request boolean
---@param is_cut boolean
---@return lunode.repl.message[]?  the messages that they complete; nil if they cannot be decoded
function M.read_declared(bytes, socket, is_request, is_cut)
  if is_cut then
    return socket.reader:skip(is_request)
  end
  local list = socket.reader:read(bytes, is_request)
  local unread = #bytes
  for i, found in ipairs(list or {}) do
    list[i] = from_declared(found, bytes:sub(#bytes - unread + 1, #bytes - found.unread), socket, is_request)
    unread = found.unread
  end
  if list and is_request and unread > 0 and secrets.is_sensitive(bytes:sub(-unread)) then
    socket.hidden_parts = LOGIN_PARTS
  end
  return list
end

-- A reply whose call came before the trace may be a login's. In the Redis protocol, a list may be a published message.
local function is_unpaired(reply)
  return not reply.name and reply.id and reply.id ~= "last"
    and not (reply.id == "order" and type(reply.values[1]) == "table")
end

---@param message lunode.repl.message
---@param call? lunode.repl.message  which it answers
---@return string
function M.describe(message, call)
  local asked, words = call or message, {}
  if message.is_hidden or not message.is_error and (asked.is_own and asked.is_hidden
    or secrets.is_sensitive(asked.name or "") or is_unpaired(asked)
    or call and call.id ~= "last" and secrets.is_sensitive(tostring(call.values[1]):match "^%a*$" or "")) then
    return "(redacted)"
  end
  local values = secrets.masked(message.values)
  for i = 1, math.min(#values, BRIEF.items) do
    words[i] = inspect.inspect(values[i], BRIEF)
  end
  local text = table.concat(words, " ") .. (#values > #words and " …" or "")
  return call and masks.of_call(call.name, call.values):text(text) or text
end

return M
