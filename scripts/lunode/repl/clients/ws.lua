-- `ws` at the prompt: a lunode.http.websocket with a timeout for each wait, whose arrivals are shown.

local http = require "lunode.http"
local line_mode = require "lunode.repl.clients.line_mode"
local loop = require "lunode.loop"
local proxy = require "lunode.repl.clients.proxy"
local task = require "lunode.task"
local websocket = require "lunode.http.websocket"

local M = {}

local MAX_UNREAD = 1 << 20 -- bytes
local SLICE = 32 << 10 -- bytes that line mode decodes in one loop iteration, so that a flood does not delay typing

local function drop_soon(link)
  link.timer = link.timer or loop.timer(0, function()
    link.timer = nil
    if link.is_talking then
      websocket.drop_unread(link.client, SLICE)
    end
  end)
end

local function watch(link)
  local socket, feed = link.client, link.feed
  if link.is_watched or link.closed or not feed:is_live() then
    return
  end
  link.is_watched = true
  websocket.watch(socket, link.is_talking and SLICE or MAX_UNREAD, function(message, kind, is_full)
    feed:bytes(message, kind == "binary")
    if link.is_talking then
      drop_soon(link)
    elseif is_full and not link.was_full then
      link.was_full = true
      feed:notice "1 MiB of messages is unread; more arrive when these have been read"
    end
  end)
  websocket.on_progress(socket, function()
    if not link.closed and link.left:resolve() then
      local reason = socket.close_reason ~= "" and ": " .. socket.close_reason or ""
      feed:notice(("closed with code %d%s"):format(socket.close_code, reason))
    end
  end)
end

local own = {}

---@param seconds? number
function own.read(link, seconds)
  return task.with_timeout(proxy.seconds(link, seconds), link.client.receive, link.client)
end
own.receive = own.read

function own.close(link, code, reason)
  local socket = link.client
  proxy.attempt(socket.close, socket, code, reason)
  link.close()
end

function own.talk(link)
  line_mode.check(link.feed)
  local _ <close> = setmetatable({}, { __close = function()
    websocket.drop_unread(link.client, MAX_UNREAD)
  end })
  line_mode.run(link, function()
    watch(link)
    websocket.drop_unread(link.client, SLICE)
  end, function(line)
    return link.client:send(line)
  end)
end

local new_object = proxy.type("ws", "w", own)

---@param url string
---@param options table  those of http.websocket; `timeout` also applies to `read`
---@param feed lunode.repl.feed
---@return table object, lunode.repl.link link
function M.new(url, options, feed)
  local socket, err = http.websocket(url, options)
  if not socket then
    error(err, 0)
  end
  local link = proxy.link("ws", { address = require("lunode.net.url").redact(url) }, options, feed)
  link.client = socket
  function link.state()
    return socket.close_code and ("closed with code %d"):format(socket.close_code) or "connected"
  end
  function link.release()
    socket:close()
  end
  feed:certificate(websocket.conn(link.client))
  loop.defer(function() -- the input assigns the client to its variable first
    watch(link)
  end)
  return new_object(link), link
end

return M
