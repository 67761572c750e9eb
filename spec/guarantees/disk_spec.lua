-- What clients see while a disk is full or hangs. health_spec.lua has what the operator sees.

local rows = require "spec.guarantees.rows"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

local REFUSAL, SUCCESS = 0.5, 1.5 -- seconds; a service waits a second for its own copy of a committed write

-- A member may serve a call with the help of the others, or refuse it, but must not hold it.
local function assert_answers(cluster, member)
  for _, method in ipairs { "read", "append" } do
    local began = cluster:now()
    local _, err = cluster[method](cluster, member)
    assert(cluster:now() - began < (err and REFUSAL or SUCCESS),
      ("%s keeps a client's %s waiting: %s"):format(member.id, method, err))
  end
end

-- Without a retry, unless clients have to look for the leader themselves.
local function write_through(cluster, member)
  if cluster.kind.family == "driver" then
    return cluster:write(1)
  end
  assert(cluster:append(member))
end

local function await_report(cluster, member, pattern)
  cluster:till(member.id .. " to report its disk", function()
    return cluster:log(member):find("health: [^\n]*" .. pattern)
  end, 20)
end

local function fill_disk(cluster, member)
  local fault = cluster:inject(member, "disk_enospc")
  cluster:till("a refusal", function()
    return not cluster:append(member)
  end, 10)
  return fault
end

local function assert_durable(cluster)
  cluster:write(3)
  cluster:check()
  cluster:cut_power()
  cluster:check()
end

rows.simulated(sim_it, "a full disk loses no write, and writes resume", {
  standalone = function(cluster)
    cluster:launch()
    cluster:fill(3)
    local fault = fill_disk(cluster, cluster[1])
    assert_answers(cluster, cluster[1])
    assert(cluster:read(cluster[1]))
    fault:stop()
    assert_durable(cluster)
  end,
  clustered = function(cluster)
    cluster:launch()
    local full, other = cluster:roles()
    local fault = cluster:inject(full, "disk_enospc")
    for _ = 1, 20 do
      write_through(cluster, other)
    end
    assert.not_equal(full.id, cluster:roles().id)
    await_report(cluster, full, "full")
    cluster.world:run(2)
    assert_answers(cluster, full)
    fault:stop()
    assert_durable(cluster)

    local leader = cluster:roles()
    cluster.world:fault { kind = "disk_enospc" }
    fill_disk(cluster, leader)
    cluster:check((cluster:roles())) -- it hands over if the others have not noticed yet
    for _, member in ipairs(cluster) do
      cluster:signal(member, "TERM")
    end
    cluster:till("all members to exit", function()
      return not (cluster:is_running(cluster[1]) or cluster:is_running(cluster[2]) or cluster:is_running(cluster[3]))
    end, 10)
    cluster.world:heal()
    cluster:cut_power()
    cluster:check()
  end,
}, os.getenv "LUNODE_FULL" and 3 or 1)

rows.simulated(sim_it, "a hung disk acknowledges nothing, and other members take over", {
  standalone = function(cluster)
    cluster:launch()
    cluster:inject(cluster[1], "disk_stall", 20)
    assert.is_nil((cluster:append(cluster[1])))
    await_report(cluster, cluster[1], "sync")
    assert_durable(cluster)
  end,
  clustered = function(cluster)
    cluster:launch()
    cluster.timeout = 10 -- a disk counts as hung after five seconds
    local leader, follower = cluster:roles()
    for _, hung in ipairs { follower, leader } do
      local ends = cluster:now() + 30
      cluster:inject(hung, "disk_stall", 30)
      if hung == leader and cluster.kind.family == "custom" then -- its proposals have no ids, and cannot be retried
        local ok, err = cluster:append(follower)
        assert(ok or err:find "^EUNKNOWN", err)
      end
      write_through(cluster, (cluster:others(hung)))
      await_report(cluster, hung, "a sync of the log")
      cluster.world:run(3)
      assert.not_equal(hung.id, cluster:roles().id)
      cluster:write(3)
      assert_answers(cluster, hung)
      cluster:check(cluster:others(hung))
      assert(cluster:now() < ends, "the others have waited for the disk")
      cluster.world:run(ends - cluster:now())
      cluster:check()
    end
    assert_durable(cluster)
  end,
})
