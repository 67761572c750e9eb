-- Has made edition-0.tar.gz, with the binary of 0.11.0 (commit 828fdf7e):
--
--   OLD=/path/to/lunode lunode test --timeout 600 spec/formats/make_edition_0.lua
--
-- spec/migrations/samples.lua opens it. A member was killed, unless its sample calls `stop`.

local data = require "spec.support.data"
local lunode = require "spec.support.lunode"
local samples = require "spec.migrations.samples"
local scripts = require "spec.migrations.scripts"
local sorted = require "lunode.sorted"
local tmp = require "lunode.test.tmp"

local OLD = assert(os.getenv "OLD", "OLD names the binary")

local function run_old(dir, ...)
  local code, out, err = lunode.run { bin = OLD, cwd = dir, ... }
  assert(code == 0, out .. err)
end

local function write(cluster, ...)
  local words = { ... }
  cluster:till("a write", function() return cluster:call(cluster[1], table.unpack(words)) end)
end

local function start(cluster, script)
  cluster.script, cluster[1].bin = script, OLD
  cluster:launch()
  write(cluster, "put", "first", samples.VALUE)
end

local function deploy(cluster, script)
  tmp.write(cluster.dir .. "/map.lua", script)
  run_old(cluster.dir, "deploy", "map.lua", "n1")
end

local function stop(cluster)
  assert(cluster:stop(cluster[1]) == 0)
end

local function plain(head)
  return function(cluster)
    start(cluster, scripts.labelled(cluster.kind, head))
  end
end

local function deployed(head)
  return function(cluster)
    plain(head)(cluster)
    deploy(cluster, scripts.labelled(cluster.kind, head))
  end
end

local function deploy_outcome(cluster)
  plain ""(cluster)
  deploy(cluster, scripts.with_outcome(cluster.kind))
  write(cluster, "touch")
end

local BEHAVIOR = [[
local task = require "lunode.task"
local function poll(jobs) repeat task.sleep(1) until jobs[1] end
local function decline() return false, "not now" end
]]

local KV_STEPS = [[
require("lunode.socket").install { collect = true }
local function later() return require("lunode.workers").start("job", { let_finish = true }) end
local function decline() return false, "not now" end
local function remind(at) require("lunode.wall_clock").at(at, print) end
assert(not os.getenv "BROKEN", "it is broken")
]]

local SAMPLES = {
  ["kv/plain"] = plain(scripts.RETIRED),
  ["service/plain"] = plain(scripts.RETIRED),
  ["service cluster/plain"] = plain(scripts.RETIRED),
  ["own store/plain"] = plain(scripts.RETIRED),
  ["snapshot machine/plain"] = plain(scripts.RETIRED),
  ["store machine/plain"] = plain(scripts.RETIRED),
  ["service/key set"] = plain(scripts.KEY_SET),
  ["service/defaults"] = plain(scripts.DEFAULTS),

  ["kv cluster/deployed"] = deployed(scripts.RETIRED),
  ["service cluster/deployed"] = deployed(scripts.RETIRED),
  ["store machine/deployed"] = deployed(scripts.RETIRED),
  ["service cluster/savepoints"] = deployed(scripts.SAVEPOINTS),
  ["store machine/savepoints"] = deployed(scripts.SAVEPOINTS),
  ["kv/kept"] = deployed(scripts.KEPT),
  ["own store/kept"] = deployed(scripts.KEPT),
  ["kv/steps"] = deployed(KV_STEPS),
  ["snapshot machine/outcome"] = deploy_outcome,
  ["store machine/outcome"] = deploy_outcome,

  ["snapshot machine/options"] = function(cluster)
    plain ""(cluster)
    tmp.write(cluster.dir .. "/job.lua", 'return { label = function() return "worker" end }')
    deploy(cluster, (scripts.labelled(cluster.kind, scripts.OPTIONS)
      :gsub("machine.forward = true", "%0 machine.cancel_timers, machine.cancel_reads = true, true")))
  end,
  ["service/sharded"] = function(cluster)
    start(cluster, scripts.sharded(cluster.kind, ""))
    deploy(cluster, scripts.sharded(cluster.kind, ""))
    write(cluster, "put", "a{b}c", "earlier")
  end,
  ["service/stopped"] = function(cluster)
    start(cluster, cluster.kind.script)
    stop(cluster)
  end,
  ["service/behavior"] = function(cluster)
    start(cluster, BEHAVIOR .. cluster.kind.script)
    stop(cluster)
  end,
  ["service/backups"] = function(cluster)
    start(cluster, (cluster.kind.script:gsub('name = "map",', "%0 figures = function() return {} end,")))
    run_old(cluster.dir, "backup", "n1", "copy")
    deploy(cluster, 'require "lunode.wall_clock"\n' .. cluster.script)
    run_old(cluster.dir, "backup", "n1", "deployed")
  end,
  ["kv cluster/remote"] = function(cluster)
    cluster.init = "n1=n1.invalid:7000" -- the only member connects to nobody, so this address is never used
    plain ""(cluster)
    stop(cluster)
  end,
}

it("makes the archive", function()
  local all = tmp.dir()
  for _, name in ipairs(sorted.keys(SAMPLES)) do
    local cluster = samples.new(name:match "^[^/]*")
    cluster:run(SAMPLES[name])
    if cluster:is_running(cluster[1]) then
      cluster:stop(cluster[1], "KILL")
    end
    data.sh("mkdir -p %s && cp -a %s/. %s", all .. "/" .. name, cluster.dir, all .. "/" .. name)
  end
  local dir = all .. "/script/plain"
  data.sh("mkdir -p %s", dir)
  tmp.write(dir .. "/map.lua", 'local db = require("lunode.store").open "n1" db:put("a", "b") db:commit() db:close()')
  run_old(dir, "run", "map.lua")
  data.sh("cd %s && find . -type s -delete && find . -size +64k -exec fallocate --dig-holes {} ';'", all)
  data.sh("cd %s && tar --sparse -czf $OLDPWD/%s *", all, samples.ARCHIVE)
end)
