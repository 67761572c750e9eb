-- `udp` at the prompt: a lunode.udp socket with a default destination, whose datagrams are shown and kept for `read`.

local decoding = require "lunode.repl.clients.decoding"
local ignored = require "lunode.errors.ignored"
local line_mode = require "lunode.repl.clients.line_mode"
local proxy = require "lunode.repl.clients.proxy"
local suggest = require "lunode.errors.suggest"
local task = require "lunode.task"
local udp = require "lunode.udp"

local M = {}

local MAX_UNREAD = 1000 -- datagrams; further ones are dropped, as by a full receive buffer

local own = {}

---Sends one datagram: bytes, or a message of the decoder.
---@param host? string  with `port`, another destination
---@param port? integer
function own.send(link, data, host, port)
  if link.decoder and type(link.options.decoder) ~= "function" then
    data = link.decoder:encode(data)
  end
  if type(data) ~= "string" then
    error(("send: expected a string, got a %s"):format(type(data)), 0)
  elseif type(host) ~= "string" or port == nil then
    if host ~= nil or port ~= nil then
      ignored.argument("udp:send", "give a host with its port", host or port)
    end
    host, port = link.where.host, link.where.port
  end
  return link.client:send(data, host, port)
end

---The next datagram from any sender, or its first message.
---@param seconds? number
function own.read(link, seconds)
  seconds = proxy.seconds(link, seconds)
  local data, err, code = task.with_timeout(seconds, link.unread.receive, link.unread)
  if not data then
    return nil, err, code
  elseif not link.decoder then
    return data
  end
  local decoder = decoding.new(link.options)
  decoder:feed(data)
  local message = table.pack(decoder:next())
  if not message[1] then
    return nil, ("the datagram %q is not a message: %s"):format(data:sub(1, 100), message[2] or "it ends early")
  end
  return table.unpack(message, 2, message.n)
end

function own.talk(link)
  line_mode.run(link, function()
    link.unread = task.channel(MAX_UNREAD)
  end, function(line)
    return link.client:send(line .. "\r\n", link.where.host, link.where.port)
  end)
end

local new_object = proxy.type("udp", "u", own)

local function on_message(link, data)
  local before = link.unread:size()
  local is_kept = not link.is_talking and link.unread:try_send(data)
  if not is_kept or link.unread:size() > before then -- otherwise it is the result of a waiting `read`
    link.feed:bytes(data)
  end
end

---@param where lunode.repl.where
---@param options { timeout: number?, decoder: any, on_message: function? }
---@param feed lunode.repl.feed
---@return table object, lunode.repl.link link
function M.new(where, options, feed)
  suggest.check("udp", options, { "decoder", "name", "on_message", "timeout" }, 0)
  if not (where.port and where.host:find "^[%x.:]+$" and where.host:find "[.:]" or where.host == "localhost") then
    error(("udp: expected a numeric address and a port, got %s"):format(where.address), 0)
  elseif options.on_message and type(options.on_message) ~= "function" then
    error("udp: option 'on_message' must be a function", 0)
  end
  local link = proxy.link("udp", where, options, feed)
  link.unread, link.decoder = task.channel(MAX_UNREAD), options.decoder and decoding.new(link.options)
  link.client = assert(udp.bind(where.host:find ":" and "::" or "0.0.0.0", 0, {
    on_message = function(socket, data, ...)
      on_message(link, data)
      if options.on_message then
        options.on_message(socket, data, ...)
      end
    end,
  }))
  function link.state()
    return "open"
  end
  function link.release()
    link.client:close()
  end
  return new_object(link), link
end

return M
