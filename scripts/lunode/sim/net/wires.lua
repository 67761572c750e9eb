-- The connections on which a listener or a client has declared a protocol (lunode.protocol), and their recent segments.
-- A segment is decoded only when somebody reads the `message` or the `types` of its record in the trace.

local decoded = require "lunode.sim.report.decoded"
local readers = require "lunode.sim.report.protocol_reader"

local M = {}

local MIN_KEPT = 1000 -- segments; `world:when` needs the latest ones even if the trace keeps no records
local MAX_SHOWN = 8 -- messages of one segment
local IS_DECODED = { malformed = true, message = true, types = true } -- the fields that a record gets from here

---A connection with a protocol. Both of its sockets have it as their `wire`.
---@class lunode.sim.wire
---@field source lunode.sim.protocol_source
---@field client lunode.sim.socket
---@field reader lunode.sim.protocol_reader?
---@field first lunode.sim.segment?  the oldest segment that is not decoded yet
---@field last lunode.sim.segment?  the newest one
---@field has_gap boolean?  a segment was dropped before it was decoded

---@class lunode.sim.segment
---@field id integer
---@field wire lunode.sim.wire
---@field size integer  as it was sent
---@field data string  without the bytes of a TLS handshake
---@field is_request boolean
---@field next lunode.sim.segment?
---@field is_decoded boolean?
---@field message string?
---@field types string[]?
---@field malformed string?

---@class lunode.sim.wires
---@field by_id table<integer, lunode.sim.segment>
---@field private log lunode.sim.trace
---@field private ring lunode.sim.segment[]
---@field private count integer
---@field private sources table<lunode.protocol, lunode.sim.protocol_source>
local methods = {}
local metatable = { __index = methods }

---@param log lunode.sim.trace
---@return lunode.sim.wires
function M.new(log)
  return setmetatable({ log = log, by_id = {}, ring = {}, count = 0, sources = setmetatable({}, { __mode = "k" }) },
    metatable)
end

-- ---------------------------------------------------------------- decoding

local function describe(message)
  local name, text = message.name, message.rest ~= nil and decoded.value(message.rest)
  return { name = name, text = name and text and name .. " " .. text or name or text }
end

local function decode(segment, reader)
  local messages, err = reader:read(segment.data, segment.is_request, describe)
  segment.is_decoded, segment.malformed = true, err
  if not messages then
    return
  end
  local texts, types = {}, {}
  for i, message in ipairs(messages) do
    texts[i], types[#types + 1] = message.text, message.name
  end
  segment.types = types
  segment.message = table.concat(texts, "; ", 1, math.min(#texts, MAX_SHOWN)) .. (#texts > MAX_SHOWN and "; …" or "")
  if #texts == 0 then
    segment.message = "(part of a message)"
  end
end

local function take_first(wire)
  local segment = wire.first
  wire.first, segment.next = segment.next, nil
  return segment
end

local function decode_up_to(segment)
  local wire = segment.wire
  wire.reader = wire.reader or readers.new(wire.source, true)
  if wire.has_gap then
    wire.has_gap = nil
    wire.reader:skip(true)
    wire.reader:skip(false)
  end
  while not segment.is_decoded do
    decode(take_first(wire), wire.reader)
  end
end

local function field_of(self, record, key)
  local segment = IS_DECODED[key] and record.conn and self.by_id[record.id]
  if not segment or segment.size ~= record.bytes then -- a stream run may deliver only a part
    return nil
  elseif not segment.is_decoded then
    decode_up_to(segment)
  end
  return segment[key]
end

---Returns a function that gives the kind of each message as it passes. It has its own copies of the protocols, so its
---results do not depend on which records have been shown.
---@return fun(data: string, segment: lunode.sim.segment?): string?
function M.follow_kinds()
  local sources, by_wire = setmetatable({}, { __mode = "k" }), setmetatable({}, { __mode = "k" })
  return function(data, segment)
    if not segment then
      return decoded.kind(data)
    end
    local wire, source = segment.wire, segment.wire.source
    sources[source] = sources[source] or { protocol = source.protocol, environment = source.environment }
    by_wire[wire] = by_wire[wire] or readers.new(sources[source], false)
    local messages = by_wire[wire]:read(segment.data, segment.is_request)
    return messages and messages[1] and messages[1].name or decoded.kind(data)
  end
end

-- ---------------------------------------------------------------- what the network reports

---@param client lunode.sim.socket  whose `peer` is known
---@param source lunode.sim.protocol_source?
function M.attach(client, source)
  if source and not client.wire then
    client.wire = { source = source, client = client }
    client.peer.wire = client.wire
  end
end

---@param socket lunode.sim.listener|lunode.sim.socket  a listener, or a client that has connected
---@param protocol lunode.protocol
---@param environment table  the globals of its node
function methods:declare(socket, protocol, environment)
  self.log.view = self.log.view or { __index = function(record, key) return field_of(self, record, key) end }
  self.sources[protocol] = self.sources[protocol] or { protocol = protocol, environment = environment }
  if socket.queue then
    ---@cast socket lunode.sim.listener
    socket.protocol = self.sources[protocol]
  else
    M.attach(socket --[[@as lunode.sim.socket]], self.sources[protocol])
  end
end

local function drop(self, segment)
  self.by_id[segment.id] = nil
  if segment.wire.first == segment then
    take_first(segment.wire).wire.has_gap = true
  end
end

---@param socket lunode.sim.socket  that has a `wire`
---@param id integer
---@param bytes string
function methods:note_send(socket, id, bytes)
  local wire, skipped = assert(socket.wire), math.min(socket.handshake_bytes or 0, #bytes)
  socket.handshake_bytes = (socket.handshake_bytes or 0) - skipped
  if skipped == #bytes then
    return
  end
  local segment = {
    id = id, wire = wire, size = #bytes, data = skipped > 0 and bytes:sub(skipped + 1) or bytes,
    is_request = socket == wire.client,
  }
  local position = self.count % math.max(self.log.limit, MIN_KEPT) + 1
  if self.ring[position] then
    drop(self, self.ring[position])
  end
  self.count, self.ring[position], self.by_id[id] = self.count + 1, segment, segment
  if wire.first then
    wire.last.next = segment
  else
    wire.first = segment
  end
  wire.last = segment
end

return M
