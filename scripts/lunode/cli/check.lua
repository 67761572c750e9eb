-- `lunode check`: looks for damage and upgrade steps in a data directory, and changes nothing.

local advice = require "lunode.migrations.cli.advice"
local arguments = require "lunode.cli.arguments"
local check = require "lunode.datadir.check"

local M = {}

M.help = [[
usage: lunode check [--format text|json] [--config FILE] DATA

Checks a data directory for corruption without changing it. The command verifies the checksum and the commands of every
log record, reads every row of the store (whose blocks also have checksums), and compares the keys with the expiry index
and the key counts. Log entries that are not yet in the store are not applied; a node does that when it starts.

A torn tail is a last write that a crash interrupted. It is reported, but it is not corruption, because nothing in it
was acknowledged as durable; the next start truncates it. While a node has the directory open, only its log can be
checked. To check the store, make a backup and check that; for a custom node without Raft, the command does so
itself, in $TMPDIR.

For the output of `lunode backup --continuous`, the command checks every base backup and prints the time ranges that can
be restored. For the directory of `lunode up` or `lunode cluster backup`, it checks every member or group.

For the data of an earlier version, lines that start with `upgrade:` name the steps that the directory needs; they do
not affect the exit code. The command runs the top level of the stored script for that, so use the member's environment
and working directory. It cannot see the member's options, or files that were never stored.

options:
  --format text|json  output format (default text)
  --config FILE       a service's config file, if its own `check` needs settings that the environment lacks
  --help              show this help

examples:
  lunode check /var/lib/lunode
  lunode check --format json /backup/2026-11-22 | jq .ok

exit codes:
  0    no corruption in the parts that were checked
  1    the directory is corrupt or unreadable; the report gives the location and the cause
  2    usage error
  130  interrupted]]

---@param words string[]  the whole command line; words[1] is the verb
---@return integer code
function M.main(words)
  local names, given = arguments.read(words, { format = arguments.choice { "text", "json" }, config = arguments.TEXT })
  arguments.expect(words, #names, "DATA is", 1)
  return check.run(names[1], given.format, given.config, advice.steps)
end

return M
