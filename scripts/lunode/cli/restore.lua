-- `lunode restore`: copies a backup into a new data directory.

local arguments = require "lunode.cli.arguments"
local backup = require "lunode.datadir.backup"
local files = require "lunode.command.files"
local interruptible = require "lunode.command.interruptible"
local moments = require "lunode.datadir.moment"

local M = {}

M.help = [[
usage: lunode restore BACKUP DATA
       lunode restore --to MOMENT BACKUP [DATA]

Restores a backup into the directory DATA, which must be empty or not exist. Then start the node with
`lunode kv --data DATA`, or a service or a custom node with `lunode run FILE --data DATA`. The backup is not changed and
may be on read-only media. (To run kv or a service from the backup itself, give it as --data.)

From the output of `lunode backup --continuous`, the command restores the latest state, or with --to the state at a
point in time, and prints the time that it reached. Keys that have expired since then are deleted when a node starts. A
time that the backup does not cover is refused; `lunode check BACKUP` prints the covered ranges.

When run as root, the command makes DATA belong to the first non-root owner of DATA itself, its parent, or BACKUP.

To restore a cluster, start the first member with a --cluster-init that lists only that member. It bootstraps a cluster
from DATA, and the other members use --join: with empty directories, or those of a custom node each with its own
restored backup. From the output of `lunode cluster backup OUT`, restore each OUT/GROUP in this way. If BACKUP is of
the directory of `lunode up`, run `lunode up --data DATA`.

options:
  --to MOMENT  "2026-12-18 14:03", optionally with seconds and a fraction, in this machine's time zone or followed by Z,
               UTC or an offset such as +01:00; @SECONDS, a Unix time; or entry:INDEX, the last log entry to include (a
               plain number is accepted unless it looks like a date or Unix time). DATA defaults to ./data
  --help       show this help

examples:
  lunode restore /backup/2026-11-22 /var/lib/lunode
  lunode restore --to "2026-12-18 14:03" /backup/lunode /var/lib/lunode

exit codes:
  0    DATA is ready
  1    nothing was restored; see the error message
  2    usage error
  130  interrupted]]

---@param words string[]  the whole command line; words[1] is the verb
---@return integer code
function M.main(words)
  local names, given = arguments.read(words, { to = arguments.TEXT })
  arguments.expect(words, #names, "BACKUP and DATA are", given.to and 1 or 2, 2)
  local moment, err
  if given.to then
    moment, err = moments.parse(given.to)
    if not moment then
      return files.complain(("--to: %q is not acceptable; %s"):format(given.to, err), files.EXIT_USAGE)
    end
  end
  return interruptible.run(function(on_interrupt)
    return files.attempt("nothing was restored", backup.restore, names[1], names[2] or "./data", moment, on_interrupt)
  end)
end

return M
