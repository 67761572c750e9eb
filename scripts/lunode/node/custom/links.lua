-- The connections between the members of a custom node. raft/transport connects, authenticates and watches them; on
-- each, rpc/wire carries calls, and frames of the form {"data", value} carry the script's own messages.

local dispatch = require "lunode.rpc.dispatch"
local greeting = require "lunode.rpc.greeting"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local rpc_server = require "lunode.rpc.server"
local transport = require "lunode.raft.transport"
local wire = require "lunode.rpc.wire"

local M = {}

M.TIMEOUT = 1 -- seconds; the default of calls
local SILENCE = 2 -- seconds after which a connection counts as lost
local MAX_MESSAGE = 16 << 20

---@class lunode.node.custom.links
---@field methods table<string, function>  the handlers of calls
---@field callbacks lunode.node.peer_callbacks
---@field outgoing table<string, lunode.rpc.connection>  by id, while connected
---@field connector lunode.raft.transport?  nil without other members
---@field private settings table  for rpc/wire
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.links" }

---@return lunode.node.custom.links
function M.new()
  local handlers = {}
  local settings = rpc_server.settings(handlers, { timeout = M.TIMEOUT, max_message = MAX_MESSAGE })
  return setmetatable({ methods = handlers, callbacks = {}, outgoing = {}, settings = settings }, metatable)
end

---Calls one of the script's callbacks. Its errors do not close the connection, which also carries calls.
---@param name string
---@param ... any
function methods:emit(name, ...)
  local callback = self.callbacks[name]
  if callback then
    local ok, err = xpcall(callback, debug.traceback, ...)
    return ok or loop.report(tostring(err))
  end
end

local function attach(self, conn, id)
  local connection = wire.new(conn, self.settings)
  connection.address = id -- for ctx.peer and error messages
  return connection
end

---@param name string
---@param options lunode.node.custom.options
---@param sync fun()  syncs the store
---@return string? err
function methods:open(name, options, sync)
  local cluster = assert(options.cluster)
  local links ---@type lunode.raft.transport
  local function on_frame(id, frame, conn)
    if frame[1] == "data" then
      return self:emit("on_read", id, frame[2])
    end
    return (wire.by_conn[conn] or attach(self, conn, id)) and dispatch.on_message(conn, frame)
  end
  local opened, err = transport.open {
    id = options.id, cluster = "node " .. name, label = "peers", disk = "", format = 1, patience = SILENCE,
    secret = cluster.secret, tls = cluster.tls, listen = cluster.listen, address = cluster.init[options.id],
    max_message = MAX_MESSAGE,
    group = function() return "" end,
    address_of = function(id) return cluster.init[id] end,
    accept = function(who, decide)
      decide(not cluster.init[who.id] and ("%s is not in --cluster-init"):format(who.id) or nil)
    end,
    on_connected = function(id)
      local connection = attach(self, links.peers[id].conn, id)
      connection.accepted, self.outgoing[id] = false, connection -- it keeps reading while its own queue is full
      greeting.start(connection, function() end)
      self:emit("on_connect", id)
    end,
    on_lost = function(id)
      self.outgoing[id] = nil
      self:emit("on_close", id)
    end,
    on_frame = function(id, frame) on_frame(id, frame, links.incoming[id]) end,
    on_reply = function(id, frame) dispatch.on_message(links.peers[id].conn, frame) end,
    on_question = function() end,
    on_writable = function(conn)
      local connection = wire.by_conn[conn]
      if connection then
        dispatch.on_writable(conn)
        if self.outgoing[connection.address] == connection then
          self:emit("on_writable", connection.address)
        end
        sync() -- the iteration's own sync has passed, and output is being sent
      end
    end,
    on_close = function(conn, why, code)
      if wire.by_conn[conn] then
        wire.by_conn[conn]:lost(why, code)
      end
    end,
  }
  self.connector, links = opened, opened --[[@as lunode.raft.transport]]
  return err and ("cannot listen for members on %s: %s"):format(cluster.listen, err)
end

---@param id string
---@param value any
---@return boolean? room
---@return string? err, string? code
function methods:write(id, value)
  if not self.outgoing[id] then
    return nil, ("there is no connection to %s"):format(id), "ENOTCONN"
  end
  return msgpack.write(self.outgoing[id].conn, { "data", value })
end

---Whether a handler is running or a call is in flight.
---@return boolean
function methods:is_busy()
  for _, connection in pairs(self.outgoing) do -- the order does not show
    if connection.in_flight > 0 then
      return true
    end
  end
  return self.settings.gate.active > 0
end

---@param tls lunode.raft.tls_options
function methods:set_tls(tls)
  return self.connector and self.connector:set_tls(tls)
end

---@param primary string?
---@param alternate string?
function methods:set_secrets(primary, alternate)
  return self.connector and self.connector.secrets:set(primary, alternate)
end

function methods:close()
  self.callbacks, self.outgoing = {}, {}
  return self.connector and self.connector:close()
end

return M
