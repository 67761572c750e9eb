-- A raw connection to poke: bytes out, bytes in. Does not connect again by itself, as what was said so far would be
-- missing.

local loop = require "lunode.loop"
local proxy = require "lunode.repl.proxy"
local task = require "lunode.task"

local M = {}

local TIMEOUT = 5
local READ_LIMIT = 1 << 20

local own = {}

local function within(link, seconds, fn, ...)
  if seconds ~= nil and (type(seconds) ~= "number" or seconds ~= seconds or seconds < 0) then
    error("seconds must be a non-negative number", 0)
  end
  return task.with_timeout(seconds or link.timeout, fn, link.stream, ...)
end

---Sends bytes, or a message of the decoder. A decoder that is a function has no encoder.
function own.send(link, data)
  if link.decoder and type(link.decoder) ~= "function" then
    return within(link, nil, link.stream.send, data)
  elseif type(data) ~= "string" then
    error(("send: expected a string, got a %s"):format(type(data)), 0)
  end
  return within(link, nil, link.stream.write, data)
end

---What has arrived, or arrives within the seconds; `bytes`: exactly so many. With a decoder, the next message.
---@param bytes? integer
---@param seconds? number
function own.read(link, bytes, seconds)
  if link.decoder and not bytes then
    return within(link, seconds, link.stream.receive)
  elseif bytes then
    return within(link, seconds, link.stream.read_exactly, bytes)
  end
  return within(link, seconds, link.stream.read)
end

---The next line, without its end.
---@param seconds? number
function own.line(link, seconds)
  return within(link, seconds, link.stream.read_line)
end

---Sends no more: the other side sees the end.
function own.shutdown(link)
  link.stream:shutdown()
end

function own.close(link)
  link.close()
end

local function open(link)
  local started = loop.time()
  local stream, err = task.connect(link.host, link.port, {
    connect_timeout = link.timeout, read_limit = READ_LIMIT, tls = link.tls, decoder = link.decoder,
  })
  if not stream then
    error(("cannot connect to %s: %s"):format(link.address, err), 0)
  end
  link.latency = loop.time() - started
  link.stream = stream
end

---Connects anew.
function own.connect(link)
  if link.closed then
    error("connect: the connection is closed; open a new one", 0)
  end
  link.stream:abort()
  open(link)
  link.tell "connected again"
end

local new_object = proxy.type("tcp", "t", own)

---@param where { address: string, host: string, port: integer? }
---@param options { timeout: number?, tls: true|lunode.tls_options|nil, decoder: any }
---@param tell fun(format: string, ...: any)
function M.new(where, options, tell)
  local link = {
    kind = "tcp", address = where.address, host = where.host, port = where.port, tell = tell,
    timeout = options.timeout or TIMEOUT, tls = options.tls or false, stream = nil, latency = nil, closed = false,
    decoder = options.decoder,
  }
  function link.state()
    if link.closed then
      return "closed"
    end
    local stream = link.stream
    return stream.ended and "closed by the peer" or stream:is_open() and "connected" or "lost"
  end
  function link.ping()
    return link.latency -- nothing can be asked: it is what connecting took
  end
  function link.close()
    link.closed = true
    link.stream:close()
  end
  open(link)
  return new_object(link), link
end

return M
