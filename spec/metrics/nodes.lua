-- Real nodes in the states that have metrics and alerts of their own. Each is a cluster of spec/guarantees/real.lua.
-- They share their ports, so one must be stopped before the next starts.

local certificate = require "spec.support.certificate"
local etcd = require "spec.support.etcd"
local kinds = require "spec.guarantees.kinds"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local real = require "spec.guarantees.real"
local tmp = require "lunode.test.tmp"

local M = {}

function M.new(name)
  for _, kind in ipairs(kinds) do
    if kind.name == name then
      return real.new(kind)
    end
  end
end

---Waits until the running members' metrics, taken together, match all patterns. One that starts with ! must not match.
---@return string all
---@return table<table, string> by_member
function M.scrape(cluster, ...)
  local patterns, all, texts = { ... }, nil, nil
  cluster:till("metrics", function()
    all, texts = "", {}
    for _, member in ipairs(cluster) do
      if member.process and not member.is_frozen and cluster:is_running(member) then
        local status, text = cluster:get(member, "/metrics")
        if status ~= 200 then
          return false, text
        end
        all, texts[member] = all .. text, text
      end
    end
    assert(all ~= "" or not patterns[1], cluster:log(cluster[1]))
    for _, pattern in ipairs(patterns) do
      local negation, rest = pattern:match "^(!?)(.*)"
      if (all:find("\n" .. rest) ~= nil) == (negation == "!") then
        return false, pattern
      end
    end
    return true
  end)
  return all, texts
end

---A service whose `serve` and effect fail.
function M.failing_service()
  local cluster = M.new "service"
  cluster.script = [[return require("lunode.service").define { name = "map",
    write = { go = function(ctx) return ctx:effect("fail", {}, { attempts = 1 }) end },
    settings = { port = 0 }, protocol = { port = "port", decoder = "line", request = print },
    effects = { fail = function() error "refused" end }, serve = function() error "refused" end }]]
  cluster:create()
  cluster:insist("a call", function(call) return call "go" end)
  return cluster, "lunode_service_failures [1-9]", "lunode_service_serve_up 0"
end

---A service whose `serve` works.
function M.serving_service()
  local cluster = M.new "service"
  cluster.script = cluster.script:gsub("write =", "serve = function() end, %0")
  cluster:create()
  return cluster, "lunode_service_serve_up 1"
end

function M.start_backup(cluster)
  cluster.backup = lunode.start { "backup", "--continuous", cluster[1].dir, cluster.dir .. "/backup" }
end

---A kv node with a continuous backup, and a certificate for so many days.
function M.backed_up(days)
  local cluster = M.new "kv"
  cluster.words = { "--tls-port", tostring(ports.free()), "--tls-cert-file", certificate.make("node", days or 90) }
  cluster:launch()
  cluster:call(cluster[1], "NONE")
  M.start_backup(cluster)
  return cluster, "lunode_backup_lag_seconds"
end

---A custom node without Raft, whose peers have never started.
function M.lonely_peer()
  local cluster = M.new "store machine"
  cluster.election_timeout = nil
  tmp.write(cluster.dir .. "/map.lua",
    'return require("lunode.node").define { name = "map", start = function(self) self.peers:serve {} end }')
  cluster:start(cluster[1])
  return cluster, "lunode_node_peer_connected"
end

local function shard(topology)
  local cluster = M.new "kv cluster"
  cluster.words = { "--topology", topology, "--group", "a", "--redirect-port", tostring(ports.free()) }
  cluster:start(cluster[1])
  return cluster
end

---The only running member of a shard.
function M.leaderless_shard()
  return shard(tmp.write(tmp.dir() .. "/map.json", ([=[{ "name": "map", "slots": [[0, 16383, "a"]],
    "groups": { "a": { "number": 0, "nodes": { "n1": "127.0.0.1:%d" } } } }]=]):format(ports.free()))),
    "lunode_shard_group_unhealthy"
end

---A deployment with etcd, a shard of three members and a shard of one.
function M.sharded()
  local cluster = M.new "kv cluster"
  local single = cluster:add()
  single.init = single.id .. "=" .. single.bus
  cluster.words = { "--topology", etcd.start().endpoints[1] }
  for _, member in ipairs(cluster) do
    member.words = { "--group", member == single and "b" or "a", "--redirect-port", tostring(ports.free()) }
  end
  cluster:create()
  M.scrape(cluster, "lunode_shard_members 4")
  cluster:till("slots", function()
    local _, output = cluster:admin(single, "add-group", "a", "--yes", "--no-wait")
    return M.scrape(cluster):find '\nlunode_shard_slots{group="a"} [1-9]', output
  end)
  return cluster
end

function M.shard_without_etcd()
  return shard("http://127.0.0.1:" .. ports.free()), "lunode_shard_etcd_reachable"
end

return M
