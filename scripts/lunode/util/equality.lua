-- Defines equal states, for the simulator and for all comparisons between members: each path of keys leads to the same
-- value in both. 1 is not 1.0. It does not matter which tables are shared, because a restart separates a script's
-- constant from its uses in the state. Nor do the tags for encoders, which old snapshots lack.

local hash = require "lunode.hash"
local json = require "lunode.json"
local msgpack = require "lunode.msgpack"
local table_graph = require "lunode.util.table_graph"

local M = {}

local of, pairs, type = hash.of, pairs, type
local MAX_PATH = 512 -- bytes
local MAX_ROUNDS = 64 -- only a long chain of tables with equal fields needs more, and would take quadratic time
local SORTED_AT_ONCE = 2048 -- paths
local FIELD_BYTES = 1024 -- of a string take as long to hash as a field

---The value of a snapshot or a row that is MessagePack or JSON.
---@param bytes string
---@return any
function M.decode(bytes)
  local value, after = msgpack.decode_own(bytes)
  if type(value) == "table" and after == #bytes + 1 then
    return value
  end
  return (json.decode(bytes, { max_tables = math.maxinteger, max_keys = math.maxinteger }))
end

local function untagged(value)
  return type(value) == "userdata" and msgpack.decode_own(msgpack.encode(value)) or value
end

---Two keys or scalars are equal if their texts are. Members of all releases exchange these texts.
---@param value any
---@return string
function M.text(value)
  value = untagged(value)
  if type(value) == "string" then
    return '"' .. value:gsub('["\\]', "\\%0") .. '"'
  elseif type(value) == "table" or type(value) == "userdata" and value ~= msgpack.null or value ~= value then
    return "MessagePack " .. M.text(msgpack.encode(value))
  elseif math.type(value) == "float" and tonumber(tostring(value)) ~= value then
    return ("%.17g"):format(value)
  end
  return tostring(value)
end

---Whether two values differ, without looking into tables.
---@param a any
---@param b any
---@return boolean
function M.differ(a, b)
  if type(a) == "table" or type(b) == "table" then
    return type(a) ~= type(b)
  end
  return M.text(a) ~= M.text(b)
end

-- ---------------------------------------------------------------- paths

---@param path string
---@return string  of a bounded length, and still unique
function M.shorten(path)
  return #path <= MAX_PATH and path or ("%s… (%016x)"):format(path:sub(1, MAX_PATH // 2), of(0, path))
end

-- A merge sort, because table.sort cannot yield.
local function sort(list, spend)
  local count = #list
  if count <= SORTED_AT_ONCE then
    table.sort(list)
    spend(count)
    return list
  end
  local left = sort(table.move(list, 1, count // 2, 1, {}), spend)
  local right = sort(table.move(list, count // 2 + 1, count, 1, {}), spend)
  local l, r = 1, 1
  for i = 1, count do
    if not right[r] or left[l] and left[l] < right[r] then
      list[i], l = left[l], l + 1
    else
      list[i], r = right[r], r + 1
    end
    spend(1)
  end
  return list
end

-- Returns the keys of a table by their paths, and appends the paths that are not known yet to a list.
local function name_keys(t, parent, known, paths, spend)
  local keys = {}
  for key in pairs(t) do -- the caller sorts them
    local name = untagged(key)
    local is_word = type(name) == "string" and name:find "^[%a_][%w_]*$"
    local path = M.shorten(parent .. (is_word and "." .. name or "[" .. M.text(name) .. "]"))
    keys[path] = key
    if known[path] == nil then
      paths[#paths + 1] = path
    end
    spend(4)
  end
  return keys
end

---@class lunode.equality.field
---@field path string  such as "state.users[3]"
---@field a any  its value in the first state
---@field b any  and in the second
---@field key any  in the first state
---@field parent lunode.equality.field?
---@field earlier string?  the path at which the same two tables were visited before

---Visits the fields of two states side by side, in an order that is the same on all members. It enters a field that is
---a table in both. To list one state, pass it twice.
---@param root lunode.equality.field  with two tables
---@param visit fun(field: lunode.equality.field)
---@param spend lunode.spend
function M.walk(root, visit, spend)
  local queue, seen = { root }, { [root.a] = { [root.b] = root.path } }
  for _, parent in ipairs(queue) do
    local paths = {}
    local a_keys = name_keys(parent.a, parent.path, {}, paths, spend)
    local b_keys = parent.a == parent.b and a_keys or name_keys(parent.b, parent.path, a_keys, paths, spend)
    for _, path in ipairs(sort(paths, spend)) do
      local a, b = parent.a[a_keys[path]], parent.b[b_keys[path]]
      local field = { path = path, a = a, b = b, key = a_keys[path], parent = parent }
      if type(a) == "table" and type(b) == "table" then
        seen[a] = seen[a] or {}
        field.earlier = seen[a][b]
        if not field.earlier then
          seen[a][b] = path
          queue[#queue + 1] = field
        end
      end
      visit(field)
      spend(8)
    end
  end
end

-- ---------------------------------------------------------------- digests

local function hash_scalar(seed, value)
  value = untagged(value)
  if type(value) == "userdata" or value ~= value then -- a snapshot does not keep the sign of a NaN
    return of(seed, nil, msgpack.encode(value))
  end
  return of(seed, value)
end

-- A subtable counts with its hash of the previous round.
local function hash_table(t, numbers, previous, spend)
  local sum = 0
  for key, value in pairs(t) do -- a sum does not depend on the order
    local kind, seed = type(value), 0
    if kind == "table" then
      seed, value = 1, previous[numbers[value]]
    end
    if kind == "userdata" or type(key) == "userdata" or value ~= value then
      sum = sum + hash_scalar(hash_scalar(seed, key), value)
    else
      sum = sum + of(seed, key, value)
    end
    spend(kind == "string" and #value // FIELD_BYTES + 1 or 1)
  end
  return sum
end

---Equal states have equal digests. Raises an error if the state is not plain data.
---@param state table
---@param spend lunode.spend
---@return integer
function M.digest(state, spend)
  -- Partition refinement, as in the minimization of an automaton: each round looks one level deeper, until that tells
  -- no more tables apart. Tables with equal hashes count once, at their least depth, so sharing does not show.
  local graph = table_graph.of(state, spend)
  local previous, previous_count, digest = {}, 0, 0
  for _ = 1, MAX_ROUNDS do
    local hashes, is_counted, count, depth = {}, {}, 0, 1
    for number, t in ipairs(graph.tables) do
      local sum = graph.is_leaf[number] and previous[number] or hash_table(t, graph.numbers, previous, spend)
      hashes[number] = sum
      if number > graph.levels[depth] then
        depth = depth + 1
      end
      if not is_counted[sum] then
        is_counted[sum] = true
        count = count + 1
        digest = digest + of(sum, depth)
      end
      spend(1)
    end
    if count == previous_count then
      break
    end
    previous, previous_count = hashes, count
  end
  return digest
end

return M
