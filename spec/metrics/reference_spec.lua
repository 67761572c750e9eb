-- docs/metrics.md is generated from what real nodes export: `./dev docs`, or `lunode test --rewrite` with this file.

local diff = require "lunode.test.diff"
local json = require "lunode.json"
local nodes = require "spec.metrics.nodes"
local process = require "lunode.test.process"
local sorted = require "lunode.sorted"
local tmp = require "lunode.test.tmp"

local PAGE = "docs/metrics.md"
local HEAD = [[
# Metrics

<!-- Generated from the output of running nodes by spec/metrics/reference_spec.lua. -->

A node serves these at `/metrics`; see [monitoring](guide/monitoring.md). Braces list a metric's labels.
]]

-- Title, prefixes and introduction. A metric is in the last section that has its prefix.
local SECTIONS = {
  { "Every node", "lunode_ process_", "The metrics of a backup and of a certificate appear only if the node has one." },
  { "Raft", "lunode_raft_", "Services and the members of Raft clusters have these. Only a leader reports its peers." },
  { "Deploys", "lunode_code_ lunode_deploy", "Nodes that run a script have these." },
  { "Custom nodes", "lunode_node_", "Peers appear if the script uses `self.peers`." },
  { "Services", "lunode_service_", "Those of `serve` and of `protocol` appear if the service defines them." },
  { "Sharded deployments", "lunode_shard_", "Each node reports its view of the whole deployment." },
  { "lunode kv", "redis_ lunode_command_ lunode_scripts_ lunode_waiting_",
    "The names that start with `redis_` are those of redis_exporter." },
}

local function section_of(name)
  local found
  for _, section in ipairs(SECTIONS) do
    for prefix in section[2]:gmatch "%S+" do
      found = name:find("^" .. prefix) and section or found
    end
  end
  return assert(found, name)
end

local function kv_cluster()
  local cluster = nodes.new "kv cluster"
  cluster:launch()
  return cluster, "lunode_raft_failure_tolerance", "redis_master_link_up"
end

local function scrape_and_stop(cluster, ...)
  local text = nodes.scrape(cluster, ...)
  for _, member in ipairs(cluster) do
    assert.not_matches("is ignored", cluster:log(member))
    assert.not_matches("cannot collect", cluster:log(member))
    if member.process then
      cluster:stop(member, "KILL")
    end
  end
  return text
end

local function render(text)
  local metrics, page = {}, { HEAD }
  for name, help, kind, labels in text:gmatch "# HELP (%S+) ([^\n]*)\n# TYPE %S+ (%a+)\n([^\n]*)" do
    metrics[name] = metrics[name] or { help = help, kind = kind, labels = {} }
    for label in labels:gmatch '([%w_]+)=%b""' do
      metrics[name].labels[label] = label ~= "le" or nil
    end
  end
  for _, section in ipairs(SECTIONS) do
    page[#page + 1] = ("## %s\n\n%s\n\n| metric | type | meaning |\n|---|---|---|"):format(section[1], section[3])
    for _, name in ipairs(sorted.keys(metrics)) do
      local metric = metrics[name]
      local labels = table.concat(sorted.keys(metric.labels), ","):gsub(".+", "{%0}")
      page[#page + 1] = section_of(name) == section
        and ("| `%s%s` | %s | %s |"):format(name, labels, metric.kind, metric.help) or nil
    end
    page[#page + 1] = ""
  end
  return table.concat(page, "\n")
end

describe(PAGE, function()
  it("shows what nodes export", function()
    local text = ""
    for _, start in ipairs {
      kv_cluster, nodes.failing_service, nodes.lonely_peer, nodes.leaderless_shard, nodes.shard_without_etcd,
      nodes.backed_up,
    } do
      text = text .. scrape_and_stop(start())
    end
    local shown, exported = tmp.read(PAGE), render(text)
    if (os.getenv "LUNODE_REWRITE" or "") ~= "" then
      tmp.write(PAGE, exported)
    elseif shown ~= exported then
      error("`./dev docs` updates the page:\n" .. diff.lines(shown, exported, "shown", "exported"))
    end
  end)

  it("has each metric that the source, the alerts, the dashboard or the guide names", function()
    local page, queries = tmp.read(PAGE), ""
    local function check(text, pattern, least)
      assert.is_true(least <= select(2, text:gsub(pattern, function(name)
        local family = name:gsub("_bucket$", ""):gsub("_sum$", ""):gsub("_count$", "")
        assert(page:find("`" .. name .. "[`{]") or page:find("`" .. family .. "` | histogram"), name)
      end)))
    end
    for _, panel in ipairs(json.decode(tmp.read "share/grafana.json").panels) do
      for _, target in ipairs(panel.targets) do
        queries = queries .. " " .. target.expr
      end
    end
    check(queries, "([%a_]+){", 31)
    check(select(2, process.run { "grep", "-rh", "writer:put", "scripts/lunode" }), 'put[%a_]*%("([%a_]+)",', 40)
    check(tmp.read "share/alerts.yml", "lunode_[%a_]+", 14)
    check(tmp.read "docs/guide/monitoring.md", "`(lunode_[%a_]+)`", 3)
  end)
end)
