-- WebSocket frames (RFC 6455, section 5) without extensions: messages to bytes and back. Does no I/O.
--
--   frame = FIN:1 RSV:3 opcode:4  MASK:1 length:7  [length:16 | length:64]  [key:32]  payload

local bits = require "lunode.bits"

local M = {}

local CONTINUATION, TEXT, BINARY, CLOSE, PING, PONG = 0, 1, 2, 8, 9, 10
M.TEXT, M.BINARY, M.CLOSE, M.PING, M.PONG = TEXT, BINARY, CLOSE, PING, PONG

M.MAX_HEADER = 14 -- bytes
M.MAX_CONTROL = 125 -- bytes of a control frame's payload

local PROTOCOL_ERROR, INVALID_DATA, TOO_BIG = 1002, 1007, 1009

---@param bytes string
---@param key string  four bytes
---@return string
local function mask(bytes, key)
  if #bytes > 1024 then -- `rep` copies once for each repetition
    key = key:rep(64)
  end
  return bits.combine("xor", bytes, key:rep(#bytes // #key) .. key:sub(1, #bytes % #key))
end

---@param opcode integer
---@param payload string
---@param key string?  four random bytes; clients must mask their frames
---@return string[] pieces
function M.encode(opcode, payload, key)
  local first, masked, size = 0x80 | opcode, key and 0x80 or 0, #payload
  local header = size < 126 and string.char(first, masked | size)
    or size < 1 << 16 and (">BBI2"):pack(first, masked | 126, size) or (">BBI8"):pack(first, masked | 127, size)
  return key and { header, key, mask(payload, key) } or { header, payload }
end

---Whether a close frame may carry this code (section 7.4, and IANA's registry).
---@param code any
---@return boolean
function M.is_close_code(code)
  return math.type(code) == "integer"
    and (code >= 1000 and code <= 1003 or code >= 1007 and code <= 1014 or code >= 3000 and code <= 4999)
end

---@class lunode.http.frame_decoder
---@field masked boolean  whether the peer must mask its frames
---@field max_message integer
---@field stage fun(self: lunode.http.frame_decoder, bytes: string): integer|false|nil, string?, integer?
---@field need integer  bytes that `push` takes next
---@field first integer  the first byte of the current frame
---@field key string
---@field fragments { [integer]: string, opcode: integer }|false  of the message that is in progress
---@field size integer  bytes in the fragments
local methods = {}
local metatable = { __index = methods }

local read_start

-- Merges small fragments, so that memory follows the size of a message and not the number of its frames.
---@param fragments string[]
---@param piece string
local function add_fragment(fragments, piece)
  while #fragments > 0 and #fragments[#fragments] <= #piece * 2 do
    piece = table.remove(fragments) .. piece
  end
  fragments[#fragments + 1] = piece
end

---@param payload string
---@return integer|false opcode, string payload, integer? code
local function check_close(payload)
  if payload ~= "" and (#payload < 2 or not M.is_close_code(((">I2"):unpack(payload)))) then
    return false, "a close frame has an invalid code", PROTOCOL_ERROR
  elseif not utf8.len(payload:sub(3)) then
    return false, "the reason in a close frame is not UTF-8", INVALID_DATA
  end
  return CLOSE, payload
end

---@param self lunode.http.frame_decoder
---@param payload string
local function read_payload(self, payload)
  local opcode, is_last = self.first & 0x0f, self.first & 0x80 ~= 0
  self.stage, self.need = read_start, 2
  payload = self.masked and mask(payload, self.key) or payload
  if opcode == CLOSE then
    return check_close(payload)
  elseif opcode > CLOSE then
    return opcode, payload
  elseif self.fragments or not is_last then
    local fragments = self.fragments or { opcode = opcode }
    add_fragment(fragments, payload)
    if not is_last then
      self.fragments, self.size = fragments, self.size + #payload
      return nil
    end
    opcode, payload, self.fragments, self.size = fragments.opcode, table.concat(fragments), false, 0
  end
  if opcode == TEXT and not bits.is_utf8(payload) then
    return false, "a text message is not UTF-8", INVALID_DATA
  end
  return opcode, payload
end

---@param self lunode.http.frame_decoder
---@param bytes string  the length, in one, two or eight bytes, and the key
local function read_length(self, bytes)
  local width = #bytes - (self.masked and 4 or 0)
  local length = (width == 1 and "B" or width == 2 and ">I2" or ">I8"):unpack(bytes)
  if length < 0 then
    return false, "a frame has a length of 2^63 or more", PROTOCOL_ERROR
  elseif self.first & 0x0f < CLOSE and length > self.max_message - self.size then
    return false, ("a message is longer than %d bytes (max_message)"):format(self.max_message), TOO_BIG
  end
  self.key, self.stage, self.need = bytes:sub(width + 1), read_payload, length
end

---@param self lunode.http.frame_decoder
---@param first integer
---@param second integer
---@return string? violation
local function check_start(self, first, second)
  local opcode = first & 0x0f
  if first & 0x70 ~= 0 or opcode & 7 > BINARY then
    return "a frame uses a reserved bit or opcode"
  elseif (second & 0x80 ~= 0) ~= self.masked then
    return self.masked and "a frame from the client is not masked" or "a frame from the server is masked"
  elseif opcode >= CLOSE then
    return (first & 0x80 == 0 or second & 0x7f > M.MAX_CONTROL) and "a control frame is fragmented or too long" or nil
  elseif (opcode == CONTINUATION) ~= (self.fragments ~= false) then
    return self.fragments and "a message starts inside another" or "a continuation frame has no message to continue"
  end
end

---@param self lunode.http.frame_decoder
---@param bytes string
function read_start(self, bytes)
  local first, second = bytes:byte(1, 2)
  local violation, length = check_start(self, first, second), second & 0x7f
  if violation then
    return false, violation, PROTOCOL_ERROR
  end
  self.first, self.need = first, (length == 126 and 2 or length == 127 and 8 or 0) + (self.masked and 4 or 0)
  self.stage = length >= 126 and read_length or function(_, key)
    return read_length(self, string.char(length) .. key)
  end
end

---@param masked boolean  true on the server's side
---@param max_message integer  bytes
---@return lunode.http.frame_decoder
function M.decoder(masked, max_message)
  return setmetatable({
    masked = masked, max_message = max_message, stage = read_start, need = 2, first = 0, key = "", fragments = false,
    size = 0,
  }, metatable)
end

---Takes the next `decoder.need` bytes. A length is checked before any of its payload is asked for.
---@param bytes string
---@return integer|false|nil opcode  of a whole message or a control frame; false for invalid input; nil for neither
---@return string? payload  or why the input is invalid
---@return integer? code  the close code for invalid input
function methods:push(bytes)
  assert(#bytes == self.need)
  return self.stage(self, bytes)
end

return M
