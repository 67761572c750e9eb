-- Short connections to a cluster address, beside those between members: to see who is there, or to ask one question.

local auth = require "lunode.raft.links.auth"
local codes = require "lunode.errors.codes"
local encryption = require "lunode.raft.links.encryption"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local names = require "lunode.raft.links.names"
local options_of = require "lunode.net.options"

local M = {}

local TIMEOUT = 2 -- seconds for each step
local MAX_ANSWER = 4096 -- bytes

---@class lunode.raft.visit
---@field address string
---@field timeout number  seconds for each step
---@field to string  this and `peer` are as for auth.connect
---@field peer? string
---@field question? any[]  sent after the handshake
---@field lookup_ends? number  the time until which the lookup of a name may outlast `timeout`
---@field max_answer? integer  bytes
---@field is_repeated? boolean  the first attempt has used another secret

---@param transport lunode.raft.transport
---@param visit lunode.raft.visit
---@param fn fun(verdict: string?, value: any, code: lunode.code?)  called once, possibly before this returns: with the
---  outcome of the handshake, "answered" and a frame, "foreign" for another protocol, or nil, the reason and its code
---@param without_tls? boolean  the server was found to have none
function M.visit(transport, visit, fn, without_tls)
  local ok, host, port = pcall(options_of.address, visit.address, "raft")
  if not ok then
    return fn(nil, "it is not HOST:PORT")
  end
  local tls, handshake, verdict, value = transport.options.tls, nil, nil, nil
  local conn, failure = encryption.connect(tls, without_tls, host, port --[[@as integer]], {
    connect_timeout = visit.timeout, read_timeout = visit.timeout, write_timeout = visit.timeout,
    decoder = "msgpack", max_message = visit.max_answer or MAX_ANSWER,
    on_connect = function(conn, err)
      value = err
      if not err then
        local hello
        handshake, hello = auth.connect(transport:credentials(), visit.to, visit.peer)
        conn:write(msgpack.encode(hello))
      end
    end,
    on_message = function(conn, frame)
      local step, what = "answered", frame
      if verdict ~= "known" then
        step, what = assert(handshake):step(frame)
      end
      if step == "say" then
        return conn:write(msgpack.encode(what))
      end
      verdict, value = step, type(what) == "string" and what:sub(1, 500) or what
      if step == "known" and visit.question then
        return conn:write(msgpack.encode(visit.question))
      end
      conn:close()
    end,
    on_bad_message = function()
      verdict, value = "foreign", "the server there is not a cluster member"
    end,
    on_close = function(conn, why, code)
      transport.visits[conn] = nil
      if not transport.closed and encryption.falls_back(tls, without_tls, why) then
        return M.visit(transport, visit, fn, true)
      elseif not transport.closed and handshake and handshake.tries_alternate and not visit.is_repeated then
        return M.visit(transport, setmetatable({ is_repeated = true }, { __index = visit }), fn, without_tls)
      elseif not transport.closed and codes.cause(why, "lookup_timeout") and loop.now() < (visit.lookup_ends or 0) then
        return M.visit(transport, visit, fn, without_tls) -- it joins the lookup that is still running
      end
      fn(verdict, value or why or "the connection was closed", code)
    end,
  })
  if not conn then
    return fn(nil, failure)
  end
  transport.visits[conn] = true
end

---Checks that a server answers at an address, before the leader records that address in the configuration.
---@param transport lunode.raft.transport
---@param id string
---@param address string
---@param fn fun(fault: string?, has_answered: boolean)  called once, possibly before this returns
---@param is_new? boolean  it is no member: ask for it by name, so that another waiting server does not adopt this
---  group. A member is not asked for by name, because that would replace its connection from this one
function M.check(transport, id, address, fn, is_new)
  local visit = {
    address = address, timeout = TIMEOUT, lookup_ends = loop.now() + names.TIMEOUT, to = is_new and id or "", peer = id,
  }
  M.visit(transport, visit, function(verdict, value)
    local found = verdict == "known" and value.id or codes.cause(value, "same_id") -- a leader may have reached itself
    fn(found ~= id and (found and ("%s answers there"):format(found) or value) or nil, verdict ~= nil)
  end)
end

return M
