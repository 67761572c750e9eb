-- Replacing members, backups and `lunode check`, as the guides describe them.

local data = require "spec.support.data"
local files = require "spec.guarantees.files"
local operator = require "spec.guarantees.operator"
local rows = require "spec.guarantees.rows"

rows.real(it, "a lost member is replaced, and a lost majority recovered", {
  standalone = rows.NO_MEMBERS,
  clustered = function(cluster)
    cluster:launch()
    cluster:fill(10)
    local lost = cluster:roles()
    cluster:stop(lost, "KILL")
    cluster:write(3)
    operator.remove(cluster, lost)
    local new = operator.join(cluster)
    assert.equal(0, cluster:stop(cluster[1])) -- so that the majority needs the new member
    cluster:write(3)
    cluster:check(new)

    operator.keep_only(cluster, new)
    operator.succeed(cluster, "cluster", "recover", new.dir, "--yes")
    cluster:start(new)
    cluster:write(3)
    cluster:check()
  end,
})

local NO_CONSOLE = "An online backup needs a node's console. Stop a driver to back it up."

rows.real(it, "an online backup restores every acknowledged write", {
  ["bare driver"] = NO_CONSOLE,
  all = function(cluster)
    cluster:launch()
    cluster:fill(20, 3200)
    cluster:write(5)
    local member = select(-1, cluster:roles())
    cluster:till("a backup", function() -- it fails if an election takes several seconds
      local code, out = cluster:lunode("backup", member.dir, "backup")
      return code == 0, out
    end)
    cluster:insist("a write that the history and the backup lack", function(call)
      return call("append", "first", "<late>")
    end)
    assert.matches("no damage\n$", operator.succeed(cluster, "check", "backup"))
    operator.restore(cluster, member)
    cluster:check()
    if cluster.kind.size > 1 then
      operator.join(cluster)
    end
    cluster:write(3)
    cluster:check()

    files.flip(files.largest(cluster.dir .. "/backup", "/db/"))
    for _, words in ipairs { { "check", "backup" }, { "restore", "backup", "again" } } do
      local code, out = cluster:lunode(table.unpack(words))
      assert.equal(1, code, "a damaged backup passes: " .. out)
    end
  end,
})

local function restore_stopped(cluster, member, signal)
  cluster:check()
  cluster:stop(member, signal)
  local before = data.contents(member.dir)
  if cluster.kind.size > 1 then
    local code, out = cluster:lunode("backup", member.dir, "backup")
    assert.same({ 1, "--stale" }, { code, out:match "%-%-stale" }, out)
    operator.succeed(cluster, "backup", "--stale", member.dir, "backup")
  else
    operator.succeed(cluster, "backup", member.dir, "backup")
  end
  assert.equal(before, data.contents(member.dir))
  operator.restore(cluster, member)
  cluster:check()
  if cluster.kind.size > 1 then
    operator.join(cluster)
  end
  cluster:write(3)
  cluster:check()
end

rows.real(it, "the backup of a stopped node restores its writes", {
  all = function(cluster)
    cluster:launch()
    cluster:fill(20, 3200)
    cluster:write(5)
    restore_stopped(cluster, cluster[1], "TERM")
  end,
})

rows.real(it, "so does that of a killed node", {
  all = function(cluster)
    local member = cluster[1]
    cluster:launch()
    cluster:fill(20, 3200)
    if cluster.kind.name == "store machine" then -- a saved state and later entries; the others have only their logs
      cluster:check()
      cluster:stop(member)
      cluster:start(member)
    end
    cluster:write(5)
    restore_stopped(cluster, member, "KILL")
  end,
})

rows.real(it, "without a leader, a backup needs --stale, and is refused if the state is lost", {
  standalone = rows.NO_MEMBERS,
  ["bare driver"] = NO_CONSOLE,
  clustered = function(cluster)
    local member = cluster[1]
    cluster:launch()
    cluster:fill(5)
    cluster:check(member)
    for _, other in ipairs { cluster:others(member) } do
      cluster:stop(other, "KILL")
    end
    local refused, reason = cluster:lunode("backup", member.dir, "stale")
    assert.same({ 1, false }, { refused, data.exists(cluster.dir .. "/stale") }, reason)
    assert.matches("may lack writes after", operator.succeed(cluster, "backup", "--stale", member.dir, "stale"))
    cluster:stop(member, "KILL")
    data.sh("cd %s && rm -rf data-0 raft/data-0 raft/db", member.dir)
    os.remove(member.dir .. "/console.sock")
    cluster:start(member)
    cluster:till("its console", function() -- without one, it would be backed up as a stopped member
      return data.exists(member.dir .. "/console.sock")
    end)
    cluster:till("the refusal", function()
      local code, out = cluster:lunode("backup", "--stale", member.dir, "empty")
      assert.equal(1, code, out)
      return out:find "back up another member", out
    end)
  end,
})

rows.real(it, "`lunode check` finds damage in the log and the store, and changes nothing", {
  all = function(cluster)
    local member, copy = cluster[1], cluster.dir .. "/copy"
    cluster:launch()
    cluster:fill(20, 3200)
    files.age(cluster, member)
    cluster:fill(20, 3200)
    cluster:check(member)
    operator.keep_only(cluster, member)
    assert.matches("no damage\n$", operator.succeed(cluster, "check", member.dir))
    for _, pattern in ipairs { files.SEGMENT, files.TABLE } do
      for _, how in ipairs { "flip", "cut", "delete" } do
        files.copy(member.dir, copy)
        files[how](files.largest(copy, pattern))
        local before = data.contents(copy)
        local code, out = cluster:lunode("check", copy)
        assert.equal(1, code, ("%s %s: %s"):format(how, pattern, out))
        assert.matches("damage: ", out)
        assert.equal(before, data.contents(copy))
      end
    end
  end,
})
