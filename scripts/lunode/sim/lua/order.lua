-- What in Lua depends on addresses or on the hash seed, without that: `pairs` and `next` in a fixed order, `tostring`
-- with ordinals, `table.sort` without chance. For the code of one life of a node.
--
-- Objects get an ordinal when they get a metatable, when they are coroutines, or when somebody prints them: all of
-- that happens in the same order in each run. Keys that have none get theirs in the order of their creation.

local collections = require "lunode.util.collections"
local hash = require "lunode.hash"
---bindings/sim/sim_keys.c
---@class lunode.sim.keys
---@field list fun(t: table, bits: integer|false, objects: any[]?): any[]?
---@field by_age fun(objects: any[]): any[]?
---@field iterator fun(t: table, keys: any[], on_growth: function|false): function
---@field has_grown fun(t: table, keys: any[]): boolean
---@field text_function fun(real: function, otherwise: function): function
---@field metatable_function fun(real: function, on_collector: function, ordinals: table): function
local key_lists = require "lunode.sim.keys"
local own_files = require "lunode.util.own_files"
local processes = require "lunode.sim.process" --[[@as lunode.sim.process_module]]

local getmetatable, next, rawget, type = debug.getmetatable, next, rawget, type
local format, setmetatable, tostring = string.format, setmetatable, tostring

local M = {}

local methods = {}
local metatable = { __index = methods, __name = "lunode.sim.order" }

---Gives an object its ordinal.
---@generic T
---@param object T
---@return T object
function methods:take(object)
  local ordinals = self.ordinals
  if not ordinals[object] then
    local count = ordinals[1] + 1
    ordinals[1], ordinals[object] = count, count
  end
  return object
end

-- ---------------------------------------------------------------- pairs

local HAS_ADDRESS = { table = true, ["function"] = true, userdata = true, thread = true }

-- A type for the error message, which must not depend on the order of the list.
local function kind_of(objects)
  local kind = type(objects[1])
  for _, object in ipairs(objects) do
    if type(object) ~= kind then
      return "object"
    end
  end
  return kind
end

-- The keys of a table that are objects, by ordinal.
local function sorted_objects(self, t, level)
  local objects, ordinals, nameless = {}, self.ordinals, {}
  for key in next, t do
    if HAS_ADDRESS[type(key)] then
      objects[#objects + 1] = key
      nameless[#nameless + 1] = not ordinals[key] and key or nil
    end
  end
  local by_age = nameless
  if nameless[2] then
    by_age = key_lists.by_age(nameless)
  end
  if not by_age then
    error(("%s: pairs over keys without an order: two or more are %ss; keep a separate list, "
      .. "or give the keys an id and sort by it"):format(self.node:where(), kind_of(nameless)), level + 1)
  end
  for _, key in ipairs(by_age) do
    self:take(key)
  end
  table.sort(objects, function(a, b)
    return ordinals[a] < ordinals[b]
  end)
  return objects
end

-- The keys in the order of this process, which its seed may vary. `level` is that of the script, for the caller.
local function ordered_keys(self, t, level)
  local seed = self.node.pairs_seed
  if seed ~= self.seed then
    self.seed, self.bits = seed, seed and hash.of(seed, self.node.boot) or false
  end
  return key_lists.list(t, self.bits) or key_lists.list(t, self.bits, sorted_objects(self, t, level + 1))
end

local function is_lunode(level)
  return own_files.path(debug.getinfo(level + 1, "S").source) ~= nil
end

-- For a script, the collector never runs. It reads `__mode` without metamethods, so it ignores an inherited one.
local function make_strong(meta)
  local mode = rawget(meta, "__mode")
  rawset(meta, "__mode", nil)
  if not getmetatable(meta) then
    setmetatable(meta, { __index = { __mode = mode } })
  end
end

-- Called by an iterator. The copy of the keys would hide what a real traversal does then.
local function on_growth()
  local level = debug.getinfo(3, "S").what == "C" and 4 or 3 -- lunode.table_walk traverses for its caller
  if not is_lunode(level) then
    error("a key was added to this table during its traversal, so a real process may skip or repeat keys, or raise "
      .. "an error; traverse a copy of the keys", 3)
  end
end

local function make_pairs(self)
  return function(...)
    local t = ...
    local meta = getmetatable(t)
    if meta == nil and type(t) == "table" then
      if next(t) == nil then -- common, and it needs no list of keys
        return self.next, t, nil
      end
      return key_lists.iterator(t, ordered_keys(self, t, 2), self.bits and on_growth), t, nil
    end
    local custom = type(meta) == "table" and rawget(meta, "__pairs")
    if custom then
      local a, b, c = custom(t)
      return a, b, c
    elseif type(meta) == "table" and rawget(meta, "__mode") then
      if is_lunode(2) then
        error(("%s: pairs over a weak table depends on the garbage collector; keep a list of what is alive"):format(
          self.node:where()), 2)
      end
      make_strong(meta) -- the script has set `__mode` after `setmetatable`
    elseif type(t) ~= "table" then -- Lua raises only when the loop begins
      local iterator = pairs(...)
      return iterator, t, nil
    end
    return key_lists.iterator(t, ordered_keys(self, t, 2), self.bits and on_growth), t, nil
  end
end

-- ---------------------------------------------------------------- next

-- Any step but the next one, as when two loops over one table take turns.
local function place_of(walk, key)
  if not walk.places then
    local places = {}
    for i, other in ipairs(walk.keys) do
      places[other] = i
    end
    walk.places = places
  end
  return walk.places[key]
end

-- Returns the keys of a traversal that has been interrupted at `key`. Their order depends on how many there are, so a
-- new list would skip or repeat keys once the loop has cleared some.
local function interrupted_keys(self, t, key)
  local keys = self.interrupted[t] and self.interrupted[t][key]
  if keys and not key_lists.has_grown(t, keys) then
    return keys
  end
end

-- Most walks test for emptiness and never take a second step, so only the others are remembered.
local function interrupt(self, walk)
  if walk and walk.is_continued then
    local by_key = self.interrupted[walk.t] or {}
    by_key[walk.keys[walk.at]] = walk.keys
    self.interrupted[walk.t] = by_key
  end
end

local function new_walk(t, keys)
  return { t = t, keys = keys, at = 0, places = false, is_continued = false }
end

-- Returns the walk for a call that is not the next step of the previous one, and the place of `key` in it.
local function find_walk(self, t, key, previous)
  if key == nil then
    local keys = ordered_keys(self, t, 3)
    return new_walk(t, interrupted_keys(self, t, keys[1]) or keys), 0 -- two walks at one key must agree
  end
  local keys = interrupted_keys(self, t, key)
  if keys then
    self.interrupted[t][key] = nil
  elseif previous and previous.t == t and place_of(previous, key) then
    return previous, place_of(previous, key)
  else
    local _ = next(t, key) -- raises for an invalid key
  end
  local walk = new_walk(t, keys or ordered_keys(self, t, 3))
  return walk, place_of(walk, key) or 0 -- the loop has cleared its first key, so all others are still to come
end

-- `next` walks the keys as they were at its first step.
local function make_next(self)
  local last -- replaced as a whole, because a service's handler may be suspended in here

  return function(t, key)
    local walk = last
    local i = key ~= nil and walk and walk.t == t and walk.at
    if not i or walk.keys[i] ~= key then
      if type(t) ~= "table" then
        error(("bad argument #1 to 'next' (table expected, got %s)"):format(type(t)), 2)
      elseif key == nil and next(t) == nil then
        return nil
      end
      interrupt(self, walk)
      walk, i = find_walk(self, t, key, walk)
      last = walk
    end
    local keys = walk.keys
    for at = i + 1, #keys do
      local value = rawget(t, keys[at])
      if value ~= nil then
        walk.at, walk.is_continued = at, key ~= nil
        return keys[at], value
      end
    end
    last = nil
    if self.bits and key ~= nil and key_lists.has_grown(t, keys) then
      on_growth()
    end
    return nil
  end
end

-- ---------------------------------------------------------------- text

local function make_tostring(self)
  return key_lists.text_function(tostring, function(value)
    local kind = type(value)
    if not HAS_ADDRESS[kind] then
      return tostring(value)
    end
    local meta = getmetatable(value)
    local name = kind
    if type(meta) == "table" then
      if meta.__tostring then
        return tostring(value)
      end
      name = type(meta.__name) == "string" and meta.__name or kind
    end
    self:take(value)
    return ("%s: 0x%014x"):format(name, self.ordinals[value])
  end)
end

local function string_library(self, to_text)
  local library = collections.merge({}, string)
  local rep = string.rep

  local function with_text(template, ...)
    local values = table.pack(...)
    local position = 0
    template = type(template) ~= "string" and format(template) or template
    template = template:gsub("%%([%-+ #0]*%d*%.?%d*)(.)", function(flags, letter)
      if letter == "%" then
        return nil
      end
      position = position + 1
      if HAS_ADDRESS[type(values[position])] then
        if letter == "s" then
          values[position] = to_text(values[position])
        elseif letter == "p" then
          values[position] = ("0x%014x"):format(self.ordinals[self:take(values[position])])
          return "%" .. flags .. "s"
        end
      elseif letter == "p" then -- strings have addresses, too
        values[position] = type(values[position]) == "string" and "0x" .. ("0"):rep(14) or "(null)"
        return "%" .. flags .. "s"
      end
    end)
    return format(template, table.unpack(values, 1, values.n))
  end

  library.format = key_lists.text_function(format, with_text)

  -- What the system would refuse sooner or later, and what no budget can interrupt.
  function library.rep(text, count, separator)
    if math.type(count) == "integer" and count > 0 and (type(text) == "string" or type(text) == "number") then
      local bytes = (#tostring(text) + (separator and #tostring(separator) or 0)) * (count + 0.0)
      if bytes > 1 << 30 then
        error("resulting string too large", 2)
      end
    end
    return rep(text, count, separator)
  end
  return library
end

-- ---------------------------------------------------------------- table

-- Longer lists are sorted by our own code: there, Lua's sort may choose its pivot by the clock, and so the order of
-- equal elements would differ between runs.
local OWN_SORT = 100

local function merge_sort(list, less)
  local count = #list
  local from, to = list, {}
  local width = 1
  while width < count do
    for left = 1, count, 2 * width do
      local middle, right = math.min(left + width, count + 1), math.min(left + 2 * width, count + 1)
      local i, j = left, middle
      for k = left, right - 1 do
        if i < middle and (j >= right or not less(from[j], from[i])) then
          to[k], i = from[i], i + 1
        else
          to[k], j = from[j], j + 1
        end
      end
    end
    from, to = to, from
    width = 2 * width
  end
  if from ~= list then
    table.move(from, 1, count, 1, list)
  end
end

local function table_library(world)
  local library = collections.merge({}, table)
  function library.sort(list, less)
    -- Lua's sort mostly raises an error for an order such as <=, which a merge sort would accept.
    if type(less) ~= "function" or type(list) ~= "table" or #list <= OWN_SORT or less(list[1], list[1]) then
      return table.sort(list, less)
    end
    for i = 1, world.conditions.has_unstable_sort and #list // 2 or 0 do -- the merge sort is stable, and Lua's is not
      list[i], list[#list + 1 - i] = list[#list + 1 - i], list[i]
    end
    merge_sort(list, less)
  end
  return library
end

-- ---------------------------------------------------------------- all of it

-- Lua finalizes an object only if its metatable has `__gc` at the call of `setmetatable`.
local function make_setmetatable(self)
  local finalizable = {} -- without its finalizer, a socket must not vanish from lunode's weak tables either
  return key_lists.metatable_function(setmetatable, function(object, meta)
    if rawget(meta, "__mode") and not is_lunode(3) then
      make_strong(meta)
    end
    local finalizer = rawget(meta, "__gc")
    local ok, err = pcall(setmetatable, object, rawset(meta, "__gc", nil))
    rawset(meta, "__gc", finalizer)
    finalizable[#finalizable + 1] = finalizer and is_lunode(3) and object or nil
    return ok and self:take(object) or error(err, 3)
  end, self.ordinals)
end

-- Timers, connections and other handles are numbered by their process.
local ORDINALS = {
  __mode = "k",
  __index = function(_, object)
    local number = processes.box_number(object)
    return number and number | 1 << 40
  end,
}

---@param node lunode.sim.node
---@return table  pairs, next, setmetatable, tostring, string, table; take(object)
function M.new(node)
  local self = setmetatable({ node = node, bits = false, ordinals = setmetatable({ 0 }, ORDINALS) }, metatable)
  self.interrupted = setmetatable({}, { __mode = "k" }) -- the keys of each traversal, by its table and current key
  self.pairs, self.next = make_pairs(self), make_next(self)
  self.tostring, self.setmetatable = make_tostring(self), make_setmetatable(self)
  self.string, self.table = string_library(self, self.tostring), table_library(node.world)
  return self
end

return M
