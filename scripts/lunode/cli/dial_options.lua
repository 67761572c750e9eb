-- How `lunode cluster` and `lunode trace` reach nodes: as whom, and whether by TLS. The options are named as redis-cli
-- names them.
local kinds = require "lunode.options.kinds"
local options = require "lunode.options.parser"

local M = {}

---@type lunode.options.option[]
M.options = {
  kinds.option("user", kinds.USER, "user to authenticate as (default: the default user)"),
  kinds.option("tls", kinds.FLAG, "use TLS"),
  kinds.option("cacert", kinds.FILE, "use TLS and trust these CA certificates (default: the system's)"),
  kinds.option("cert", kinds.FILE, "client certificate"),
  kinds.option("key", kinds.FILE, "private key of the certificate (default: in the certificate file)"),
}

M.help = [[
The password is read from the environment variable LUNODE_REQUIREPASS. LUNODE_USER, LUNODE_CACERT and so on set the
options with those names.]]

---Adds these options to those of a subcommand, and returns them.
---@param known table<string, lunode.cli.option>
---@return table<string, lunode.cli.option>
function M.add_to(known)
  for _, option in ipairs(M.options) do
    known[option.name] = option --[[@as lunode.cli.option]]
  end
  return known
end

---@class lunode.cli.node
---@field address string  "HOST:PORT"
---@field host string
---@field port integer

---@param address string
---@return lunode.cli.node?  nil if the address is malformed
function M.node(address)
  local parsed = options.address(address)
  return parsed and { address = address, host = parsed.host, port = parsed.port }
end

---The value of --node.
---@type lunode.cli.option
M.NODES = { accepts = "HOST:PORT, or a comma-separated list of them", parse = function(addresses)
  local list = {}
  for word in (addresses .. ","):gmatch "([^,]*)," do
    if not M.node(word) then
      return nil
    end
    list[#list + 1] = M.node(word)
  end
  return list
end }

---@class lunode.cli.caller
---@field user string?
---@field password string?
---@field tls true|lunode.tls_options|nil

---What was given, or stands in variables.
---@param given table  by the options' names
---@return lunode.cli.caller
function M.read(given)
  local function value(name)
    local found = given[name] or os.getenv(options.variable(name))
    return found ~= "" and found or nil
  end
  local cacert, cert = value "cacert", value "cert"
  return {
    user = value "user", password = value "requirepass",
    tls = (cacert or cert) and { ca = cacert, cert = cert, key = value "key" } or value "tls" and true or nil,
  }
end

---Connects to a node by the Redis protocol, in a task.
---@param node lunode.cli.node
---@param as lunode.cli.caller
---@param timeout number
---@return table? peer  a lunode.repl.redis_peer
---@return string? err, lunode.code? code  "ECONNRESET" if the node has closed the connection
function M.connect(node, as, timeout)
  local ok, peer, err, code = pcall(require("lunode.repl.clients.redis").open, node, {
    timeout = timeout, user = as.user, password = as.password, tls = as.tls,
  })
  if code == "EPROTO" and not as.tls then
    err = ("%s; if the node requires TLS, give --cacert FILE"):format(err)
  end
  if ok then
    return peer, not peer and err or nil, code
  end
  return nil, (tostring(peer):gsub("^%S+%.lua:%d+: ", ""))
end

return M
