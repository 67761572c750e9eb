-- TLS in the simulated network: both sides have to speak it, which takes a round trip, and agree on a protocol (ALPN).
-- Files are not read: whoever shows a certificate is trusted. Bytes are not encrypted, and count as without TLS.
--
--   hello   0x16 0x01, then length:u16be and the client's side: its certificate and its protocols
--   reply   0x16 0x02, and the same of the server, with the protocol that it has chosen; or an alert

local M = {}

local RECORD = "s2s2" -- certificate, protocols
local HELLO, REPLY = "\22\1", "\22\2"
local HEAD = 4 -- bytes
local ALERT = "\21\3\3\0\2\2\40" -- handshake_failure, as the real one ends

-- Iterates over protocols in the wire format: each one follows its length.
local function each_protocol(wire)
  local position = 1
  return function()
    local name
    if position <= #wire then
      name, position = ("s1"):unpack(wire, position)
    end
    return name
  end
end

-- The server's first one that the client has, too; nil: they share none.
local function choose(ours, theirs)
  if ours == "" or theirs == "" then
    return ""
  end
  for name in each_protocol(ours) do
    for other in each_protocol(theirs) do
      if name == other then
        return name
      end
    end
  end
end

local function send(socket, bytes)
  if socket:room() then
    socket.handshake_bytes = socket.wire and (socket.handshake_bytes or 0) + #bytes
    socket:send(bytes)
  end
end

local function send_record(socket, kind, certificate, protocols)
  send(socket, kind .. (">s2"):pack((RECORD):pack(certificate or "", protocols)))
end

-- Returns the peer's certificate and protocols, or nil and a status.
local function receive(socket, expected)
  while true do
    local got = socket.handshake
    local size = #got < HEAD and HEAD or HEAD + (">I2"):unpack(got, 3)
    if #got == size and size > HEAD then
      return (RECORD):unpack(got, HEAD + 1)
    end
    local data, code = socket:recv(size - #got)
    if code or data == "" then
      return nil, code or "ECONNRESET"
    end
    got = got .. data
    socket.handshake = got
    if got:sub(1, 2) ~= expected:sub(1, #got) then
      return nil, got:sub(1, 1) == ALERT:sub(1, 1) and "ETLS_REFUSED" or "ETLS_PLAIN"
    end
  end
end

local function accept(socket, own_certificate, needs_certificate, alpn)
  local certificate, protocols = receive(socket, HELLO)
  local chosen = certificate and choose(alpn, protocols)
  local status = not certificate and protocols or not chosen and "ETLS"
    or certificate == "" and needs_certificate and "ETLS_NONE"
  if not status then
    send_record(socket, REPLY, own_certificate, chosen)
    return certificate .. "\0" .. chosen
  elseif certificate or status == "ETLS_PLAIN" then
    send(socket, ALERT)
  end
  return nil, status
end

---Continues the handshake on a connected socket.
---@param socket lunode.sim.socket
---@param is_server boolean
---@param certificate string?  its path
---@param needs_certificate boolean  of the client
---@param plain boolean  a client may come without TLS
---@param alpn string  in the wire format
---@return string? agreed  the peer's certificate, NUL, the protocol; "": the client speaks no TLS
---@return string? status  "EAGAIN": call again when there is input
function M.shake(socket, is_server, certificate, needs_certificate, plain, alpn)
  if not socket.handshake then
    socket.handshake = ""
    if not is_server then
      send_record(socket, HELLO, certificate, alpn)
    end
  end
  if plain and socket.handshake == "" and socket:begins_without(HELLO:sub(1, 1)) then
    return ""
  elseif is_server then
    return accept(socket, certificate, needs_certificate, alpn)
  end
  local peer, result = receive(socket, REPLY)
  return peer and peer .. "\0" .. result, not peer and result or nil
end

return M
