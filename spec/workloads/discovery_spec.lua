-- Discovered members that come and go at reused addresses, while the name's answers are partial, stale or missing, the
-- operator deploys, and faults happen. One address of the name belongs to another cluster. At times the name has only
-- a virtual address, which leads to any of several hosts.

local common = require "spec.workloads.common"
local hosts = require "spec.workloads.discovery.hosts"

local HOSTS = { "a", "b", "c", "d", "e" }
local DURATION = 12 -- seconds of faults
local CALM_STEPS = 5 -- before the faults, and after them
local FAULTS = { "crash", "kill", "terminate", "pause", "split", "isolate", "one_way", "reset", "half_open", "latency" }

local function sample(random, list)
  return { table.unpack(random:shuffle { table.unpack(list) }, 1, random:integer(0, #list)) }
end

local steps = {}

function steps.come(run)
  local host = table.remove(run.free, 1)
  if host then
    run.cluster:start(host)
    table.insert(run.live, host)
  end
end

function steps.go(run)
  if run.live[3] then
    local node = run.world:get(table.remove(run.live, run.random:integer(2, #run.live))) -- the first keeps the release
    node.is_lost = true
    if node.state == "up" and run.random:chance(0.5) then
      node:signal "TERM"
      run.world:run(0.5)
    end
    run.world:crash(node)
    table.insert(run.free, node.name)
  end
end

function steps.answer(run)
  local answer, viewers = sample(run.random, { "stranger", table.unpack(HOSTS) }), sample(run.random, HOSTS)
  run.world.net:name(hosts.NAME, answer, viewers[1] and viewers or nil)
end

function steps.correct_answer(run)
  run.world.net:name(hosts.NAME, run.live)
end

function steps.balance(run)
  run.world.net:virtual_address(hosts.NAME, sample(run.random, { "stranger", table.unpack(HOSTS) }))
end

function steps.outage(run)
  run.world:fault { kind = "dns_outage", nodes = run.live, duration = run.random:between(1, 8) }
end

-- Only a deploy that has reached the first host is sure to outlive the members that go.
function steps.deploy(run)
  run.release = run.release + 1
  local code, output = run.cluster:deploy(run.release, run.live)
  if code == 0 and output:find "%f[%w]m1%f[%W]" then
    run.possible = {}
  end
  run.possible[run.release] = code ~= 1
  run.world:sometimes("a deploy succeeds", code == 0)
  run.world:sometimes("a deploy is refused for its seeds", output:find "majority of its seeds")
end

-- A new member has the cluster's addresses, or none, but reaches nobody.
function steps.deploy_to_isolated(run)
  local host = run.free[1]
  if host then
    local answer = sample(run.random, run.live)
    if run.random:chance(0.5) then -- some visits reach the new member itself
      answer = { run.world.net:virtual_address("balancer.test", { host, table.unpack(run.live) }) }
    end
    run.world.net:name(hosts.NAME, answer, { host })
    local partition = run.world:partition { { host }, { table.unpack(run.live) } }
    steps.come(run)
    run.world:run(run.random:between(0.1, 3))
    run.release = run.release + 1
    local code, output = run.cluster:deploy(run.release, { host })
    local is_unconfirmed = code == 3 and output:find "was lost" -- `check` still fails if this release ever runs
    assert(code == 1 or is_unconfirmed, "an isolated member has accepted a deploy: " .. output)
    partition:stop()
  end
end

local STEPS = {
  "come", "come", "go", "go", "answer", "correct_answer", "balance", "outage", "deploy", "deploy",
  "deploy_to_isolated",
}

local function step(run)
  run.world:run(run.random:between(0.1, 2))
  steps[run.random:pick(STEPS)](run)
end

-- One address of a member, or a virtual one of all, is enough, whatever the answers were before.
local function check(run)
  if run.random:chance(0.5) then
    run.world.net:name(hosts.NAME, { run.random:pick(run.live) })
  else
    run.world.net:virtual_address(hosts.NAME, run.live)
  end
  local release = run.cluster:agree(run.live, 40)
  assert(run.possible[release], ("release %d was refused or replaced, but runs"):format(release))
  assert.equal(run.cluster.ids.stranger, run.cluster:state("stranger").members)
end

local function step_without_faults(run)
  check(run)
  steps.deploy(run)
  for _ = 1, CALM_STEPS do
    step(run)
  end
end

local OPTIONS = common.options(2, 60, "node operator%d+ had exited")

sim_it("discovered members agree on each other and on the release", OPTIONS, function(world)
  local cluster, random = hosts.new(world), world:stream "operator"
  local run = {
    world = world, cluster = cluster, random = random, live = { "a", "b", "c" }, free = { "d", "e" }, release = 0,
    possible = { [0] = true },
  }
  for _, host in ipairs(HOSTS) do
    cluster:start(host)
  end
  cluster:start("stranger", { cluster = "test" })
  for _, host in ipairs(run.free) do
    world:crash(host)
    world:get(host).is_lost = true
  end
  step_without_faults(run)
  local ends = world.now + DURATION
  world:explore { duration = DURATION, nodes = HOSTS, kinds = FAULTS }
  while world.now < ends do
    step(run)
  end
  world:eventually("the faults end", function() return true end)
  step_without_faults(run)
  check(run)
end)
