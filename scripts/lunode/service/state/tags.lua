-- Whether the keys of a sharded service that have the same {tag} share their rows. The rows are stored accordingly, so
-- a script that does not set `tags` must never change that by accident.
--
--   "\xFFtags" → has_tags:u8 id:i64be    the meaning that the code with this id had when it took over
--
-- Earlier versions write no such row, and their default was to share the rows.

local keyed = require "lunode.service.state.keyed"

local M = {}

local ROW, LAYOUT = "\xFFtags", ">Bi8"
local UNCHOSEN = "the stored keys with the same {tag} share their rows, but the script does not set `tags`; add "
  .. "`tags = true` to keep that, or `tags = false` if no key has braces or if users choose the keys"

local function stored_meaning(store, code_id, definition)
  local has_tags, id = LAYOUT:unpack(store:get(ROW) or LAYOUT:pack(1, 0))
  if id == code_id then
    return has_tags == 1
  end
  return not definition or definition.declared_tags ~= false
end

---Gives the code in the store the meaning with which it has taken over.
---@param store lunode.store_handle
---@param code lunode.service.code?
function M.restore(store, code)
  if code and code.definition.spread then
    keyed.set_tags(code.definition, stored_meaning(store, code.id, code.definition))
  end
end

---Decides the meaning for code that is about to take over.
---@param machine lunode.service.machine
---@param code lunode.service.code
---@return string? refusal
function M.choose(machine, code)
  local definition, running = code.definition, machine.code or machine.unconfigured
  if not definition.spread or definition.declared_tags ~= nil then
    return nil
  elseif code.id == machine.code_id then
    return M.restore(machine.store, code)
  end
  local is_earlier = code.resources.is_earlier == true
  if not machine.is_spread then
    return keyed.set_tags(definition, is_earlier) -- members that are not upgraded yet run such code too
  end
  keyed.set_tags(definition, stored_meaning(machine.store, machine.code_id, running and running.definition))
  if definition.tags and not is_earlier then
    return UNCHOSEN
  end
end

---@param view lunode.service.pending
---@param code lunode.service.code  takes over in this write set
function M.record(view, code)
  if code.definition.spread then
    view:put(ROW, LAYOUT:pack(code.definition.tags and 1 or 0, code.id))
  end
end

return M
