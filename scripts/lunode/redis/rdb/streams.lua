-- Decodes streams in the RDB format, and checks that their parts agree. Raises an error otherwise.
--
--   stream   = length (id:string listpack:string)… length last [first deleted added]² length group… [producers]⁴
--   listpack = count deleted n field… 0 (flags ms seq (value… | n (field value)…) size)…
--   group    = name last [read]² length (id time count)… length consumer… [length id…]⁵
--   consumer = name seen [active]³ length id…
--
-- A superscript is the version that added a part. The ids in a listpack are differences to the id before it.
local encodings = require "lunode.redis.encodings"

local pack, unpack = string.pack, string.unpack

local M = {}

local DELETED, SAME_FIELDS = 1, 2 -- the flags of an entry
local ID, ID_BYTES = ">i8i8", 16
local ZERO = pack(ID, 0, 0)

---An entry: fields and values in turn. An id is two numbers u64be, so ids compare as strings.
---@class lunode.redis.stream_entry: { [integer]: string }
---@field id string

---@class lunode.redis.stream_pending
---@field id string
---@field time integer   of the last delivery, in milliseconds since the epoch
---@field count integer  deliveries

---@class lunode.redis.stream_consumer
---@field name string
---@field seen integer
---@field pending lunode.redis.stream_pending[]  in the order of their ids

---@class lunode.redis.stream_group
---@field name string
---@field last string
---@field read integer?  entries that it has read; -1 or nil if unknown
---@field consumers lunode.redis.stream_consumer[]

local function check(condition)
  return condition or error("it is corrupt: a stream is malformed", 0)
end

---@param input lunode.redis.rdb.input
---@return string
local function read_id(input)
  return pack(ID, input:number(), input:number())
end

---@param input lunode.redis.rdb.input
---@param entries lunode.redis.stream_entry[]
local function read_node(input, entries)
  local base = input:string()
  check(#base == ID_BYTES)
  local ms, seq = unpack(ID, base)
  local list, at = encodings.listpack(input:string()), 3
  local function integer()
    at = at + 1
    return check(math.tointeger(list[at - 1]))
  end
  local function skip(count) -- returns the first of so many items, which one more must follow
    check(count > 0 and count <= #list - at)
    at = at + count
    return at - count
  end
  local shared = integer()
  local names = skip(shared)
  local name_bytes = #table.concat(list, "", names, at - 1)
  integer()
  while at <= #list do
    local flags = integer()
    local entry = { id = pack(ID, ms + integer(), seq + integer()) }
    if flags & SAME_FIELDS ~= 0 then
      input:expand(name_bytes)
      local values = skip(shared)
      for i = 0, shared - 1 do
        entry[2 * i + 1], entry[2 * i + 2] = list[names + i], list[values + i]
      end
    else
      local first = skip(2 * integer())
      table.move(list, first, at - 1, 1, entry)
    end
    integer()
    if flags & DELETED == 0 then
      check(entry.id > (entries[1] and entries[#entries].id or ZERO))
      entries[#entries + 1] = entry
    end
  end
end

---Moves entries from a group's pending ones to a consumer.
---@param input lunode.redis.rdb.input
---@param unowned table<string, lunode.redis.stream_pending>
---@param consumer lunode.redis.stream_consumer
local function read_owned(input, unowned, consumer)
  local pending = consumer.pending
  for _ = 1, input:length() do
    local id = input:take(ID_BYTES)
    pending[#pending + 1], unowned[id] = check(unowned[id]), nil
  end
  table.sort(pending, function(a, b)
    return a.id < b.id
  end)
end

---@param input lunode.redis.rdb.input
---@param version integer
---@return lunode.redis.stream_group
local function read_group(input, version)
  local group = { name = input:string(), last = read_id(input), read = nil, consumers = {} }
  group.read = version >= 2 and input:number() or nil
  check(not group.read or group.read >= -1)
  local unowned, by_name = {}, {}
  for _ = 1, input:length() do
    local id = input:take(ID_BYTES)
    check(not unowned[id])
    unowned[id] = { id = id, time = input:fixed "<i8", count = input:number() }
  end
  for i = 1, input:length() do
    local consumer = { name = input:string(), seen = input:fixed "<i8", pending = {} }
    check(not by_name[consumer.name])
    input:take(version >= 3 and 8 or 0)
    read_owned(input, unowned, consumer)
    group.consumers[i], by_name[consumer.name] = consumer, consumer
  end
  if version >= 5 then -- XNACK leaves an entry pending without an owner, which XPENDING shows as the consumer ""
    local nobody = by_name[""] or { name = "", seen = 0, pending = {} }
    read_owned(input, unowned, nobody)
    group.consumers[#group.consumers + 1] = nobody.pending[1] and not by_name[""] and nobody or nil
  end
  check(next(unowned) == nil)
  for _, consumer in ipairs(group.consumers) do -- whoever stores the group may repeat the names for each entry
    input:expand((#group.name + #consumer.name) * (#consumer.pending + 1))
  end
  return group
end

---Skips the ids by which XADD IDMP detects retries. Returns whether there were any.
---@param input lunode.redis.rdb.input
---@return boolean
local function skip_producers(input)
  input:number() -- their lifetime
  input:number() -- their maximum number
  local producers = input:length()
  for _ = 1, producers do
    input:string()
    for _ = 1, input:length() do
      input:string()
      read_id(input)
    end
  end
  input:number() -- two statistics
  input:number()
  return producers > 0
end

---@param input lunode.redis.rdb.input
---@param version integer  1 to 5
---@return lunode.redis.value
function M.read(input, version)
  local entries, groups, names = {}, {}, {}
  for _ = 1, input:length() do
    read_node(input, entries)
  end
  check(input:length() == #entries)
  ---@type lunode.redis.value
  local value = { type = "stream", entries = entries, last = read_id(input), groups = groups }
  check(not entries[1] or entries[#entries].id <= value.last)
  if version >= 2 then
    read_id(input) -- the first entry's
    value.deleted, value.added = read_id(input), input:number()
    check(value.added >= #entries)
  end
  for i = 1, input:length() do
    groups[i] = read_group(input, version)
    names[groups[i].name] = check(not names[groups[i].name])
  end
  value.has_producers = version >= 4 and skip_producers(input)
  return value
end

return M
