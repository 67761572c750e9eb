-- Names the fields of a script's `state` that have no effect, because only a new cluster starts from that table. A
-- member remembers the table of its first start, so that it can tell an edit from a field that `apply` has changed.

local equality = require "lunode.util.equality"
local logger = require "lunode.logger"
local table_graph = require "lunode.util.table_graph"
local table_snapshot = require "lunode.raft.storage.table_snapshot"

local M = {}

local NOTE = "initial"
local MAX_NOTE = 64 << 10 -- bytes; every sync of the metadata copies the notes
local MAX_NAMED = 10 -- fields

local function value_in(state, field)
  if not field.parent then
    return state
  end
  local parent = value_in(state, field.parent)
  if type(parent) == "table" then
    return parent[field.key]
  end
end

-- Strings are left out, because one may be a secret.
local function literal(value)
  if type(value) == "table" then
    return next(value) == nil and "{}" or "{ … }"
  elseif type(value) == "string" and value ~= "" then
    return '"…"'
  end
  return equality.text(value)
end

local function describe(field, current, version)
  local line = ("%s = %s"):format(field.path, literal(field.a))
  if current == nil then
    line = ("if entry.version >= %d and %s == nil then %s end"):format(version, field.path, line)
  else
    local done = ("state.v%d%s"):format(version, (field.path:sub(#"state" + 1):gsub("%W+", "_")))
    line = ("if entry.version >= %d and not %s then %s %s = true end"):format(version, done, line, done)
  end
  return ("%s is %s in `state`, which has no effect, because only a new cluster starts from that table; undo that, "
    .. "and with `version = %d` begin `apply` with: %s"):format(field.path, current == nil and "new" or "changed",
    version, line)
end

---@param storage { note: fun(self: any, name: string): string? }  or the driver
---@param given string  the snapshot of the script's table
---@param state table  the current one
---@param version integer  under which `apply` can make the change
---@return string[] warnings
function M.check(storage, given, state, version)
  local warnings, first = {}, storage:note(NOTE) -- without it, only top-level fields that the state lacks are found
  local root = { path = "state", a = table_snapshot.decode(given), b = first and table_snapshot.decode(first) or {} }
  equality.walk(root, function(field)
    if field.a == nil or #warnings == MAX_NAMED or not equality.differ(field.a, field.b) then
      return
    end
    local current = value_in(state, field)
    local is_changed = field.b ~= nil and equality.differ(field.a, current)
    if current == nil or is_changed then
      warnings[#warnings + 1] = describe(field, current, version)
    end
  end, table_graph.at_once)
  return warnings
end

---The member has started, and has restored its snapshot if it has one.
---@param parts lunode.raft.state_parts
function M.open(parts)
  local storage, machine = parts.storage, parts.applier.machine
  local given = assert(machine.initial_table)
  if storage.snapshot.index > 0 then
    local version = math.max(parts.options.format or 1, parts.applier.version + 1)
    for _, warning in ipairs(M.check(storage, given, machine.get_table(), version)) do
      logger.warn("raft: %s", warning)
    end
  end
  if storage.snapshot.index == 0 or not storage:note(NOTE) then
    storage:keep_note(NOTE, #given <= MAX_NOTE and given)
  end
end

return M
