-- `lunode deploy` on every kind of node. releases_later_spec.lua has what happens afterwards.

local data = require "spec.support.data"
local deploys = require "spec.guarantees.deploys"
local files = require "lunode.command.files"
local lunode = require "spec.support.lunode"
local packs = require "lunode.cli.deploy_pack"
local process = require "lunode.test.process"
local rows = require "spec.guarantees.rows"
local rpc = require "lunode.rpc"
local tmp = require "lunode.test.tmp"

local NO_CONSOLE = deploys.NO_CONSOLE
local GUARD = 'assert(not os.getenv "REFUSES", "not on this member")\n'

local await_label, deploy, launch = deploys.await_label, deploys.deploy, deploys.launch
local words_of, write_release = deploys.words_of, deploys.write_release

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

rows.real(it, "a deploy that one member refuses changes none, also after restarts", {
  ["bare driver"] = NO_CONSOLE,
  all = function(cluster)
    launch(cluster)
    tmp.write(cluster.dir .. "/map.lua", "a syntax error")
    assert.matches("not on this member", deploy(cluster, 1, write_release(cluster, "two", GUARD)))
    await_label(cluster, nil)
    deploy(cluster, 0, write_release(cluster, "one"))
    assert.matches("not on this member", deploy(cluster, 1, write_release(cluster, "two", GUARD)))
    await_label(cluster, "one!")
    cluster[#cluster].env = nil
    restart(cluster)
    await_label(cluster, "one!")
  end,
})

-- The command's steps up to its commit on the first `count` members, and then its death.
local function interrupt(cluster, text, count)
  local release, peers = assert(packs.pack(write_release(cluster, text), {})), {}
  for i, member in ipairs(cluster) do
    peers[i] = rpc.peer("unix:" .. member.dir .. "/console.sock")
    assert(files.greet(peers[i], member.dir))
    for _, step in ipairs { { "stage", release.bytes }, { "prepare", {} }, { "try" } } do
      assert.same({ true }, { peers[i]:call("release", step, { timeout = 120 }) })
    end
  end
  if count > 0 and cluster.kind.family == "service" then
    assert(peers[1]:call("reload", { 60, release.name }, { timeout = 120 }))
  elseif count > 0 then
    assert(peers[1]:call("release", { "commit", 1 << 50 }))
  end
  for _, peer in ipairs(peers) do
    peer:close()
  end
end

rows.real(it, "an interrupted deploy ends on all members or on none", {
  ["bare driver"] = NO_CONSOLE,
  all = function(cluster)
    launch(cluster)
    deploy(cluster, 0, write_release(cluster, "one"))
    interrupt(cluster, "two", 0)
    await_label(cluster, "one!")
    cluster:till("the deploy has ended", function()
      return cluster:lunode("deploy", "--dry-run", write_release(cluster, "one"), cluster[1].dir,
        cluster[2] and cluster[2].dir, cluster[3] and cluster[3].dir) == 0
    end)
    interrupt(cluster, "three", 1)
    await_label(cluster, "three!")
    restart(cluster)
    await_label(cluster, "three!")
  end,
})

-- The last member waits in the script until the test closes a pipe. A service is in an endless `migrate` instead.
local function press_ctrl_c(cluster)
  local pipe, is_service = cluster.dir .. "/pipe", cluster.kind.family == "service"
  local script = write_release(cluster, "two", not is_service
    and ('if os.getenv "REFUSES" then io.open(%q):read "a" end\n'):format(pipe) or nil)
  tmp.write(script, (tmp.read(script):gsub("read = {", "version = 2, migrate = function() while true do end end, %0")))
  data.sh("mkfifo %s", pipe)
  local command = lunode.start(words_of(cluster, script))
  local _ <close> = not is_service and assert(io.open(pipe, "w")) or nil
  cluster:till("migrate runs", function() return not is_service or command:stderr():find "running `migrate`" end)
  command:kill "INT"
  assert.equal(130, command:wait(60))
  assert.matches("the old code stays", command:stderr())
end

rows.real(it, "Ctrl-C abandons a deploy that is not committed, also during `migrate`", {
  ["bare driver"] = NO_CONSOLE,
  all = function(cluster)
    launch(cluster)
    deploy(cluster, 0, write_release(cluster, "one"))
    press_ctrl_c(cluster)
    await_label(cluster, "one!")
    restart(cluster)
    await_label(cluster, "one!")
  end,
})

rows.real(it, "a member that was absent from a deploy, or joins later, gets the release", {
  ["bare driver"] = NO_CONSOLE,
  standalone = rows.NO_MEMBERS,
  clustered = function(cluster)
    launch(cluster)
    local script = write_release(cluster, "one")
    assert.matches("n3 is running", (select(2, cluster:lunode("deploy", script, cluster[1].dir, cluster[2].dir))))
    cluster:stop(cluster[3])
    cluster:check(cluster[1], cluster[2])
    assert.matches("n3 was not reached; it gets", deploy(cluster, 0, script))
    cluster:start(cluster[3])
    cluster:start(cluster:add(cluster[1]))
    await_label(cluster, "one!")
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
    assert.equal(0, (cluster:lunode("backup", first.dir, "stopped")))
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
