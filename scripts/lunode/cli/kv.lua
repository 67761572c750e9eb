-- `lunode kv`: runs the key-value node (kv/kind).

local kind = require "lunode.kv.kind"
local node_options = require "lunode.runtime.process.options"
local options = require "lunode.options.parser"
local process = require "lunode.runtime.process"
local redis_config = require "lunode.command.redis_config"

local M = {}

M.options = kind.options --[[@as table]]
function M.options.other_format(text, path)
  return redis_config(text, path, true)
end

M.help = ([[
usage: lunode kv [OPTION…]

Runs a Redis-compatible key-value node until SIGTERM or SIGINT. SIGHUP reloads the config file and the node's other
files: settings that can change at run time are applied, and the log lists the others.

options (also --option=VALUE):
%s

Each option can also be set by an environment variable (LUNODE_LISTEN, LUNODE_LOG_LEVEL, …) or in the config file, a Lua
file that can only set values. Command-line options override environment variables, which override the config file.
CONFIG SET parameters can be given in the same three ways: --slowlog-max-len 1000, LUNODE_SLOWLOG_MAX_LEN,
slowlog_max_len. CONFIG REWRITE saves run-time changes to the file.

  listen = "127.0.0.1:7000"
  maxclients = 100
  log_level = "warn"

The config file can also be a redis.conf, including its users. One warning lists the settings that are ignored. A
security, durability or limit setting that would have no effect is refused, or logged if the node is as safe without it.
As in Redis, a redis.conf without `appendfsync` means everysec.

examples:
  lunode kv
  lunode kv --listen [::1]:7000 --data /var/lib/lunode
  LUNODE_REQUIREPASS=secret lunode kv --config node.lua

A cluster of three nodes stays available while two of them are running (see `lunode help cluster` to manage it):
  lunode kv --id n1 --cluster-listen 10.0.0.1:7001 --cluster-secret-file /etc/lunode/secret \
    --cluster-init n1=10.0.0.1:7001,n2=10.0.0.2:7001,n3=10.0.0.3:7001
--cluster-init takes effect only with a new data directory; later it is optional and is only compared with the stored
membership. If it lists a single member, the directory may contain a standalone node's data or a restored backup: the
cluster starts with that data, and the other members use --join.

]] .. node_options.EXIT_CODES):format(options.help(M.options))

---@param words string[]  the whole command line; words[1] is the verb
---@return integer code
function M.main(words)
  return process.main(kind, table.move(words, 2, #words, 1, {}), "lunode help kv", M.help)
end

return M
