-- `lunode backup`: a consistent copy of a node's data, of one that runs or of one that does not.

local arguments = require "lunode.cli.arguments"
local backup = require "lunode.datadir.backup"
local files = require "lunode.command.files"
local interruptible = require "lunode.command.interruptible"
local layouts = require "lunode.command.up_layout"
local online = require "lunode.datadir.online"
local parts = require "lunode.datadir.parts"
local script_kind = require "lunode.datadir.kinds.script"
local store = require "lunode.store"
local task = require "lunode.task"

local M = {}

M.help = [[
usage: lunode backup [--stale] DATA|unix:PATH OUT
       lunode backup --continuous [--keep DAYS] [DATA|unix:PATH] OUT

Backs up a node's data to the directory OUT, which must be empty or not exist. A running node is contacted through its
console (DATA/console.sock, or the given socket) and keeps serving; the backup contains everything that was committed
when it started. OUT is a path as this command sees it, even if the node runs in a sandbox or as another user. When run
as root, the command makes the node's user the owner of OUT.

The backup of a cluster's member fails unless the member confirms with a majority that it has every acknowledged write.
The backup of a member of kv or of a service restores as a standalone node.

OUT is a data directory: `lunode kv --data OUT` runs from it, `lunode check OUT` checks it, and
`lunode restore OUT DATA` restores it. An interrupted or failed backup is deleted. If that is impossible (SIGKILL, power
loss), nodes refuse to start from the incomplete directory. A custom node runs only from a restored backup.

The store of a plain script is copied row for row. While the script runs, that needs a console (repl.listen).

If DATA is the directory of `lunode up`, the command backs up one running member. A sharded cluster is backed up as by
`lunode cluster backup`, and each member of a custom node is backed up to OUT/ID. `lunode restore OUT DATA` gives a
directory for `lunode up --data DATA`.

With --continuous, OUT receives a base backup and then every log entry as it is written, for point-in-time recovery
(`lunode restore --to`). The command runs until it is interrupted, waits while the node is down, and starts a new base
backup each day. It also works for cluster members and services. However it is stopped, OUT remains restorable, and the
next run resumes there.

options:
  --stale       back up a member that is stopped or cut off. The backup may lack acknowledged writes, and that of a
                stopped member may have writes that the cluster never committed
  --continuous  follow the node's log continuously (DATA defaults to ./data)
  --keep DAYS   retention period of a continuous backup (default 7)
  --help        show this help

examples:
  lunode backup /var/lib/lunode /backup/2026-11-22
  lunode backup unix:/run/lunode/console.sock /backup/2026-11-22
  lunode backup --continuous /var/lib/lunode /backup/lunode

exit codes:
  0    the backup is complete
  1    no backup was made; see the error message
  2    usage error
  130  interrupted]]

local OPTIONS = { continuous = arguments.FLAG, keep = arguments.TEXT, stale = arguments.FLAG }

local function run_continuous(source, out, on_interrupt, keep)
  local days = math.tointeger(tonumber(keep or 7))
  if not days or days < 1 or days > 36500 then
    return files.complain(("--keep: %q is not acceptable; give a number of days"):format(keep), files.EXIT_USAGE)
  elseif not out then
    source, out = "./data", source
  end
  local path = online.console(source)
  local dir = path:match "^(.*)/" or "."
  if script_kind.record(dir) then
    return files.complain "a plain script has no log that can be followed; omit --continuous"
  elseif parts.of(dir) then
    return files.complain "a custom node has no log that can be followed; omit --continuous"
  end
  -- A stale base backup is safe here, because the log follows it, and a restore refuses a time that is not covered.
  local function copy(console, to, on_cancel)
    return online.copy(console, to, on_cancel, true)
  end
  return require("lunode.datadir.continuous").run(path, out, days, copy, on_interrupt)
end

local function run(source, out, on_interrupt, given)
  if given.continuous then
    return run_continuous(source, out, on_interrupt, given.keep)
  elseif given.keep then
    files.complain "warning: --keep has no effect without --continuous; no older backup is deleted"
  end
  return files.attempt("no backup was made", backup.make, source, out, on_interrupt, given.stale)
end

-- The members of a custom node have stores of their own, whereas those of other kinds are replicas.
local function run_on_cluster(nodes, layout, out, on_interrupt, given)
  if given.continuous and layout.groups > 1 then
    return files.complain(("each group needs its own continuous backup; give one of its members, as in "
      .. "`lunode backup --continuous %s %s/%s`"):format(nodes[1].dir, out, nodes[1].group))
  elseif given.continuous then
    return run(nodes[1].dir, out, on_interrupt, given)
  elseif not layout.custom then
    local node, err = layouts.up_to_date(nodes)
    return node and run(node.dir, out, on_interrupt, given) or files.complain("no backup was made: " .. err)
  end
  local own_store, raft = parts.of(nodes[1].dir)
  if own_store and raft and (given.stale or not (store.inspect(own_store) or {}).locked) then
    -- A restore gives all members the first one's state machine, so that must be current.
    return files.complain(("no backup was made: only the running cluster knows which member has the newest state; back "
      .. "it up while it runs and without --stale, or give --stale and each member's directory, such as %s")
      :format(nodes[1].dir))
  end
  return files.attempt("no backup was made", backup.make_members, nodes, out, on_interrupt)
end

---@param words string[]  the whole command line; words[1] is the verb
---@return integer code
function M.main(words)
  local names, given = arguments.read(words, OPTIONS)
  arguments.expect(words, #names, "DATA and OUT are", given.continuous and 1 or 2, 2)
  local nodes, layout = task.run(layouts.members, names[2] and names[1] or "./data")
  local code
  if nodes and nodes[1].group and not given.continuous then
    code = require("lunode.cli.cluster").main { "cluster", "backup", "--data", names[1], "--", names[2] }
  else
    code = interruptible.run(function(on_interrupt)
      return nodes and run_on_cluster(nodes, layout, names[#names], on_interrupt, given)
        or run(names[1], names[2], on_interrupt, given)
    end)
  end
  if code == 0 and nodes and not given.continuous then
    code = task.run(files.attempt, "the backup lacks the layout", backup.add_layout, nodes, layout, names[2])
  end
  return code
end

return M
