-- `lunode deploy` on every kind of node. releases_later_spec.lua has what happens afterwards, and
-- workloads/releases_model_spec.lua the refused and interrupted deploys.

local deploys = require "spec.guarantees.deploys"
local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local rows = require "spec.guarantees.rows"
local tmp = require "lunode.test.tmp"

local NO_CONSOLE = deploys.NO_CONSOLE

local await_label, deploy, launch = deploys.await_label, deploys.deploy, deploys.launch
local write_release = deploys.write_release

local function restart(cluster)
  for _, member in ipairs(cluster) do
    cluster:stop(member, "KILL")
  end
  for _, member in ipairs(cluster) do
    cluster:start(member)
  end
  cluster:check()
end

rows.real(it, "a restart runs the deployed release, whatever the files say, until a rollback", {
  ["bare driver"] = NO_CONSOLE,
  all = function(cluster)
    launch(cluster)
    deploy(cluster, 0, write_release(cluster, "one"))
    assert.matches("would change from release", deploy(cluster, 0, "--dry-run", write_release(cluster, "two")))
    await_label(cluster, "one!")
    deploy(cluster, 0, write_release(cluster, "two"))
    tmp.write(cluster.dir .. "/map.lua", "a syntax error")
    restart(cluster)
    await_label(cluster, "two!")
    deploy(cluster, 0, "--rollback")
    await_label(cluster, "one!")
    tmp.write(cluster.dir .. "/map.lua", cluster.script or "")
    assert.matches("to the plain files", deploy(cluster, 0, "--plain-files"))
    await_label(cluster, nil)
    restart(cluster)
    await_label(cluster, nil)
  end,
})

-- The backup of a running member, that of a stopped one, and a continuous one that began before the deploy.
rows.real(it, "after a deploy: an online, stopped or continuous backup, or BGSAVE, restores the release", {
  ["bare driver"] = NO_CONSOLE,
  all = function(cluster)
    launch(cluster)
    local first, family = cluster[1], cluster.kind.family
    local follower = family ~= "custom" and lunode.start { "backup", "--continuous", first.dir, cluster.dir .. "/log" }
    cluster:till("the base backup", function() return not follower or follower:stdout():find "following" end)
    deploy(cluster, 0, write_release(cluster, "one"))
    cluster:till("the continuous backup has the deploy", function()
      return not follower or family == "kv" and follower:stdout():find "following.*following"
        or family == "service" and process.run { "grep", "-rq", "labels.text", cluster.dir .. "/log" } == 0
    end)
    assert.equal(0, (cluster:lunode("backup", first.dir, "running"))) -- a node makes one backup at a time
    for _ = 1, family == "kv" and 3 or 0 do -- the third replaces the first
      assert(cluster:call(first, "SAVE"))
    end
    if follower then
      follower:kill "TERM"
      follower:wait()
    end
    for _, member in ipairs(cluster) do
      cluster:stop(member)
    end
    assert.equal(0, (cluster:lunode("backup", "--stale", first.dir, "stopped")))
    local backups = { "running", "stopped", follower and "log" or nil, family == "kv" and "n1/backup-1" or nil }
    for _, backup in ipairs(backups) do
      first.dir, first.init = ("%s/from-%s"):format(cluster.dir, backup:match "[^/]*$"), first.id .. "=" .. first.bus
      assert.equal(0, (cluster:lunode("restore", backup, first.dir)))
      tmp.write(cluster.dir .. "/map.lua", backup == "log" and cluster.script or "a syntax error")
      cluster:start(first)
      await_label(cluster, "one!", first)
      cluster:stop(first)
    end
  end,
})
