-- Checks a map of groups that comes from a file or from etcd, and what people write of one. An error names cause and
-- remedy.
local addresses = require "lunode.net.options"
local sorted = require "lunode.sorted"

local M = {}

local SLOTS = 16384
local LAST = SLOTS - 1

---@param what string  "group", "node" or "store"
---@param name any
---@return string? err
function M.name(what, name)
  if type(name) ~= "string" or #name > 64 or not name:find "^[%w_][%w_.-]*$" then
    return ("a %s name must be 1 to 64 letters, digits or (except at the start) _ . -, got %q")
      :format(what, tostring(name))
  end
end

---@param address any
---@return string? err
function M.address(address)
  local ok, host, port = pcall(addresses.address, address, "nodes")
  if not ok or not port or host == "0.0.0.0" or host == "::" then
    return ("a node's address must be the HOST:PORT at which others reach it, got %s"):format(tostring(address))
  end
end

---@param name string
---@param weight any
---@return string? err
function M.weight(name, weight)
  if weight ~= nil and (math.type(weight) ~= "integer" or weight < 1 or weight > 1000) then
    return ("the weight of group %s must be 1 to 1000, got %s; use remove-group to take all its slots")
      :format(name, tostring(weight))
  end
end

---@param text string  "7" or "0-100,200-299"
---@return {[1]: integer, [2]: integer}[]? ranges
---@return string? err
function M.ranges(text)
  local ranges = {}
  for part in (text .. ","):gmatch "([^,]*)," do
    local first, last = part:match "^(%d+)%-(%d+)$"
    first = math.tointeger(tonumber(first or part:match "^%d+$"))
    last = last and math.tointeger(tonumber(last)) or first
    if not first or first > last or last > LAST then
      return nil, ("slots must be numbers from 0 to %d or ranges, separated by commas, as in 0-100,200; got %q")
        :format(LAST, part)
    end
    ranges[#ranges + 1] = { first, last }
  end
  table.sort(ranges, function(a, b) return a[1] < b[1] end)
  for i = 2, #ranges do
    if ranges[i][1] <= ranges[i - 1][2] then
      return nil, ("slot %d is named twice"):format(ranges[i][1])
    end
  end
  return ranges
end

---@param name string
---@param group lunode.groups.group
---@return string  different for every cluster that has had the name
function M.identity(name, group)
  return ("%s@%d"):format(name, group.number)
end

---Whether a map says that a group was replaced.
---@param map lunode.groups.map
---@param name string
---@param group lunode.groups.group?  as an earlier map has it
---@return boolean
function M.is_retired(map, name, group)
  for _, identity in ipairs(group and map.retired or {}) do
    if identity == M.identity(name, group) then
      return true
    end
  end
  return false
end

local function is_range(first, last)
  return math.type(first) == "integer" and math.type(last) == "integer" and 0 <= first and first <= last
    and last <= LAST
end

---Whether decoded JSON is a lunode.groups.candidate.
---@param given any
---@return boolean
function M.is_candidate(given)
  local ok = type(given) == "table" and type(given.disk) == "string" and type(given.nodes) == "table"
    and type(given.backup or {}) == "table"
  for id, address in pairs(ok and given.nodes or {}) do
    ok = ok and not (M.name("node", id) or M.address(address))
  end
  for _, range in ipairs(ok and given.backup or {}) do
    ok = ok and type(range) == "table" and is_range(range[1], range[2])
  end
  return ok
end

-- Raises what is wrong, for M.map.
local function check(ok, message, ...)
  if not ok then
    error({ message:format(...) }, 0)
  end
  return ok
end

local function fail(err)
  return check(not err, "%s", err)
end

local function count(value, what, default)
  value = value == nil and default or value
  check(math.type(value) == "integer" and value >= 0, "%s must be a non-negative number, got %s", what, tostring(value))
  return value
end

local function group_of(name, given, next_group)
  fail(M.name("group", name))
  check(type(given) == "table", 'group %s must be {"number": %d, "nodes": {"ID": "HOST:PORT"}}', name, next_group)
  check(given.number ~= nil, 'group %s has no number; give each group a unique one, such as "number": %d', name,
    next_group)
  local nodes = given.nodes or {}
  check(type(nodes) == "table", 'the nodes of group %s must be {"ID": "HOST:PORT", …}', name)
  local copy = {}
  for id, address in pairs(nodes) do
    fail(M.name("node", id) or M.address(address))
    copy[id] = address
  end
  fail(M.weight(name, given.weight))
  check(given.waiting == nil or M.is_candidate(given.waiting), "the candidate for group %s cannot be read", name)
  check(type(given.replacement or "") == "string", "the replacement of group %s must be a string", name)
  return {
    number = count(given.number, "the number of group " .. name), nodes = copy, weight = given.weight,
    removing = given.removing == true or nil, waiting = given.waiting, replacement = given.replacement,
  }
end

local function groups_of(document)
  local groups, by_number, highest = {}, {}, -1
  check(type(document.groups) == "table", 'groups is missing; expected {"g1": {"number": 0, "nodes": {…}}, …}')
  for _, name in ipairs(sorted.keys(document.groups)) do
    local group = group_of(name, document.groups[name], highest + 1)
    local other = by_number[group.number]
    check(not other, "groups %s and %s have the same number %d; give each a unique number", other, name, group.number)
    groups[name], by_number[group.number] = group, name
    highest = math.max(highest, group.number)
  end
  return groups, highest
end

-- A slot or slots, and the group that they name.
local function range_of(groups, first, last, name, what)
  check(is_range(first, last),
    "%s must be an ascending range within 0 to %d, got %s and %s", what, LAST, tostring(first), tostring(last))
  check(groups[name], "%s %d to %d are assigned to group %s, which is not in groups", what, first, last, tostring(name))
end

local function slots_of(document, groups)
  local given, slots = document.slots or {}, {}
  check(type(given) == "table", 'slots must be a list such as [[0, %d, "g1"]]', LAST)
  for i, range in ipairs(given) do
    check(type(range) == "table", 'slots must be a list of [FIRST, LAST, "GROUP"]; item %d is not', i)
    range_of(groups, range[1], range[2], range[3], "slots")
    slots[i] = { range[1], range[2], range[3] }
  end
  table.sort(slots, function(a, b) return a[1] < b[1] end)
  local next_slot, merged = 0, {}
  for _, range in ipairs(slots) do
    check(range[1] >= next_slot, "slot %d is assigned to two groups; the other one is %s", range[1], range[3])
    check(range[1] == next_slot, "slots %d to %d are not assigned to any group; add them to slots", next_slot,
      range[1] - 1)
    next_slot = range[2] + 1
    local before = merged[#merged]
    if before and before[3] == range[3] then
      before[2] = range[2]
    else
      merged[#merged + 1] = range
    end
  end
  check(next_slot == SLOTS or #given == 0, "slots %d to %d are not assigned to any group; add them to slots", next_slot,
    LAST)
  return merged
end

local function moves_of(document, groups, slots)
  local moves, highest = {}, 0
  check(type(document.moves or {}) == "table", "moves must be a list")
  for i, move in ipairs(document.moves or {}) do
    check(type(move) == "table", "moves must be a list of objects; item %d is not an object", i)
    range_of(groups, move.first, move.last, move.to, "moves")
    local owner = move.from or move.to
    local id = count(move.id, "the id of a move")
    check(id > highest, "move ids must increase, got %d after %d", id, highest)
    for _, range in ipairs(slots) do
      check(range[3] == owner or range[2] < move.first or range[1] > move.last,
        "move %d takes slot %d from group %s, but it belongs to group %s", id, math.max(range[1], move.first),
        tostring(owner), range[3])
    end
    highest = id
    moves[i] = {
      id = id, first = move.first, last = move.last, from = move.from, to = move.to,
      cancelled = move.cancelled == true or nil,
      replaced = (move.replaced == move.from or move.replaced == move.to) and move.replaced or nil,
    }
  end
  local by_slot = table.move(moves, 1, #moves, 1, {})
  table.sort(by_slot, function(a, b) return a.first < b.first end)
  for i = 2, #by_slot do
    check(by_slot[i].first > by_slot[i - 1].last, "slot %d is in two moves, %d and %d", by_slot[i].first,
      by_slot[i - 1].id, by_slot[i].id)
  end
  return moves, highest
end

local function map_of(document)
  check(type(document) == "table", 'expected {"name": …, "groups": {…}, "slots": […]}')
  fail(M.name("store", document.name))
  local groups, highest = groups_of(document)
  local slots = slots_of(document, groups)
  local moves, last_move = moves_of(document, groups, slots)
  check(type(document.retired or {}) == "table", "retired must be a list")
  return {
    version = count(document.version, "version", 1), name = document.name, groups = groups, slots = slots,
    moves = moves, fixed = document.fixed == true or nil, retired = document.retired,
    id = type(document.id) == "string" and document.id or nil,
    restoring = document.restoring ~= nil and count(document.restoring, "restoring") or nil,
    rate = document.rate ~= nil and count(document.rate, "rate, in bytes per second,") or nil,
    next_group = math.max(count(document.next_group, "next_group", 0), highest + 1),
    next_move = math.max(count(document.next_move, "next_move", 1), last_move + 1),
  }
end

---@param document any  decoded JSON
---@return lunode.groups.map?
---@return string? err
function M.map(document)
  local ok, result = pcall(map_of, document)
  if ok then
    return result
  elseif type(result) == "table" then
    return nil, "shard map: " .. result[1]
  end
  error(result, 0)
end

return M
