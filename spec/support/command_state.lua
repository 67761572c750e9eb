-- Checks that nothing of a kv command outlives it.
local formats = require "lunode.kv.formats"

local M = {}

-- The fields that describe a running command, with their values between two commands.
local IDLE = {
  ctx = { seed = false, events = false, as = false, in_transaction = false, keeps = false, word = false },
  db = { writing = false, refuses_writes = false },
  executor = { recording = false, transaction = false, part = 0, trial_seconds = false },
  changes = { deferred = false },
}

---Names a field that an ended command has left set. Call it between two commands.
---@param node lunode.kv.node
---@return string?
function M.leftover(node)
  local applier = node.writes.applier
  if node.lasting or node.failed or applier and applier.is_within_entry then -- a command has only paused
    return nil
  end
  for part, fields in pairs(IDLE) do
    for name, idle in pairs(fields) do
      if (node[part][name] or false) ~= idle then
        return part .. "." .. name
      end
    end
  end
  for name, since in pairs(formats.CHANGES) do
    if node.db[name] ~= (since <= node.db.format_in_force) then
      return ("db.%s does not follow the format; use spec.kv.old_format"):format(name)
    end
  end
  if (node.executor.watched or node.db.number > 0) and not node.ctx.does_more then
    return "ctx.does_more"
  end
  if node.ctx.caller ~= node.ctx.session then
    return "ctx.caller"
  elseif not node.executor.set_counting(true) then
    return "executor.set_counting"
  end
  local needed = node.executor.needed
  if not needed or next(needed) then
    return "executor.needed"
  end
end

return M
