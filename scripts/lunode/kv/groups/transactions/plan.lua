-- Which group does which part of a transaction, and how their replies become its own. A command whose keys are in
-- several groups is split, where it can be: each group needs nothing but its own keys. Sends nothing.
--
--   MULTI, SET a 1, MGET a b, EXEC    a is in g1, b in g2
--   g1: SET a 1, MGET a               → {OK, {"1"}} ─┬─ {OK, {"1", nil}}
--   g2: MGET b                        → {{nil}} ─────┘
local across = require "lunode.kv.groups.across"
local key_slots = require "lunode.kv.groups.key_slots"
local slot = require "lunode.slot"
local transactions = require "lunode.kv.path.transactions"

local M = {}

local MINUS = ("-"):byte()

-- What a group does.
---@class lunode.kv.part
---@field name string      the group
---@field slots string[]   packed
---@field words string[]   as arguments of a transaction
---@field commands integer
---@field watched string[]  keys
---@field only_reads boolean
---@field private known table<integer, boolean>

-- A command of the transaction.
---@class lunode.kv.transaction_step
---@field entry lunode.kv.entry
---@field args string[]
---@field way lunode.kv.way?  how it is split into `splits`
---@field splits table[]?
---@field at integer?      else: its slot
---@field pieces table[]   {part, at: its place there}; none: it is about the client's connection alone

---@class lunode.kv.transaction_plan
---@field parts lunode.kv.part[]  sorted by name: the first one is the home
---@field steps lunode.kv.transaction_step[]
---@field slots integer[]
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.transaction_plan" }

---How the keys of a command may be in several slots; nil: they have to be in one.
---@param entry lunode.kv.entry
---@param args string[]
---@return lunode.kv.way?
function M.way_of(entry, args)
  local way = across.way_of(entry, args, true)
  return way and way.is_by_keys and way or nil
end

local function add_slot(self, part, at)
  if not part.known[at] then
    part.known[at], part.slots[#part.slots + 1], self.slots[#self.slots + 1] = true, (">I2"):pack(at), at
  end
end

-- The part that has a slot. Raises false where nobody serves it, as far as is known.
local function part_at(self, view, at)
  local name = view:route(at) or error(false, 0)
  local part = self.by_name[name]
  if not part then
    part = { name = name, slots = {}, words = {}, commands = 0, watched = {}, only_reads = true, known = {} }
    self.by_name[name], self.parts[#self.parts + 1] = part, part
  end
  add_slot(self, part, at)
  return part
end

local function add_piece(step, part, name, args)
  local words = part.words
  part.only_reads = part.only_reads and not (step.entry.write or step.entry.may_replicate)
  words[#words + 1], words[#words + 2] = tostring(#args + 1), name
  table.move(args, 1, #args, #words + 1, words)
  part.commands = part.commands + 1
  step.pieces[#step.pieces + 1] = { part = part, at = part.commands }
end

local function find_parts(self, view, step)
  local way = M.way_of(step.entry, step.args)
  if way and #step.args % way.step ~= 0 then
    -- A key lacks its value. If it were split, only one group would refuse its part, and the others would write.
    local key = step.args[1]
    way, step.args = nil, { key, "", key }
  end
  if not way then
    step.at = key_slots.of(step.entry, step.args) or nil
    return step.at and part_at(self, view, step.at)
  end
  step.way, step.splits = way, way:split(view, step.args)
  for _, split in ipairs(step.splits) do
    for _, at in ipairs(split.slots) do
      split.part = part_at(self, view, at)
    end
  end
end

local function give(self, view, step)
  local entry = step.entry
  for _, split in ipairs(step.splits or {}) do
    add_piece(step, split.part, step.name, split.args)
  end
  if step.at then
    add_piece(step, part_at(self, view, step.at), step.name, step.args)
  elseif not step.splits and (entry.write or entry.reads or entry.may_replicate) then
    add_piece(step, self.parts[1], step.name, step.args)
  end
end

local function make(self, view, words, watched)
  transactions.each(words, function(entry, name, args)
    local step = { entry = entry, name = name, args = args, way = nil, splits = nil, at = nil, pieces = {} }
    self.steps[#self.steps + 1] = step
    find_parts(self, view, step)
  end)
  for _, key in ipairs(watched) do
    local part = part_at(self, view, slot.of(key))
    part.watched[#part.watched + 1], part.only_reads = key, false -- its group has to forget the watch
  end
  table.sort(self.parts, function(a, b)
    return a.name < b.name
  end)
  for _, step in ipairs(self.steps) do
    give(self, view, step)
  end
  return self
end

---@param view {route: fun(self, slot: integer): string?}  who serves a slot
---@param words string[]  arguments of a transaction, with a key at least
---@param watched string[]  keys
---@return lunode.kv.transaction_plan?  nil: nobody serves one of its slots, as far as is known
function M.make(view, words, watched)
  local ok, plan = pcall(make, setmetatable({ parts = {}, by_name = {}, steps = {}, slots = {} }, metatable), view,
    words, watched)
  if not ok and plan then
    error(plan, 0)
  end
  return plan or nil
end

-- The reply of a command that several groups have had.
local function combined(step, replies)
  for _, reply in ipairs(replies) do
    if reply:byte() == MINUS then
      return reply
    end
  end
  return step.way.combine(replies, step.splits)
end

---Whether HELLO changes the protocol for a later command of a group. A group encodes all its replies in one protocol.
---@param protocol 2|3
---@return boolean
function methods:changes_protocol(protocol)
  local is_changed = false
  for _, step in ipairs(self.steps) do
    if is_changed and step.pieces[1] then
      return true
    end
    is_changed = is_changed or step.entry.name == "hello" and step.args[1] == (protocol == 2 and "3" or "2")
  end
  return false
end

---The replies of its commands.
---@param replies string[]  each part's, an array
---@return (string|false)[]  false: the command is about the client's connection, and has yet to run
function methods:replies(replies)
  local by_part, list = {}, {}
  for i, part in ipairs(self.parts) do
    by_part[part] = across.elements(replies[i])
  end
  for i, step in ipairs(self.steps) do
    local pieces = {}
    for k, piece in ipairs(step.pieces) do
      pieces[k] = by_part[piece.part][piece.at]
    end
    list[i] = step.way and combined(step, pieces) or pieces[1] or false
  end
  return list
end

return M
