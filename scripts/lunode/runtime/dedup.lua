-- Deduplication records: the results of executed requests, stored as rows so that they commit atomically with the
-- request's own writes. Used by ONCE in kv and by services. The caller decides when a record is deleted.
--
--   record prefix, id                → time:i64be fingerprint:i64be result
--   index prefix, time:i64be, id     → ""
--
-- The fingerprint identifies the request's contents, so that an id cannot be reused for another request.

local M = {}

local HEAD, TIME = ">i8i8", ">i8"

---The fingerprint of a record that matches every request.
M.ANY = 0

---@alias lunode.node.dedup_put fun(target: any, row: string, value: string?)  a nil value deletes the row

---@class lunode.node.dedup
---@field private records string
---@field private index string
---@field private time integer?  of the last record; most share it with the one before
---@field private stamp string  that time, packed
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.dedup" }

---@param records string  prefix of the records
---@param index string  prefix of the index by time
---@return lunode.node.dedup
function M.new(records, index)
  return setmetatable({ records = records, index = index, time = nil, stamp = "" }, metatable)
end

---Looks up a request. Raises if the record cannot be read.
---@param rows { get: fun(self: any, row: string): string?, string? }
---@param id string
---@param fingerprint integer
---@return string|false|nil result  nil: no record; false: the id was used for another request
---@return integer? time
function methods:find(rows, id, fingerprint)
  local record, err = rows:get(self.records .. id)
  if err then
    error("the store failed: " .. err, 0)
  elseif not record then
    return nil
  end
  local time, known, at = HEAD:unpack(record)
  return (known == fingerprint or known == M.ANY) and record:sub(at), time
end

---@param put lunode.node.dedup_put
---@param target any  the first argument of `put`
---@param id string
---@param time integer
---@param fingerprint integer
---@param result string
function methods:remember(put, target, id, time, fingerprint, result)
  if time ~= self.time then
    self.stamp = TIME:pack(time)
    self.time = time
  end
  local index_row = self.index .. self.stamp .. id
  put(target, self.records .. id, HEAD:pack(time, fingerprint) .. result)
  put(target, index_row, "")
end

---Indexes a record that was copied from another shard.
---@param put lunode.node.dedup_put
---@param target any
---@param row string
---@param record string
function methods:adopt(put, target, row, record)
  put(target, self.index .. TIME:pack((TIME:unpack(record))) .. row:sub(#self.records + 1), "")
end

local function walk(self, step)
  local at = #self.index + 1
  return function()
    local row = step()
    if row then
      local time, id_at = TIME:unpack(row, at)
      return row, self.records .. row:sub(id_at), time
    end
  end
end

---Iterates over the records with a time below `before`, oldest first.
---@param store lunode.store_handle
---@param before integer
---@param from? string  an index row to start at; earlier ones are known to be deleted
---@return fun(): string?, string?, integer?  the index row, the record's row, and its time
function methods:older(store, before, from)
  return walk(self, store:scan(from or self.index, self.index .. TIME:pack(before)))
end

---Iterates over the records, newest first.
---@param store lunode.store_handle
---@param from? string  as for `older`
---@param past? string  an index row to continue below
---@return fun(): string?, string?, integer?  as for `older`
function methods:newest_first(store, from, past)
  from = from or self.index
  local to = past or self.index .. "\x80"
  return walk(self, store:scan(from, to > from and to or from, { reverse = true }))
end

---@param record string
---@return integer time
---@return string result
function M.unpack(record)
  local time, _, at = HEAD:unpack(record)
  return time, record:sub(at)
end

return M
