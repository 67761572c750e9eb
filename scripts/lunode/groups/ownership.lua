-- Which slots a group serves. It is a row of the group's replicated state, which entries of its log alone change, alike
-- on all members: so no slot is ever served by two groups, whatever anybody believes of the map. Knows no map.
--
--   0xFF "slots" → (first:u16 last:u16 state:u8 move:u64 length:u8 group)…    in their order; what is missing was
--                                                                             never here
local M = {}

local ROW = "\xFFslots"
local PART = ">I2I2BI8s1"

---@alias lunode.groups.slot_state "here"|"leaving"|"gone"|"arriving"|"refused"

local STATES = {
  "here", -- it is served
  "leaving", -- another group is about to take it: served by nobody, for some milliseconds
  "gone", -- another group has it
  "arriving", -- its rows come, and nobody sees them yet
  "refused", -- it will never be taken in this move
}
local NUMBERS = {}
for i, state in ipairs(STATES) do
  NUMBERS[state] = i
end

-- What neighbours have in common.
---@class lunode.groups.slots_part
---@field state lunode.groups.slot_state
---@field move integer   the last one that it was in; 0: none
---@field group string   where it goes to, or has come from; "": nowhere

---@class lunode.groups.ownership
---@field served table<integer, boolean>  the slots that are here
---@field parts table<integer, lunode.groups.slots_part>  by slot
---@field ranges {first: integer, last: integer, part: lunode.groups.slots_part}[]  the same, as the row has it
---@field changes integer  how often this has changed since the start
local methods = {}
local metatable = { __index = methods, __name = "lunode.groups.ownership" }

---@return lunode.groups.ownership
function M.new()
  return setmetatable({ served = {}, parts = {}, ranges = {}, changes = 0 }, metatable)
end

local function assign(self, first, last, part)
  for slot = first, last do
    self.parts[slot], self.served[slot] = part, part.state == "here" or nil
  end
end

-- Puts slots behind those of a list, with their neighbours if they have all in common.
local function append(list, first, last, part)
  local before = list[#list]
  local known = before and before.part
  if first > last then
    return
  elseif known and before.last == first - 1 and known.state == part.state and known.move == part.move
    and known.group == part.group then
    before.last = last
  else
    list[#list + 1] = { first = first, last = last, part = part }
  end
end

---Reads what a store has: at the start, and when another state has taken the place of the one before.
---@param store lunode.store_handle
---@return boolean? ok
---@return string? err, lunode.code? code
function methods:read(store)
  local row, err, code = store:get(ROW)
  if err then
    return nil, err, code
  end
  self:decode(row or "")
  return true
end

---What a row says.
---@param row string
---@return {first: integer, last: integer, part: lunode.groups.slots_part}[]
function M.ranges(row)
  local list, at = {}, 1
  while at <= #row do
    local first, last, state, move, group, next_at = PART:unpack(row, at)
    append(list, first, last, { state = STATES[state], move = move, group = group })
    at = next_at
  end
  return list
end

---Takes what a row says.
---@param row string
function methods:decode(row)
  self.served, self.parts, self.ranges, self.changes = {}, {}, M.ranges(row), self.changes + 1
  for _, range in ipairs(self.ranges) do
    assign(self, range.first, range.last, range.part)
  end
end

---@return string row
function methods:encode()
  local row = {}
  for n, range in ipairs(self.ranges) do
    row[n] = PART:pack(range.first, range.last, NUMBERS[range.part.state], range.part.move, range.part.group)
  end
  return table.concat(row)
end

---Changes slots. REQUIRES: an entry of the log does it.
---@param db lunode.groups.rows
---@param first integer
---@param last integer
---@param state lunode.groups.slot_state
---@param move? integer  (default 0)
---@param group? string
function methods:set(db, first, last, state, move, group)
  local part = { state = state, move = move or 0, group = group or "" }
  assign(self, first, last, part)
  local list, i = {}, 1
  while self.ranges[i] and self.ranges[i].first < first do
    append(list, self.ranges[i].first, math.min(self.ranges[i].last, first - 1), self.ranges[i].part)
    i = i + 1
  end
  append(list, first, last, part)
  for _, range in ipairs(self.ranges) do
    append(list, math.max(range.first, last + 1), range.last, range.part)
  end
  for n = 2, first <= last and #list or 0 do
    assert(list[n - 1].last < list[n].first, "invariant: a slot has one state")
  end
  self.ranges, self.changes = list, self.changes + 1
  db:put_own(ROW, self:encode())
end

---The first slots that are in a state.
---@param state lunode.groups.slot_state
---@return integer? first, integer? last
function methods:find(state)
  for _, range in ipairs(self.ranges) do
    if range.part.state == state then
      return range.first, range.last
    end
  end
end

---Whether any slot is this group's.
---@return boolean
function methods:has_slots()
  return (self:find "here" or self:find "leaving") ~= nil
end

---Up to which one all slots are here, from one on that is.
---@param slot integer
---@return integer
function methods:last_here(slot)
  for _, range in ipairs(self.ranges) do
    if range.part.state == "here" and range.first <= slot + 1 then
      slot = math.max(slot, range.last)
    end
  end
  return slot
end

---@param slot integer
---@return lunode.groups.slot_state? state  nil: it was never here
function methods:state(slot)
  local part = self.parts[slot]
  return part and part.state
end

return M
