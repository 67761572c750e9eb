-- The map of a store of many groups: which group serves each of the 16384 slots, where its nodes are, and which slots
-- are about to move. Reads, checks and writes the document, and plans changes. Pure: a map is never changed, a plan is
-- a new one with the next version. Reaches nobody, and moves nothing.
--
--   { "version": 12, "name": "shop",
--     "groups": { "g1": { "number": 0, "nodes": { "n1": "10.0.0.1:6380" } }, … },
--     "slots": [[0, 5460, "g1"], …],                                             all 16384, once a group was given them
--     "moves": [{ "id": 57, "first": 5000, "last": 5460, "from": "g1", "to": "g2" }, …],
--     "next_group": 3, "next_move": 58 }
--
-- The slots of a move are `from`'s in `slots` until it is finished. Without `from` it gives slots to their first owner.
-- A group has "weight" (1) for its share, and "removing" while its slots go to the others. "waiting",
-- "replacement", "retired", "restoring" and a move's "replaced" are optional: see lunode.groups.replacement.
local collections = require "lunode.util.collections"
local json = require "lunode.json"
local planning = require "lunode.groups.planning"
local read = require "lunode.groups.read"
local sorted = require "lunode.sorted"

local M = {}

M.SLOTS = 16384
local MAX_NUMBER = (1 << 19) - 1 -- it is the upper part of the versions of collections: lunode.kv.groups
M.MAX_NUMBER = MAX_NUMBER

---@class lunode.groups.group
---@field number integer                never used again
---@field nodes table<string, string>   "HOST:PORT" by id: the last address known
---@field weight? integer               its share beside the others' (default 1)
---@field removing? boolean             it is to have no slots
---@field waiting? lunode.groups.candidate  another cluster of this name
---@field replacement? string           the `disk` of the candidate that has become this group

---@class lunode.groups.move
---@field id integer
---@field first integer
---@field last integer
---@field from? string        nil: nobody had these slots
---@field to string
---@field cancelled? boolean  the target takes no further slots
---@field replaced? string    the end that was replaced meanwhile, and so does not know how far the move came

---@class lunode.groups.map
---@field version integer
---@field name string
---@field id? string          random: tells apart deployments of one name
---@field groups table<string, lunode.groups.group>
---@field slots {[1]: integer, [2]: integer, [3]: string}[]  first, last, group: in order
---@field moves lunode.groups.move[]                         in the order of their ids
---@field next_group integer
---@field next_move integer
---@field rate? integer       bytes a second that a group takes in by moves, all together (default: no limit)
---@field fixed? boolean      it comes from a file, and never moves a slot
---@field retired? string[]   the identities of replaced groups, as "NAME@NUMBER"
---@field restoring? integer  the map comes from a backup, where it had this version, and no group is restored yet

---@param name string  of the store
---@return lunode.groups.map
function M.new(name)
  return { version = 1, name = name, groups = {}, slots = {}, moves = {}, next_group = 0, next_move = 1 }
end

---@param text string
---@return lunode.groups.map?
---@return string? err  what is wrong, and what to do
function M.decode(text)
  local document, err = json.decode(text)
  if document == nil then
    return nil, "the shard map is not valid JSON: " .. err
  end
  return read.map(document)
end

---@param map lunode.groups.map
---@param indent? string  for people
---@return string
function M.encode(map, indent)
  local groups = json.object {}
  for name, group in pairs(map.groups) do
    groups[name] = M.with(group, { nodes = json.object(M.with(group.nodes, {})) })
  end
  return json.encode(M.with(map, { groups = groups }), indent)
end

-- ---------------------------------------------------------------- looking

---A group's name in etcd's keys for nodes and reports. A replacement has its own, so that the old cluster cannot
---overwrite them.
---@param map lunode.groups.map
---@param name string
---@return string
function M.key_of(map, name)
  local group = map.groups[name]
  return group and group.replacement and read.identity(name, group) or name
end

M.names = planning.names   -- in the order of their numbers
M.counts = planning.counts -- slots by group: now, and when all moves are finished
M.ranges = read.ranges     -- slots as people write them

-- ---------------------------------------------------------------- changing

---A copy of a table with other fields.
---@generic T: table
---@param table_ T
---@param fields table
---@return T
function M.with(table_, fields)
  return collections.merge(collections.merge({}, table_), fields)
end

local function next_version(map, fields)
  fields.version = map.version + 1
  return M.with(map, fields)
end

-- `group` nil: it is no longer there.
local function with_group(map, name, group)
  local groups = M.with(map.groups, { [name] = group })
  groups[name] = group
  return groups
end

-- A group as it was, but for the order to remove it.
local function staying(group)
  local copy = M.with(group, {})
  copy.removing = nil
  return copy
end

-- What is wrong with a map whose slots are to move.
local function without_slots(map)
  return #map.slots == 0 and "no group has slots yet; add-group GROUP assigns all of them to the first group" or nil
end

-- What is wrong with a group that is to have slots.
local function unfit(map, name)
  local group = map.groups[name]
  if not group then
    return ("there is no group %s; start a node with --group %s first"):format(name, name)
  elseif group.removing then
    return ("group %s is being removed; add-group %s cancels the removal"):format(name, name)
  end
end

-- The map with moves for `pieces`.
local function with_moves(map, pieces, fields)
  local moves, id = table.move(map.moves, 1, #map.moves, 1, {}), map.next_move
  for _, piece in ipairs(pieces) do
    assert(piece.from ~= piece.to, "invariant: slots move between two groups")
    moves[#moves + 1] = { id = id, first = piece.first, last = piece.last, from = piece.from, to = piece.to }
    id = id + 1
  end
  fields.moves, fields.next_move = moves, id
  return next_version(map, fields)
end

---A node says where it is. A group that is new gets a number, and no slots before somebody says so.
---@param map lunode.groups.map
---@param name string  of its group
---@param id string
---@param address string  "HOST:PORT"
---@return lunode.groups.map? map  the same one where nothing is new
---@return string? err
function M.register(map, name, id, address)
  local err = read.name("group", name) or read.name("node", id) or read.address(address)
  if err then
    return nil, err
  end
  local group = map.groups[name]
  if group and group.nodes[id] == address then
    return map
  elseif group then
    local nodes = M.with(group.nodes, { [id] = address })
    return next_version(map, { groups = with_group(map, name, M.with(group, { nodes = nodes })) })
  elseif map.next_group > MAX_NUMBER then
    return nil, ("all %d group numbers are used; only a new deployment has new ones"):format(MAX_NUMBER + 1)
  end
  return next_version(map, {
    groups = with_group(map, name, { number = map.next_group, nodes = { [id] = address } }),
    next_group = map.next_group + 1,
  })
end

---A node is no longer a member of its group.
---@param map lunode.groups.map
---@param name string  of its group
---@param id string
---@return lunode.groups.map  the same one where nothing is new
function M.forget_node(map, name, id)
  local group = map.groups[name]
  if not group or not group.nodes[id] then
    return map
  end
  local nodes = M.with(group.nodes, {})
  nodes[id] = nil
  return next_version(map, { groups = with_group(map, name, M.with(group, { nodes = nodes })) })
end

---A group that was removed has no nodes any more.
---@param map lunode.groups.map
---@param name string
---@return lunode.groups.map  the same one where it still has slots, is in a move, or is to stay
function M.forget_group(map, name)
  local group, counts, planned = map.groups[name], M.counts(map)
  if not group or not group.removing or counts[name] + planned[name] > 0 then
    return map
  end
  return next_version(map, { groups = with_group(map, name, nil) })
end

---Gives a group its share of the slots, with the fewest moves; all, where nobody has any. That is never done unasked:
---where etcd has lost the map, others may have them, who have not come back yet.
---@param map lunode.groups.map
---@param name string
---@param weight? integer  its share beside the others' (default: as it was; 1)
---@return lunode.groups.map?
---@return string? err
function M.add_group(map, name, weight)
  local group = map.groups[name]
  local err = not group and unfit(map, name) or read.weight(name, weight)
  if err then
    return nil, err
  end
  group = staying(group)
  group.weight = weight or group.weight
  local groups = with_group(map, name, group)
  if #map.slots == 0 then
    return with_moves(map, { { first = 0, last = M.SLOTS - 1, to = name } }, {
      groups = groups, slots = { { 0, M.SLOTS - 1, name } },
    })
  end
  return with_moves(map, planning.spread(M.with(map, { groups = groups }), nil, name), { groups = groups })
end

---Divides the slots equally among new groups, without a migration. REQUIRES: none of them holds data.
---@param map lunode.groups.map
---@param names string[]
---@return lunode.groups.map?
---@return string? err
function M.bootstrap(map, names)
  local pieces, slots, first = {}, {}, 0
  for i, name in ipairs(names) do
    local err = #map.slots > 0 and "the slots are already assigned" or unfit(map, name)
    if err then
      return nil, err
    end
    local last = (i * M.SLOTS + #names - 1) // #names - 1
    pieces[i], slots[i], first = { first = first, last = last, to = name }, { first, last, name }, last + 1
  end
  return with_moves(map, pieces, { slots = slots })
end

---Gives the slots of a group to the others. It is forgotten when it has none, and no nodes.
---@param map lunode.groups.map
---@param name string
---@return lunode.groups.map?
---@return string? err
function M.remove_group(map, name)
  local err, others = unfit(map, name) or without_slots(map), 0
  for other, group in pairs(map.groups) do
    others = others + (other ~= name and not group.removing and 1 or 0)
  end
  for _, move in ipairs(map.moves) do
    if not err and move.to == name then
      err = ("slots are migrating to group %s; wait for move %d, or cancel it"):format(name, move.id)
    end
  end
  if not err and others == 0 then
    err = ("group %s is the last one, so no other group can take its slots"):format(name)
  end
  if err then
    return nil, err
  end
  local groups = with_group(map, name, M.with(map.groups[name], { removing = true }))
  return with_moves(map, planning.spread(M.with(map, { groups = groups }), name), { groups = groups })
end

---Gives each group its share, with the fewest moves. Slots that are in a move stay in it.
---@param map lunode.groups.map
---@param weights? table<string, integer>  1 to 1000, kept for later (default: as they were; 1)
---@return lunode.groups.map?
---@return string? err
function M.rebalance(map, weights)
  local groups = map.groups
  if #map.slots == 0 then
    return nil, without_slots(map)
  end
  for _, name in ipairs(sorted.keys(weights or {})) do
    local err = unfit(map, name) or read.weight(name, weights[name])
    if err then
      return nil, err
    end
    groups = M.with(groups, { [name] = M.with(groups[name], { weight = weights[name] }) })
  end
  return with_moves(map, planning.spread(M.with(map, { groups = groups })), { groups = groups })
end

---Gives slots to a group.
---@param map lunode.groups.map
---@param ranges {[1]: integer, [2]: integer}[]  first and last slot: M.ranges
---@param to string
---@return lunode.groups.map?
---@return string? err
function M.move(map, ranges, to)
  local err = unfit(map, to) or without_slots(map)
  if err then
    return nil, err
  end
  local pieces = {}
  for _, range in ipairs(ranges) do
    for _, move in ipairs(map.moves) do
      if move.first <= range[2] and range[1] <= move.last then
        return nil, ("slots %d to %d are in move %d to group %s; wait for it, or cancel it")
          :format(move.first, move.last, move.id, move.to)
      end
    end
    planning.pieces(map, range[1], range[2], to, pieces)
  end
  return with_moves(map, pieces, {})
end

---Stops a move: what the target has stays there. The move is there until the target has said what it has.
---@param map lunode.groups.map
---@param id? integer  (default: all moves between groups)
---@return lunode.groups.map?
---@return string? err
function M.cancel(map, id)
  local moves, groups, found = {}, map.groups, false
  for i, move in ipairs(map.moves) do
    if move.from and (not id or move.id == id) then
      found, move = true, M.with(move, { cancelled = true })
      groups = M.with(groups, { [move.from] = staying(groups[move.from]) })
    end
    moves[i] = move
  end
  if not found then
    return nil, id and ("there is no move %s that could be cancelled; `lunode cluster groups` lists them"):format(id)
      or "no slots are moving between groups"
  end
  return next_version(map, { moves = moves, groups = groups })
end

---Slots are with another group than it says.
---@param map lunode.groups.map
---@param first integer
---@param last integer
---@param name string  of the group
---@return lunode.groups.map
function M.give(map, first, last, name)
  return next_version(map, { slots = planning.assign(map.slots, first, last, name) })
end

---Numbers of groups and ids of moves go on from these.
---@param map lunode.groups.map
---@param next_group integer
---@param next_move integer
---@return lunode.groups.map  the same one where they do already
function M.count_on(map, next_group, next_move)
  if next_group <= map.next_group and next_move <= map.next_move then
    return map
  end
  return next_version(map, { next_group = next_group, next_move = next_move })
end

---A move has ended.
---@param map lunode.groups.map
---@param id integer
---@param taken? integer  how many of its slots, from the first one on, the target has (default: all)
---@return lunode.groups.map  the same one where there is no such move
function M.finish(map, id, taken)
  local moves, ended = {}, nil
  for _, move in ipairs(map.moves) do
    if move.id == id then
      ended = move
    else
      moves[#moves + 1] = move
    end
  end
  if not ended then
    return map
  end
  local last = taken and ended.first + taken - 1 or ended.last
  return next_version(map, { moves = moves, slots = planning.assign(map.slots, ended.first, last, ended.to) })
end

return M
