-- Simulated groups whose slots move: the map is told to all of them, as its keeper would do. Contains no specs.
--
--   local moving = kit.start(world, { g1 = 3, g2 = 3 })
--   moving:move(0, 31, "g1", "g2")       begins a move
--   moving:wait()                        until it is done
local groups_kit = require "spec.kv.groups.kit"
local json = require "lunode.json"
local keys = require "lunode.kv.keys"
local slot = require "lunode.slot"
local sorted = require "lunode.sorted"

local M = {}

local PART = ">I2I2BI8s1" -- of the row that lunode.groups.ownership has
local HERE = 1

local methods = {}
local metatable = { __index = methods, __name = "spec.sim.moves" }
M.methods = methods

-- So that little data comes in many pieces.
local function make_small()
  local pieces = require "lunode.groups.pieces"
  pieces.BYTES, pieces.LARGEST = 1000, 700
end

---One without groups yet.
---@param world lunode.sim.world
---@param options? table  as of spec.kv.cluster.kit.cluster
function M.new(world, options)
  options = options or {}
  local prepare = options.prepare
  options.prepare = function(state)
    make_small()
    if prepare then
      prepare(state)
    end
  end
  return setmetatable({
    world = world, options = options, groups = {}, names = {}, places = {}, nodes = {}, map = nil, next_move = 1,
    meanwhile = nil, -- called when slots are between two groups
  }, metatable)
end

---A cluster of spec.kv.cluster.kit is one of the groups.
function methods:include(name, group)
  self.groups[name], self.names[#self.names + 1] = group, name
  table.move(group.places, 1, #group.places, #self.places + 1, self.places)
  table.move(group.names, 1, #group.names, #self.nodes + 1, self.nodes)
end

---@param world lunode.sim.world
---@param sizes table<string, integer>
---@param options? table  as of spec.kv.cluster.kit.cluster
function M.start(world, sizes, options)
  local self = M.new(world, options)
  local groups = groups_kit.groups(world, sizes, self.options)
  for _, name in ipairs(sorted.keys(sizes)) do
    self:include(name, groups[name])
  end
  self.map = groups_kit.map(sizes)
  groups_kit.wait(world, self.groups)
  return self
end

local tags, next_tag = {}, 0 -- the lowest number that hashes to each slot, as far as they have been needed

---A key of a slot.
---@param at integer
---@param name? string
---@return string
function M.key(at, name)
  while not tags[at] do
    local found = slot.of("{" .. next_tag .. "}")
    tags[found] = tags[found] or next_tag
    next_tag = next_tag + 1
  end
  return ("{%d}%s"):format(tags[at], name or "")
end

-- As the last entry left it that any member has applied: what every slot's group says.
local function slots_of(group)
  local row, at, served = group.told.slots or "", 1, {}
  while at <= #row do
    local first, last, state, _, _, next_at = PART:unpack(row, at)
    if state == HERE then
      served[#served + 1] = { first, last }
    end
    at = next_at
  end
  return served
end

---How many slots have no owner. Raises where one has two.
---@return integer
function methods:count_orphans()
  local owners, count, known = {}, 0, {}
  for i, name in ipairs(self.names) do
    known[i] = self.groups[name].told.slots or ""
  end
  known = table.concat(known, "\0\0")
  if known == self.known then
    return self.orphans
  end
  self.known = known
  for _, name in ipairs(self.names) do
    for _, range in ipairs(slots_of(self.groups[name])) do
      for at = range[1], range[2] do
        if owners[at] then
          error(("slot %d is served by %s and %s"):format(at, owners[at], name), 0)
        end
        owners[at], count = name, count + 1
      end
    end
  end
  self.owners = owners
  return 16384 - count
end

---Everybody hears of the newest map, those that were started again, too.
function methods:tell()
  local text
  for _, name in ipairs(self.names) do
    for _, id in ipairs(self.groups[name].names) do
      local node = self.groups[name]:is_up(id)
      if node and node.groups.map.version < self.map.version then
        text = text or json.encode(self.map)
        node.groups:set_map(json.decode(text))
      end
    end
  end
end

---Begins a move. REQUIRES: there is none.
function methods:move(first, last, from, to)
  self.map.moves = { { id = self.next_move, first = first, last = last, from = from, to = to } }
  self.next_move, self.map.version = self.next_move + 1, self.map.version + 1
  self:tell()
end

---The map follows a move that is done.
---@return boolean done  there is no move any more
function methods:finish()
  local move = self.map.moves[1]
  for at = move and move.first or 0, move and move.last or -1 do
    if self.owners[at] ~= move.to then
      return false
    end
  end
  if move then
    self.map.moves, self.map.slots, self.map.version = {}, {}, self.map.version + 1
    local first = 0
    for at = 1, 16384 do
      if self.owners[at] ~= self.owners[first] then
        table.insert(self.map.slots, { first, at - 1, self.owners[first] })
        first = at
      end
    end
    self:tell()
  end
  return true
end

---For so many seconds: members that have ended are started again, and no slot has two owners.
---@param seconds number
---@return boolean done  there is no move any more
function methods:run(seconds)
  local ends = self.world.now + seconds
  repeat
    self.world:run(math.min(0.1, ends - self.world.now))
    for _, name in ipairs(self.names) do
      self.groups[name]:look_after()
    end
    self:tell()
    self.orphans = self:count_orphans()
    if self.orphans > 0 and self.meanwhile then
      self.meanwhile()
    end
  until self.world.now >= ends
  return self.orphans == 0 and self:finish()
end

---Ends all faults.
function methods:heal()
  self.world:heal()
  for _, name in ipairs(self.nodes) do
    if self.world:get(name).state ~= "up" then -- a disk that failed has ended it
      self.world:restart(name)
    end
  end
end

---Until the move is done.
---@param seconds? number
function methods:wait(seconds)
  local ends = self.world.now + (seconds or 30)
  while not self:run(0.1) do
    assert(self.world.now < ends, "the move does not end")
  end
end

---Until a slot is in this state at a member of a group.
function methods:wait_for_state(name, at, state)
  local group = self.groups[name]
  assert(self.world:run_until(function()
    for _, id in ipairs(group.names) do
      local node = group:is_up(id)
      if node and node.groups.ownership:state(at) == state then
        return true
      end
    end
    return false
  end, 30), "the slot is never " .. state)
end

---The members of each group have the same state, no rows of others, and as many keys as they say.
function methods:agree()
  for _, name in ipairs(self.names) do
    local group = self.groups[name]
    group:leader()
    group:agree()
    local db, count = group:is_up(group.names[1]).db, 0
    for row in db.store:scan("", keys.SLOTS_END) do
      local at = (">I2"):unpack(row)
      assert(self.owners[at] == name, ("group %s has a row of slot %d"):format(name, at))
      count = count + (row:byte(3) == keys.META and 1 or 0)
    end
    assert(db.keys == count, ("group %s has %d keys, and counts %d"):format(name, count, db.keys))
  end
end

return M
