-- Where in a large sorted set a member stands, without walking over all that precede it.
--
-- One member in 256, chosen by its hash and so the same on every replica, is a node: its row tells its span, the number
-- of members from it up to the next node. Sets without such members, which are the small ones, pay nothing. The nodes
-- of a set are kept in memory (lunode.ranks) while its collection is. So a rank is found from their sums, and a walk
-- over less than a span, of 256 members on the average.
--
-- The rows of nodes that have come, or whose spans have changed, are written at the end of the log's entry: many
-- members come and go between two nodes. A node that goes takes its row with it at once.
--
-- A key here is what follows the prefix of a row: score and member.
local keys = require "lunode.kv.keys"
local nodes = require "lunode.ranks"
local resp = require "lunode.resp"
local score = require "lunode.score"

local words = resp.words

local M = {}

local NODE_MASK = 0xFF

-- What follows a collection's prefix in the rows of nodes, and in the first one past them.
local NODE, NODES_END = "n", "o"
M.NODE = NODE

---Whether a member with this hash is a node.
---@param hash integer
---@return boolean
function M.is_node(hash)
  return hash & NODE_MASK == 0
end

---Whether a prefix has only the rank rows that an emptied sorted set left behind before keys format 5. Every live
---sorted set has rows before those. Rows of a set or a hash can begin with the same byte, but with their member's hash.
---@param store lunode.store_handle
---@param prefix string
---@return boolean
function M.are_orphans(store, prefix)
  local past = keys.past(prefix)
  local first = store:collect(prefix, past, "keys", 1, #prefix)[1]
  return first ~= nil and first:sub(1, 1) == NODE and keys.member_row(prefix, first:sub(5)) ~= prefix .. first
    and store:count(prefix .. NODES_END, past, 1) == 0
end

local function load(db, c)
  local from = c.prefix .. NODE
  local ranks = nodes.new()
  ranks:load(db.store:collect(from, c.prefix .. NODES_END, "both", nil, #from))
  c.ranks = ranks
  return ranks
end

-- ---- changes

-- Its row, and all others of the change, are in the store, and it is counted.
local function insert_node(db, c, z, ranks, key)
  local command = db.collections.command
  local previous, _, span = ranks:at(key)
  local before = db.store:count(z.scores .. (previous or ""), z.scores .. key)
  if previous then
    ranks:add(command, previous, before - span)
    ranks:insert(command, key, span + 1 - before)
  else
    ranks:insert(command, key, c.count - ranks:sum() - before)
  end
  c.more = c.more + 1
end

local function remove_node(db, c, ranks, key)
  local command = db.collections.command
  local span = ranks:remove(command, key)
  db.store:delete(c.prefix .. NODE .. key)
  ranks:add(command, key, span - 1)
  c.more = c.more - 1
end

---A member has come, gone or moved: its rows are as they are to be, and it is counted.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param z lunode.kv.zset
---@param member any    a string or a view
---@param hash integer  of the member
---@param old number?   its score
---@param new number?
function M.change(db, c, z, member, hash, old, new)
  if c.more == 0 and hash & NODE_MASK ~= 0 then
    return
  end
  local ranks, collections = c.ranks or load(db, c), db.collections
  if not c.dirty and c.stored then
    collections:make_dirty(c)
  end
  if hash & NODE_MASK ~= 0 then
    ranks:move(collections.command, member, old, new)
    return
  end
  member = words(member)
  if old then
    remove_node(db, c, ranks, score.encode(old) .. member)
  end
  if new then
    insert_node(db, c, z, ranks, score.encode(new) .. member)
  end
end

---A member was popped: as `change`, with its key.
---@param db lunode.kv.db
---@param c lunode.kv.collection  with nodes
---@param key string
---@param hash integer
function M.pop(db, c, key, hash)
  local ranks, collections = c.ranks or load(db, c), db.collections
  if not c.dirty then
    collections:make_dirty(c)
  end
  if hash & NODE_MASK ~= 0 then
    ranks:add(collections.command, key, -1)
  else
    remove_node(db, c, ranks, key)
  end
end

---Members from the key `low` to the key `high` have gone, all that there were: `count` of them, which are not counted
---any more.
---@param db lunode.kv.db
---@param c lunode.kv.collection  with nodes
---@param low string
---@param high string
---@param count integer
function M.cut(db, c, low, high, count)
  local ranks, collections = c.ranks or load(db, c), db.collections
  if not c.dirty then
    collections:make_dirty(c)
  end
  if not db.deferred_ranks then
    M.write(db, c)
  end
  local node = ranks:at(high)
  while node and node >= low do
    remove_node(db, c, ranks, node)
    node, count = ranks:at(high), count - 1
  end
  ranks:add(collections.command, low, -count)
end

-- ---- for the collection

---Writes the rows of the nodes that have changed, at the end of the log's entry.
---@param db lunode.kv.db
---@param c lunode.kv.collection
function M.save(db, c)
  M.write(db, c)
  c.ranks:saved()
end

---The same for who reads the rows before: they count as not written yet, as a rollback would take them back.
---@param db lunode.kv.db
---@param c lunode.kv.collection
function M.write(db, c)
  c.ranks:write(db.members, c.prefix .. NODE)
end

-- ---- questions

local NO_NODES = nodes.new()

local function nodes_of(db, c)
  return c.more > 0 and (c.ranks or load(db, c)) or NO_NODES
end

---How many members come before a key.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param z lunode.kv.zset
---@param key any      a string or a view
---@param member? any  what follows `key`, if that is only a score
---@return integer
function M.rank(db, c, z, key, member)
  return (c.more > 0 and c.ranks or nodes_of(db, c)):rank(db.members, z.scores, c.count, key, member)
end

---Where a scan begins that soon reaches the member with this rank.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param rank integer
---@param reverse boolean?  the scan goes backwards, and the rank counts from the end
---@return string? key      of a node; nil: the end of the set that the scan comes from
---@return integer offset   members that the scan passes first
function M.seek(db, c, rank, reverse)
  local ranks = nodes_of(db, c)
  local sum = ranks:sum()
  local position = reverse and sum - 1 - rank or rank - (c.count - sum) -- from the first node on
  local node, before, span = nil, position - rank, 0
  if position >= 0 then
    node, before, span = ranks:with(position)
    assert(node, "the ranks of a sorted set do not add up")
  end
  if not reverse then
    return node, position - before
  end
  local past = node and before + span or 0
  return (ranks:with(past)), past - 1 - position
end

return M
