-- What the groups' logs say, beside what the map says. They differ where etcd had an old backup and somebody went on
-- from that. The logs are right: they never let two groups serve a slot. Then a plan that was made by the wrong map
-- ends. Pure.
--
-- A group tells, with its report: { "number": its own, "last_move": the highest id that it has met,
-- "slots": [[first, last], …] that it serves or is about to give away }
local maps = require "lunode.groups.map"

local M = {}

---What a group tells of itself.
---@param place lunode.groups.place
---@return table
function M.of(place)
  local own, slots, last_move = place.map.groups[place.name], {}, 0
  for _, range in ipairs(place.ownership.ranges) do
    local state, before = range.part.state, slots[#slots]
    last_move = math.max(last_move, range.part.move)
    local is_here = state == "here" or state == "leaving"
    if is_here and before and before[2] == range.first - 1 then
      before[2] = range.last
    elseif is_here then
      slots[#slots + 1] = { range.first, range.last }
    end
  end
  return { number = own and own.number, last_move = last_move, slots = slots }
end

-- Who alone says that it has a slot; false: several do, as while one changes hands.
local function owners(reports)
  local owner = {}
  for name, report in pairs(reports) do -- in any order, the result is the same
    for _, range in ipairs(report.slots or {}) do
      for slot = range[1], range[2] do
        owner[slot] = owner[slot] == nil and name
      end
    end
  end
  return owner
end

---How many slots of a move its target has taken, as it says.
---@param move lunode.groups.move
---@param reports table<string, table>  by group
---@return integer
function M.taken(move, reports)
  for _, told in ipairs(reports[move.to] and reports[move.to].moves or {}) do
    if told.id == move.id then
      return told.taken
    end
  end
  return 0
end

-- Whether slots of a move are where it cannot have brought them.
local function is_wrong(move, owner, reports)
  local there = 0
  for slot = move.first, move.last do
    local name = owner[slot]
    if name and name ~= move.to and name ~= move.from then
      return true
    end
    there = there + (name == move.to and 1 or 0)
  end
  return there > M.taken(move, reports)
end

---The map, with slots where the groups say that they are, and no number or id that was used already.
---@param map lunode.groups.map
---@param reports table<string, table>  by group
---@return lunode.groups.map  the same one where they agree
function M.correct(map, reports)
  local next_group, next_move = map.next_group, map.next_move
  for _, report in pairs(reports) do
    next_group = math.max(next_group, (report.number or -1) + 1)
    next_move = math.max(next_move, (report.last_move or 0) + 1)
  end
  local owner = owners(reports)
  map = maps.count_on(map, next_group, next_move)
  for _, move in ipairs(map.moves) do
    if move.from and is_wrong(move, owner, reports) then
      map = maps.finish(map, move.id, 0)
    else
      for slot = move.first, move.last do -- who has these is said when it ends
        owner[slot] = nil
      end
    end
  end
  for _, range in ipairs(map.slots) do
    local first = range[1]
    while first <= range[2] do
      local name, last = owner[first], first
      while last < range[2] and owner[last + 1] == name do
        last = last + 1
      end
      local is_heard = reports[range[3]] and reports[range[3]].slots -- else it may have taken them since
      if name and name ~= range[3] and is_heard and map.groups[name] then
        map = maps.give(map, first, last, name)
      end
      first = last + 1
    end
  end
  return map
end

return M
