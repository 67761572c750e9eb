-- What the `start` of a custom node can open. Each port stays open for the life of the process and calls the callbacks
-- that it has at the time, so a reload only replaces those.

local rpc_options = require "lunode.rpc.options"
local rpc_server = require "lunode.rpc.server"
local suggest = require "lunode.options.suggest"
local tcp_server = require "lunode.tcp_server"

local M = {}

---@class lunode.node.custom.port
---@field callbacks table  the current ones
---@field object any  a listener, a UDP socket or a Raft driver
---@field conns? table<lunode.conn, true>
---@field server? lunode.rpc.server

local ALWAYS = { on_connect = true, on_close = true, on_writable = true } -- a listener has them, given or not

---The part of a port's options that a reload cannot change, as text.
---@param given table
---@return string
function M.shape(given)
  local parts = {}
  for _, name in ipairs(suggest.names(given)) do
    local value = given[name]
    local text = type(value) == "table" and "{ " .. M.shape(value) .. " }"
      or type(value) ~= "function" and type(value) ~= "userdata" and ("%q"):format(value)
    parts[#parts + 1] = text and ("%s = %s"):format(name, text) or not ALWAYS[name] and name or nil
  end
  return table.concat(parts, ", ")
end

local function forward(port)
  local options = {}
  for name, value in pairs(port.callbacks) do -- into another table: the order does not show
    options[name] = type(value) == "function" and function(...)
      return port.callbacks[name](...)
    end or value
  end
  return options
end

local function bound(member, port, object, err)
  port.object = object or error(("%s (--listen HOST:PORT)"):format(err), 0)
  member.self.address = rpc_options.join(object:sock())
  return port
end

---Switches a port to other callbacks of the same shape.
---@param port lunode.node.custom.port
---@param callbacks table
function M.switch(port, callbacks)
  port.callbacks = callbacks
  for _, name in ipairs(port.conns and { "on_read", "on_message" } or {}) do
    if callbacks[name] then
      port.object:set_callback(name, callbacks[name]) -- without `forward`, which costs 500 instructions a call
    end
  end
end

---@param member lunode.node.custom.member
---@param callbacks table
---@return lunode.node.custom.port
function M.listen(member, callbacks)
  if callbacks.decoder and callbacks.on_read and not callbacks.on_message then
    error("on_read is not called with a decoder; use on_message", 0)
  end
  local port = { callbacks = callbacks, conns = {} }
  local options = forward(port)
  local function emit(name, ...)
    return port.callbacks[name] and port.callbacks[name](...)
  end
  options.tls = member.options.tls or options.tls
  function options.on_connect(conn)
    port.conns[conn] = true
    emit("on_connect", conn)
  end
  function options.on_close(conn, ...)
    port.conns[conn] = nil
    emit("on_close", conn, ...)
  end
  function options.on_writable(conn)
    emit("on_writable", conn)
    member.store:sync() -- the iteration's own sync has passed, and output is being sent
  end
  local host, number = rpc_options.address(member.options.listen, "listen")
  return bound(member, port, tcp_server.listen(host, number, options))
end

---@param member lunode.node.custom.member
---@return lunode.node.custom.port
function M.serve(member)
  local server, callbacks = rpc_server.adopt(nil, member.methods)
  local port = M.listen(member, callbacks)
  port.server = server
  M.switch(port, callbacks)
  return port
end

---@param member lunode.node.custom.member
---@param callbacks table
---@return lunode.node.custom.port
function M.bind(member, callbacks)
  local port, host, number = { callbacks = callbacks }, rpc_options.address(member.options.listen, "bind")
  return bound(member, port, require("lunode.udp").bind(host, number --[[@as integer]], forward(port)))
end

---@param member lunode.node.custom.member
---@param machine table
---@return lunode.node.custom.port
function M.replicate(member, machine)
  local port = { callbacks = machine }
  local replicated, err = require("lunode.node.custom.replicated").open(member, forward(port))
  member.replicated = replicated or error(err, 0)
  port.object, member.cluster = replicated.driver, replicated.driver
  return port
end

return M
