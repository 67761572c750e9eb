-- Decodes a value of the RDB format, given the number of its type. Raises an error if it is malformed. Duplicate
-- members are left for the caller to find.
local encodings = require "lunode.redis.encodings"
local streams = require "lunode.redis.rdb.streams"

local M = {}

---@class lunode.redis.value
---@field type "string"|"list"|"set"|"zset"|"hash"|"stream"|"unsupported"
---@field text string?  a string's bytes; the description of an unsupported type
---@field items any[]?  a list's or a set's strings; a hash's fields and values; a sorted set's members and numbers
---@field expiries table<string, integer>?  by field of a hash, in milliseconds since the epoch; nil if none expires
---@field entries lunode.redis.stream_entry[]?
---@field groups lunode.redis.stream_group[]?
---@field last string?      a stream's greatest id so far
---@field deleted string?   the greatest id that XDEL has deleted; nil before Redis 7.0, like `added`
---@field added integer?    how many entries the stream has ever had
---@field has_producers boolean?  whether the stream had ids of XADD IDMP, which are dropped

---@alias lunode.redis.rdb.decoder fun(input: lunode.redis.rdb.input): any[], table<string, integer>?

local function check(condition, what)
  return condition or error(("it is corrupt: %s is malformed"):format(what), 0)
end

-- ---------------------------------------------------------------- collections

local function strings(per_item, scored)
  return function(input)
    return input:strings(input:length() * per_item, scored)
  end
end

local function packed(decode)
  return function(input)
    return decode(input:string())
  end
end

local PLAIN_NODE, PACKED_NODE = 1, 2

local function quicklist(decode, has_kinds)
  return function(input)
    local list = {}
    for _ = 1, input:length() do
      local kind = has_kinds and input:length() or PACKED_NODE
      if kind == PLAIN_NODE then
        list[#list + 1] = input:string()
      else
        check(kind == PACKED_NODE, "a list")
        decode(input:string(), list)
      end
    end
    return list
  end
end

local INFINITE_SIZES = { [254] = "inf", [255] = "-inf" }

local function text_scores(input)
  local list = {}
  for _ = 1, input:length() do
    list[#list + 1] = input:string()
    local size = input:byte()
    list[#list + 1] = INFINITE_SIZES[size] or input:take(size)
  end
  return list
end

local INFINITE = { inf = math.huge, ["-inf"] = -math.huge }

local function convert_scores(items)
  for i = 2, #items, 2 do
    local score = tonumber(items[i]) or INFINITE[items[i]]
    check(score and score == score, "a score")
    items[i] = score + 0.0
  end
end

-- ---------------------------------------------------------------- hashes whose fields expire

-- Redis stores a time as its difference to the earliest one, plus 1; the release candidates of 7.4 did not.
local function redis_fields(is_relative)
  return function(input)
    local base, items, expiries = is_relative and input:fixed "<i8" - 1 or 0, {}, {}
    for i = 1, input:length() do
      local time, field = input:length(), input:string()
      items[2 * i - 1], items[2 * i], expiries[field] = field, input:string(), time ~= 0 and base + time or nil
    end
    return items, expiries
  end
end

local function redis_packed_fields(has_earliest)
  return function(input)
    input:take(has_earliest and 8 or 0)
    local list, items, expiries = encodings.listpack(input:string()), {}, {}
    for i = 1, #list, 3 do
      local time = check(math.tointeger(list[i + 2]), "a hash")
      table.move(list, i, i + 1, #items + 1, items)
      expiries[list[i]] = time ~= 0 and time or nil
    end
    return items, expiries
  end
end

local function valkey_fields(input)
  local items, expiries = {}, {}
  for i = 1, input:length() do
    local field, value, time = input:string(), input:string(), input:fixed "<i8"
    items[2 * i - 1], items[2 * i], expiries[field] = field, value, time ~= -1 and time or nil
  end
  return items, expiries
end

-- ---------------------------------------------------------------- modules

local ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
local MODULE_END, MODULE_FLOAT, MODULE_DOUBLE, MODULE_STRING = 0, 3, 4, 5 -- 1 and 2 are integers

---Skips data of a module, in which each item is tagged with its kind.
---@param input lunode.redis.rdb.input
---@return string name  of the module's data type, such as "ReJSON-RL"
function M.skip_module(input)
  local id, name = input:number(), ""
  for shift = 58, 10, -6 do -- the low 10 bits are a version
    local index = (id >> shift & 63) + 1
    name = name .. ALPHABET:sub(index, index)
  end
  local kind = input:length()
  while kind ~= MODULE_END do
    if kind == MODULE_STRING then
      input:string()
    elseif kind == MODULE_FLOAT or kind == MODULE_DOUBLE then
      input:take(kind == MODULE_FLOAT and 4 or 8)
    else
      check(kind < MODULE_FLOAT, "a module's value")
      input:number()
    end
    kind = input:length()
  end
  return name
end

-- ---------------------------------------------------------------- types

local listpack, ziplist = encodings.listpack, encodings.ziplist

local STRING, MODULE = 0, 7

---@type table<integer, { [1]: any, [2]: lunode.redis.rdb.decoder }>
local COLLECTIONS = {
  [1] = { "list", strings(1) }, [2] = { "set", strings(1) }, [3] = { "zset", text_scores },
  [4] = { "hash", strings(2) }, [5] = { "zset", strings(1, true) },
  [10] = { "list", packed(ziplist) }, [11] = { "set", packed(encodings.intset) },
  [12] = { "zset", packed(ziplist) }, [13] = { "hash", packed(ziplist) }, [14] = { "list", quicklist(ziplist) },
  [16] = { "hash", packed(listpack) }, [17] = { "zset", packed(listpack) },
  [18] = { "list", quicklist(listpack, true) }, [20] = { "set", packed(listpack) },
  [22] = { "hash", redis_fields(false) }, [23] = { "hash", redis_packed_fields(false) },
  [24] = { "hash", redis_fields(true) }, [25] = { "hash", redis_packed_fields(true) },
}
local STREAM_VERSIONS = { [15] = 1, [19] = 2, [21] = 3, [26] = 4, [27] = 5 }
local UNREADABLE = { [6] = "a module's, from before Redis 4.0", [9] = "a hash from before Redis 2.6", [28] = "array" }

-- From this number on, Valkey's types differ from Redis's.
local FORKED = 22

---Returns nil and a description if the type is unknown, in which case the input cannot be read any further.
---@param input lunode.redis.rdb.input
---@param number integer
---@param is_valkey boolean
---@return lunode.redis.value?
---@return string? unknown
function M.read(input, number, is_valkey)
  local collection = COLLECTIONS[number]
  if is_valkey and number == FORKED then
    collection = { "hash", valkey_fields }
  elseif is_valkey and number > FORKED then
    return nil, ("number %d of Valkey"):format(number)
  elseif number == STRING then
    return { type = "string", text = input:string() }
  elseif number == MODULE then
    return { type = "unsupported", text = M.skip_module(input) }
  elseif STREAM_VERSIONS[number] then
    return streams.read(input, STREAM_VERSIONS[number])
  elseif not collection then
    return nil, UNREADABLE[number] or ("number %d"):format(number)
  end
  local type, items, expiries = collection[1], collection[2](input)
  check(#items % 2 == 0 or type == "list" or type == "set", "a " .. type)
  if type == "zset" then
    convert_scores(items)
  end
  return { type = type, items = items, expiries = expiries and next(expiries) and expiries or nil }
end

return M
