-- The options with which a node takes clients and other members by TLS, named as Redis names them where it has them.
local options = require "lunode.cli.options"
local topology_options = require "lunode.cli.topology_options"

local M = {}

local CHECKS = { "yes", "no", "optional" }

local function file(name, help)
  return { name = name, value = "FILE", help = help, accepts = "the name of a file", parse = options.nonempty }
end

local function choice(name, help)
  return {
    name = name, value = "yes|no|optional", help = help, accepts = "one of " .. table.concat(CHECKS, ", "),
    parse = options.one_of(CHECKS),
  }
end

---Those of every node.
---@type lunode.cli.option[]
M.options = {
  choice("tls-clients", "whether clients speak TLS where the node listens; optional: those without may come, too "
    .. "(default no)"),
  choice("tls-http", "the same of --http (default no)"),
  choice("tls-cluster", "the same of members of a cluster; optional is for a change-over (default no)"),
  file("tls-cert-file", "the node's certificate, in PEM format; SIGHUP reads it again"),
  file("tls-key-file", "its key (default: in the same file)"),
  file("tls-ca-cert-file", "the authorities whose clients, and members, may come"),
  choice("tls-auth-clients", "whether clients need a certificate (default yes where there is a --tls-ca-cert-file)"),
}
M.options[1].instead_of = { "--tls-port" } -- where a node has none

---A port of its own for clients with TLS, as Redis has it.
---@type lunode.cli.option
M.port = {
  name = "tls-port",
  value = "[HOST:]PORT",
  help = "a port for clients with TLS, beside the plain one (default: none)",
  accepts = "PORT, at the host of --listen, or HOST:PORT",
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
    return nil, ("--tls-cluster %s needs a certificate and the authorities of the members': --tls-cert-file FILE and "
      .. "--tls-ca-cert-file FILE"):format(how)
  end
  return { cert = cert, key = settings.tls_key_file, ca = ca, plain = how == "optional" }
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
  local wanted = wish(settings)
  if not wanted then
    local is_used = settings.tls_cluster or topology_options.uses_tls(settings)
    local idle = check or not is_used and (cert or ca or settings.tls_key_file)
    return idle and "the options of TLS need --tls-clients yes, --tls-http yes or --tls-cluster yes" or nil
  elseif not cert then
    return ("--%s needs a certificate: --tls-cert-file FILE"):format(wanted)
  elseif not ca and check and check ~= "no" then
    return "--tls-auth-clients needs the authorities to trust: --tls-ca-cert-file FILE"
  elseif settings.tls_port and (settings.tls_clients or "no") ~= "no" then
    return "--tls-port is a port beside a plain one, and --tls-clients makes that speak TLS: give one of them"
  elseif settings.tls_http and not settings.http then
    return "--tls-http is for --http HOST:PORT, which is missing"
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
