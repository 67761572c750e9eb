-- The snapshot of a machine that is a table. It keeps values, shared tables, cycles, and the tags that tell JSON's {}
-- from []. Equal states need not have equal bytes. Formats: docs/internals/data-format.md.

local collections = require "lunode.util.collections"
local msgpack = require "lunode.msgpack"
local table_graph = require "lunode.util.table_graph"
local table_walk = require "lunode.table_walk"

local M = {}

local decode, getmetatable, pairs, type = msgpack.decode_own, getmetatable, pairs, type
local GRAPH = "\xc1\2" -- no MessagePack value begins with 0xC1; the format's number follows it
local MAP, ARRAY = getmetatable(msgpack.map {}), getmetatable(msgpack.array {})
local FIXMAP, FIXARRAY, ARRAY16, ARRAY32, MAP16, MAP32 = 0x80, 0x90, 0xdc, 0xdd, 0xde, 0xdf
local BIN8, BIN32, KEEP_BIN = 0xc4, 0xc6, { bin = true }
local MAX_SHORT = 0xffff -- a 32-bit header with a count up to this marks a tag, as does an empty map
local FOREIGN = "the snapshot was not written by a machine with `state`, or by a newer release of lunode; run the "
  .. "script and the release that wrote it"

-- ---------------------------------------------------------------- encoding

---Raises an error if a snapshot cannot hold the state.
---@param state table
---@param spend lunode.spend
---@return fun(): string?  the parts, which no longer depend on the state
function M.parts(state, spend)
  local parts, at = table_graph.run(table_walk.encode, state, spend), 0
  return function()
    at = at + 1
    local part = parts[at]
    parts[at] = nil -- so that a part is in memory only until it is saved
    return part
  end
end

---The same in one step.
---@param state table
---@return string
function M.encode(state)
  return table.concat(table_graph.run(table_walk.encode, state, table_graph.at_once))
end

-- ---------------------------------------------------------------- decoding

-- Returns nothing if the value is not a table.
---@return integer? count, boolean? is_array, integer? after, boolean? is_tagged
local function read_header(bytes, at, first)
  if first >= FIXMAP and first < FIXARRAY + 16 then
    return first % 16, first >= FIXARRAY, at + 1, first == FIXMAP
  elseif first == ARRAY16 or first == MAP16 then
    return (">I2"):unpack(bytes, at + 1), first == ARRAY16, at + 3, false
  elseif first == ARRAY32 or first == MAP32 then
    local count = (">I4"):unpack(bytes, at + 1)
    return count, first == ARRAY32, at + 5, count <= MAX_SHORT
  end
end

-- msgpack.decode cannot yield, and guesses the tags.
---@return any value, any after
local function read_value(bytes, at, spend)
  local first = bytes:byte(at)
  local count, is_array, after, is_tagged = read_header(bytes, at, first)
  if not count then
    local is_bin = first >= BIN8 and first <= BIN32
    local value, next_at = decode(bytes, at, is_bin and KEEP_BIN or nil)
    return value, next_at
  end
  local t = {}
  for i = 1, count do
    local key = i ---@type any
    if not is_array then
      key, after = read_value(bytes, after, spend)
    end
    t[key], after = read_value(bytes, assert(after), spend)
    assert(t[key] ~= nil)
    spend(2)
  end
  if is_tagged then
    setmetatable(t, is_array and ARRAY or MAP)
  end
  return t, after
end

local function drop_guessed_tags(t)
  if getmetatable(t) and next(t) ~= nil then
    setmetatable(t, nil)
  end
  for _, value in pairs(t) do -- in any order
    if type(value) == "table" then
      drop_guessed_tags(value)
    end
  end
end

-- A restore blocks the member, so it uses the faster decoder unless a header may mark a tag.
local function read_at_once(bytes, at, spend)
  if bytes:find("\xdd\0\0", at, true) or bytes:find("\xdf\0\0", at, true) then
    return read_value(bytes, at, spend)
  end
  local value, after = decode(bytes, at, KEEP_BIN)
  drop_guessed_tags(value)
  return value, after
end

---Raises an error if the bytes are not the snapshot of a table.
---@param bytes string
---@param state? table  is refilled, so that the script's references to it stay valid
---@param spend? lunode.spend
---@return table state
function M.decode(bytes, state, spend)
  local read = spend and read_value or read_at_once
  spend = spend or table_graph.at_once
  local is_graph = bytes:sub(1, #GRAPH) == GRAPH
  local ok, value, after = pcall(read, bytes, is_graph and #GRAPH + 1 or 1, spend)
  if not ok or after ~= #bytes + 1 or type(value) ~= "table" then
    error(FOREIGN, 0)
  end
  local tables, links, tags = table.unpack(is_graph and value or { { value }, {} })
  for number, is_array in pairs(tags or {}) do -- in any order
    setmetatable(tables[number], is_array and ARRAY or MAP)
  end
  if state then
    for key in pairs(state) do -- only removes
      state[key] = nil
    end
    tables[1] = setmetatable(collections.merge(state, tables[1]), getmetatable(tables[1]))
  end
  for i = 1, #links, 3 do
    tables[links[i]][links[i + 1]] = tables[links[i + 2]]
    spend(1)
  end
  return tables[1]
end

return M
