-- Keeps the keys of a node within `maxmemory`, where `maxmemory-policy` lets some go: `node.eviction`, nil where it
-- does not. Where a turn of the loop ends with too many keys, it takes a random sample (kv.data.sampler), and
-- evicts the keys that were used least recently. Evictions go through the log, like all changes of keys; in a
-- cluster the leader decides, after it has asked the other members which of these keys their clients have read.
--
-- Keys lie on the disk, so the limit is one of their rows, which kv.node.key_bytes estimates.
local key_bytes = require "lunode.kv.node.key_bytes"
local key_use = require "lunode.kv.node.key_use"
local keys = require "lunode.kv.keys"
local logger = require "lunode.logger"
local log_commands = require "lunode.kv.log_commands"
local loop = require "lunode.loop"
local slot = require "lunode.slot"
local sorted = require "lunode.sorted"

local M = {}

local MIN_LOOK, MAX_LOOK = 256, 8192 -- candidates that are compared together
local RUNS = 16 -- of consecutive keys, that make up the candidates: a seek costs as much as many steps
local MAX_NAMES = 1 << 20 -- bytes of their rows
local VISITS = 4 -- keys that are visited for a candidate, where only some may go
local SLACK = 0.02 -- of the limit: so much more is evicted than necessary, because each look costs
local ROUNDS = 4 -- looks in a turn
local LATE = 5 -- seconds after which the log is asked once more
local PAUSE = 1 -- seconds where nothing may go
local NEVER = 0xFFFFFFFF -- the idle time of a key that was not used since marks began
local MAX_WAIT = 2 -- seconds, for the other members' idle times; one that misses it is not awaited until it answers
local LATEST = math.maxinteger // MAX_LOOK -- later expiry times rank alike, so that `choose` cannot overflow

---@class (partial) lunode.kv.node
---@field idle_times lunode.raft.questions?  of a member: {"idle", number, rows} → {"idle", number, times}
---@field eviction lunode.kv.eviction?

---@class lunode.kv.eviction
---@field private node lunode.kv.node
---@field private limit integer       bytes
---@field private samples integer     of so many keys one goes
---@field private may_stay boolean    keys that do not expire stay
---@field private by "use"|"expiry"|"chance"
---@field private bytes lunode.kv.key_bytes
---@field private mark integer        that the store gives to rows that are used now
---@field rests_until number          keys are on their way out, or none may go
---@field private tells boolean       it has said that there is nothing to delete
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.eviction" }

---The settings of a node have changed: begins, goes on, or ends.
---@param node lunode.kv.node
function M.update(node)
  local settings = node.settings
  local limit, samples = settings.maxmemory or 0, settings["maxmemory-samples"] or 5
  local which, by = (settings["maxmemory-policy"] or "noeviction"):match "^(%a+)%-(%a+)$"
  if limit == 0 or not which then
    node.eviction, node.db.resized = nil, false
    return
  end
  node.eviction = setmetatable({
    node = node, limit = limit, samples = samples, may_stay = which == "volatile",
    by = by == "ttl" and "expiry" or by == "random" and "chance" or "use", bytes = key_bytes.new(node, limit),
    mark = 0, rests_until = 0, tells = false, asking = nil,
  }, metatable)
  node.eviction:tick()
end

-- ---------------------------------------------------------------- which keys

---How long ago this node last used each row, in marks.
---@param rows string[]
---@return integer[]
function methods:idle_times(rows)
  local store, times = self.node.db.store, {}
  for i, row in ipairs(rows) do
    local used = store:last_use(row)
    times[i] = used > 0 and self.mark - used or NEVER
  end
  return times
end

-- Candidates of all databases. The one with the highest rank goes first.
local function look(self, wanted)
  local db, found = self.node.db, { rows = {}, ranks = {}, sizes = {}, databases = {} }
  local groups, by, may_stay = db.groups, self.by, self.may_stay
  local count, visits, names = 0, 0, 0
  self.bytes:sample(wanted // RUNS, function(row, value, bytes)
    local expiry = may_stay and keys.expiry(value)
    if (expiry or not may_stay) and (not groups or groups:may_expire(row)) then
      count, names = count + 1, names + #row
      found.rows[count], found.sizes[count], found.databases[count] = row, bytes, db.number
      if by ~= "use" then
        found.ranks[count] = by == "expiry" and -math.min(expiry, LATEST) or loop.random(0, NEVER)
      end
    end
    visits = visits + 1
    return count == wanted or visits == VISITS * wanted or names >= MAX_NAMES
  end)
  found.ranks = by == "use" and self:idle_times(found.rows) or found.ranks
  return found
end

-- The names of those that go, by database.
local function choose(self, found, excess)
  local order, ranks, lists = {}, found.ranks, {}
  for i = 1, #found.rows do
    order[i] = -ranks[i] * MAX_LOOK + i - 1 -- integers sort several times as fast as with a comparison function
  end
  table.sort(order)
  for i = 1, math.ceil(#order / self.samples) do
    local at = order[i] % MAX_LOOK + 1
    local list = lists[found.databases[at]] or {}
    lists[found.databases[at]], list[#list + 1], excess = list, keys.key(found.rows[at]), excess - found.sizes[at]
    if excess <= 0 then
      break
    end
  end
  return lists
end

-- ---------------------------------------------------------------- when

-- Has some keys deleted. Returns whether there were any.
local function delete_some(self, total, count)
  local node, excess = self.node, total - self.limit * (1 - SLACK)
  local needed = math.ceil((total - self.limit) / total * count) * self.samples
  local found = look(self, math.max(MIN_LOOK, math.min(needed, MAX_LOOK)))
  if not found.rows[1] then
    return false
  end
  local function evict()
    local lists = node.eviction == self and choose(self, found, excess) or {}
    for _, database in ipairs(sorted.keys(lists)) do
      node.executor:select(database)
      node.writes:internal("evict", table.unpack(lists[database]))
      node.executor:select(0)
    end
  end
  self.rests_until = loop.now() + LATE
  if node.idle_times and self.by == "use" then
    self.asking = found -- each member serves reads itself; one that hangs or is down has no say
    node.idle_times:poll(node.cluster:others(), MAX_WAIT, function(answers)
      if self.asking ~= found or node.cluster.closed then
        return
      end
      table.insert(answers, self:idle_times(found.rows)) -- this member's clients have continued meanwhile
      for _, times in ipairs(answers) do
        for i, time in ipairs(times) do
          found.ranks[i] = math.min(found.ranks[i], time)
        end
      end
      evict()
    end, found.rows)
  else
    evict()
  end
  return true
end

---To be called at the end of each turn of the loop, before its commands become an entry.
function methods:end_turn()
  if loop.now() < self.rests_until or not self.node.writes:leads() or self.bytes:total() <= self.limit then
    return
  end
  self.rests_until = 0
  for _ = 1, ROUNDS do
    self.bytes:update()
    local total, count = self.bytes:total()
    if total <= self.limit or self.rests_until > 0 then
      return
    end
    local found = delete_some(self, total, count)
    if not found then
      self.rests_until = loop.now() + PAUSE
      if not self.tells then
        logger.warn("the keys use more than maxmemory %d bytes, and maxmemory-policy allows none of them to be evicted",
          self.limit)
      end
    end
    self.tells = not found
  end
end

---To be called several times a second: values may grow while keys stay as many.
function methods:tick()
  local db = self.node.db
  key_use.mark_collections(db)
  self.bytes:tick() -- before the next mark, because it reads the rows that were written under this one
  self.mark = key_use.advance(db, true)
end

-- Keys that were chosen.
log_commands.add("evict", function(ctx, list)
  local node, groups = ctx.node, ctx.db.groups
  for _, key in ipairs(list) do
    local is_here = not groups or groups.ownership.served[slot.of(key)] -- its slot may have left since
    if is_here and ctx.db:delete(key) then
      node.stats.evicted_keys = node.stats.evicted_keys + 1
      node.changes:tell(key)
      ctx:notify("e", "evicted", key)
    end
  end
  if node.eviction then
    node.eviction.rests_until = 0
  end
end, { variadic = true, touches = false, frees = true })

return M
