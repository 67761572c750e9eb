-- Writes the keys and function libraries of stores to an RDB file. Memory use depends on the largest string or
-- element, not on the size of a collection or of the data. Raises errors, and runs in a task.

local bytes = require "lunode.rdb_bytes"
local database = require "lunode.kv.data.db"
local files = require "lunode.command.files"
local function_rows = require "lunode.kv.commands.function_rows"
local keys = require "lunode.kv.keys"
local loop = require "lunode.loop"
local outputs = require "lunode.redis.rdb.output"
local ownership = require "lunode.groups.ownership"
local posix = require "lunode.posix"
local rdb_values = require "lunode.kv.data.rdb_values"
local task = require "lunode.task"
local must = files.must

local M = {}

local BATCH_KEYS = 1000
local PLAIN_KEYS = 32 -- of up to 32 KiB each
local KEY_START, TEXT_START = 8, 2 -- in the row of such a key, and in its value
local AT_ONCE = 1 << 20 -- bytes; see rdb_values.write
local CHUNK = 256 << 10 -- bytes between two calls of on_progress

---@class lunode.export.shard
---@field db lunode.kv.db
---@field slots table<integer, boolean>?  the slots that it serves; nil if the node is not sharded

---@class lunode.export.result
---@field keys integer
---@field libraries integer
---@field bytes integer
---@field version integer  of the RDB format
---@field needs_dialect boolean  see lunode.redis.rdb.output

---@param stores lunode.store_handle[]
---@return lunode.export.shard[]
local function open_shards(stores)
  local shards, owners, now = {}, {}, math.floor(loop.time() * 1000)
  for i, store in ipairs(stores) do
    local db, slots = must(database.open(store, true)), ownership.new()
    must(slots:read(store))
    db.now = now
    shards[i] = { db = db, slots = slots.ranges[1] and slots.served or nil }
    for slot = 0, keys.SLOTS - 1 do
      owners[slot] = (owners[slot] or 0) + ((slots.served[slot] or not slots.ranges[1]) and 1 or 0)
    end
  end
  for slot = 0, keys.SLOTS - 1 do
    if owners[slot] == 0 then
      error(("the data is only a part of a sharded deployment (slot %d is missing); give the address of any of its "
        .. "nodes, or the directory that `lunode cluster backup` has written"):format(slot), 0)
    elseif owners[slot] > 1 then
      error(("the directory holds several backups that have slot %d; give one of them"):format(slot), 0)
    end
  end
  return shards
end

---Each shard has its own copy of the libraries.
---@param output lunode.redis.rdb.output
---@param shards lunode.export.shard[]
---@return integer count
local function write_libraries(output, shards)
  local texts, count = {}, 0
  for _, shard in ipairs(shards) do
    for _, library in ipairs(function_rows.list(shard.db)) do
      if not texts[library.name] then
        texts[library.name], count = library.text, count + 1
        output:library(library.text)
      elseif texts[library.name] ~= library.text then
        error(("the shards have different versions of the function library %s; load it again"):format(library.name), 0)
      end
    end
  end
  return count
end

---Calls `visit` for each key of the selected database that the shard serves, also if it has expired.
---@param shard lunode.export.shard
---@param visit fun(row: string, value: string)  gets the key's meta row
local function each_key(shard, visit)
  local db, slots, count = shard.db, shard.slots, 0
  local snapshot <close> = must(db.store:snapshot()) -- reading a small collection may lend rows to the store itself
  ---@return string? next  the row from which to go on, after the elements of collections
  local function visit_adjacent(from, to)
    for row, value in snapshot:scan(from, to) do
      local kind = row:byte(3)
      if kind ~= keys.META then
        return keys.seek(keys.position(row) + (kind < keys.META and 0 or 1), 0)
      elseif not slots or slots[db:position(row)] then
        visit(row, value)
      end
      count = count + 1
      if count % BATCH_KEYS == 0 then
        task.yield() -- frees the lent rows
      end
    end
  end
  local from, to = keys.ranges(db.place) ---@type string?, string
  while from do
    from = visit_adjacent(from, to)
  end
end

---@param output lunode.redis.rdb.output
---@param db lunode.kv.db
---@param key string
---@param stored string  the value of its row
---@return boolean is_written  false if it has expired
local function write_key(output, db, key, stored)
  local value = db:current(key, stored)
  if not value then
    return false
  end
  output:key(key, keys.expiry(value))
  if keys.is_packed(value) and not keys.first_deadline(value) then -- rdb_values would read its row again
    local type = keys.type(value)
    local content = db.packed[type]:unpack(value, keys.payload_start(value))
    output:collection(keys.TYPE_NAMES[type], keys.count(value))
    output:framed_items(must(content, "the store has a damaged collection"), type == keys.ZSET)
  else
    rdb_values.write(output, db, key, value, AT_ONCE)
  end
  return true
end

---Writes the keys of the selected database. Adjacent strings that are one row and do not expire are encoded together.
---@param output lunode.redis.rdb.output
---@param shard lunode.export.shard
---@param result lunode.export.result
local function write_keys(output, shard, result)
  local plain = {}
  local function write_plain()
    if plain[1] then
      result.keys = result.keys + #plain // 2
      output:plain_keys(plain, KEY_START - 1, TEXT_START - 1)
      plain = {}
    end
  end
  each_key(shard, function(row, value)
    if value:byte() == keys.STRING then
      plain[#plain + 1] = row
      plain[#plain + 1] = value
      if #plain >= 2 * PLAIN_KEYS then
        write_plain()
      end
    else
      write_plain()
      if write_key(output, shard.db, keys.key(row), value) then
        result.keys = result.keys + 1
      end
    end
  end)
  write_plain()
end

---@param output lunode.redis.rdb.output
---@param shards lunode.export.shard[]
---@param number integer  the database's
---@param result lunode.export.result
local function write_database(output, shards, number, result)
  local total, expiring = 0, 0
  for _, shard in ipairs(shards) do
    local count, expires = shard.db:counts(number)
    total, expiring = total + count, expiring + expires
  end
  if total == 0 then
    return
  end
  output:database(number, total, expiring)
  for _, shard in ipairs(shards) do
    shard.db:select(number)
    write_keys(output, shard, result)
  end
end

---The version in the header is known only at the end, and the checksum covers it.
---@param file file*
---@param version integer
local function finish(file, version)
  must(file:seek "set")
  must(file:write(outputs.file_head(version)))
  must(file:seek "set")
  local sum = 0
  for chunk in file:lines(CHUNK) do
    sum = bytes.crc64(sum, chunk)
  end
  must(file:write(outputs.file_end(sum)))
  must(file:flush())
end

---@param path string
---@param stores lunode.store_handle[]
---@param dialect lunode.redis.rdb.dialect
---@param on_progress fun(result: lunode.export.result)  handles signals, and may raise an error to stop
---@return lunode.export.result
function M.write(path, stores, dialect, on_progress)
  local shards = open_shards(stores)
  local file <close> = must(io.open(path, "w+b"))
  local result, reported = { keys = 0, libraries = 0, bytes = 0, version = 0, needs_dialect = false }, 0
  local function emit(chunk)
    must(file:write(chunk))
    result.bytes = result.bytes + #chunk
    if result.bytes >= reported + CHUNK then
      reported = result.bytes
      on_progress(result)
    end
  end
  local output = outputs.new(emit, dialect)
  emit(outputs.file_head(output.version))
  result.libraries = write_libraries(output, shards)
  for number = 0, keys.DATABASES - 1 do
    write_database(output, shards, number, result)
  end
  finish(file, output.version)
  must(posix.sync(path))
  result.bytes, result.version, result.needs_dialect = must(file:seek "end"), output.version, output.needs_dialect
  return result
end

return M
