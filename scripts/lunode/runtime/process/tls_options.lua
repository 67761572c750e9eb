-- The options with which a node takes clients and other members by TLS, named as Redis names them where it has them.
local kinds = require "lunode.options.kinds"
local options = require "lunode.options.parser"

local M = {}

local USE = kinds.choice("yes|no|optional", { "yes", "no", "optional" })

---Those of every node.
---@type lunode.options.option[]
M.options = {
  kinds.option("tls-clients", USE, "use TLS for clients; optional also accepts plaintext connections (default no)"),
  kinds.option("tls-http", USE,
    "use TLS for --http (default no; if clients need TLS, the status page needs this option for other machines)"),
  kinds.option("tls-cluster", USE,
    "use TLS between cluster members; optional is for enabling it without downtime (default no)"),
  kinds.option("tls-cert-file", kinds.FILE, "the node's certificate, in PEM format; SIGHUP reloads it"),
  kinds.option("tls-key-file", kinds.FILE, "private key of the certificate (default: in the certificate file)"),
  kinds.option("tls-ca-cert-file", kinds.FILE, "the CA certificates that verify clients and members"),
  kinds.option("tls-auth-clients", USE, "require client certificates (default yes if --tls-ca-cert-file is set)"),
}
M.options[1].instead_of = { "--tls-port" } -- where a node has none

---A port of its own for clients with TLS, as Redis has it.
---@type lunode.options.option
M.port = {
  name = "tls-port",
  value = "[HOST:]PORT",
  help = "additional port for TLS clients, next to the plaintext port (default: none)",
  accepts = "PORT (on the host of --listen) or HOST:PORT",
  parse = function(text)
    local port = options.integer(0, 65535)(text)
    return port and { port = port } or options.address(text)
  end,
}

---What members have of TLS.
---@param settings table
---@return lunode.raft.tls_options? tls
---@return string? fault
function M.of_members(settings)
  local how, cert, ca = settings.tls_cluster, settings.tls_cert_file, settings.tls_ca_cert_file
  if not how or how == "no" then
    return nil
  elseif not (cert and ca) then
    return nil, ("--tls-cluster %s needs a certificate and the members' CA: "
      .. "--tls-cert-file FILE and --tls-ca-cert-file FILE"):format(how)
  end
  return { cert = cert, key = settings.tls_key_file, ca = ca, plain = how == "optional" }
end

---Whether etcd is reached over TLS, with the node's TLS files.
---@param settings table
---@return boolean
function M.for_etcd(settings)
  return table.concat(settings.topology and settings.topology.endpoints or {}):find "https://" ~= nil
end

---Whether the settings give clients a password, or users.
---@param settings table
---@return boolean
function M.has_password(settings)
  return (settings.requirepass or settings.requirepass_file or settings.aclfile or settings.users) ~= nil
end

-- nil: nobody wants any.
local function wish(settings)
  for _, name in ipairs { "tls-port", "tls-clients", "tls-http" } do
    local value = settings[options.config_key(name)]
    if value and value ~= "no" then
      return name
    end
  end
end

local function fault_of(settings)
  local cert, ca, check = settings.tls_cert_file, settings.tls_ca_cert_file, settings.tls_auth_clients
  local wanted, has_password = wish(settings), M.has_password(settings)
  if not wanted and check then
    return "--tls-auth-clients needs --tls-clients yes or --tls-http yes; it does not apply to members, which always "
      .. "verify each other under --tls-cluster"
  elseif not wanted then
    local is_used = settings.tls_cluster or M.for_etcd(settings)
    local idle = not is_used and (cert or ca or settings.tls_key_file)
    return idle and "the TLS options need --tls-clients yes, --tls-http yes or --tls-cluster yes" or nil
  elseif not cert then
    return ("--%s needs a certificate: --tls-cert-file FILE"):format(wanted)
  elseif not ca and check and check ~= "no" then
    return "--tls-auth-clients needs the CA certificates to trust: --tls-ca-cert-file FILE"
  elseif settings.tls_port and (settings.tls_clients or "no") ~= "no" then
    return "--tls-port adds a TLS port next to the plaintext port, and --tls-clients enables TLS on that port; "
      .. "give only one of them"
  elseif settings.tls_http and not settings.http then
    return "--tls-http requires --http HOST:PORT"
  elseif settings.tls_clients == "yes" and not (ca or check or has_password) then
    return "--tls-clients yes would admit every client: give --tls-ca-cert-file FILE to require certificates, or "
      .. "--tls-auth-clients no for encryption alone"
  end
end

---@param settings table
---@return lunode.kv.tls_options? clients  without a port: of those of --listen
---@return lunode.tls_options? http        of --http
---@return string? fault
function M.read(settings)
  local fault, check = fault_of(settings), settings.tls_auth_clients
  if fault then
    return nil, nil, fault
  end
  local function server(how, port)
    return (how or "no") ~= "no" and {
      host = port and port.host, port = port and port.port,
      cert = settings.tls_cert_file, key = settings.tls_key_file, ca = settings.tls_ca_cert_file,
      verify = check == "optional" and check or check ~= "no" and settings.tls_ca_cert_file ~= nil,
      plain = how == "optional",
    } or nil
  end
  return server(settings.tls_port and "yes" or settings.tls_clients, settings.tls_port), server(settings.tls_http)
end

return M
