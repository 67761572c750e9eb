-- `listen` at the prompt: a server whose connections are `tcp` clients, numbered from 1.

local addresses = require "lunode.net.options"
local line_mode = require "lunode.repl.clients.line_mode"
local proxy = require "lunode.repl.clients.proxy"
local task = require "lunode.task"
local tcp_peer = require "lunode.repl.clients.tcp"

local M = {}

local MAX_CONNECTIONS = 64 -- each keeps up to `read_limit` unread bytes
local MAX_ENDED = 32

local own = {}

---The oldest connection that no earlier call has returned.
---@param seconds? number
function own.accept(link, seconds)
  return task.with_timeout(proxy.seconds(link, seconds), function()
    while not link.closed do
      for _, entry in ipairs(link.kept) do
        if entry.number > link.returned then
          link.returned = entry.number
          return link.object[entry.number]
        end
      end
      link.changed:wait()
    end
    return nil, "the listener is closed", "ENOTCONN"
  end)
end

---Line mode with the newest open connection, or else with the next one.
function own.talk(link)
  line_mode.check(link.feed)
  link.has_waited = true
  while not link.closed do
    for i = #link.kept, 1, -1 do
      if proxy.state(link.kept[i].link) == "connected" then
        return link.object[link.kept[i].number]:talk()
      end
    end
    link.feed:notice "waiting for a connection; Ctrl-C interrupts"
    link.changed:wait()
  end
  error("talk: the listener is closed", 0)
end

local new_object = proxy.type("listen", "l", own)

local function signal(link)
  link.changed:resolve()
  link.changed = task.event()
end

-- A connection that has ended stays readable, and can still be answered, until many others have ended too.
local function drop_oldest_ended(link)
  local ended = {}
  for i, entry in ipairs(link.kept) do
    ended[#ended + 1] = proxy.state(entry.link) ~= "connected" and i or nil
  end
  if #ended > MAX_ENDED then
    local entry = table.remove(link.kept, ended[1])
    link.object[entry.number] = nil
    entry.link.close()
  end
end

local function serve(link, stream)
  link.count = link.count + 1
  local entry = { number = link.count }
  local host, port = stream:peer()
  local address = host and addresses.join(host, port) or "an unknown address"
  link.feed.adopt(entry.number, function(feed)
    link.object[entry.number], entry.link = tcp_peer.accepted(stream, address, link.given, feed, function()
      drop_oldest_ended(link)
    end)
    feed:notice("connected from " .. address)
    return link.object[entry.number], entry.link
  end)
  link.kept[#link.kept + 1] = entry
  signal(link)
  local session = link.feed.session
  if session and session.on_accept then
    session.on_accept(link, entry.number)
  end
  entry.link.done:wait() -- task.listen closes the stream when this function returns
end

---@param where lunode.repl.where
---@param options table  `timeout`, and those of task.listen
---@param feed lunode.repl.feed
---@return table object, lunode.repl.link link
function M.new(where, options, feed)
  local link = proxy.link("listen", where, options, feed)
  link.options.max_connections = options.max_connections or MAX_CONNECTIONS
  link.options.read_limit = options.read_limit or tcp_peer.READ_LIMIT
  link.given, link.object, link.changed = options, new_object(link), task.event()
  link.kept, link.count, link.returned = {}, 0, 0
  local server, err = task.listen(where.host, where.port, link.options, function(stream)
    if not link.closed then
      serve(link, stream)
    end
  end)
  if not server then
    error(err, 0)
  end
  local host, port = server:sock()
  link.client, link.address = server, addresses.join(assert(host), port --[[@as integer]])
  function link.state()
    return "listening"
  end
  function link.release()
    server:close()
    for _, entry in ipairs(link.kept) do
      entry.link.close()
    end
    signal(link)
  end
  return link.object, link
end

return M
