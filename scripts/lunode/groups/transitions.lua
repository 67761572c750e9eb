-- What a move of slots from one group to another leaves in the logs of both: entries that change who serves them, alike
-- on all members. Whatever ends in between, these rows say how to go on. Talks with nobody.
--
-- A part of a move is copied to its new group under a number, higher than the one before, one at a time. Each number is
-- taken or refused, once and for ever: so entries that come late, of a leader that was, do nothing.
--
--   of the target    0xFF "copy" → number:u64 n:u32 move:u64 first:u16 last:u16 keys:u64 expires:u64 length:u8 from
--                        the last copy. n: pieces that are here; keys, expires: in them. first > last: it has ended
--                    0xFF "taken" number:u64 → first:u16 last:u16 keys:u64 expires:u64 length:u8 from
--                        one whose source does not know it yet
--   of the source    0xFF "leaving/" to → number:u64 first:u16 last:u16
--                        the last copy that it has let go. first > last: it has ended
local pieces = require "lunode.groups.pieces"

local M = {}

local COPY_ROW, COPY = "\xFFcopy", ">I8I4I8I2I2I8I8s1"
local TAKEN_ROW, TAKEN_END, TAKEN = "\xFFtaken", "\xFFtakeo", ">I2I2I8I8s1"
local LEAVING_ROW, LEAVING_END, LEAVING = "\xFFleaving/", "\xFFleaving0", ">I8I2I2"

local LAST_SLOT = 16383

local int = math.tointeger

-- ---------------------------------------------------------------- rows

---@class lunode.groups.copy
---@field number integer
---@field n integer
---@field move integer
---@field first integer
---@field last integer  less than `first`: it has ended
---@field keys integer
---@field expires integer
---@field from string

---The last copy that came here.
---@param store lunode.store_handle
---@return lunode.groups.copy
function M.copy(store)
  local row = store:get(COPY_ROW)
  local copy = { number = 0, n = 0, move = 0, first = 1, last = 0, keys = 0, expires = 0, from = "" }
  if row then
    copy.number, copy.n, copy.move, copy.first, copy.last, copy.keys, copy.expires, copy.from = COPY:unpack(row)
  end
  return copy
end

local function put_copy(db, c)
  db:put_own(COPY_ROW, COPY:pack(c.number, c.n, c.move, c.first, c.last, c.keys, c.expires, c.from))
end

---@class lunode.groups.taken
---@field number integer
---@field first integer
---@field last integer
---@field keys integer
---@field expires integer
---@field from string

local function unpack_taken(row, value)
  local taken = { number = (">I8"):unpack(row, #TAKEN_ROW + 1) }
  taken.first, taken.last, taken.keys, taken.expires, taken.from = TAKEN:unpack(value)
  return taken
end

---A copy that was taken, and whose source does not know it yet.
---@param store lunode.store_handle
---@param number integer
---@return lunode.groups.taken?
---@return string? err  the row cannot be read
function M.taken(store, number)
  local row = TAKEN_ROW .. (">I8"):pack(number)
  local value, err = store:get(row)
  return value and unpack_taken(row, value), err
end

---All of those.
---@param store lunode.store_handle
---@return lunode.groups.taken[]
function M.all_taken(store)
  local list = {}
  for row, value in store:scan(TAKEN_ROW, TAKEN_END) do
    list[#list + 1] = unpack_taken(row, value)
  end
  return list
end

---The last copy that was let go to a group.
---@param store lunode.store_handle
---@param to string
---@return {to: string, number: integer, first: integer, last: integer}
function M.leaving(store, to)
  local row = store:get(LEAVING_ROW .. to)
  local number, first, last = 0, 1, 0
  if row then
    number, first, last = LEAVING:unpack(row)
  end
  return { to = to, number = number, first = first, last = last }
end

---Those that are on their way.
---@param store lunode.store_handle
---@return {to: string, number: integer, first: integer, last: integer}[]
function M.all_leaving(store)
  local list = {}
  for row in store:scan(LEAVING_ROW, LEAVING_END) do
    local leaving = M.leaving(store, row:sub(#LEAVING_ROW + 1))
    list[#list + 1] = leaving.first <= leaving.last and leaving or nil
  end
  return list
end

---Whether a copy has ended here, for ever. Only this may be told to the other side: an entry that was given up may be
---committed yet, and so may those before it.
---@param last {number: integer, first: integer, last: integer}  what M.copy or M.leaving gives
---@param number integer
---@return boolean
function M.has_ended(last, number)
  return last.number > number or last.number == number and last.first > last.last
end

---The rows of slots.
---@param first integer
---@param last integer
---@return string from, string to
function M.range(first, last)
  return (">I2"):pack(first), (">I2"):pack(last + 1)
end

---A piece that deletes all rows of slots.
---@param first integer
---@param last integer
---@return string
function M.deletion(first, last)
  return pieces.OP:pack("r", M.range(first, last))
end

-- Keys come or go that no command has written.
local function forget(db, first, last)
  db:forget_cached()
  return M.range(first, last)
end

---What a node's log may hold of these: each is called as fn(groups, db, …), with texts or numbers.
---@type table<string, fun(groups: lunode.groups.place, db: lunode.groups.rows, ...: any)>
M.entries = {}

---Those of them that a full disk takes, from its reserve: slots can leave it, and none stays without an owner.
M.SMALL = { refuse = true, told = true, leave = true, stay = true, gone = true, hold = true }

local function add(name, run)
  M.entries[name] = function(groups, db, ...)
    return run(groups.ownership, db, groups, ...)
  end
end

-- A backup of all groups is being made: see lunode.groups.export.
add("hold", function(_, _, groups)
  groups:let_no_lock(0, LAST_SLOT)
end)

-- ---------------------------------------------------------------- the target

-- (name, text)… of lunode.groups.common. One that comes late would undo what commands have done since.
add("common", function(ownership, db, groups, ...)
  local words = ownership:has_slots() and {} or { ... }
  for i = 1, #words, 2 do
    groups:take_common(db, words[i], words[i + 1] ~= "" and words[i + 1] or nil)
  end
end)

add("joined", function(_, db, groups)
  groups:join(db)
end)

-- Nothing of it is left, and it is never taken.
local function drop_copy(ownership, db, copy)
  if copy.first <= copy.last then
    db.store:delete_range(forget(db, copy.first, copy.last))
    ownership:set(db, copy.first, copy.last, "refused", copy.move, copy.from)
  end
end

add("arrive", function(ownership, db, _, number, move, first, last, from)
  local copy = M.copy(db.store)
  number, first, last = int(number), int(first), int(last)
  if number <= copy.number then
    return
  end
  for at = first, last do
    local state = ownership:state(at)
    if state == "here" or state == "leaving" then
      return
    end
  end
  drop_copy(ownership, db, copy)
  db.store:delete_range(forget(db, first, last))
  ownership:set(db, first, last, "arriving", int(move), from)
  put_copy(db, {
    number = number, n = 0, move = int(move), first = first, last = last, keys = 0, expires = 0, from = from,
  })
end)

add("rows", function(_, db, groups, number, n, piece)
  local copy = M.copy(db.store)
  if copy.number == int(number) and copy.n + 1 == int(n) and copy.first <= copy.last then
    copy.n = copy.n + 1
    groups:take_rows(db, piece, copy)
    put_copy(db, copy)
  end
end)

add("take", function(ownership, db, groups, number, n)
  local copy = M.copy(db.store)
  if copy.number ~= int(number) or copy.n ~= int(n) or copy.first > copy.last or groups.is_fenced then
    return
  end
  forget(db, copy.first, copy.last)
  ownership:set(db, copy.first, copy.last, "here", copy.move, copy.from)
  groups:have_arrived(copy.first, copy.last)
  db:add_counts(copy.keys, copy.expires)
  db:put_own(TAKEN_ROW .. (">I8"):pack(copy.number),
    TAKEN:pack(copy.first, copy.last, copy.keys, copy.expires, copy.from))
  copy.first, copy.last = 1, 0
  put_copy(db, copy)
end)

add("refuse", function(ownership, db, _, number)
  local copy = M.copy(db.store)
  if int(number) >= copy.number then
    drop_copy(ownership, db, copy)
    copy.number, copy.first, copy.last = int(number), 1, 0
    put_copy(db, copy)
  end
end)

add("told", function(_, db, _, number)
  db:put_own(TAKEN_ROW .. (">I8"):pack(int(number)), nil)
end)

-- ---------------------------------------------------------------- the source

local function put_leaving(db, to, number, first, last)
  db:put_own(LEAVING_ROW .. to, LEAVING:pack(number, first, last))
end

add("leave", function(ownership, db, groups, to, number, move, first, last)
  local before = M.leaving(db.store, to)
  number, first, last = int(number), int(first), int(last)
  if number <= before.number or before.first <= before.last then
    return
  end
  for at = first, last do
    if ownership:state(at) ~= "here" then
      return
    elseif not ownership.served[at] then -- a transaction has locked it: no further ones for a while
      return groups:let_no_lock(first, last)
    end
  end
  ownership:set(db, first, last, "leaving", int(move), to)
  put_leaving(db, to, number, first, last)
  groups:are_leaving(first, last)
end)

-- Calls `fn` with the copy that is on its way to a group, if it is this one; it has ended then.
local function end_leaving(db, to, number, fn)
  local leaving = M.leaving(db.store, to)
  if leaving.number == int(number) and leaving.first <= leaving.last then
    put_leaving(db, to, leaving.number, 1, 0)
    fn(leaving.first, leaving.last)
  elseif leaving.number < int(number) and leaving.first > leaving.last then -- a group from a backup knows nothing of it
    put_leaving(db, to, int(number), 1, 0)
  end
end

add("stay", function(ownership, db, groups, to, number)
  end_leaving(db, to, number, function(first, last)
    ownership:set(db, first, last, groups.is_fenced and "refused" or "here")
  end)
end)

add("gone", function(ownership, db, groups, to, number, key_count, expires)
  end_leaving(db, to, number, function(first, last)
    db.store:delete_range(forget(db, first, last))
    ownership:set(db, first, last, "gone", ownership.parts[first].move, to)
    db:add_counts(-int(key_count), -int(expires))
    groups:have_gone(first, last)
  end)
end)

return M
