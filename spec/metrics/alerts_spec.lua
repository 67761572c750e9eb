-- promtool evaluates share/alerts.yml on what real nodes export during faults. Each state is scraped once it has
-- settled, and the spec decides how many minutes it lasts, so no result depends on the clock.

local data = require "spec.support.data"
local files = require "spec.guarantees.files"
local json = require "lunode.json"
local kinds = require "spec.guarantees.kinds"
local nodes = require "spec.metrics.nodes"
local process = require "lunode.test.process"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"

local RULES = tmp.read "share/alerts.yml"
local SOUND, LED = "!lunode_unsound%b{} 1", "!lunode_raft_has_leader 0"

local timeline = {}

local function new_timeline(job)
  local self = { job = job or "nodes", minutes = 0, series = {}, tests = {}, growth = {} }
  return setmetatable(self, { __index = timeline })
end

-- `growth` is added to the value with each minute.
function timeline:set(series, minutes, value, growth)
  self.series[series] = self.series[series] or {}
  for minute = self.minutes + 1, self.minutes + minutes do
    self.series[series][minute] = growth and tostring(value + growth * (minute - self.minutes)) or value
  end
end

-- Adds a state that lasts so many minutes, in which exactly these alerts fire.
function timeline:hold(minutes, alerts, cluster, ...)
  local _, texts = nodes.scrape(cluster, ...)
  for _, member in ipairs(cluster) do
    local target, text = ('job="%s",instance="%s"'):format(self.job, member.id), texts[member] or ""
    self.epoch = self.epoch or text:match "\nprocess_start_time_seconds (%d+)" -- promtool's clock starts at 0
    self:set(("up{%s}"):format(target), minutes, texts[member] and "1" or "0")
    for name, labels, value in text:gmatch "\n([%w_]+){?([^\n]-)}? (%S+)%f[\n]" do
      if RULES:find(name, 1, true) then
        self:set(("%s{%s,%s}"):format(name, target, labels), minutes,
          name:find "expiry_time" and tostring(value - self.epoch) or value, self.growth[name])
      end
    end
  end
  local expected = json.array {}
  for name in alerts:gmatch "%S+" do
    expected[#expected + 1] = { labels = ('{alertname="Lunode%s"}'):format(name), value = 1 }
  end
  self.minutes = self.minutes + minutes
  table.insert(self.tests, { eval_time = self.minutes - 1 .. "m", exp_samples = expected,
    expr = ('max by (alertname) (max_over_time(ALERTS{alertstate="firing"}[%ds]))'):format(minutes * 60 - 30) })
end

function timeline:check()
  local dir, input = tmp.dir(), {}
  for series, values in pairs(self.series) do
    local words = {}
    for minute = 1, self.minutes do
      words[minute] = values[minute] or values[minute - 1] and "stale" or "_"
    end
    input[#input + 1] = { series = series, values = table.concat(words, " ") }
  end
  tmp.write(dir .. "/alerts.yml", RULES)
  local code, out, err = process.run { "promtool", "test", "rules", tmp.write(dir .. "/test.yml", json.encode {
    rule_files = { "alerts.yml" }, evaluation_interval = "1m",
    tests = { { interval = "1m", input_series = input, promql_expr_test = self.tests } },
  }) }
  assert(code == 0, out .. err)
end

-- The patterns of a cluster of three that has settled with such a tolerance.
local function tolerating(count, health)
  return "lunode_raft_failure_tolerance " .. count, "!lunode_raft_failure_tolerance " .. 1 - count, LED, health or SOUND
end

before_each(function()
  if not os.execute "command -v promtool >/dev/null" then
    pending "promtool is not installed (Debian's package prometheus has it)"
  end
end)

local function clustered(cluster)
  local line, a, b = new_timeline(), cluster[1], cluster[2]
  line:hold(40, "", cluster, tolerating(1))
  for _, member in ipairs(cluster) do
    cluster:stop(member)
    line:hold(4, "", cluster, tolerating(0))
    cluster:start(member)
    line:hold(1, "", cluster, tolerating(1))
  end
  cluster:signal(a, "STOP") -- its connections stay open
  a.is_frozen = true
  line:hold(6, "Down MemberUnavailable NoFailureTolerance", cluster, tolerating(0))
  cluster:stop(b, "KILL")
  line:hold(2, "Down NoLeader", cluster, "lunode_raft_has_leader 0", SOUND)
  cluster:signal(a, "CONT")
  a.is_frozen = false
  cluster:start(b)
  line:hold(20, "", cluster, tolerating(1))
  data.sh("mv %s %s", a.dir, a.dir .. ".moved")
  line:hold(6, "Unhealthy MemberUnavailable NoFailureTolerance", cluster, 'lunode_raft_peer_healthy{peer="n1"} 0',
    tolerating(0, "lunode_unsound%b{} 1"))
  line:check()
end

local function standalone(cluster)
  local line, node = new_timeline(), cluster[1]
  line:hold(40, "", cluster, SOUND, LED)
  data.sh("mv %s %s", node.dir, node.dir .. ".moved")
  line:hold(3, "Unhealthy", cluster, "lunode_unsound%b{} 1", LED)
  cluster:stop(node, "KILL")
  line:hold(6, "Down", cluster)
  line:check()
end

for _, kind in ipairs(tier.sample(kinds, "kv cluster", "service", "store machine")) do
  if kind.family ~= "driver" then -- it has no /metrics
    it("faults fire alerts, and normal operation does not: " .. kind.name, function()
      local cluster = nodes.new(kind.name)
      cluster:run(cluster.launch)
      cluster:run(kind.size > 1 and clustered or standalone)
    end)
  end
end

for alerts, start in pairs {
  ["WorkFailed ServeFailing"] = nodes.failing_service,
  ["Down PeerDisconnected"] = nodes.lonely_peer,
  ["Down NoLeader ShardsUnhealthy"] = nodes.leaderless_shard,
} do
  it("a node fires " .. alerts, function()
    local line, cluster, first, second = new_timeline "lunode", start()
    line:hold(20, alerts, cluster, SOUND, first, second)
    line:check()
  end)
end

it("a rolling restart of a sharded deployment fires nothing, and a member that stays down does", function()
  nodes.sharded():run(function(cluster)
    local line, noticed = new_timeline(), "!lunode_shard_healthy 1"
    local function healthy(minutes)
      line:hold(minutes, "", cluster, "lunode_raft_failure_tolerance 1", "!lunode_raft_peer_healthy%b{} 0",
        "lunode_shard_healthy 1", "!lunode_shard_healthy 0", LED, SOUND)
    end
    healthy(20)
    for _, member in ipairs(cluster) do
      cluster:stop(member)
      line:hold(4, "", cluster, noticed, LED, SOUND)
      cluster:start(member)
      healthy(1)
    end
    cluster:stop(cluster[1])
    line:hold(16, "Down MemberUnavailable NoFailureTolerance ShardsUnhealthy", cluster, noticed, LED, SOUND,
      "lunode_raft_peer_healthy%b{} 0", "!lunode_raft_failure_tolerance 1")
    line:check()
  end)
end)

it("peers that connect within five minutes fire nothing", function()
  local line, cluster, has_peers = new_timeline "lunode", nodes.lonely_peer()
  line:hold(4, "", cluster, has_peers, SOUND)
  cluster:start(cluster[2])
  cluster:start(cluster[3])
  line:hold(20, "", cluster, "lunode_node_peer_connected%b{} 1", "!lunode_node_peer_connected%b{} 0", SOUND)
  line:check()
end)

it("a running `serve` fires nothing, and neither do the failures of other programs", function()
  local line, cluster, is_serving = new_timeline(), nodes.serving_service()
  line:set('up{job="nodes",instance="other"}', 20, "0")
  line:set('process_start_time_seconds{job="other",instance="n1"}', 20, 0, 60)
  line:hold(20, "", cluster, is_serving, SOUND, LED)
  line:check()
end)

it("a backup that falls behind fires an alert until it has caught up", function()
  local line, cluster, lag = new_timeline(), nodes.backed_up()
  local is_current = lag .. " [0-2]%f[%D]"
  line:hold(20, "", cluster, is_current, SOUND)
  cluster.backup:close()
  line.growth[lag] = 60 -- the node's lag is seen to grow for some seconds, and the timeline continues that
  line:hold(16, "BackupStale", cluster, lag, "!" .. is_current, SOUND)
  line.growth[lag] = nil
  nodes.start_backup(cluster)
  line:hold(20, "", cluster, is_current, SOUND)
  line:check()
end)

it("promtool accepts the guide's prometheus.yml", function()
  local dir = tmp.dir()
  local config = tmp.read("docs/guide/monitoring.md"):match "\n(    rule_files:.-\n)\n":gsub("/usr/share/lunode/", "")
  tmp.write(dir .. "/alerts.yml", RULES)
  local code, out, err = process.run { "promtool", "check", "config", tmp.write(dir .. "/prometheus.yml", config) }
  assert(code == 0, out .. err)
  assert.matches("[1-9]%d* rules found", out)
end)

it("a certificate that expires in a week fires an alert", function()
  local line = new_timeline()
  line:hold(1, "CertificateExpiring", nodes.backed_up(7))
  line:check()
end)

it("a stopped backup and repeated crashes fire alerts", function()
  local line, cluster, has_backup = new_timeline(), nodes.backed_up()
  line:hold(20, "", cluster, has_backup, SOUND)
  cluster.backup:close()
  for crash = 1, 4 do
    cluster:stop(cluster[1], "KILL")
    cluster:start(cluster[1])
    line:hold(3, crash == 4 and "Restarting BackupStale" or "", cluster, SOUND)
  end
  line:check()
end)

it("a machine whose members differ fires an alert", function()
  local line, cluster = new_timeline(), nodes.new "store machine"
  cluster.script = cluster.script:gsub("touch = function%(%)", '%0 rows:put("id", self.id)')
  cluster:launch()
  line:hold(5, "", cluster, tolerating(1))
  cluster:insist("the write", function(call) return call "touch" end)
  line:hold(6, "Unhealthy MemberUnavailable NoFailureTolerance", cluster, "lunode_raft_diverged 1",
    "!lunode_raft_diverged 0", "lunode_raft_peer_healthy%b{} 0", tolerating(0, "lunode_unsound%b{} 1"))
  line:check()
end)

it("a repair of the log or of the metadata at the start fires an alert", function()
  local line, cluster = new_timeline(), nodes.new "service cluster"
  cluster:launch()
  cluster:fill(5)
  line:hold(5, "", cluster, tolerating(1))
  for _, path in ipairs { cluster[1].dir .. "/METADATA", (files.largest(cluster[1].dir, files.SEGMENT)) } do
    cluster:stop(cluster[1], "KILL")
    files.flip(path, 100)
    cluster:start(cluster[1])
    line:hold(5, "SelfRepaired", cluster, "lunode_self_repairs_total [1-9]", tolerating(1))
    line:hold(55, "SelfRepaired", cluster, tolerating(1))
    line:hold(1, "", cluster, tolerating(1))
  end
  line:check()
end)

it("an unfinished deploy and a self-repair fire alerts", function()
  local line, cluster = new_timeline(), nodes.new "service cluster"
  cluster:launch()
  cluster:fill(5)
  line:hold(5, "", cluster, tolerating(1))
  files.delete_rows(cluster[1].dir)
  line:hold(5, "SelfRepaired", cluster, "lunode_self_repairs_total [1-9]", tolerating(1))
  tmp.write(cluster.dir .. "/map.lua", (cluster.script:gsub("touch", "poke")))
  cluster:stop(cluster[2])
  cluster:start(cluster[2])
  line:hold(31, "SelfRepaired DeployIncomplete", cluster, "lunode_deploy%b{} 1", tolerating(1))
  line:check()
end)
