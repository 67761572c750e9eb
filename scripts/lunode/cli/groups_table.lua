-- What `lunode cluster groups` shows, and what a plan would move, as text. Asks nobody.
local align = require("lunode.repl.listing").align
local claims = require "lunode.groups.claims"
local files = require "lunode.command.files"
local maps = require "lunode.groups.map"
local replacement = require "lunode.groups.replacement"
local sorted = require "lunode.sorted"

local M = {}

local BAR = 24 -- characters of the largest share
local MOST_MOVES = 20 -- lines
local NOBODY = "unassigned"

local function bar(part, width)
  local full = math.floor(part * width + 0.5)
  return ("█"):rep(full) .. ("░"):rep(width - full)
end

-- g2 before g10.
local function in_order(names)
  local function key(name)
    return (name:gsub("%d+", function(digits)
      return ("0"):rep(20 - #digits) .. digits
    end))
  end
  table.sort(names, function(a, b)
    return key(a) < key(b)
  end)
  return names
end

-- 1234567 as "1,234,567"
local function number(n)
  return (("%d"):format(n):reverse():gsub("(%d%d%d)", "%1,"):reverse():gsub("^,", ""))
end

local function move_line(move, told)
  local size = move.last - move.first + 1
  local part = claims.taken(move, told) / size
  return { ("move %d"):format(move.id), ("%s → %s"):format(move.from, move.to),
    ("%d-%d"):format(move.first, move.last), bar(part, BAR // 2), ("%.0f %%"):format(part * 100),
    move.cancelled and "cancelled" or "" }
end

---Why slots do not move.
---@param told table<string, table>  what GROUPS SELF says, by group
---@return string[] lines
function M.troubles(told)
  local lines = {}
  for _, name in ipairs(in_order(sorted.keys(told))) do
    lines[#lines + 1] = told[name].trouble and ("migration to %s is blocked: %s"):format(name, told[name].trouble)
  end
  return lines
end

local function candidate_of(group)
  local id, address = next(group.waiting.nodes)
  return ("%s (%s at %s)"):format(group.waiting.backup and "a restored backup" or "an empty cluster", id, address)
end

-- What an operator has to do about lost groups.
local function advice(map, told)
  local lines = {}
  for _, name in ipairs(in_order(maps.names(map))) do
    if map.groups[name].waiting then
      lines[#lines + 1] = ("%s is waiting to replace %s: if %s is lost, run `lunode cluster replace-group %s`")
        :format(candidate_of(map.groups[name]), name, name, name)
    elseif not told[name] and not map.groups[name].removing and not map.fixed then
      lines[#lines + 1] = ("if %s is lost, start a node with --group %s, from its backup or empty, and run `lunode "
        .. "cluster replace-group %s`"):format(name, name, name)
    end
  end
  return lines
end

local function state_of(one)
  if not one then
    return "no answer"
  end
  local unwell = {}
  for i, id in ipairs(sorted.keys(one.unwell or {})) do
    unwell[i] = ("%s %s"):format(id, one.unwell[id])
  end
  unwell[#unwell + 1] = one.leader and one.etcd == "unreachable" and "no etcd" or nil
  if one.release_differs then
    unwell[#unwell + 1] = ("other code (%s): deploy again"):format(one.release)
  end
  return not one.leader and "no leader" or unwell[1] and table.concat(unwell, ", ") or "ok"
end

---The first problem that needs an operator's attention. A removed group that has no slots may be stopped.
---@param map lunode.groups.map
---@param told table<string, table>  what GROUPS SELF says, by group, with `unwell`: the states of members by id
---@param etcd string
---@return string?
function M.problem(map, told, etcd)
  local counts = maps.counts(map)
  for _, name in ipairs(in_order(maps.names(map))) do
    local group, one = map.groups[name], told[name]
    if group.waiting then
      return ("a candidate is waiting to replace %s"):format(name)
    elseif not (group.removing and counts[name] == 0) and (state_of(one) ~= "ok" or one.trouble) then
      return ("%s: %s"):format(name, one and one.trouble or state_of(one))
    end
  end
  return etcd == "unreachable" and "etcd is unreachable" or not map.slots[1] and "no group has slots" or nil
end

---@param map lunode.groups.map
---@param told table<string, table>
---@param etcd string
---@return boolean
function M.is_healthy(map, told, etcd)
  return M.problem(map, told, etcd) == nil
end

---What is still changing in a healthy deployment.
---@param map lunode.groups.map
---@param told table<string, table>
---@return string?
function M.unsettled(map, told)
  local counts = maps.counts(map)
  for _, name in ipairs(in_order(sorted.keys(told))) do
    if told[name].slots ~= counts[name] or (told[name].map or map.version) < map.version then
      return ("%s has not applied map %d"):format(name, map.version)
    end
  end
  return map.moves[1] and "slots are migrating" or nil
end

---@param map lunode.groups.map
---@param told table<string, table>  what GROUPS SELF says, by group; nil: nobody of it answers
---@param etcd string  "ok", "unreachable" or "none"
---@return string
function M.render(map, told, etcd)
  local rows = { { "GROUP", "NODES", "LEADER", "SLOTS", "", "KEYS", "STATE" } }
  local slots_of, keys, largest = maps.counts(map), nil, 1
  for name, count in pairs(slots_of) do
    slots_of[name] = told[name] and told[name].slots or count -- its own word is newer
    largest = math.max(largest, slots_of[name])
  end
  for _, name in ipairs(in_order(maps.names(map))) do
    local one = told[name]
    local slots, state = slots_of[name], state_of(one)
    if map.groups[name].removing then
      state = (state == "ok" or slots == 0) and "being removed" or "being removed; " .. state
    end
    keys = one and one.keys and (keys or 0) + one.keys or keys -- services do not count them
    rows[#rows + 1] = { name, table.concat(sorted.keys(map.groups[name].nodes), " "), one and one.leader or "-",
      number(slots), bar(slots / largest, BAR), one and one.keys and number(one.keys) or "-",
      state }
  end
  local lines = align(rows, { [4] = true, [6] = true })
  table.insert(lines, 1, ("%s: %s%s; map %d, %s"):format(map.name, files.count(#rows - 1, "group"),
    keys and (keys == 1 and ", 1 key" or (", %s keys"):format(number(keys))) or "", map.version,
    etcd == "none" and "from a file" or etcd == "ok" and "etcd ok" or "etcd is not responding"))
  local moves, count = {}, 0
  for _, move in ipairs(map.moves) do
    count = count + (move.from and 1 or 0)
    moves[#moves + 1] = move.from and count <= MOST_MOVES and move_line(move, told) or nil
  end
  table.move(align(moves, { [5] = true }), 1, #moves, #lines + 1, lines)
  if count > MOST_MOVES then
    lines[#lines + 1] = ("and %d more moves"):format(count - MOST_MOVES)
  end
  local troubles = M.troubles(told)
  table.move(troubles, 1, math.min(#troubles, MOST_MOVES), #lines + 1, lines)
  local hints = advice(map, told)
  table.move(hints, 1, math.min(#hints, MOST_MOVES), #lines + 1, lines)
  if #map.slots == 0 and #rows > 1 then
    lines[#lines + 1] = "no group has slots yet: `lunode cluster add-group GROUP` assigns all slots to GROUP"
  end
  return table.concat(lines, "\n")
end

-- ---------------------------------------------------------------- plans

---The moves that one map has and another had not.
---@param before lunode.groups.map
---@param after lunode.groups.map
---@return lunode.groups.move[] moves
---@return integer slots
function M.new_moves(before, after)
  local list, slots = {}, 0
  for _, move in ipairs(after.moves) do
    if move.id >= before.next_move then
      list[#list + 1], slots = move, slots + move.last - move.first + 1
    end
  end
  return list, slots
end

local function range_text(first, last)
  return first == last and ("%d"):format(first) or ("%d-%d"):format(first, last)
end

-- Slots by giver and taker, as people write them.
local function pairs_of(moves)
  local list, by = {}, {}
  for _, move in ipairs(moves) do
    local key = (move.from or NOBODY) .. " → " .. move.to
    if not by[key] then
      by[key] = { from = move.from, to = move.to, slots = 0, ranges = {} }
      list[#list + 1] = by[key]
    end
    local one = by[key]
    one.slots = one.slots + move.last - move.first + 1
    one.ranges[#one.ranges + 1] = range_text(move.first, move.last)
  end
  return list
end

---@param before lunode.groups.map
---@param after lunode.groups.map
---@return string
function M.plan(before, after)
  local moves, slots = M.new_moves(before, after)
  local rows, lines = {}, {}
  if slots == 0 then
    return "no slots need to move"
  end
  for i, one in ipairs(pairs_of(moves)) do
    if i <= MOST_MOVES then
      local ranges = table.concat(one.ranges, ",")
      rows[i] = { ("%s → %s"):format(one.from or NOBODY, one.to), files.count(one.slots, "slot"),
        #ranges > 50 and ranges:sub(1, 50) .. "…" or ranges }
    end
  end
  table.move(align(rows, { [2] = true }), 1, #rows, 1, lines)
  local _, planned = maps.counts(after)
  local shares = {}
  for i, name in ipairs(in_order(maps.names(after))) do
    shares[i] = ("%s %d"):format(name, planned[name])
  end
  lines[#lines + 1] = ("%s of %d will move; slots afterwards: %s"):format(files.count(slots, "slot"), maps.SLOTS,
    #shares > MOST_MOVES and table.concat(shares, ", ", 1, MOST_MOVES) .. ", …" or table.concat(shares, ", "))
  return table.concat(lines, "\n")
end

local function describe(ranges)
  local words, count = {}, 0
  for i, range in ipairs(ranges) do
    words[i] = range_text(range[1], range[2])
    count = count + range[2] - range[1] + 1
  end
  return ("%s (%s%s)"):format(files.count(count, "slot"), table.concat(words, ",", 1, math.min(#words, MOST_MOVES)),
    #words > MOST_MOVES and ",…" or "")
end

---What replace-group does and loses.
---@param before lunode.groups.map
---@param after lunode.groups.map
---@param names string[]
---@param told table<string, table>  what GROUPS SELF says, by group
---@return string
function M.replacement(before, after, names, told)
  local lines = {}
  local function add(condition, text, ...)
    lines[#lines + 1] = condition and text:format(...) or nil
  end
  for _, name in ipairs(names) do
    local group, empty, dropped = before.groups[name], replacement.losses(before, after, name)
    add(true, "%s is replaced by %s", name, candidate_of(group))
    add(group.waiting.backup, "  lost: all writes to %s since that backup", name)
    add(empty[1], "  lost: all keys of %s, which start empty", describe(empty))
    add(dropped[1], "  deleted from the restored copy: %s that other groups own now", describe(dropped))
    for _, move in ipairs(before.moves) do
      add(move.from == name, "  move %d to %s is cancelled", move.id, move.to)
      add(move.from and move.to == name, "  move %d from %s is cancelled; the slots that it has handed over are lost, "
        .. "unless the backup holds them", move.id, move.from)
    end
    add(told[name], "  the old %s is running; it is fenced, and keeps its data", name)
    add(not told[name],
      "  the old %s is not responding. It is fenced when it reaches etcd; make sure that it is stopped",
      name)
  end
  return table.concat(lines, "\n")
end

---The commands that take a plan back.
---@param moves lunode.groups.move[]
---@return string[]
function M.way_back(moves)
  local ranges, commands = {}, {}
  for _, one in ipairs(pairs_of(moves)) do
    if one.from then
      ranges[one.from] = ranges[one.from] or {}
      table.insert(ranges[one.from], table.concat(one.ranges, ","))
    end
  end
  for i, name in ipairs(sorted.keys(ranges)) do
    commands[i] = ("lunode cluster move %s %s"):format(table.concat(ranges[name], ","), name)
  end
  return commands
end

return M
