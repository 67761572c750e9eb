-- Every way to start a node, for the specs of the admission rule. A spec describes a node once, and each kind turns
-- that into its command line or into the options of its library.
--
--   host       of all its listeners (default "127.0.0.1")
--   password   users (the text of an ACL file)   protected
--   ca         clients need a certificate of this CA, which is also the node's own certificate
--   cluster    { host, secret, tls }: it is the only member of a cluster

local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local M = {}

local FILES = {
  ["service.lua"] = [[return require("lunode.service").define { name = "s", watch = { "k" },
    write = { put = function(ctx) ctx.store:put("k", "v") return true end } }]],
  ["custom.lua"] = [[return require("lunode.node").define { name = "n", start = function(self)
    self:serve { put = function() return true end } end }]],
}

local LIBRARY = [[
local given = require("lunode.json").decode(arg[1])
local users = given.users and { path = "users", read = function() return given.users end }
local cluster = given.cluster and {
  listen = given.members, init = { n1 = given.members }, secret = given.cluster.secret,
  tls = given.cluster.tls and { cert = given.cluster.tls, ca = given.cluster.tls },
}
local options = {
  dir = "data", requirepass = given.password, aclfile = users, protected = given.protected,
  tls = given.ca and { cert = given.ca, ca = given.ca }, id = cluster and "n1", cluster = cluster,
}
local function address(name)
  return given.host .. ":" .. given.ports[name]
end
%s
print "started"
io.stdout:flush()]]

local function library(code)
  return function(given, dir)
    return { "run", tmp.write(dir .. "/main.lua", LIBRARY:format(code)), require("lunode.json").encode(given) }
  end
end

local function command(options_by_port, ...)
  local first = { ... }
  return function(given, dir)
    local words, cluster = { table.unpack(first) }, given.cluster or {}
    local function add(name, value)
      words[#words + 1] = value and ("--%s=%s"):format(name, value) or nil
    end
    for name, option in pairs(options_by_port) do
      add(option, given.host .. ":" .. given.ports[name])
    end
    add("requirepass", given.password)
    add("aclfile", given.users and tmp.write(dir .. "/users", given.users))
    add("protected", given.protected == false and "no")
    add("tls-clients", given.ca and "yes")
    add("tls-cluster", cluster.tls and "yes")
    add("tls-cert-file", given.ca or cluster.tls)
    add("tls-ca-cert-file", given.ca or cluster.tls)
    add("tls-auth-clients", given.ca and "yes")
    add("id", given.members and "n1")
    add("cluster-listen", given.members)
    add("cluster-init", given.members and "n1=" .. given.members)
    add("cluster-secret", cluster.secret)
    return words
  end
end

-- `ports` are lunode's own. A custom node's other ports belong to its script.
M.kinds = {
  { name = "lunode kv", has_users = true, is_command = true, ports = { "kv", "page" },
    words = command({ kv = "listen", page = "http" }, "kv") },
  { name = "kv.start", has_users = true, ports = { "kv" }, words = library [[
    options.host, options.port = given.host, given.ports.kv
    assert(require("lunode.kv").start(options))]] },
  { name = "a service", has_users = true, is_command = true, ports = { "rpc", "redis", "http", "page" },
    words = command({ rpc = "listen", redis = "redis-listen", http = "http-listen", page = "http" }, "run",
      "service.lua") },
  { name = "service.start", has_users = true, ports = { "rpc", "redis", "http" }, words = library [[
    options.listen, options.redis_listen, options.http_listen = address "rpc", address "redis", address "http"
    assert(require("lunode.service").start("service.lua", options))]] },
  { name = "a custom node", is_command = true, ports = { "page" },
    words = command({ own = "listen", page = "http" }, "run", "custom.lua") },
}

---Returns a node that runs, or nil and what it has written to standard error.
---@param given table  as above; also `dir`, `env`, `files`, `is_never_ready`, and further words in its list part
function M.start(kind, given)
  local dir, node = given.dir or tmp.dir(), { host = "127.0.0.1", ports = { own = ports.free() } }
  for name, value in pairs(given) do
    if type(name) == "string" then
      node[name] = value
    end
  end
  for _, files in ipairs { FILES, given.files } do
    for name, text in pairs(files) do
      tmp.write(dir .. "/" .. name, text)
    end
  end
  for _, name in ipairs(kind.ports) do
    node.ports[name] = ports.free()
  end
  node.members = given.cluster and (given.cluster.host or "127.0.0.1") .. ":" .. ports.free()
  local words = kind.words(node, dir)
  table.move(given, 1, #given, #words + 1, words)
  words.cwd, words.env = dir, given.env
  node.dir, node.process = dir, lunode.start(words)
  if given.is_never_ready then
    return node
  end
  wait.till(function() return node.process:stdout() ~= "" or not node.process:is_alive() end, 60, "the start")
  if not node.process:is_alive() then
    assert(node.process:wait() ~= 0)
    return nil, node.process:stderr()
  end
  return node
end

return M
