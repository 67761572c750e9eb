-- Who may connect to the node, and what a connection calls: its messages go to kv.path.dispatch.
local command = require "lunode.kv.command"
local limits = require "lunode.kv.node.limits"
local parameters = require "lunode.kv.node.parameters"
local resp = require "lunode.resp"
local sessions = require "lunode.kv.path.session"

local M = {}

-- Replies can be as large as values and key listings; all that clients leave unread is bounded by kv.node.limits.
local OUTPUT_CAP = 8 << 30

local KEEPALIVE = parameters.defaults().keepalive
local MAXCLIENTS = resp.error("ERR max number of clients reached")

-- nil: it may stay. While the users are unknown, protected mode is left to kv.node.gate.
local function refusal(node, conn)
  return node.gate:knows_users() and node.acl:protection(conn)
    or node.stats.clients >= node.maxclients and MAXCLIENTS or nil
end

---@param node lunode.kv.node
---@param redirects? boolean  its clients are told who serves a key, in place of being served by any node
---@return table callbacks  for tcp_server.listen
function M.callbacks(node, redirects)
  local all, stats = node.sessions, node.stats
  local of_messages = node.dispatcher
  return {
    decoder = "resp",
    cap = OUTPUT_CAP,
    queue_replies = true,
    spare_files = limits.SPARE_FILES,
    keepalive = parameters.keepalive(node.settings.keepalive),
    on_connect = function(conn)
      local refused = refusal(node, conn)
      if refused then
        stats.rejected = stats.rejected + 1
        resp.reply(conn, refused)
        conn:close()
        return
      end
      stats.connections = stats.connections + 1
      stats.clients = stats.clients + 1
      all[conn] = sessions.new(node, conn, node.next_id, node.ctx.now or node:read_clock(), redirects)
      node.next_id = node.next_id + 1
      if node.settings.keepalive ~= KEEPALIVE then
        conn:set { keepalive = parameters.keepalive(node.settings.keepalive) }
      end
      node.channels:set_limit(all[conn])
    end,
    names = command.names,
    ahead = not node.writes.sequences and node.db.rows or nil, -- sequences prefetch when they run
    on_message = of_messages.on_message,
    on_short_message = of_messages.on_short_message,
    on_long_message = of_messages.on_long_message,
    on_error = of_messages.on_error,
    on_bad_message = function(conn, err)
      resp.reply(conn, resp.error("ERR Protocol error: " .. err))
    end,
    on_close = function(conn, _, code)
      if all[conn] then
        limits.tell_closed(all[conn], code)
        all[conn]:end_()
        all[conn] = nil
        stats.clients = stats.clients - 1
        if node.closing and stats.clients == 0 and not node:is_waiting() then
          node:finish()
        end
      end
    end,
  }
end

return M
