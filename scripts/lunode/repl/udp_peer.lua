-- A UDP socket at the prompt, for one remote address: datagrams out, datagrams in.

local decoders = require "lunode.decoder"
local proxy = require "lunode.repl.proxy"
local task = require "lunode.task"
local udp = require "lunode.udp"

local M = {}

local TIMEOUT = 5
local MAX_UNREAD = 1000 -- datagrams; further ones are dropped, as by a full receive buffer

local own = {}

---Sends one datagram: bytes, or a message of the decoder.
function own.send(link, data)
  if link.decoding and type(link.decoding.decoder) ~= "function" then
    local decoder <close> = decoders.new(link.decoding)
    data = decoder:encode(data)
  end
  if type(data) ~= "string" then
    error(("send: expected a string, got a %s"):format(type(data)), 0)
  end
  return link.socket:send(data, link.host, link.port)
end

---The next datagram from any sender, or its first message.
---@param seconds? number
function own.read(link, seconds)
  local data, err, code = task.with_timeout(seconds or link.timeout, link.unread.receive, link.unread)
  if not data then
    return nil, err, code
  elseif not link.decoding then
    return data
  end
  local decoder <close> = decoders.new(link.decoding)
  decoder:feed(data)
  local message = table.pack(decoder:next())
  if not message[1] then
    return nil, ("the datagram %q is not a message: %s"):format(data:sub(1, 100), message[2] or "it ends early")
  end
  return table.unpack(message, 2, message.n)
end

function own.close(link)
  link.close()
end

local new_object = proxy.type("udp", "u", own)

---@param where { address: string, host: string, port: integer? }
---@param options { timeout: number?, decoder: any }
---@return table object, table link
function M.new(where, options)
  local link = {
    kind = "udp", address = where.address, host = where.host, port = where.port, timeout = options.timeout or TIMEOUT,
    decoding = options.decoder and { decoder = options.decoder }, unread = task.channel(MAX_UNREAD), closed = false,
  }
  if not (where.port and where.host:find "^[%x.:]+$" and where.host:find "[.:]" or where.host == "localhost") then
    error(("udp: expected a numeric address and a port, got %s"):format(where.address), 0)
  elseif link.decoding then
    decoders.new(link.decoding):close() -- refuses an unknown decoder now
  end
  link.socket = assert(udp.bind(where.host:find ":" and "::" or "0.0.0.0", 0, {
    on_message = function(_, data)
      link.unread:try_send(data)
    end,
  }))
  function link.state()
    return link.closed and "closed" or "open"
  end
  function link.ping() end
  function link.close()
    link.closed = true
    link.socket:close()
  end
  return new_object(link), link
end

return M
