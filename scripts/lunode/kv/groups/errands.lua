-- A node's own commands for other groups, each with its reply; no client has sent them. What was refused because a
-- group has another leader, or none for now, is sent again (kv.groups.router).
local loop = require "lunode.loop"
local log_commands = require "lunode.kv.log_commands"
local orders = require "lunode.kv.path.order"
local resp = require "lunode.resp"
local sessions = require "lunode.kv.path.session"
local slot_of = require("lunode.slot").of

local M = {}

local MINUS = ("-"):byte()
local BRIEFLY = 0.2 -- seconds: enough to find a group's leader

local function ignore() end

local function send(router, group, entry, args, fn, protocol, patience)
  local session = sessions.without_connection(router.node, { protocol = protocol, redirects = false, epoch = 0 })
  session.order = orders.new(session)
  local request = session.order:add(entry, args, 1)
  request.group, request.deadline = group, loop.now() + patience
  request.whole = { add = function(_, _, bytes)
    fn(bytes)
  end }
  router:send(request)
end

---Sends a command of the node's own to a group, this one's own included.
---@param router lunode.kv.router
---@param group string?  nil: the one that has the command's keys
---@param name string  as log_commands has it
---@param args string[]
---@param fn fun(bytes: string)  with the reply; UNKNOWN where it may have been done
---@param protocol? 2|3  of the reply
function M.send(router, group, name, args, fn, protocol)
  send(router, group, log_commands.find_own(name), args, fn, protocol or 2, router.node.writes.patience)
end

---As `send`, for a command that only reads. That can be repeated, so the first try goes straight to the log or the
---link, which costs much less than the router.
---@param router lunode.kv.shard_router
---@param group string?  nil: the one that has the first argument as a key
---@param name string
---@param args string[]
---@param fn fun(bytes: string)
---@param protocol 2|3
function M.read(router, group, name, args, fn, protocol)
  local node, groups, entry = router.node, router.groups, log_commands.find_own(name)
  local target = group or groups:route(slot_of(args[1]))
  local deadline, address = loop.now() + node.writes.patience, groups:address_of(target)
  local function on_done(bytes)
    if bytes:byte() ~= MINUS or router.closed then
      return fn(bytes)
    end
    send(router, group, entry, args, fn, protocol, deadline - loop.now())
  end
  if target == groups.name then
    local session = sessions.without_connection(node, { protocol = protocol })
    node.writes:submit { session = session, entry = entry, args = args, protocol = protocol, on_done = on_done }
  elseif address and not groups:is_new() then
    router.pool:shared(address, protocol):send {
      entry = entry, request = resp.command(entry.log_name, table.unpack(args)), on_done = on_done,
    }
  else
    M.send(router, group, name, args, fn, protocol)
  end
end

---Sends any command to a group that may be gone for good: nobody waits for it.
---@param router lunode.kv.router
---@param group string
---@param entry lunode.kv.entry
---@param args string[]
function M.offer(router, group, entry, args)
  send(router, group, entry, args, ignore, 2, BRIEFLY)
end

local NOT_EXECUTED = { CLUSTERDOWN = "is unavailable", MISCONF = "has a full disk", TRYAGAIN = "is busy" }

---The error for a command that several shards have answered, if any has failed. A refusal says that nothing was
---executed, which is untrue for a write that another shard has accepted.
---@param entry lunode.kv.entry
---@param replies string[]
---@param has_effect boolean?  it was also offered to shards that nobody waits for
---@return string? bytes
function M.failure(entry, replies, has_effect)
  local failure
  for _, bytes in ipairs(replies) do
    local code = bytes:match "^%-(%u*)"
    failure = code == "UNKNOWN" and bytes or failure or code and bytes
    has_effect = has_effect or not code
  end
  local code = failure and failure:match "^%-(%u*)"
  if entry.write and has_effect and NOT_EXECUTED[code] then
    return ("-%s Only some shards have executed the command, because another one %s; retry it\r\n")
      :format(code, NOT_EXECUTED[code])
  end
  return failure
end

return M
