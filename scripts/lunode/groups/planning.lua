-- The arithmetic of slots behind lunode.groups.map: equal shares, and the fewest slots that have to move for them. The
-- same map gives the same plan everywhere.
local sorted = require "lunode.sorted"

local M = {}

local SLOTS = 16384

---@param map lunode.groups.map
---@return string[] names  in the order of their numbers
function M.names(map)
  local groups = map.groups
  return sorted.keys(groups, function(a, b)
    return groups[a].number < groups[b].number
  end)
end

---@param map lunode.groups.map
---@return table<string, integer> counts  slots by group
---@return table<string, integer> planned  when all moves are finished
function M.counts(map)
  local counts, planned = {}, {}
  for name in pairs(map.groups) do
    counts[name], planned[name] = 0, 0
  end
  for _, range in ipairs(map.slots) do
    local size = range[2] - range[1] + 1
    counts[range[3]], planned[range[3]] = counts[range[3]] + size, planned[range[3]] + size
  end
  for _, move in ipairs(map.moves) do
    if move.from and not move.cancelled then
      local size = move.last - move.first + 1
      planned[move.from], planned[move.to] = planned[move.from] - size, planned[move.to] + size
    end
  end
  return counts, planned
end

---@param map lunode.groups.map
---@return table<integer, string> owners  the name of each slot's group
function M.owners(map)
  local owners = {}
  for _, range in ipairs(map.slots) do
    for slot = range[1], range[2] do
      owners[slot] = range[3]
    end
  end
  return owners
end

---The ranges of the slots for which a condition holds.
---@param holds fun(slot: integer): any
---@return integer[][]  first, last
function M.ranges_where(holds)
  local ranges = {}
  for slot = 0, SLOTS - 1 do
    if holds(slot) then
      local last = ranges[#ranges]
      if last and last[2] == slot - 1 then
        last[2] = slot
      else
        ranges[#ranges + 1] = { slot, slot }
      end
    end
  end
  return ranges
end

---The ranges with another owner of some slots, neighbours of one owner as one.
---@param slots {[1]: integer, [2]: integer, [3]: string}[]
---@param first integer
---@param last integer
---@param group string
---@return {[1]: integer, [2]: integer, [3]: string}[]
function M.assign(slots, first, last, group)
  if first > last then
    return slots
  end
  local result = {}
  local function add(from, to, owner)
    local before = result[#result]
    if from > to then
      return
    elseif before and before[3] == owner and before[2] + 1 == from then
      result[#result] = { before[1], to, owner }
    else
      result[#result + 1] = { from, to, owner }
    end
  end
  local assigned = false
  for _, range in ipairs(slots) do
    add(range[1], math.min(range[2], first - 1), range[3])
    if not assigned and range[2] >= first then
      add(first, last, group)
      assigned = true
    end
    add(math.max(range[1], last + 1), range[2], range[3])
  end
  for i = 2, #result do
    assert(result[i - 1][2] + 1 == result[i][1], "invariant: each slot has exactly one owner in the map")
  end
  return result
end

---Adds to `pieces` what of some slots is another group's.
---@param map lunode.groups.map
---@param first integer
---@param last integer
---@param to string
---@param pieces lunode.groups.piece[]
function M.pieces(map, first, last, to, pieces)
  for _, range in ipairs(map.slots) do
    local from, till = math.max(first, range[1]), math.min(last, range[2])
    if from <= till and range[3] ~= to then
      pieces[#pieces + 1] = { first = from, last = till, from = range[3], to = to }
    end
  end
end

-- How many slots each group is to have. What cannot be divided goes where it saves a move.
local function shares(map, names, planned)
  local total, rest = 0, SLOTS
  for _, name in ipairs(names) do
    total = total + (map.groups[name].weight or 1)
  end
  local share, part, order = {}, {}, {}
  for i, name in ipairs(names) do
    local exact = SLOTS * (map.groups[name].weight or 1)
    share[name], part[name], order[i] = exact // total, exact % total, name
    rest = rest - share[name]
  end
  table.sort(order, function(a, b)
    local a_has_more, b_has_more = planned[a] > share[a], planned[b] > share[b]
    if a_has_more ~= b_has_more then
      return a_has_more
    elseif part[a] ~= part[b] then
      return part[a] > part[b]
    end
    return map.groups[a].number < map.groups[b].number
  end)
  assert(rest < #names or not names[1], "invariant: rounding leaves less than a slot for each group")
  for i = 1, rest do
    share[order[i]] = share[order[i]] + 1
  end
  return share
end

-- The slots of each group that are in no move: lists of { first, last }, the shortest last.
local function free_slots(map)
  local moves = table.move(map.moves, 1, #map.moves, 1, {})
  table.sort(moves, function(a, b) return a.first < b.first end)
  local free, at = {}, 1
  for name in pairs(map.groups) do
    free[name] = {}
  end
  for _, range in ipairs(map.slots) do
    local first, last, list = range[1], range[2], free[range[3]]
    while first <= last do
      while moves[at] and moves[at].last < first do
        at = at + 1
      end
      local move = moves[at]
      local stop = math.min(last, move and move.first - 1 or last)
      if first <= stop then
        list[#list + 1] = { first, stop }
      end
      first = stop < last and move.last + 1 or last + 1
    end
  end
  for _, list in pairs(free) do
    table.sort(list, function(a, b)
      local a_size, b_size = a[2] - a[1], b[2] - b[1]
      return a_size > b_size or a_size == b_size and a[1] < b[1]
    end)
  end
  return free
end

---@class lunode.groups.piece
---@field first integer
---@field last integer
---@field from? string
---@field to string

-- Moves up to `count` slots: whole short ranges before a part of a long one, so that a group has few ranges.
local function take(list, count, from, to, pieces)
  local missing = count
  while missing > 0 and #list > 0 do
    local range = list[#list]
    local size = math.min(missing, range[2] - range[1] + 1)
    pieces[#pieces + 1] = { first = range[2] - size + 1, last = range[2], from = from, to = to }
    range[2], missing = range[2] - size, missing - size
    if range[1] > range[2] then
      list[#list] = nil
    end
  end
  return count - missing
end

-- Groups that have more than their share, or less, by how much; the largest difference first.
local function differing(names, difference)
  local list = {}
  for i, name in ipairs(names) do
    if difference(name) > 0 then
      list[#list + 1] = { name = name, count = difference(name), order = i }
    end
  end
  table.sort(list, function(a, b) return a.count > b.count or a.count == b.count and a.order < b.order end)
  return list
end

---The fewest slots to move, so that each group has its share.
---@param map lunode.groups.map
---@param only_from? string  no other group gives any
---@param only_to? string    no other group gets any
---@return lunode.groups.piece[]
function M.spread(map, only_from, only_to)
  local names, staying, _, planned = M.names(map), {}, M.counts(map)
  for _, name in ipairs(names) do
    staying[#staying + 1] = not map.groups[name].removing and name or nil
  end
  local share, free, pieces = shares(map, staying, planned), free_slots(map), {}
  local givers = differing(only_from and { only_from } or names, function(name)
    return planned[name] - (share[name] or 0)
  end)
  local takers = differing(only_to and { only_to } or staying, function(name) return share[name] - planned[name] end)
  local at = 1
  for _, giver in ipairs(givers) do
    while giver.count > 0 and takers[at] do
      local taker = takers[at]
      assert(taker.name ~= giver.name, "invariant: no group both gives and takes slots")
      local wanted = math.min(giver.count, taker.count)
      local taken = take(free[giver.name], wanted, giver.name, taker.name, pieces)
      taker.count = taker.count - taken
      giver.count = taken == wanted and giver.count - taken or 0 -- the others of its slots are in moves
      at = taker.count == 0 and at + 1 or at
    end
  end
  return pieces
end

return M
