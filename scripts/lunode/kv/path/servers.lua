-- Where clients reach the node: one port, with TLS or without, or a plain one and one with TLS; and in one of many
-- groups another one, for clients that know Redis Cluster. Admits connections, whose
-- messages go to kv.path.dispatch.
local command = require "lunode.kv.command"
local ignored = require "lunode.errors.ignored"
local limits = require "lunode.kv.node.limits"
local node_tls = require "lunode.net.tls"
local parameters = require "lunode.kv.node.parameters"
local resp = require "lunode.resp"
local sessions = require "lunode.kv.path.session"
local tcp_server = require "lunode.tcp_server"

local M = {}

local REDIRECTING = 10000 -- above the plain port, unless another one is given
local LAST_PORT = 65535

-- Replies can be as large as values and key listings; all that clients leave unread is bounded by client_memory.
local OUTPUT_CAP = 8 << 30

local KEEPALIVE = parameters.defaults().keepalive
local MAXCLIENTS = resp.error("ERR max number of clients reached")

-- nil: it may stay. While the users are unknown, protected mode is left to kv.node.gate.
local function refusal(node, conn)
  return node.gate:knows_users() and node.acl:protection(conn)
    or node.stats.clients >= node.maxclients and MAXCLIENTS or nil
end

---@param node lunode.kv.node
---@param redirects? boolean  redirect clients to the node that serves a key, instead of forwarding
---@return table callbacks  for tcp_server.listen
local function callbacks_of(node, redirects)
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
      node.sessions_by_id[node.next_id], node.next_id = all[conn], node.next_id + 1
      if node.settings.keepalive ~= KEEPALIVE then
        conn:set { keepalive = parameters.keepalive(node.settings.keepalive) }
      end
      node.channels:set_limit(all[conn])
      if redirects and node.settings.requires_certificates and not conn:tls() then -- see `redirecting_tls`
        all[conn].lacks_certificate = true
        all[conn]:update()
      end
    end,
    names = command.names,
    ahead = not node.writes.sequences and node.db.rows or nil, -- sequences prefetch when they run
    on_message = of_messages.on_message,
    on_short_message = of_messages.on_short_message,
    on_long_message = of_messages.on_long_message,
    on_error = of_messages.on_error,
    on_bad_message = of_messages.on_bad_message,
    on_close = function(conn, _, code)
      if all[conn] then
        limits.tell_closed(all[conn], code)
        all[conn]:end_()
        node.sessions_by_id[all[conn].id], all[conn] = nil, nil
        stats.clients = stats.clients - 1
        if node.closing and stats.clients == 0 and not (node.timers.grace and node:is_waiting()) then
          node:finish()
        end
      end
    end,
  }
end

-- Servers that are one to the node, as far as it uses them.
---@class lunode.kv.servers
---@field list lunode.server[]  the plain one first
---@field encrypted lunode.server?
---@field redirecting lunode.server?
---@field close fun(self)
---@field hold fun(self, mark: integer)
---@field release fun(self, mark: integer)
local methods = {}
local servers_mt = { __name = "lunode.kv.servers", __index = methods }

for _, name in ipairs { "close", "hold", "release" } do
  methods[name] = function(self, ...)
    for _, server in ipairs(self.list) do
      server[name](server, ...)
    end
  end
end

---@return string? host, integer port  the plain one's
function methods:sock()
  return self.list[1]:sock()
end

---@return integer bytes
function methods:queued()
  local bytes = 0
  for _, server in ipairs(self.list) do
    bytes = bytes + server:queued()
  end
  return bytes
end

---@return integer received, integer sent
function methods:traffic()
  local received, sent = 0, 0
  for _, server in ipairs(self.list) do
    local more_received, more_sent = server:traffic()
    received, sent = received + more_received, sent + more_sent
  end
  return received, sent
end

local function show_settings(node, tls, port)
  local settings = node.settings
  settings.requires_certificates = node_tls.verification(tls) == true and not (tls.plain or tls.port)
  settings["tls-port"] = tostring(port)
  settings["tls-cert-file"], settings["tls-key-file"] = tls.cert, tls.key or tls.cert
  settings["tls-ca-cert-file"] = tls.ca or ""
  settings["tls-auth-clients"] = tls.verify == "optional" and "optional" or tls.verify and "yes" or "no"
end

-- The options of TLS itself.
local function tls_options(tls)
  return { cert = tls.cert, key = tls.key, ca = tls.ca, verify = tls.verify, plain = tls.plain }
end

-- Files that cannot be taken raise.
local function listen(node, host, port, tls, redirects)
  local callbacks = callbacks_of(node, redirects)
  callbacks.tls = tls and tls_options(tls)
  local ok, server, err, code = pcall(tcp_server.listen, host, port, callbacks)
  if not ok then
    return nil, tostring(server), "EINVAL", "tls"
  elseif server then
    node.client_memory:add(server)
  end
  return server, err, code
end

-- The options of TLS where clients that know Redis Cluster come, and other groups' nodes: these come with TLS where
-- members do. Who may come without it elsewhere may do so here.
local function redirecting_tls(node, tls)
  local members = node.cluster:tls()
  local options = tls and tls_options(tls) or members and { cert = members.cert, key = members.key, ca = members.ca }
  if options then
    options.plain = options.plain or not tls or tls.port ~= nil or not members
  end
  return options or false
end

local function open_redirecting(node, given, port, tls)
  if not given then
    given = node.port == 0 and 0 or port + REDIRECTING <= LAST_PORT and port + REDIRECTING or port - REDIRECTING
  end
  local server, err, code, reason = listen(node, node.host, given, redirecting_tls(node, tls), true)
  return server, err, code, reason or "redirect_listen"
end

---@param node lunode.kv.node
---@param tls? lunode.kv.tls_options  without a port: the node's own speaks TLS
---@param redirecting? integer  of one of many groups: the port for clients that know Redis Cluster (default: 10000
---   above the node's own)
---@return lunode.server|lunode.kv.servers|nil
---@return string? err, lunode.code? code
---@return string? reason  "listen", "tls_listen", "redirect_listen", or "tls": its files
function M.open(node, tls, redirecting)
  ignored.keys("kv.start: tls", tls, { "ca", "cert", "host", "key", "plain", "port", "verify" })
  local beside = tls and tls.port
  local first, err, code, reason = listen(node, node.host, node.port, not beside and tls or false)
  if not first then
    return nil, err, code, reason or "listen"
  end
  local self, _, port = setmetatable({ list = { first }, encrypted = nil, redirecting = nil }, servers_mt), first:sock()
  if beside then
    self.encrypted, err, code, reason = listen(node, tls.host or node.host, tls.port, tls)
    self.list[2], reason = self.encrypted, reason or "tls_listen"
  end
  if node.groups and not err then
    self.redirecting, err, code, reason = open_redirecting(node, redirecting, port, tls)
    self.list[#self.list + 1] = self.redirecting
  end
  if err then
    self:close()
    return nil, err, code, reason
  end
  node.settings["tls-cluster"] = node.cluster ~= nil and node.cluster:tls() ~= nil
  if tls then
    show_settings(node, tls, select(2, (self.encrypted or first):sock()))
  end
  return self.list[2] and self or first
end

---Reads the certificates again, for clients that connect from now on. Raises where they cannot be taken.
---@param node lunode.kv.node
---@param tls lunode.kv.tls_options?  nil: only members use TLS
function M.set_tls(node, tls)
  local server = node.server
  local first = server.encrypted or server.list and server.list[1] or server
  if tls then
    first:set_tls(tls_options(tls))
    show_settings(node, tls, select(2, first:sock()))
  end
  if server.redirecting then
    server.redirecting:set_tls(redirecting_tls(node, tls))
  end
end

return M
