-- The log commands that switch the keys to a format (kv.formats).
--
-- Entries of a standalone node carry no format, so the log itself must say where the switch happened: a replay then
-- gives earlier entries their original outcome. Members of a cluster switch by the format of an entry; their
-- old logs may have the command for format 7 too.
local batch = require "lunode.batch"
local formats = require "lunode.kv.formats"
local keys = require "lunode.kv.keys"
local log_commands = require "lunode.kv.log_commands"

local M = {}

M.NEWEST = tonumber(keys.FORMAT, 10)

local INSERTED = "inserted"

local SWITCHES = {}
for format = formats.FIRST_NAMED, M.NEWEST do
  SWITCHES[format] = log_commands.add("keys_format_" .. format, function(ctx, origin)
    ctx.db:use_format(format)
    ctx.db.changed = true
    if origin == INSERTED then -- a command's seed follows from its position, which this command has shifted
      local executor = ctx.node.executor
      executor.seed = executor.seed - 1
    end
  end, { touches = false, frees = true })
end

M.ENTRY = SWITCHES[M.NEWEST]

---Puts the switch in front of the commands of a cluster's entry, for a standalone node that replays them.
---@param commands string  an encoded batch
---@param format integer
---@return string
function M.insert(commands, format)
  local first = batch.new()
  first:add_list(SWITCHES[format].log_name, { INSERTED })
  return first:take() .. commands
end

return M
