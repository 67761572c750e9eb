-- Checks that a server answers at an address, before the leader records that address in the configuration.

local auth = require "lunode.raft.links.auth"
local codes = require "lunode.codes"
local encryption = require "lunode.raft.links.encryption"
local msgpack = require "lunode.msgpack"
local options_of = require "lunode.rpc.options"

local M = {}

local TIMEOUT = 2 -- seconds for each step
local MAX_ANSWER = 4096 -- bytes

---@param driver lunode.raft.driver
---@param id string
---@param address string
---@param fn fun(fault: string?, has_answered: boolean?)  called once, possibly before this returns
---@param is_new? boolean  it is no member: ask for it by name, so that another waiting server does not adopt this group
---@param without_tls? boolean  the server was found to have none
function M.check(driver, id, address, fn, is_new, without_tls)
  local ok, host, port = pcall(options_of.address, address, "raft")
  if not ok then
    return fn "it is not HOST:PORT"
  end
  local tls, handshake, found, fault = driver.options.tls, nil, nil, nil
  local has_answered = false
  local conn, failure = encryption.connect(tls, without_tls, host, port --[[@as integer]], {
    connect_timeout = TIMEOUT, read_timeout = TIMEOUT, write_timeout = TIMEOUT,
    decoder = "msgpack", max_message = MAX_ANSWER,
    on_connect = function(conn, err)
      fault = err
      if not err then -- for whoever is there, so that it does not replace the connection between two members
        local hello
        handshake, hello = auth.connect(driver.transport:credentials(), is_new and id or "", not is_new and id or nil)
        conn:write(msgpack.encode(hello))
      end
    end,
    on_message = function(conn, frame)
      local verdict, value = assert(handshake):step(frame)
      if verdict == "say" then
        return conn:write(msgpack.encode(value))
      end
      has_answered = true
      found = verdict == "known" and value.id or codes.cause(value, "same_id") -- a leader may have reached itself
      fault = found and ("%s answers there"):format(found) or value:sub(1, 500)
      conn:close()
    end,
    on_bad_message = function()
      fault, has_answered = "the server there is not a cluster member", true
    end,
    on_close = function(_, why)
      if not (found or without_tls or driver.closed) and encryption.falls_back(tls, false, why) then
        return M.check(driver, id, address, fn, is_new, true)
      end
      fn(found ~= id and (fault or why or "the connection was closed") or nil, has_answered)
    end,
  })
  if not conn then
    fn(failure)
  end
end

return M
