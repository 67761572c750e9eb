-- Keeps the keys of a node within `maxmemory`, where `maxmemory-policy` lets some go: `node.eviction`, nil where it
-- does not. Where a turn of the loop ends with too many keys, it looks at some that are neighbours, whose order is that
-- of their hashes, and those go that nobody has used for longest. Through the log, as all that changes keys; in a
-- cluster the leader decides, which knows what the clients read that ask it.
--
-- Keys lie on the disk, so the limit is one of their rows. Nobody counts these bytes: they are the number of keys,
-- times what those take that were looked at last.
local keys = require "lunode.kv.keys"
local logger = require "lunode.logger"
local log_commands = require "lunode.kv.path.log_commands"
local loop = require "lunode.loop"
local memory = require "lunode.kv.commands.memory"
local slot = require "lunode.slot"

local M = {}

local LOOK = 256 -- keys that are looked at together
local MOST = 1024 -- … where only some of them may go
local REMEMBERED = 1024 -- keys that the mean size is made of, about
local ROUNDS = 64 -- looks in a turn
local MARKS = 10 -- a second, by which it is told when keys were used
local LATE = 5 -- seconds after which the log is asked once more
local PAUSE = 1 -- seconds where nothing may go
local LAST_HASH = 0xFFFFFFFF

---@class lunode.kv.eviction
---@field private node lunode.kv.node
---@field private limit integer       bytes
---@field private samples integer     of so many keys one goes
---@field private may_stay boolean    keys that do not expire stay
---@field private by "use"|"expiry"|"chance"
---@field private mean number         bytes of a key
---@field private seen integer        keys that it is made of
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
    node.eviction = nil
    node.db.store:mark_use(0)
    return
  end
  node.eviction = setmetatable({
    node = node, limit = limit, samples = samples, may_stay = which == "volatile",
    by = by == "ttl" and "expiry" or by == "random" and "chance" or "use", mean = 0, seen = 0, rests_until = 0,
    tells = false,
  }, metatable)
  node.eviction:tick()
end

-- ---------------------------------------------------------------- which keys

-- What a key counts for: of several, the lowest goes.
local RANKS = {
  use = function(store, row)
    return store:last_use(row)
  end,
  expiry = function(_, _, value)
    return keys.expiry(value)
  end,
  chance = function()
    return loop.random(0, LAST_HASH)
  end,
}

-- Looks at some keys of the selected database. Returns those that are to go, if any have to.
local function look(self)
  local db, store, groups = self.node.db, self.node.db.store, self.node.db.groups
  local rows, ranks, seen, bytes = {}, {}, 0, 0
  local rank, may_stay, count = RANKS[self.by], self.may_stay, 0
  local function visit(row, value)
    if (not may_stay or keys.expiry(value)) and (not groups or groups:may_expire(row)) then
      count = count + 1
      rows[count], ranks[count] = row, rank(store, row, value) -- before its size is looked at
    end
    local is_large = value:byte() & keys.IS_COLLECTION ~= 0
    seen, bytes = seen + 1, bytes + (is_large and memory.size(db, row, value) or #row + #value)
    return count == LOOK or seen == MOST
  end
  db:walk(loop.random(0, db:slots() - 1), loop.random(0, LAST_HASH), visit)
  if count < LOOK and seen < MOST then
    rows, ranks, count = {}, {}, 0
    db:walk(0, 0, visit) -- behind the last one comes the first one
  end
  self.seen = math.min(self.seen + seen, REMEMBERED)
  self.mean = self.mean + (bytes / math.max(seen, 1) - self.mean) * seen / math.max(self.seen, 1)
  return rows, ranks
end

-- The names of those that go.
local function choose(self, rows, ranks)
  local count, sorted, list = math.ceil(#rows / self.samples), table.move(ranks, 1, #ranks, 1, {}), {}
  table.sort(sorted)
  for i, row in ipairs(rows) do
    if #list < count and ranks[i] <= sorted[count] then
      list[#list + 1] = keys.key(row)
    end
  end
  return list
end

-- ---------------------------------------------------------------- when

local function count_keys(db)
  local total = 0
  for number = 0, #db.list > 1 and keys.DATABASES - 1 or 0 do
    total = total + db:counts(number)
  end
  return total
end

-- Looks at keys of a database: at those of each one as often as it has some.
local function look_into_one(self)
  local node = self.node
  local total, number = count_keys(node.db), 0
  local at = total > 0 and loop.random(1, total) - node.db:counts(0) or 0
  while at > 0 do
    number = number + 1
    at = at - node.db:counts(number)
  end
  node.executor:select(number)
  return look(self)
end

-- Has some keys deleted: perhaps more than must go, as each look costs. Returns whether there were any.
local function delete_some(self)
  local node, list = self.node, choose(self, look_into_one(self))
  if list[1] then
    self.rests_until = loop.now() + LATE
    node.writes:internal("evict", table.unpack(list))
  end
  node.executor:select(0)
  return list[1] ~= nil
end

---To be called at the end of each turn of the loop, before its commands become an entry.
function methods:end_turn()
  local node = self.node
  if loop.now() < self.rests_until or not node.writes:leads() then
    return
  end
  self.rests_until = 0
  if self.seen < LOOK then
    self:estimate()
  end
  local rounds, found = 0, true
  while count_keys(node.db) * self.mean > self.limit and found and rounds < ROUNDS do
    found, rounds = delete_some(self), rounds + 1
    if self.rests_until > 0 then
      return
    end
  end
  if not found then
    self.rests_until = loop.now() + PAUSE
    if not self.tells then
      logger.warn("there are more than maxmemory %d bytes of keys, and none that maxmemory-policy lets go", self.limit)
    end
  end
  self.tells = not found
end

---Looks how large keys are.
function methods:estimate()
  look_into_one(self)
  self.node.executor:select(0)
end

---To be called several times a second: values may grow while keys stay as many.
function methods:tick()
  self.node.db.store:mark_use(math.floor(loop.now() * MARKS) + 1)
  self:estimate()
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
end, { variadic = true, touches = false })

return M
