-- Deduplication for a service: which requests were executed, and their outcomes (lunode.node.dedup).
--
--   slot:u16be "q" id  → a record; its time is when it expires. The slot is that of the call's key, so the record
--                        moves with it; NO_SLOT without one. The result is MessagePack, or 0xC1 {code, message}
--                        and the error's other fields as a third element, if it has any
--                        The id of an idempotency key is followed by a hash of its owner, i64be
--                        Records from before the service was sharded have no known key, so each group that takes
--                        slots gets copies of all that have NO_SLOT, under NO_SLOT + 1
--                        If the handler of such a key has crashed, the id of the code follows, too: a fix forgets it
--                        The receipt of a send (sends.lua) has the time NEVER and no index row until it is released
--   "o" …              → the index of the records by time
--   "g"                → the floor, i64be: requests that were executed before this time may be forgotten
--
-- A request has a random id from its client, or an idempotency key from its caller. With an id it also says `since`
-- when it may have been executed. If that is below the floor and there is no record, its outcome is unknown, and it is
-- refused.

local buggify = require "lunode.buggify"
local dedup = require "lunode.runtime.dedup"
local errors = require "lunode.rpc.errors"
local hash = require "lunode.hash"
local keyed = require "lunode.service.state.keyed"
local msgpack = require "lunode.msgpack"

local M = {}

M.RETRY_WINDOW = 5 * 60 * 1000 -- milliseconds for which a client's own retries are recognized
M.KEY_WINDOW = 24 * 60 * 60 -- seconds for which an idempotency key is, by default
M.NO_SLOT = 16384
M.LATE = "ELATE"
M.FAILED = "\xC1" -- starts no MessagePack

local FLOOR_ROW, TIME, RECORD, OWNER = "g", ">i8", ">I2c1", ">i8"
local NEVER = math.maxinteger
local INDEX = "o"
local records = dedup.new("", INDEX)
local SWEPT = buggify.value("service swept records", 1000, 2) -- records that one sweep deletes

local function prefix_of(slot)
  return RECORD:pack(slot, "q")
end
local UNSHARDED, INHERITED = prefix_of(M.NO_SLOT), prefix_of(M.NO_SLOT + 1)
local OWNERLESS_LENGTH = #UNSHARDED + 16 -- of a record's row
local CRASH_LENGTH = OWNERLESS_LENGTH + 2 * OWNER:packsize()

local function put(rows, row, value)
  rows:put(row, value)
end

local function floor_of(rows)
  local row = rows:get(FLOOR_ROW)
  return row and TIME:unpack(row) or 0
end

M.floor = floor_of

---@param rows lunode.store_handle|lunode.service.pending
---@param floor integer
function M.raise_floor(rows, floor)
  if floor > floor_of(rows) then
    rows:put(FLOOR_ROW, TIME:pack(floor))
  end
end

---The id of a request with an idempotency key, as members of format 1 know it: without the user.
---@param name string  of the operation
---@param key string
---@return string id  16 bytes
function M.id_of(name, key)
  return (">i8i8"):pack(hash.of(1, name, key), hash.of(2, name, key))
end

---A call's place among the records.
---@class lunode.service.record
---@field id string
---@field fingerprint integer

local function recall(call, result)
  if not result then
    call.err = errors.definite("EREUSED", "this idempotency key or request id was used with other arguments")
  elseif result:sub(1, 1) == M.FAILED then
    local failure = msgpack.decode_own(result, 2)
    call.err = errors.definite(failure[1], failure[2], failure[3])
  else
    call.bytes = result
  end
end

local last_user, last_owner = false, "" -- most calls are of the same user as the one before

local function owner_of(user)
  if user ~= last_user then
    last_owner = OWNER:pack(hash.of(1, user))
    last_user = user
  end
  return last_owner
end

---Looks up a call that has an id. If it must not be executed, its outcome is set.
---@param writer lunode.service.writer
---@param call lunode.service.call
---@param key string?  of a call to a sharded service
---@return lunode.service.record? record  for `remember`, if the call is to be executed
function M.find(writer, call, key)
  local rows, request, name = writer.pending --[[@as lunode.service.pending]], call.request, call.name
  local prefix, id = key and prefix_of(keyed.slot(key)) or UNSHARDED, request.id --[[@as string]]
  local fingerprint = hash.of(0, name, call.packed) | 1 -- never dedup.ANY
  local owner = request.key and owner_of(request.user) or ""
  local own = prefix .. id .. owner
  local result = records:find(rows, own, fingerprint)
  if result == nil and key then -- from before the service was sharded
    result = records:find(rows, UNSHARDED .. id .. owner, fingerprint)
  end
  if result == nil and key then
    result = records:find(rows, INHERITED .. id .. owner, fingerprint)
  end
  if result == nil and request.key and writer.survey:may_have(writer, OWNERLESS_LENGTH) then -- of format 1
    result = records:find(rows, prefix .. id, fingerprint)
  end
  if result == nil and request.key and writer.survey:may_have(writer, CRASH_LENGTH) then
    result = records:find(rows, own .. OWNER:pack(writer.machine.code_id), fingerprint)
  end
  if result ~= nil then
    return recall(call, result)
  elseif not request.key and request.since < floor_of(rows) then
    call.err = errors.indefinite(M.LATE, ("the retry came after more than %d minutes, "
      .. "so the outcome of the first attempt is no longer known"):format(M.RETRY_WINDOW // 60000))
    return nil
  end
  return { id = own, fingerprint = fingerprint }
end

---Records the outcome of a call. A failure is recorded, too: a retry must not succeed after the caller was told that
---nothing happened.
---@param writer lunode.service.writer
---@param record lunode.service.record
---@param call lunode.service.call
function M.remember(writer, record, call)
  local rows, now, row = writer.pending --[[@as lunode.service.pending]], writer.time, record.id
  local err, is_keyed = call.err, call.request.key ~= nil
  local expiry = now + (is_keyed and math.ceil(writer.key_window * 1000) or M.RETRY_WINDOW)
  if is_keyed and err and err ~= writer.executor.rejection then
    row = row .. OWNER:pack(writer.machine.code_id)
  end
  if #row == OWNERLESS_LENGTH or #row == CRASH_LENGTH then
    writer.survey:note(row, expiry)
  end
  records:remember(rows.put, rows, row, expiry, record.fingerprint,
    err and M.FAILED .. msgpack.encode { err.code, err.message, err.data } or call.bytes or msgpack.encode(call.value))
  call.mark = not is_keyed and now or nil
end

---@param rows lunode.service.pending
---@param key string?
---@param id string
---@return string row  where the receipt is, or belongs
---@return string? result
function M.find_receipt(rows, key, id)
  local own = key and prefix_of(keyed.slot(key)) or UNSHARDED
  for _, prefix in ipairs { own, UNSHARDED, INHERITED } do
    local result = records:find(rows, prefix .. id, dedup.ANY)
    if result then
      return prefix .. id, result
    end
  end
  return own .. id
end

---@param rows lunode.service.pending
---@param row string
---@param result string
function M.put_receipt(rows, row, result)
  rows:put(row, (">i8i8"):pack(NEVER, dedup.ANY) .. result)
end

---Lets a receipt expire. Its deletion raises the floor above `time`.
---@param rows lunode.service.pending
---@param row string
---@param time integer
function M.release_receipt(rows, row, time)
  local result, expiry = records:find(rows, row, dedup.ANY)
  if result and expiry == NEVER then
    records:remember(put, rows, row, time + M.RETRY_WINDOW, dedup.ANY, result)
  end
end

---Stores a record of format 1, which has no fingerprint. Its id may be that of an idempotency key.
---@param store lunode.store_handle
---@param slot integer
---@param id string
---@param result string
---@param now integer
function M.convert(store, slot, id, result, now)
  records:remember(put, store, prefix_of(slot) .. id, now + M.KEY_WINDOW * 1000, dedup.ANY, result)
end

---The records that a group which takes slots from this one needs beside those of the slots.
---@param store lunode.store_handle
---@return fun(): string?, string?  a row as that group stores it, and its value
function M.inheritance(store)
  local own, inherited = store:scan(UNSHARDED, keyed.behind(UNSHARDED)), store:scan(INHERITED, keyed.behind(INHERITED))
  return function()
    local row, value = own()
    if not row and own ~= inherited then
      own = inherited
      row, value = own()
    end
    return row and INHERITED .. row:sub(#INHERITED + 1), value
  end
end

---Indexes a row that has come with a slot, if it is a record.
---@param store lunode.store_handle
---@param row string
---@param value string
function M.adopt(store, row, value)
  if row:sub(3, 3) == "q" and dedup.unpack(value) ~= NEVER then
    records:adopt(put, store, row, value)
  end
end

---Iterates over the index of the records, from the latest expiry on.
---@param store lunode.store_handle
---@param from string?  what the last sweep returned
---@param past string?  an index row to continue below
---@return fun(): string?, string?, integer?  the index row, the record's row, and its expiry
function M.latest_first(store, from, past)
  return records:newest_first(store, from, past)
end

---Whether all records up to an expiry are deleted.
---@param from string?  what the last sweep returned
---@param expiry integer
---@return boolean
function M.is_swept(from, expiry)
  return from ~= nil and TIME:unpack(from, #INDEX + 1) > expiry
end

---Deletes expired records.
---@param rows lunode.service.pending
---@param now integer
---@param from string?  what the last sweep returned
---@param may_be_stale boolean  the index may name records that have left with their slot, and come back rewritten
---@return string? from
---@return boolean has_more
function M.sweep(rows, now, from, may_be_stale)
  local count, newest = 0, nil
  for index_row, row, expiry in records:older(rows.store, now, from) do
    local record = may_be_stale and rows:get(row)
    if not record or dedup.unpack(record) == expiry then
      rows:delete(row)
    end
    rows:delete(index_row)
    from, newest, count = index_row .. "\0", expiry, count + 1
    if count == SWEPT then
      break
    end
  end
  if newest then
    M.raise_floor(rows, newest - M.RETRY_WINDOW + 1)
  end
  return from, count == SWEPT
end

return M
