-- Authenticates a peer's connection before its calls. A peer reconnects automatically, and a new connection is the
-- default user's.

local errors = require "lunode.rpc.errors"
local task = require "lunode.task"

local M = {}

---@class lunode.rpc.caller
---@field user? string
---@field password? string
---@field introduce? fun(peer: lunode.rpc.peer, options: lunode.rpc.call_options?): lunode.rpc.error?  replaces both

-- By peer: the connection on which the caller is known, and an event while it is making itself known.
local sessions = setmetatable({}, { __mode = "k" })

---Sends the user and the password to a service.
---@param peer lunode.rpc.peer
---@param as lunode.rpc.caller
---@param options lunode.rpc.call_options?
---@return lunode.rpc.error? err
function M.send_password(peer, as, options)
  local _, err = peer:call("service.auth", { as.password or "", as.user }, options)
  return err
end

local function authenticate(peer, as, options)
  if as.introduce then
    return as.introduce(peer, options)
  end
  return M.send_password(peer, as, options)
end

---Returns once the current connection is authenticated. Concurrent calls share one attempt.
---@param peer table  a lunode.rpc.peer
---@param as lunode.rpc.caller
---@param options lunode.rpc.call_options?
---@return lunode.rpc.error? err
function M.sign_in(peer, as, options)
  local session = sessions[peer] or {}
  sessions[peer] = session
  while not (peer.connection and session.connection == peer.connection and not peer.connection.closed) do
    local attempt = session.attempt
    if not attempt then
      attempt = task.completion()
      session.attempt = attempt
      task.spawn_unowned(function() -- the caller may be cancelled while others wait
        local err = authenticate(peer, as, options)
        session.attempt, session.connection = nil, not err and peer.connection
        attempt:resolve(err)
      end)
    end
    local err, _, code = attempt:wait(options and options.timeout)
    if err or code then
      local message = err and err.message or "the member does not answer"
      return errors.definite(err and err.code or code, message)
    end
  end
end

return M
