-- `lunode export`: writes a consistent state of a node or a sharded deployment to an RDB file.

local arguments = require "lunode.cli.arguments"
local dial_options = require "lunode.cli.dial_options"
local export = require "lunode.datadir.export"
local files = require "lunode.command.files"
local interruptible = require "lunode.command.interruptible"
local layouts = require "lunode.command.up_layout"
local options = require "lunode.options.parser"
local outputs = require "lunode.redis.rdb.output"
local sorted = require "lunode.sorted"

local M = {}

M.help = ([[
usage: lunode export DATA|unix:PATH|HOST:PORT FILE [OPTION…]

Writes the keys of all databases, their expiry times and the function libraries to FILE, in the RDB format that Redis
and Valkey load (dump.rdb). The file is a point-in-time snapshot, and a running node continues to serve. Users and the
scripts of SCRIPT LOAD are not exported. The source is one of:

  DATA       the data directory of a node or of a cluster member, running or not; a backup; the directory of
             `lunode up`; or the directory that `lunode cluster backup` has written
  unix:PATH  the console socket of a running node
  HOST:PORT  any node of a sharded deployment; all shards are exported

FILE must not exist, and appears only when it is complete. Only its owner can read it. Its directory needs free space
for the file and for a temporary backup. Redis 7.0 loads the file, unless hash fields expire, which needs Redis 7.4 or
Valkey 9.

options:
  --for SERVER          the server that will load the file: redis-7 (default; Redis 7.0 to 8.6, Valkey 7 and 8),
                        redis-8.8, valkey-9.0 or valkey-9.1
  --stale               export a member that is stopped or cut off, although it may lack acknowledged writes
%s

%s

examples:
  lunode export /var/lib/lunode /tmp/dump.rdb
  lunode export 10.0.0.1:6380 dump.rdb --for valkey-9.1

exit codes:
  0    the file is complete
  1    no file was written; see the error message
  2    usage error
  130  interrupted]]):format(options.help(dial_options.options, 20), dial_options.help)

local OPTIONS = dial_options.add_to {
  ["for"] = arguments.choice(sorted.keys(outputs.DIALECTS)), stale = arguments.FLAG,
}

---@param words string[]  the whole command line; words[1] is the subcommand
---@return integer code
function M.main(words)
  local names, given = arguments.read(words, OPTIONS)
  arguments.expect(words, #names, "a source and FILE are", 2)
  return interruptible.run(function(on_interrupt, poll)
    local nodes, layout = layouts.members(names[1])
    local node, err
    if layout and (layout.service or layout.custom) then
      err = ("%s has no Redis keys; use `lunode backup %s OUT`"):format(layouts.name(layout), names[1])
    elseif nodes then
      node, err = layouts.up_to_date(nodes)
    end
    if err then
      return files.complain("no file was written: " .. err)
    end
    local source = names[1]
    if node then
      source = assert(node.group and node.listen or node.dir)
    end
    local server = given["for"] or "redis-7"
    return export.run(source, names[2], server, dial_options.read(given), given.stale, on_interrupt, poll)
  end)
end

return M
