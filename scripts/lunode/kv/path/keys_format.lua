-- The log command that switches the keys to format 4 (kv.keys).
--
-- Entries of a standalone node carry no format, so the log itself must say where the switch happened: a replay then
-- gives earlier entries their original outcome. Members of a cluster switch by the format of an entry instead.
local batch = require "lunode.batch"
local log_commands = require "lunode.kv.path.log_commands"

local M = {}

local INSERTED = "inserted"

M.ENTRY = log_commands.add("keys_format_4", function(ctx, origin)
  ctx.db:use_format_4()
  ctx.db.changed = true
  if origin == INSERTED then -- a command's seed follows from its position, which this command has shifted
    local executor = ctx.node.executor
    executor.seed = executor.seed - 1
  end
end, { touches = false, frees = true })

---Puts the switch in front of the commands of a cluster's entry, for a standalone node that replays them.
---@param commands string  an encoded batch
---@return string
function M.insert(commands)
  local first = batch.new()
  first:add_list(M.ENTRY.log_name, { INSERTED })
  return first:take() .. commands
end

return M
