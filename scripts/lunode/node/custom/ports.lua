-- What the `start` of a custom node can open. Each port stays open across reloads and calls the callbacks that it has
-- at the time, so a reload only replaces those.

local collections = require "lunode.collections"
local logger = require "lunode.logger"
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
---@field methods? table<string, function>  the handlers that `server` calls
---@field name? string  of the setting that has its number; nil for the port of --listen
---@field address? string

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

local function open(member, port, name, fn, options)
  local host, number = rpc_options.address(member.options.listen, "listen")
  if name then
    host, number = host:find "^unix:" and "127.0.0.1" or host, member.values[name]
  end
  local object, err = fn(host, number, options)
  port.object = object or error(("%s (%s)"):format(err,
    name and ("--%s PORT"):format(name:gsub("_", "-")) or "--listen HOST:PORT"), 0)
  port.name, port.address = name, rpc_options.join(object:sock())
  member.self.address = name and member.self.address or port.address
  return port
end

---Replaces the contents of a table that a server refers to.
---@param target table
---@param source table?
function M.refill(target, source)
  for name in pairs(target) do -- only removes
    target[name] = nil
  end
  collections.merge(target, source)
end

---Switches a port to other callbacks of the same shape.
---@param port lunode.node.custom.port
---@param callbacks table
function M.switch(port, callbacks)
  if port.methods then
    return M.refill(port.methods, callbacks)
  end
  port.callbacks = callbacks
  for _, name in ipairs(port.conns and { "on_read", "on_message" } or {}) do
    if callbacks[name] then
      port.object:set_callback(name, callbacks[name]) -- without `forward`, which costs 500 instructions a call
    end
  end
end

---@param member lunode.node.custom.member
---@param callbacks table
---@param name? string
---@return lunode.node.custom.port
function M.listen(member, callbacks, name)
  if callbacks.decoder and callbacks.on_read and not callbacks.on_message then
    error("on_read is not called with a decoder; use on_message", 0)
  end
  local port = { callbacks = callbacks, conns = {} }
  local options = forward(port)
  local function emit(event, ...)
    return port.callbacks[event] and port.callbacks[event](...)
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
  end
  return open(member, port, name, tcp_server.listen, options)
end

---@param member lunode.node.custom.member
---@param name? string
---@return lunode.node.custom.port
function M.serve(member, _, name)
  local handlers = {}
  local server, callbacks = rpc_server.adopt(nil, handlers)
  local port = M.listen(member, callbacks, name)
  M.switch(port, callbacks)
  port.server, port.methods = server, handlers
  return port
end

---@param member lunode.node.custom.member
---@param callbacks table
---@param name? string
---@return lunode.node.custom.port
function M.bind(member, callbacks, name)
  local port = { callbacks = callbacks }
  return open(member, port, name, require("lunode.udp").bind, forward(port))
end

---@param member lunode.node.custom.member
---@param machine table
---@return lunode.node.custom.port
function M.replicate(member, machine)
  local port = { callbacks = machine }
  local replicated, err = require("lunode.node.custom.replicated").open(member, forward(port))
  if not replicated then
    error(err, 0)
  end
  member.replicated, member.links.is_replicated = replicated, true
  port.object, member.cluster = replicated.driver, replicated.driver
  return port
end

---Stops accepting clients, and closes the connections once their output is sent.
---@param port lunode.node.custom.port
---@param how? "close"|"abort"  "abort" drops the output
function M.close(port, how)
  port.object:close()
  for conn in pairs(port.conns or {}) do -- each closes later, in the loop's order
    conn[how or "close"](conn)
  end
end

-- ---------------------------------------------------------------- the state machine at a reload

local function snapshot_of(machine)
  local snapshot, pieces = machine.snapshot(), {}
  if type(snapshot) == "string" then
    return { snapshot }
  end
  for piece in snapshot do
    pieces[#pieces + 1] = piece
  end
  return pieces
end

---Takes a snapshot of the running machine, because its state may be in variables that a reload replaces.
---@param port lunode.node.custom.port  of `replicate`
---@return string[]? pieces  nil for a machine whose state is a store
function M.save_machine(port)
  if port.callbacks.attach then
    return nil
  end
  local ok, pieces = pcall(snapshot_of, port.callbacks)
  if not ok then
    logger.warn("the new state machine has only what is in self.state, because snapshot fails: %s", tostring(pieces))
  end
  return ok and pieces or nil
end

---Gives a machine the current state, as the driver does at startup. Raises the machine's errors.
---@param port lunode.node.custom.port
---@param machine lunode.raft.machine
---@param pieces string[]?  from `save_machine`
function M.load_machine(port, machine, pieces)
  if machine.attach then
    local ok, err = machine.attach(port.object.store)
    return ok or error("attach has refused the store: " .. tostring(err), 0)
  elseif pieces then
    local at = 0
    machine.restore(function()
      at = at + 1
      return pieces[at]
    end)
  end
end

return M
