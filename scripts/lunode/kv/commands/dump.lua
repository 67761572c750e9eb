-- DUMP and RESTORE. The payload is Redis's (lunode.redis.rdb). RESTORE also accepts lunode's first format, below.
-- That is the only one in log entries without `redis_payloads` (formats.lua).
--
--   dump     = body checksum:u64be          checksum: lunode.hash of the body
--   body     = "LUNO" version:u8 type:u8 content
--   content  = bytes                        of a string
--            | (length:u32be bytes)…        of a list its elements, of a set its members, of a hash its fields and
--                                           values, of a sorted set its members and scores (8 bytes, as lunode.score);
--                                           in any order but a list's; of a stream its rows as they lie in the store,
--                                           without their prefix, and their values
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local costs = require "lunode.kv.commands.script_costs"
local elements = require "lunode.kv.data.elements"
local errors = require "lunode.kv.errors"
local grammar = require "lunode.kv.grammar"
local hash = require "lunode.hash"
local keys = require "lunode.kv.keys"
local numbers = require "lunode.kv.numbers"
local outputs = require "lunode.redis.rdb.output"
local rdb = require "lunode.redis.rdb"
local rdb_input = require "lunode.redis.rdb.input"
local rdb_values = require "lunode.kv.data.rdb_values"
local resp = require "lunode.resp"

local pack, unpack = string.pack, string.unpack

local MAGIC, VERSION = "LUNO", 1
local HEAD = ">c4BB"
local HEAD_BYTES, CHECKSUM_BYTES = 6, 8
local SEED = 0x4C554E4F
local MOST = 512 * 1024 * 1024 -- bytes, as of any string

local BAD_CHECKSUM = resp.error("ERR DUMP payload version or checksum are wrong")
local BAD_FORMAT = resp.error("ERR Bad data format")
local BUSY_KEY = resp.error("BUSYKEY Target key name already exists.")
local BAD_TTL = resp.error("ERR Invalid TTL value, must be >= 0")
local BAD_IDLE_TIME = resp.error("ERR Invalid IDLETIME value, must be >= 0")
local BAD_FREQUENCY = resp.error("ERR Invalid FREQ value, must be >= 0 and <= 255")
local TOO_LARGE = resp.error("ERR the value is too large to be dumped: more than 512 MiB; read it in pieces")
local EXPANDS_TOO_FAR = resp.error("ERR the payload expands to more than 512 MiB; write the value in batches")

local KEY = { 1, 1, 1 }

-- ---- DUMP

local function body_of(db, key, value)
  local type = keys.type(value)
  local head = pack(HEAD, MAGIC, VERSION, type)
  if type == keys.STRING then
    return head .. db:text(value)
  end
  return elements.pack(db, key, type, head, MOST) or error(TOO_LARGE, 0)
end

command.command("DUMP", {
  arity = 2, flags = { "readonly" }, keys = KEY, access = "RO access", group = "generic", since = "2.6.0",
  tips = { "nondeterministic_output" }, cost = costs.sources, syntax = "key", complexity = complexity.VALUE,
  summary = "Encodes a value in the RDB format, for RESTORE",
  run = function(ctx, key)
    local db = ctx.db
    local _, value = db:find(key)
    if value == nil then
      return nil
    elseif ctx:has_change "redis_payloads" then
      return outputs.payload(function(output)
        rdb_values.write(output, db, key, value, MOST)
      end, MOST, TOO_LARGE)
    end
    local body = body_of(db, key, value)
    return body .. pack(">i8", hash.of(SEED, body))
  end,
})

-- ---- RESTORE

local KNOWN = {
  [keys.LIST] = true, [keys.SET] = true, [keys.HASH] = true, [keys.ZSET] = true, [keys.STREAM] = true,
}

local function finish_collection(db, key, is_valid, expiry)
  if not is_valid then
    error(BAD_FORMAT, 0)
  elseif expiry then
    local row, value = db:find(key)
    if value then -- all fields of a hash may have expired
      db:put(row, value, keys.with_expiry(value, expiry))
    end
  end
end

-- These two check a payload, and return the function that stores its value.
local function open_released(text)
  if #text < HEAD_BYTES + CHECKSUM_BYTES then
    error(BAD_CHECKSUM, 0)
  end
  local body = text:sub(1, -CHECKSUM_BYTES - 1)
  local magic, version, type = unpack(HEAD, body)
  if magic ~= MAGIC or version ~= VERSION or unpack(">i8", text, #body + 1) ~= hash.of(SEED, body) then
    error(BAD_CHECKSUM, 0)
  end
  return function(db, key, expiry)
    if type == keys.STRING then
      return db:set(key, body:sub(HEAD_BYTES + 1), expiry)
    end
    finish_collection(db, key, KNOWN[type] and elements.unpack(db, key, type, body, HEAD_BYTES + 1), expiry)
  end
end

local function open_rdb(ctx, text)
  if not rdb.payload_version(text) then
    error(BAD_CHECKSUM, 0)
  end
  ctx:require_change("redis_payloads", BAD_CHECKSUM)
  local ok, value = pcall(rdb.read_payload, text, MOST)
  if not ok then -- any other error, such as a lack of memory, says nothing about the payload
    error(value == rdb_input.TOO_LARGE and EXPANDS_TOO_FAR or rdb_input.is_fault(value) and BAD_FORMAT or value, 0)
  elseif value.type == "unsupported" then
    error(resp.error(("ERR Bad data format: the type of the value (%s) is not supported"):format(value.text)), 0)
  end
  return function(db, key, expiry)
    if value.type == "string" then
      return db:set(key, value.text, expiry)
    end
    finish_collection(db, key, rdb_values.put_collection(db, key, value), expiry)
  end
end

-- When the key expires; nil: never.
local function expiry_of(ctx, text, absolute)
  local ttl = numbers.integer(text)
  if ttl < 0 then
    error(BAD_TTL, 0)
  elseif ttl == 0 then
    return nil
  end
  return absolute and ttl or numbers.add(ttl, ctx.now) or error(BAD_TTL, 0)
end

command.command("RESTORE", {
  arity = -4, flags = { "write", "denyoom" }, keys = KEY, access = "OW update", group = "generic",
  since = "2.6.0", acl = { "dangerous" }, listed = false,
  syntax = "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
  complexity = "O(N log N) for N elements at most", summary = "Creates a key from the output of DUMP",
  grammar = {
    "string string string [REPLACE] [ABSTTL] [IDLETIME idle|FREQ frequency]",
    idle = grammar.range(0, nil, BAD_IDLE_TIME, errors.NOT_INTEGER),
    frequency = grammar.range(0, 255, BAD_FREQUENCY, errors.NOT_INTEGER),
  },
  run = function(ctx, key, ttl, payload, replace, absolute)
    local db = ctx.db
    local row, old = db:find(key)
    if old and not replace then
      return BUSY_KEY
    end
    local expiry = expiry_of(ctx, ttl, absolute)
    local put = payload:sub(1, #MAGIC) == MAGIC and open_released(payload) or open_rdb(ctx, payload)
    if expiry and expiry <= ctx.now then
      if old then
        db:remove(row, old)
        ctx:notify("g", "del", key)
      end
      return resp.OK
    end
    put(db, key, expiry)
    ctx:notify("g", "restore", key)
    return resp.OK
  end,
})
