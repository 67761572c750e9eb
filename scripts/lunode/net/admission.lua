-- The admission rule of every kind of node: without a password or a secret, its own ports serve only its own machine.
-- This module decides; the ports and the start of each kind ask it. It checks no password (acl/) and no secret
-- (raft/links/auth.lua).

local M = {}

local PUBLIC = "%s is reachable from other machines, so the members need a secret or certificates (--tls-cluster yes)"
local PASSWORD = "clients need a password, so the members need a secret: without one, any process could join and read "
  .. "all data"
local CERTIFICATE = "clients need a certificate, so the members need a secret: without one, a client could join and "
  .. "read all data"
local REMEDY = ". Create one with `head -c 32 /dev/urandom | base64`, and give it as --cluster-secret-file FILE (in a "
  .. "script, cluster.secret). To add it to a running cluster, also give --cluster-secret-optional "
  .. "(cluster.secret_optional) for one rolling restart"

---The cause and the remedy for a client that protected mode refuses.
M.PROTECTED = "this node has no password, so it accepts only clients on its own machine; set one with "
  .. "--requirepass-file FILE, or on a trusted network give --protected no"

---The same for an HTTP request that names a domain.
M.BY_DOMAIN = "this node has no password, so it accepts only requests for its IP address or localhost, not for a "
  .. "domain; set one with --requirepass-file FILE, or behind a proxy give --protected no"

---@param address string  "HOST", "HOST:PORT" or "[HOST]:PORT"
---@return string
local function host_of(address)
  return address:match "^%[(.*)%]" or address:match "^([^:]*):%d+$" or address
end

---Whether an address is on loopback or a Unix socket. A name is not, because it may stand for any machine.
---@param address string?  with or without a port; nil if the connection has already ended
---@return boolean
function M.is_local(address)
  local host = host_of(address or "")
  return host:find "^127%.[%d.]+$" ~= nil or host == "::1" or host:find "^::ffff:127%." ~= nil
    or host:find "^unix:" ~= nil
end

---Whether an HTTP request names its server by a domain. In DNS rebinding, a foreign web page reaches this machine
---through its own domain, which resolves to a local address for a moment.
---@param request lunode.http.request
---@return boolean
function M.names_domain(request)
  local host = (request.headers.host or ""):gsub(":%d*$", "")
  return host:find(".", 1, true) ~= nil and not (host:find "^%d+%.%d+%.%d+%.%d+$" or host:find "^%[")
end

---Whether the peer of a Unix socket runs as this process's user or as root. The mode of the socket's file is no
---substitute, because an abstract socket has none.
---@param conn lunode.conn
---@return boolean
function M.is_own_user(conn)
  local pid, uid = conn:credentials()
  return pid ~= nil and (uid == 0 or uid == require("lunode.posix").geteuid())
end

---@param address string
---@return boolean
local function is_public_ip(address)
  local host = host_of(address)
  local is_ip = host:find "^%d+%.%d+%.%d+%.%d+$" ~= nil or host:find(":", 1, true) ~= nil
  return is_ip and host ~= "0.0.0.0" and host ~= "::" and not M.is_local(host)
end

-- A wildcard or a name may lead only to loopback, as in a simulated world. If it does not, the members refuse each
-- other when they connect.
---@param cluster lunode.node.cluster_options
---@return string? address
local function public_address(cluster)
  local initial = {}
  for _, address in pairs(cluster.init or {}) do
    initial[#initial + 1] = address
  end
  table.sort(initial)
  for _, address in ipairs { cluster.listen or "", cluster.address or "", table.unpack(initial) } do
    if is_public_ip(address) then
      return address
    end
  end
end

---What a node asks of its clients.
---@class lunode.admission.clients
---@field has_password? boolean  it is configured with a password or with users
---@field tls? lunode.tls_options  of a port for clients

---Why a member must not start without a secret, with the remedy.
---@param cluster lunode.node.cluster_options?
---@param clients lunode.admission.clients
---@param public? string  an address of the member that the caller knows to be reachable from other machines
---@return string? fault
function M.secret_fault(cluster, clients, public)
  if not cluster or cluster.secret then
    return nil
  elseif cluster.secret_optional then
    return "--cluster-secret-optional (cluster.secret_optional) needs a secret"
  end
  local tls = clients.tls
  if tls and (tls.verify or tls.verify == nil and tls.ca) then -- members check only the CA of a certificate
    return CERTIFICATE .. REMEDY
  elseif cluster.tls and not cluster.tls.plain then
    return nil
  end
  public = public or public_address(cluster)
  if public then
    return PUBLIC:format(public) .. REMEDY
  end
  return clients.has_password and PASSWORD .. REMEDY or nil
end

return M
