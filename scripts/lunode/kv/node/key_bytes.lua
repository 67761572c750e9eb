-- Estimates how many bytes the keys of a node take, for eviction. Counting them exactly would slow down every write.
--
-- Small keys are sampled. A sample that hits a large key would multiply its size by thousands, so large keys are
-- measured one by one instead: when they are written, and when a continuous sweep over all keys meets them.
local keys = require "lunode.kv.keys"
local list = require "lunode.kv.data.list"
local loop = require "lunode.loop"
local sampler = require "lunode.kv.data.sampler"

local M = {}

local SAMPLE = 256 -- keys that are sampled together
local WINDOW = 4096 -- keys that the mean is made of, about
local FIRST_SWEEP, SWEEP = 4096, 64 -- keys a tick: until all have been seen once, and afterwards
local MAX_LARGE = 65536 -- large keys that fit into the limit
local ELEMENTS = 16 -- from which the size of a collection is estimated
local RUN = 16 -- consecutive keys of a sample: a seek costs several times as much as a step
local LENGTH_BYTES = 1 -- in front of a list's element
local DEADLINE_BYTES = 64 -- of the two rows of a field's deadline, about

-- As of `elements`; several lie in a row. The list is not opened, because that would count as a use of it.
local function list_elements(db, value, samples, extrapolate)
  local home, version, count, more = keys.collection(value)
  local c, sizes = { prefix = keys.element_prefix(home, version), count = count, more = more }, {}
  for i, element in ipairs(list.range(db, c, 0, (samples > 0 and math.min(samples, count) or count) - 1)) do
    sizes[i] = #element + LENGTH_BYTES
  end
  return extrapolate(sizes, count)
end

-- The rows of a collection's elements: from the first few, what all of them take.
local function elements(db, value, samples, extrapolate)
  local home, version, count = keys.collection(value)
  if keys.type(value) == keys.LIST then
    return list_elements(db, value, samples, extrapolate)
  elseif keys.type(value) == keys.STRING then
    return math.min(count * keys.STRING_CHUNK, keys.string_length(value))
  end
  local prefix = keys.element_prefix(home, version)
  local sizes, extra = {}, keys.first_deadline(value) and DEADLINE_BYTES or 0 -- as if each field had one
  for row, element in db.store:scan(prefix, keys.past(prefix)) do
    sizes[#sizes + 1] = #row + #element + extra
    if #sizes == samples then
      break
    end
  end
  return extrapolate(sizes, count)
end

---What a key takes in the store.
---@param db lunode.kv.db
---@param row string    its row, and what that says
---@param value string
---@param samples integer  elements that are looked at; 0: all
---@param extrapolate fun(sizes: integer[], count: integer): integer  the size of all elements, from the samples
---@return integer bytes
function M.size(db, row, value, samples, extrapolate)
  return #row + #value + (keys.is_collection(value) and elements(db, value, samples, extrapolate) or 0)
end

---@class lunode.kv.key_bytes
---@field private node lunode.kv.node
---@field private db lunode.kv.db
---@field private threshold integer  bytes above which a key is large
---@field private mean number  bytes of a key; a large one counts as 0
---@field private square number  the mean of their squares
---@field private seen integer  keys that these are made of
---@field private large table<string, integer>  bytes, by meta row
---@field private large_bytes integer
---@field private unswept table<string, true>  large keys that the current sweep has not met yet
---@field private cursor integer[]  of the sweep: database, slot, hash
---@field private has_swept boolean
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.key_bytes" }

---@param node lunode.kv.node
---@param limit integer  bytes
---@return lunode.kv.key_bytes
function M.new(node, limit)
  local self = setmetatable({
    node = node, db = node.db, threshold = math.max(keys.MAX_INLINE_STRING, limit // MAX_LARGE),
    mean = 0, square = 0, seen = 0,
    large = nil, large_bytes = nil, unswept = nil, cursor = nil, has_swept = nil,
  }, metatable)
  self:restart()
  return self
end

---@private
function methods:restart()
  self.large, self.large_bytes, self.unswept, self.cursor, self.has_swept = {}, 0, {}, { 0, 0, 0 }, false
  self.db.resized = {}
end

---@private
---@param row string
---@param bytes integer
function methods:note(row, bytes)
  local large = bytes > self.threshold and bytes or nil
  self.large_bytes = self.large_bytes + (large or 0) - (self.large[row] or 0)
  self.large[row], self.unswept[row] = large, nil
end

-- The size of `count` elements, from that of the first ones. The largest of these may be an outlier, so it counts once.
local function extrapolate(sizes, count)
  local sum, largest = 0, 0
  for _, size in ipairs(sizes) do
    sum, largest = sum + size, math.max(largest, size)
  end
  local typical = #sizes > 1 and (sum - largest) / (#sizes - 1) or sum
  return sum + math.floor(math.max(count - #sizes, 0) * typical)
end

---The size of a key of the selected database.
---@param row string
---@param value string  at least its head (db:walk)
---@param size integer  of the whole value
---@return integer bytes
function methods:measure(row, value, size)
  local db, bytes = self.db, #row + size
  if keys.is_collection(value) then
    bytes = M.size(db, row, db.collections:current(keys.key(row), value), ELEMENTS, extrapolate)
  end
  if bytes > self.threshold or self.large[row] then
    self:note(row, bytes)
  end
  return bytes
end

---Measures the keys that db.resized lists.
function methods:update()
  local db = self.db
  local resized = db.resized
  if not resized or resized.all then
    return self:restart()
  elseif next(resized) == nil then
    return
  end
  db.resized = {}
  for row in pairs(resized) do -- in any order
    self.node.executor:select(db.places:find(string.char(keys.place(row)), 1, true) - 1)
    local value = db.store:get(row)
    self:note(row, value and self:measure(row, value, #value) or 0)
  end
  self.node.executor:select(0)
end

---@private
---@return integer
function methods:count_keys()
  local db, total = self.db, 0
  for number = 0, #db.list > 1 and keys.DATABASES - 1 or 0 do
    total = total + db:counts(number)
  end
  return total
end

---Visits the keys of all databases in runs from random positions, until `visit` returns true or none is left. The
---key's database is selected meanwhile. The first keys of each run count as a sample.
---@param run integer  the most keys in a run
---@param visit fun(row: string, head: string, bytes: integer): boolean
function methods:sample(run, visit)
  local db, total = self.db, self:count_keys()
  local seen, sum, squares, visited, taken, is_done = 0, 0, 0, {}, 0, false
  local function take(row, head, size)
    if visited[row] then
      return false
    end
    local bytes = self:measure(row, head, size)
    visited[row], taken = true, taken + 1
    if taken <= RUN then
      local small = bytes <= self.threshold and bytes or 0
      seen, sum, squares = seen + 1, sum + small, squares + small ^ 2
    end
    is_done = visit(row, head, bytes)
    return is_done or taken == run
  end
  local left, counts, updated = total, {}, {}
  for number = 0, keys.DATABASES - 1 do -- read once, because a walk can delete expired keys
    counts[number] = db:counts(number)
  end
  while left > 0 and not is_done do
    local at, number = loop.random(1, left), -1
    repeat
      number = number + 1
      at = at - counts[number]
    until at <= 0
    self.node.executor:select(number)
    if not updated[number] then
      sampler.update(db)
    end
    updated[number], taken = true, 0
    local slot, hash = sampler.position(db)
    if not sampler.walk_around(db, slot, hash, take) then
      counts[number], left = 0, left - counts[number]
    end
  end
  self.node.executor:select(0)
  if seen > 0 then
    self.seen = math.max(math.min(self.seen + seen, WINDOW, total), seen)
    self.mean = self.mean + (sum - seen * self.mean) / self.seen
    self.square = self.square + (squares - seen * self.square) / self.seen
  end
end

---@private
function methods:sample_some()
  local left = SAMPLE
  self:sample(RUN, function()
    left = left - 1
    return left == 0
  end)
end

-- Continues the sweep. At its end, large keys that it has not met are gone.
---@private
function methods:sweep()
  local db, left = self.db, self.has_swept and SWEEP or FIRST_SWEEP
  local number, at, hash = table.unpack(self.cursor)
  while number < (#db.list > 1 and keys.DATABASES or 1) do
    if db:counts(number) > 0 then
      self.node.executor:select(number)
      db:walk(at, hash, function(row, head, size)
        left = left - 1
        if left < 0 then
          self.cursor = { number, db:position(row) }
          return true
        end
        self:measure(row, head, size)
      end)
      self.node.executor:select(0)
    end
    if left < 0 then
      return
    end
    number, at, hash = number + 1, 0, 0
  end
  for row in pairs(self.unswept) do -- in any order
    self:note(row, 0)
  end
  for row in pairs(self.large) do -- in any order
    self.unswept[row] = true
  end
  self.cursor, self.has_swept = { 0, 0, 0 }, true
end

---To be called several times a second.
function methods:tick()
  self:update()
  self:sample_some()
  self:sweep()
end

---The estimate. It is one standard error low, so that a lucky sample evicts nothing.
---@return number bytes
---@return integer keys
function methods:total()
  local count = self:count_keys()
  if self.seen < math.min(SAMPLE, count) then
    self:sample_some()
  end
  local unseen = math.max(1 - self.seen / math.max(count, 1), 0)
  local variance = math.max(self.square - self.mean ^ 2, 0) / math.max(self.seen, 1) * unseen
  return count * math.max(self.mean - math.sqrt(variance), 0) + self.large_bytes, count
end

return M
