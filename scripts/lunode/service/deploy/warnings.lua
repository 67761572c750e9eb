-- What new code does that is allowed, but probably not meant. Changes nothing.

local failures = require "lunode.service.path.failures"
local msgpack = require "lunode.msgpack"
local steps = require "lunode.service.state.steps"
local suggest = require "lunode.options.suggest"

local M = {}

-- The source of a function without its layout, so that it compares equal after it has moved.
local function source_of(code, fn)
  local info, parts = debug.getinfo(fn, "S"), msgpack.decode(code.packed)
  local text, lines, number = info.source == "@" .. parts[1] and parts[2] or "", {}, 0
  for _, script in ipairs(parts[3]) do
    text = info.source == "@" .. script[1]:gsub("%.", "/") .. ".lua" and script[2] or text
  end
  for line in text:gmatch "([^\n]*)\n?" do
    number = number + 1
    lines[#lines + 1] = number >= info.linedefined and number <= info.lastlinedefined and line:gsub("%-%-.*", "") or nil
  end
  return table.concat(lines):gsub("%s", ""):match "function.*end"
end

local function add_repeated(list, old, new)
  for _, kind in ipairs { "migrate", "migrate_row" } do
    local before, from = old.definition[kind], old.definition.version
    local source = before and from > 1 and not new.definition.steps[kind] and steps.next(new.definition, kind, from)
      and source_of(old, before)
    if source and source == source_of(new, new.definition[kind]) then
      list[#list + 1] = ("`%s` is unchanged since version %d, and runs again because `version` is raised; write "
        .. "%s = { [%d] = function … end } to run it once"):format(kind, from, kind, from)
    end
  end
end

local function add_late(list, old, new)
  for _, kind in ipairs { "migrate", "migrate_row" } do
    if (new.steps[kind] or {})[old.version] and not steps.next(old, kind, old.version - 1) then
      list[#list + 1] = ("%s[%d] is new, but does not run, because the rows already have that version; if they need "
        .. "it, move it to a higher `version`"):format(kind, old.version)
    end
  end
end

local function add_stricter(list, old, new)
  for _, name in ipairs(suggest.names(new.tables)) do
    local before = rawget(old.tables, name)
    for _, field in ipairs(before and new.tables[name].fields or {}) do
      local was = before.fields[field.name] or { type = field.type, is_optional = true }
      local change = was.is_optional and not field.is_optional and "required"
        or was.type ~= field.type and (was.type ~= "integer" or field.type ~= "number") and "of type " .. field.type
      list[#list + 1] = change and ("%s.%s is now %s, and no migration runs; a stored record that does not comply can "
        .. "be written only with a valid value"):format(name, field.name, change) or nil
    end
  end
end

---@param machine lunode.service.machine
---@param code lunode.service.code
---@return string?
function M.of(machine, code)
  local old, new = machine.code or machine.unconfigured, code.definition
  local list = { (select(2, pcall(failures.orphans, machine, new))) }
  if old then
    add_repeated(list, old, code)
    add_late(list, old.definition, new)
    if old.definition.tables and new.tables and not steps.next(new, "migrate", machine.version)
      and not steps.next(new, "migrate_row", machine.version) then
      add_stricter(list, old.definition.tables, new.tables)
    end
  end
  return list[1] and table.concat(list, ". Also, ")
end

return M
