-- Backups in the workload of custom nodes. Members make them during the faults, and each is restored at the end.

local M = {}

local function back_up(run, node, member, backup)
  local is_stale = member.cluster and not node:require("lunode.runtime.readiness").confirm(member.cluster, 5)
  local copies = not member.closed and member.runtime:backups()
  if copies and not copies:is_busy() then
    copies:start(backup.name, function(err)
      run.backup_error = err
      backup.journal, backup.entries = not err and node.disk:find(backup.name), is_stale and 0 or backup.entries
      node.disk:remove(backup.name) -- to other media, where the member's faults do not reach it
      run.backups[#run.backups + 1] = backup.journal and backup or nil
    end)
  end
end

---Starts a backup of a member, as `lunode backup` does. A fault may end it.
function M.make(run)
  local node = run.world:get(run.rng:pick(run.core))
  if run.cluster:get(node.name) then
    local member = node.member
    local backup = { id = node.name, name = "backup" .. run.world.now, marks = #run.marks, entries = #run.entries }
    node.loop:complete(function()
      node:require("lunode.task").spawn(back_up, run, node, member, backup)
    end)
  end
end

---During the faults any backup may fail, so one more is made after them.
function M.make_last(run)
  local count = #run.backups
  M.make(run)
  run.world:run_until(function() return #run.backups > count end, 30)
  assert(#run.backups > count, "a backup fails without faults: " .. (run.backup_error or "it does not end"))
end

-- The main chunk of a node that runs from a backup.
local function restored(given, settings, cluster, found)
  require("lunode.logger").sink = function() end
  local member = assert(require("lunode.node.member").start {
    file = given.file, read = given.read, id = given.id, dir = ".", listen = "127.0.0.1:7000", on_failure = error,
    cluster = cluster, finder = given.finder,
    settings = require("lunode.code.settings").given(settings, function() end),
  })
  if member.replicated then -- a machine applies entries only with a release
    local deployer = setmetatable({ script = given.file }, { __index = require "lunode.node.deployer" })
    local store = require("lunode.release.store").new()
    require("lunode.runtime.deploy.member").start(deployer, { data = ".", cluster = cluster }, store, member)
  end
  require("lunode.task").spawn(function()
    local peer <close> = require("lunode.rpc").peer "127.0.0.1:7000"
    while member.cluster and not found.journal do
      require("lunode.task").sleep(0.5)
      found.journal = peer:call "journal"
    end
    found.store = member.store
  end)
end

-- Starts a node from the backup, which founds a cluster or joins that of `founder`.
local function restore(run, number, backup, founder)
  local world, found, cluster = run.world, {}, {}
  local given = run.cluster.configs[backup.id]
  local node = world:node("restored" .. number, restored, { given, run.settings, cluster, found })
  cluster.listen = node.address .. ":7001"
  if founder then
    cluster.join = founder.address
  else
    cluster.init = { [backup.id] = cluster.listen }
  end
  node.disk:restore { { name = "./store", journal = backup.journal, records = backup.journal.records, corrupt = {} } }
  assert(world:run_until(function() return found.store end, 30), "a restored backup does not start")
  found.id, found.name, found.address = backup.id, node.name, cluster.listen
  return found
end

---Each backup has all that was acknowledged before it began, and its journal is a prefix of the final one. If the next
---backup is another member's, it joins the restored cluster: it keeps its own rows, and gets the founder's journal.
---@param journal string?
function M.check(run, journal)
  local world, founder = run.world, nil
  for number, backup in ipairs(run.backups) do
    local found = restore(run, number, backup, founder)
    for i = 1, backup.marks do
      local mark = run.marks[i]
      assert(mark.id ~= backup.id or found.store:get("mark/" .. mark.name), "a backup lacks the write " .. mark.name)
    end
    assert(not journal or journal:sub(1, #found.journal) == found.journal, "a backup has another journal")
    world:sometimes("a restored backup", true)
    if founder then
      assert(found.journal == founder.journal, "a restored member that has joined keeps its own machine")
      world:kill(founder.name)
    else
      for i = 1, backup.entries do
        assert((run.entries[i].length or 0) <= #found.journal, "a backup lacks the entry " .. run.entries[i].name)
      end
    end
    local following = run.backups[number + 1]
    if journal and not founder and following and following.id ~= backup.id then
      founder = found
    else
      founder = nil
      world:kill(found.name)
    end
  end
end

return M
