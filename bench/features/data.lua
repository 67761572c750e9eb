-- The commands that move a whole data set, beside what Redis does with its dump file.

local servers = require "bench.turns.server"
local wait = require "lunode.test.wait"

local KEYS = 200000
local REDIS = os.getenv "LUNODE_BENCH_REDIS" or "redis-server"

-- Nine of ten keys are strings of 100 bytes, and the others are hashes of ten fields.
local FILL = [[
for i = 1, ARGV[1] do
  local value = redis.sha1hex(i) .. ("x"):rep(60)
  if i % 10 > 0 then
    redis.call("SET", "key:" .. i, value)
  else
    for j = 1, 10 do
      redis.call("HSET", "hash:" .. i, "field" .. j, value:sub(j, j + 9))
    end
  end
end]]

---@param server bench.turns.server
---@param ... string|integer
---@return string
local function ask(server, ...)
  return servers.run { "redis-cli", "-h", "127.0.0.1", "-p", server.port, ... }
end

---@param server bench.turns.server
local function assert_complete(server)
  assert(tonumber(ask(server, "DBSIZE")) == KEYS, "a server does not have all keys")
end

---@param redis bench.turns.server
local function start_redis(redis)
  redis:start { REDIS, "--bind", "127.0.0.1", "--port", redis.port, "--dir", redis.dir, "--save", "" }
  wait.till(function() return ask(redis, "PING") == "PONG\n" end, 60, "Redis to load its dump")
end

---@return string dump, number save, number load  the path of the file, and the seconds to write and to read it
local function save_and_load()
  local redis = servers.new(nil, "Redis")
  start_redis(redis)
  ask(redis, "EVAL", FILL, 0, KEYS)
  local filled = redis:cpu()
  ask(redis, "SAVE")
  local save = redis:cpu() - filled
  redis:stop()
  start_redis(redis)
  local load = redis:cpu()
  assert_complete(redis)
  redis:stop()
  return redis.dir .. "/dump.rdb", save, load
end

---@param program string
---@return table<string, number[]>
local function live(program)
  local dump, save, load = save_and_load()
  local node = servers.new(program)
  local data, backup = node.dir .. "/data", node.dir .. "/backup"
  node:start { program, "kv", "--listen", node.address, "--data", data, "--log-level", "warn" }
  local function with_node(...)
    local before = node:cpu()
    return servers.cost { program, ... } + node:cpu() - before
  end
  local costs = {}
  costs.import = { with_node("import", dump, "--node", node.address), load }
  assert_complete(node)
  costs.backup = { with_node("backup", data, backup), save }
  node:stop()
  costs.restore = { servers.cost { program, "restore", backup, node.dir .. "/restored" }, load }
  costs.export = { servers.cost { program, "export", backup, node.dir .. "/dump.rdb" }, save }
  costs.check = {
    servers.cost { program, "check", backup }, servers.cost { (REDIS:gsub("server$", "check-rdb")), dump },
  }
  for _, pair in pairs(costs) do
    pair[1], pair[2] = pair[1] / KEYS, pair[2] / KEYS
  end
  return costs
end

---@type bench.features.group[]
return { {
  live = live,
  rows = {
    { name = "import", title = "`lunode import` of a dump file, per key", peers = { "Redis loading the file" } },
    { name = "export", title = "`lunode export` of a backup, per key", peers = { "Redis's SAVE" } },
    { name = "check", title = "`lunode check` of a backup, per key", peers = { "redis-check-rdb" } },
    { name = "backup", title = "`lunode backup` of a running node, per key", peers = { "Redis's SAVE" } },
    { name = "restore", title = "`lunode restore`, per key", peers = { "Redis loading its dump" } },
  },
} }
