-- The ways to back up a deployment, and its restore after the loss of all machines. A way restores each group to
-- `dir/GROUP`, and returns the function that takes the record back to the backup.

local data = require "spec.support.data"
local loop = require "lunode.loop"
local lunode = require "spec.support.lunode"
local operator = require "spec.guarantees.operator"
local project = require "spec.lives.project"
local tmp = require "lunode.test.tmp"

local M = {}

local function restore_groups(cluster, backup, dir)
  for _, member in ipairs(cluster:representatives()) do
    operator.succeed(cluster, "check", backup .. "/" .. member.group)
    operator.succeed(cluster, "restore", backup .. "/" .. member.group, dir .. "/" .. member.group)
  end
end

function M.online(cluster, dir)
  local rewind = cluster.history:mark()
  local backup = cluster:till("a backup", function() -- it fails if an election takes several seconds
    local backup = tmp.dir()
    local code, out
    if cluster.kind.is_sharded then
      code, out = cluster:admin(cluster[1], "backup", backup)
    else
      code, out = cluster:lunode("backup", cluster[1].dir, backup .. "/g1")
    end
    if code ~= 0 then
      return nil, out
    end
    return backup
  end)
  restore_groups(cluster, backup, dir)
  return rewind
end

-- Must follow another restore: only the sole member of a group is sure to have all acknowledged writes.
function M.stopped(cluster, dir)
  local backup, rewind = tmp.dir(), cluster.history:mark()
  for _, member in ipairs(cluster:representatives()) do
    cluster:stop(member, "KILL")
    operator.succeed(cluster, "backup", member.dir, backup .. "/" .. member.group)
    cluster:resume(member)
  end
  restore_groups(cluster, backup, dir)
  return rewind
end

-- The backup spans a deploy, and is restored to the moment before a mistaken write.
function M.continuous(cluster, dir, load)
  local backup, followers = tmp.dir(), {}
  for _, member in ipairs(cluster:representatives()) do
    local follower = lunode.start { "backup", "--continuous", member.dir, backup .. "/" .. member.group }
    followers[member.group] = follower
    cluster:till("the base backup", function()
      local output = follower:stdout() .. follower:stderr()
      return output:find "following", output
    end)
  end
  project.deploy(cluster, { name = "followed", shape = 2, max_text = 5000 })
  load.advance(1)
  local rewind = cluster.history:mark()
  local moment = ("@%.3f"):format(loop.time() + 0.001)
  load.advance(1)
  cluster:insist("the mistake", function(call)
    return call("put", "mistake", "made")
  end)
  load.advance(1)
  for group, follower in pairs(followers) do
    cluster:till("the backup to cover " .. moment, function()
      local code, out = cluster:lunode("restore", "--to", moment, backup .. "/" .. group, dir .. "/" .. group)
      return code == 0, out
    end)
    follower:close()
  end
  return function()
    rewind()
    cluster.history:add "mistake" -- without a value
  end
end

---Destroys the members, the program's files and etcd's data. Then starts one member of each group from `dir/GROUP`.
function M.start_from(cluster, dir)
  local lost = cluster:representatives()
  cluster:destroy()
  data.sh("rm -rf %s/*", cluster.dir)
  cluster.is_restored = true
  for i = #cluster, 1, -1 do
    cluster[i] = nil
  end
  if cluster.etcd then
    cluster.etcd:forget()
  end
  for _, old in ipairs(lost) do
    local member = cluster:add_founder(old.group, cluster.kind.family == "custom" and old.id or nil)
    data.sh("mv %s %s", dir .. "/" .. old.group, member.dir)
    cluster:start(member)
  end
end

return M
