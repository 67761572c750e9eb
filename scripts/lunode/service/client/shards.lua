-- A client of several clusters of one service, each of which has its share of the keys: an operation goes to the
-- cluster that its first argument chooses. By rendezvous hashing (Thaler, Ravishankar: Using name-based mappings to
-- increase hit rates, 1998): where a cluster comes or goes, only its own share of the keys moves. Moves no data itself.

local clients = require "lunode.service.client"
local hash = require "lunode.hash"
local suggest = require "lunode.errors.suggest"

local M = {}

---A client of several clusters of a service. Each operation is a method, as in lunode.service.client; its first
---argument selects the cluster.
---@class lunode.service.shards
---@field private names string[]
---@field private clients table<string, lunode.service.client>
local methods = {}
local metatable = { __name = "lunode.service.shards" }

function metatable:__index(name)
  return methods[name] or function(shards, key, ...)
    return shards:of(key):call(name, table.pack(key, ...))
  end
end

---@param clusters table<string, string[]>  member addresses by cluster name; a name must stay with its data
---@param options? lunode.service.client_options
---@return lunode.service.shards
function M.connect(clusters, options)
  local names, list = suggest.names(type(clusters) == "table" and clusters or {}), {}
  if type(names[1]) ~= "string" then
    error('service.shards: expected a table of clusters by name, such as { a = { "10.0.0.1:7000" }, b = { … } }', 2)
  end
  for _, name in ipairs(names) do
    list[name] = clients.connect(clusters[name], options)
  end
  return setmetatable({ names = names, clients = list }, metatable)
end

---Returns the client of the cluster that owns a key.
---@param key string|number|boolean
---@return lunode.service.client client
---@return string name
function methods:of(key)
  if key == nil or type(key) == "table" then
    error("service.shards: an operation's first argument selects the cluster, so it must be a string or a number", 3)
  end
  local best, most
  for _, name in ipairs(self.names) do
    local weight = hash.of(0, name, key)
    if not best or weight > most then
      best, most = name, weight
    end
  end
  return self.clients[best], best
end

---Closes the connections.
function methods:close()
  for _, name in ipairs(self.names) do
    self.clients[name]:close()
  end
end

metatable.__close = methods.close

return M
