-- `lunode run FILE` for a script that returns a service (service/kind).

local kinds = require "lunode.service.kind"
local node_options = require "lunode.runtime.process.options"
local options = require "lunode.options.parser"
local process = require "lunode.runtime.process"
local redis_config = require "lunode.command.redis_config"

local M = {}

local HELP = [[
usage: lunode run %s [OPTION…]

Runs the service %s (version %d) until SIGTERM or SIGINT. Its operations: %s.

options (also --option=VALUE):
%s

Each option can also be set by an environment variable (LUNODE_LISTEN, LUNODE_DATA, …) or in the config file, a Lua file
that sets values. SIGHUP reloads the config file and the script: settings that can change at run time are applied, and
the log lists the others.

examples:
  lunode run %s --data /var/lib/%s
  lunode run %s --data n1 --listen 10.0.0.1:7000 --id n1 --cluster-listen 10.0.0.1:7001 \
    --cluster-secret-file secret --cluster-init n1=10.0.0.1:7001,n2=10.0.0.2:7001,n3=10.0.0.3:7001

]] .. node_options.EXIT_CODES

---@param words string[]  the command line after the script
---@return lunode.node.settings_source
function M.source(words)
  return kinds.source(words, redis_config)
end

---@param read_code lunode.service.code_reader
---@param definition lunode.service
---@param file string
---@param words string[]  the command line after the script
---@return integer code
function M.main(read_code, definition, file, words)
  local kind, err = kinds.new(read_code, definition, file, words, redis_config)
  if not kind then
    process.complain(err --[[@as string]])
    return options.EXIT_USAGE
  end
  local name = definition.name
  return process.main(kind, words, ("lunode run %s --help"):format(file), HELP:format(file, name, definition.version,
    table.concat(definition.operations, ", "), options.help(kind.options), file, name, file))
end

return M
