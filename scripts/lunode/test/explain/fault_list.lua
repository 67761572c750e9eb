-- The faults in the report of a seed. Their times are those that lunode.sim.effects has observed, because a planned
-- fault may end early or never begin.

local M = {}

local SERIES = 3 -- so many instantaneous faults with one id, such as resets, are listed as one

---@class lunode.test.fault_list.row
---@field id integer?  nil for a fault of the test itself
---@field at number
---@field ended_at number?
---@field text string
---@field remark string
---@field is_aside boolean?  it had no effect, unlike another fault with its id
---@field position integer  among the rows, for a stable order

local function describe(effect)
  local text, names = tostring(effect.fault.text), effect.fault.names
  for _, name in ipairs(names) do
    if text:find("%f[%w_]" .. name:gsub("%p", "%%%0") .. "%f[^%w_]") then
      return text
    end
  end
  return names[1] and ("%s (%s)"):format(text, table.concat(names, ", ")) or text
end

local function remark_on(effect)
  local length = ""
  if not effect.ended_at then
    length = ", until the end"
  elseif not effect.kind.at_once then
    length = (", for %.1f ms"):format((effect.ended_at - effect.began_at) * 1000)
  end
  return length .. (effect.has_hit and "" or ", without effect")
end

local function add_row(rows, id, at, text, remark)
  rows[#rows + 1] = { id = id, at = at, text = text, remark = remark, position = #rows }
  return rows[#rows]
end

-- Adds the faults of one entry of the schedule, or those of the test. Faults with the same times share a row.
local function add_effects(rows, effects, entry)
  local id, first, last, instants, has_hit = entry and entry.id, #rows + 1, nil, {}, false
  for _, effect in ipairs(entry and effects or {}) do
    instants[#instants + 1] = effect.kind.at_once and effect or nil
    has_hit = has_hit or effect.has_hit
  end
  for _, effect in ipairs(effects) do
    local text, remark = describe(effect), remark_on(effect)
    if #instants >= SERIES and effect.kind.at_once then
      if effect == instants[1] then
        add_row(rows, id, effect.began_at, text, (", and %d more from then on"):format(#instants - 1))
      end
    elseif last and last.at == effect.began_at and last.remark == remark then
      last.text = last.text .. "; " .. text
    else
      last = add_row(rows, id, effect.began_at, text, remark)
      last.is_aside = has_hit and not effect.has_hit
    end
  end
  while rows[first + 1] and rows[first].is_aside do
    first = first + 1
  end
  if entry and entry.cause then
    rows[first].remark = rows[first].remark .. ", after " .. entry.cause
  end
end

---@return lunode.test.fault_list.row[] rows
---@return integer unused  the entries whose faults never began
local function rows_of(world, entries)
  local by_id, own, rows, unused = {}, {}, {}, 0
  for _, entry in ipairs(entries) do
    by_id[entry.id] = {}
  end
  for _, effect in ipairs(world.effects.all) do
    table.insert(by_id[effect.fault.id] or own, effect)
  end
  for _, entry in ipairs(entries) do
    if by_id[entry.id][1] then
      add_effects(rows, by_id[entry.id], entry)
    elseif entry.is_condition then
      add_row(rows, entry.id, entry.at, entry.text, "")
    else
      unused = unused + 1
    end
  end
  add_effects(rows, own, nil)
  table.sort(rows, function(a, b)
    return a.at < b.at or a.at == b.at and a.position < b.position
  end)
  return rows, unused
end

local function line_of(id, at, text)
  return ("%6s  %10.3f s  %s"):format(id or "-", at, text)
end

local function title_of(kept, drawn, unused, has_rows)
  local own = has_rows and "; the test's own faults:" or ""
  if drawn == 0 then
    return "no faults were drawn" .. own
  elseif kept == 0 then
    return ("%d faults were drawn, none of which is needed%s"):format(drawn, own)
  end
  local never = unused > 0 and ("; %d more of --keep never began"):format(unused) or ""
  return ("faults, %d of the %d that were drawn%s%s"):format(kept - unused, drawn, never, has_rows and ":" or "")
end

local function limits(world)
  local lines = { "shrinking has also limited the run:" }
  for _, entry in ipairs(world.schedule) do
    if entry.kind == "limit" and entry.at <= world.now then
      lines[#lines + 1] = line_of(entry.id, entry.at, entry.text)
    end
  end
  return lines[2] and table.concat(lines, "\n")
end

---Adds the sections about the faults and the limits of a run. The short form has the last faults until `failed_at`.
---@param report lunode.test.layout
---@param world lunode.sim.world
---@param entries lunode.sim.planned[]  those of the schedule that `keep` has allowed
---@param drawn integer  how many entries the seed had before shrinking
---@param failed_at number
function M.add(report, world, entries, drawn, failed_at)
  local rows, unused = rows_of(world, entries)
  local title = ("seed %d, virtual time %.6f s; %s"):format(world.seed, world.now,
    title_of(#entries, drawn, unused, rows[1] ~= nil))
  local all, needed, total = { title }, {}, 0
  for i, row in ipairs(rows) do
    all[i + 1] = line_of(row.id, row.at, row.text .. row.remark)
    if not row.is_aside then
      total = total + 1
      needed[#needed + 1] = row.at <= failed_at and all[i + 1] or nil
    end
  end
  report:add_detail(table.concat(all, "\n"))
  report:add_summary(function(count)
    if #needed == total and total < count then
      return { title, table.unpack(needed) }
    end
    local lines = table.move(needed, math.max(1, #needed - (count - 2) + 1), #needed, 2, { title })
    table.insert(lines, ("    … and %d more"):format(total - (#lines - 1)))
    return lines
  end)
  report:add(limits(world))
end

return M
