-- A sorted set as it lies in the store: members put, removed, popped and met in order. No commands.
--
-- A score is a number, which rows store as 8 ordered bytes (lunode.score). A key is what follows the prefix
-- of a row 's': score and member, so that keys are ordered as the set is. What is given of members is a flat list:
-- member, score, member, score …, or members alone.
local buggify = require "lunode.buggify"
local keys = require "lunode.kv.keys"
local ranks = require "lunode.kv.data.zset_ranks"
local resp = require "lunode.resp"
local score = require "lunode.score"

local min, max = math.min, math.max
local words = resp.words
local decode, encode = score.decode, score.encode
local is_node, change_ranks = ranks.is_node, ranks.change

local M = {}

local SCORE_BYTES = 8
local MOST_AHEAD = buggify.value("kv pop read-ahead", 64, 2) -- members that are read ahead of the pops that take them
-- So many members are deleted one by one; all of a larger set, with one mark
local FEW = buggify.value("kv members removed singly", 256, 4)

-- ---- the set

-- What is remembered of a set while its collection is kept. The members that the next pops take are read ahead, more of
-- them with each time that they were all taken: so that a scan serves many pops.
---@class lunode.kv.zset
---@field members string     prefixes of its rows
---@field scores string
---@field scores_past string
---@field ahead string[]?    keys, in the order of the pops that take them: all that there are up to the last of them
---@field at integer         the first of them that was not taken
---@field highest boolean    they are taken from the end
---@field reach integer      how many they were, as they were read
---@field bound number       the score of the last of them
local function view(c)
  local z = c.index
  if not z then
    local prefix = c.prefix
    z = {
      members = prefix .. "m", scores = prefix .. "s", scores_past = prefix .. "t",
      ahead = nil, at = 1, highest = false, reach = 0, bound = 0,
    }
    c.index = z
  end
  return z
end

---The prefix of the rows by member: for what is chosen by hash.
---@param c lunode.kv.collection
---@return string
function M.members(c)
  return view(c).members
end

---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param member any  a string or a view
---@return number? score
function M.score(db, c, member)
  local bytes = db.get_member(db.members, (c.index or view(c)).members, member)
  return bytes and decode(bytes)
end

local function forget_ahead(z)
  z.ahead, z.reach = nil, 0
end

-- A row has come or gone, other than by a pop. REQUIRES: members are read ahead.
local function changed(z, number, member)
  local own, last = number, z.bound ---@type any, any
  if own == last then
    own, last = encode(number) .. words(member), z.ahead[#z.ahead]
  end
  if z.highest and own >= last or not z.highest and own <= last then
    forget_ahead(z)
  end
end

---Gives a member a score, whether it is there or not.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param member any    a string or a view
---@param number number  its score
---@return boolean added, boolean changed
function M.put(db, c, member, number)
  local z = c.index or view(c)
  local old, hash = db.members:index(z.members, member, z.scores, number, true)
  if old == number then
    return false, false
  elseif not old then
    c.count = c.count + 1
  end
  if z.ahead then
    changed(z, number, member)
  end
  if old and z.ahead then
    changed(z, old, member)
  end
  if c.more > 0 or is_node(hash) then
    change_ranks(db, c, z, member, hash, old, number)
  end
  return not old, old ~= nil
end

---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param member string
---@return boolean existed
function M.remove(db, c, member)
  local z = c.index or view(c)
  local bytes, hash = db.members:unindex(z.members, member, z.scores)
  if not bytes then
    return false
  end
  c.count = c.count - 1
  local number = decode(bytes)
  if z.ahead then
    changed(z, number, member)
  end
  if c.more > 0 then
    change_ranks(db, c, z, member, hash, number, nil)
  end
  return true
end

---Puts all members of a set that has none.
---@param c lunode.kv.collection
---@param scored lunode.scored
function M.fill(c, scored)
  local z = view(c)
  c.count, c.more = scored:count(), scored:put(z.members, z.scores, c.prefix .. ranks.NODE)
end

-- ---- in order

-- Rows of a range of keys, as a flat list, or into what has no order yet.
local function collect(db, z, from, to, limit, offset, reverse, scores, scored)
  if scored then
    scored:collect(from, to, #z.scores, limit, offset, reverse)
    return scored
  elseif scores then
    return score.split(db.store:collect(from, to, "keys", limit, #z.scores, reverse, offset))
  end
  return db.store:collect(from, to, "keys", limit, #z.scores + SCORE_BYTES, reverse, offset)
end

-- The same as a reply; `known`: how many rows the range has, where that is known.
local function reply(db, z, from, to, limit, offset, reverse, scores, protocol, known)
  local skip = scores and #z.scores or #z.scores + SCORE_BYTES
  return db.store:reply(from, to, scores and "scores" or "keys", "array", known, skip, reverse, limit, offset, protocol)
end

-- The rows of the members with from <= key < to; nil: no end.
local function rows_between(z, from, to)
  return from and z.scores .. from or z.scores, to and z.scores .. to or z.scores_past
end

---The members with from <= key < to.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param from string
---@param to string
---@param limit integer?
---@param offset integer
---@param reverse boolean?
---@param scores boolean?
---@param protocol integer?
---@param scored lunode.scored?
---@return any list  with a protocol: the reply; with `scored`: that, and there they are
function M.range(db, c, from, to, limit, offset, reverse, scores, protocol, scored)
  local z = view(c)
  local first, past = rows_between(z, from, to)
  if protocol then
    return reply(db, z, first, past, limit, offset, reverse, scores, protocol)
  end
  return collect(db, z, first, past, limit, offset, reverse, scores, scored)
end

---The members that lie in a shape: see store:places.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param shape lunode.geo_shape
---@param most? integer
---@return any[] found
function M.places(db, c, shape, most)
  return db.store:places(view(c).scores, shape, most)
end

-- The rows and the offset at which a scan finds the member with this rank.
local function rows_from(db, c, z, rank, reverse)
  if rank == 0 then
    return z.scores, z.scores_past, 0
  end
  local key, offset = ranks.seek(db, c, rank, reverse)
  local from, past = rows_between(z, not reverse and key, reverse and key)
  return from, past, offset
end

---The members with first <= rank <= last, both between 0 and the count.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param first integer
---@param last integer
---@param reverse boolean?  the ranks count from the end
---@param scores boolean?
---@param protocol integer?
---@param scored lunode.scored?
---@return any list  with a protocol: perhaps the reply; with `scored`: that
function M.by_rank(db, c, first, last, reverse, scores, protocol, scored)
  local z, limit = c.index or view(c), last - first + 1
  local from, past, offset = rows_from(db, c, z, first, reverse)
  if protocol then
    return reply(db, z, from, past, limit, offset, reverse, scores, protocol, limit == c.count and limit or nil)
  end
  return collect(db, z, from, past, limit, offset, reverse, scores, scored)
end

---How many members have from <= key < to.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param from string
---@param to string
---@return integer
function M.count_range(db, c, from, to)
  local z = view(c)
  if from >= to then
    return 0
  elseif c.more == 0 then
    return db.store:count(rows_between(z, from, to))
  end
  return ranks.rank(db, c, z, to) - ranks.rank(db, c, z, from)
end

---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param member any  a string or a view
---@return integer? rank  from 0
function M.rank(db, c, member)
  local z = c.index or view(c)
  local bytes = db.get_member(db.members, z.members, member)
  return bytes and ranks.rank(db, c, z, bytes, member)
end

-- ---- many that go

-- All members, with one mark.
local function clear(db, c)
  db.store:delete_range(c.prefix, keys.past(c.prefix))
  local count = c.count
  c.count, c.more = 0, 0
  return count
end

-- Deletes the members with from <= key < to, where these begin with the prefix: how many.
local function cut(db, c, z, from, to, limit, offset, reverse)
  local count, low, high = db.members:cut(z.members, z.scores, from, to, SCORE_BYTES, limit, offset, reverse)
  if count > 0 then
    forget_ahead(z)
    c.count = c.count - count
    if c.more > 0 and (c.count > 0 or db.drops_emptied_ranks) then
      ranks.cut(db, c, low, high, count)
    end
  end
  return count
end

---Removes the members with from <= key < to.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param from string
---@param to string
---@return integer removed
function M.remove_range(db, c, from, to)
  local z = view(c)
  local first, past = rows_between(z, from, to)
  local found = c.count > FEW and db.store:count(first, past, FEW + 1) or c.count -- at most
  if found > FEW and M.count_range(db, c, from, to) == c.count then
    return clear(db, c)
  end
  return found > 0 and cut(db, c, z, first, past) or 0
end

---Removes the members with first <= rank <= last, both between 0 and the count.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param first integer
---@param last integer
---@return integer removed
function M.remove_ranks(db, c, first, last)
  local z, limit = view(c), last - first + 1
  if limit > FEW and limit == c.count then
    return clear(db, c)
  end
  local from, past, offset = rows_from(db, c, z, first, false)
  return cut(db, c, z, from, past, limit, offset, false)
end

-- As pop: many of them.
local function pop_many(db, c, highest, limit, protocol)
  local z = view(c)
  local from, past = z.scores, z.scores_past
  local list
  if protocol then
    list = reply(db, z, from, past, limit, 0, highest, true, protocol)
  else
    list = collect(db, z, from, past, limit, 0, highest, true)
  end
  if limit >= c.count then
    clear(db, c)
  else
    cut(db, c, z, from, past, limit, 0, highest)
  end
  return list
end

-- ---- at the ends

-- What pops take next from an end, `limit` members at least, if there are as many.
local function look_ahead(db, z, highest, limit)
  local ahead = z.highest == highest and z.ahead
  if ahead and #ahead - z.at + 1 >= limit then
    return ahead
  end
  z.reach = ahead and min(z.reach * 2, MOST_AHEAD) or 0
  local from, past = z.scores, z.scores_past
  ahead = db.store:collect(from, past, "keys", max(limit, z.reach), #z.scores, highest)
  z.ahead, z.at, z.highest, z.reach, z.bound = ahead, 1, highest, #ahead, decode(ahead[#ahead])
  return ahead
end

-- Takes the member that was met with this key: (it, its score).
local function take(db, c, z, key)
  local member, hash = db.members:pop(z.members, key, z.scores, SCORE_BYTES)
  c.count = c.count - 1
  if c.more > 0 then
    ranks.pop(db, c, key, hash)
  end
  return member, decode(key)
end

---Takes members from an end.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param highest boolean  from the end
---@param limit integer
---@param protocol integer?
---@return any list  members and scores; with a protocol: perhaps the reply
function M.pop(db, c, highest, limit, protocol)
  if limit > FEW and c.count > FEW then
    return pop_many(db, c, highest, limit, protocol)
  end
  local z = c.index or view(c)
  local ahead = look_ahead(db, z, highest, limit)
  local first = z.at
  local last = min(first + limit - 1, #ahead)
  local list = { take(db, c, z, ahead[first]) }
  for i = first + 1, last do
    local n = 2 * (i - first)
    list[n + 1], list[n + 2] = take(db, c, z, ahead[i])
  end
  z.at = last + 1
  if last > MOST_AHEAD then
    forget_ahead(z)
  end
  return list
end

return M
