-- What transactions over several groups leave in the log of each of them: entries that lock slots, decide, and run the
-- part that a group has, alike on all members. Whatever ends in between, rows say how to go on. Talks with nobody.
--
-- One of the groups is a transaction's *home*: the entry that runs its part there is the decision. The others have been
-- locked by then, and run theirs when they hear of it. An id is origin:u64 number:u64 of who coordinates: drawn at the
-- start of a node, and 1, 2, … of that.
--
--   of the others   0xFF "locked/" id → length:u8 home length:u32 conditions part
--                       its slots are served by nobody until it is known what becomes of it
--                   0xFF "unlocked" → milliseconds:u64 first:u16 last:u16
--                       until then these slots are not locked, as they are to leave
--   of home         0xFF "decided/" id → (length:u8 group)…
--                       committed; these groups may have to hear of it yet
--                   0xFF "fence/" origin → number:u64
--                       up to this one, nothing of that origin is committed any more
--
-- A part that only reads does so when it is locked, and is aborted in the end.
--
--   conditions = MessagePack array {slots, id of a watch or "", keys that it has to have, keys that must not be there,
--                whether the part only reads[, if it is a retry: when the transaction began, in milliseconds]}
--   slots      = (slot:u16)…
--   part       = MessagePack array of the arguments that a transaction has in one group (kv.path.transactions)
local log_commands = require "lunode.kv.log_commands"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local resp = require "lunode.resp"
local transactions = require "lunode.kv.path.transactions"

local M = {}

local LOCKED, DECIDED, FENCE = "\xFFlocked/", "\xFFdecided/", "\xFFfence/"
local LOCKED_END, DECIDED_END = "\xFFlocked0", "\xFFdecided0"
local UNLOCKED, RANGE = "\xFFunlocked", ">I8I2I2"
local MOMENT = 1000 -- milliseconds
local HEAD = ">s1s4" -- of a row with a part
local ORIGIN_BYTES = 8
local MOST_LOCKED = 10000 -- parts of a group

-- What a part gets in place of its replies. Only the last one is an end.
local BUSY, CHANGED = resp.status "BUSY", resp.status "CHANGED"
local LOCKS, DONE = resp.status "LOCKED", resp.status "DONE"
local COMMITTED, REFUSED = resp.status "COMMITTED", resp.status "REFUSED"

M.BUSY, M.ORIGIN_BYTES = BUSY, ORIGIN_BYTES

-- ---------------------------------------------------------------- what is kept in memory of the rows

---@class lunode.kv.transaction_parts
---@field locked table<string, {home: string, slots: string, since: number}>  by id
---@field decided table<string, {others: string, since: number}>
---@field count integer  of those that are locked
---@field free_until integer  milliseconds since the epoch: by then none from `free_first` to `free_last` is locked

local function each_slot(slots)
  local at = 1
  return function()
    if at < #slots then
      at = at + 2
      return (">I2"):unpack(slots, at - 2)
    end
  end
end

M.each_slot = each_slot

local function lock(groups, id, home, slots)
  local parts = groups.parts
  parts.locked[id], parts.count = { home = home, slots = slots, since = loop.now() }, parts.count + 1
  for at in each_slot(slots) do
    groups.ownership.served[at] = nil
  end
end

local function unlock(groups, id)
  local parts = groups.parts
  local part = parts.locked[id]
  if part then
    parts.locked[id], parts.count = nil, parts.count - 1
    assert(parts.count >= 0, "invariant: a part is unlocked once")
    for at in each_slot(part.slots) do
      groups.ownership.served[at] = groups.ownership:state(at) == "here" or nil
    end
  end
end

local function read_unlocked(parts, row)
  if row then
    parts.free_until, parts.free_first, parts.free_last = RANGE:unpack(row)
  end
end

---Slots are to leave: those that are locked can, soon, if there are no others by then.
---@param groups lunode.kv.groups
---@param first integer
---@param last integer
function M.let_no_lock(groups, first, last)
  local db = groups.node.db
  local row = RANGE:pack(db.now + MOMENT, first, last)
  db:put_own(UNLOCKED, row)
  read_unlocked(groups.parts, row)
end

local function is_to_leave(parts, now, slots)
  for at in each_slot(now < parts.free_until and slots or "") do
    if at >= parts.free_first and at <= parts.free_last then
      return true
    end
  end
  return false
end

---Reads the rows: at the start, and when another state has taken the place of the one before. REQUIRES: ownership is
---read.
---@param groups lunode.kv.groups
function M.read(groups)
  local store = groups:store()
  groups.parts = { locked = {}, decided = {}, count = 0, free_until = 0, free_first = 0, free_last = 0 }
  read_unlocked(groups.parts, store:get(UNLOCKED))
  for row, value in store:scan(LOCKED, LOCKED_END) do
    local home, conditions = HEAD:unpack(value)
    lock(groups, row:sub(#LOCKED + 1), home, msgpack.decode_own(conditions)[1])
  end
  for row, others in store:scan(DECIDED, DECIDED_END) do
    groups.parts.decided[row:sub(#DECIDED + 1)] = { others = others, since = loop.now() }
  end
end

-- ---------------------------------------------------------------- entries

-- What is not served here, and who has it: "MOVED 5=g2 6=g2"; or BUSY, where that is to change soon.
local function find_others(groups, slots)
  local list, ownership = {}, groups.ownership
  for at in each_slot(slots) do
    if not ownership.served[at] then
      local state = ownership:state(at)
      if state == "here" or state == "leaving" then
        return BUSY
      end
      list[#list + 1] = (" %d=%s"):format(at, groups:group_of(at) or "")
    end
  end
  return list[1] and resp.status("MOVED" .. table.concat(list)) or nil
end

M.find_others = find_others

-- Why a part cannot run; nil: it can.
local function refusal(ctx, groups, conditions)
  local slots, watch, watched, absent = table.unpack(conditions)
  local elsewhere = find_others(groups, slots)
  if elsewhere then
    return elsewhere
  end
  for _, key in ipairs(absent) do
    local _, value = ctx.db:find(key)
    if value then
      return CHANGED
    end
  end
  return watch ~= "" and not ctx.node.writes.watching:holds(ctx.db, watch, watched) and CHANGED or nil
end

-- Runs a part. The commands in it are undone each by itself, this is not.
local function run(ctx, conditions, part)
  if conditions[2] ~= "" then
    ctx.node.writes.watching:forget_one(conditions[2])
  end
  local replies = log_commands.find_own("exec").run(ctx, msgpack.decode_own(part))
  ctx.db.changed = true -- the rows of this file, whatever the commands did
  return replies
end

-- Whether a full disk takes an entry with a part: it deletes, as a DEL across groups does, and may read besides.
local function only_frees(args)
  local deletes, writes = false, false
  transactions.each(msgpack.decode_own(args[4]), function(entry, _, own)
    local is_freeing = log_commands.frees(entry, own)
    deletes, writes = deletes or is_freeing, writes or not is_freeing and (entry.write or entry.may_replicate)
  end)
  return deletes and not writes
end

-- Entries without a part are small, and a full disk takes them: otherwise it would keep its slots locked.
local function add(name, fn, verify)
  log_commands.add(name, function(ctx, ...)
    local groups = ctx.node.groups
    if not groups then
      error("the log has transactions over several groups; start this node with --topology and --group", 0)
    end
    return fn(ctx, groups, ...)
  end, {
    touches = false, flags = { "write", "skip_slowlog" }, verify = verify, frees = not verify or only_frees,
    takes_slots = verify ~= nil, -- claims.lua
    sharded = true,
  })
end

-- Raises where a part has a command that this node does not know.
local function verify(args, visit)
  log_commands.find_own("exec").options.verify(msgpack.decode_own(args[4]), visit)
end

add("part_lock", function(ctx, groups, id, home, packed, part)
  local conditions = msgpack.decode_own(packed)
  local is_busy = groups.parts.count >= MOST_LOCKED or is_to_leave(groups.parts, ctx.now, conditions[1])
  local why = is_busy and BUSY or refusal(ctx, groups, conditions)
  if why then
    return why
  end
  local replies = conditions[5] and run(ctx, conditions, part) or LOCKS
  ctx.db:put_own(LOCKED .. id, HEAD:pack(home, packed) .. part)
  lock(groups, id, home, conditions[1])
  if ctx.node.writes.sequences then -- commands that arrived before the lock must be logged before its release
    ctx.node.writes.sequences:flush()
  end
  return replies
end, verify)

local function fence_of(store, id)
  local row = store:get(FENCE .. id:sub(1, ORIGIN_BYTES))
  return row or ""
end

add("part_decide", function(ctx, groups, id, others, packed, part)
  local conditions = msgpack.decode_own(packed)
  local is_fenced = fence_of(ctx.db.store, id) >= id:sub(ORIGIN_BYTES + 1)
  local why = is_fenced and REFUSED or refusal(ctx, groups, conditions)
  if why then
    return why
  end
  if others ~= "" then
    ctx.db:put_own(DECIDED .. id, others)
    groups.parts.decided[id] = { others = others, since = loop.now() }
  end
  return run(ctx, conditions, part)
end, verify)

-- A part that is locked ends.
local function take(ctx, groups, id)
  local row = ctx.db.store:get(LOCKED .. id)
  if row then
    ctx.db:put_own(LOCKED .. id, nil)
    unlock(groups, id)
  end
  return row
end

add("part_commit", function(ctx, groups, id)
  local row = take(ctx, groups, id)
  if not row then
    return DONE
  end
  local _, conditions, at = HEAD:unpack(row)
  return run(ctx, msgpack.decode_own(conditions), row:sub(at))
end)

add("part_abort", function(ctx, groups, id)
  take(ctx, groups, id)
  return DONE
end)

-- What became of a transaction that has its home here: it is committed, or never will be.
add("part_fate", function(ctx, _, id)
  if ctx.db.store:get(DECIDED .. id) then
    return COMMITTED
  elseif fence_of(ctx.db.store, id) < id:sub(ORIGIN_BYTES + 1) then
    ctx.db:put_own(FENCE .. id:sub(1, ORIGIN_BYTES), id:sub(ORIGIN_BYTES + 1))
  end
  return REFUSED
end)

add("part_forget", function(ctx, groups, ...)
  for _, id in ipairs { ... } do
    ctx.db:put_own(DECIDED .. id, nil)
    groups.parts.decided[id] = nil
  end
  return DONE
end)

return M
