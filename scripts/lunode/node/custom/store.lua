-- The store of a custom node. From a write until its sync, the core holds back all TCP output of the process, so a node
-- cannot acknowledge what a power failure would take. The store's thread syncs one batch at a time, and the iterations
-- that end meanwhile form the next batch. Format: docs/data-format.md.

local barrier = require "lunode.barrier"
local loop = require "lunode.loop"
local marks = require "lunode.node.marks"
local msgpack = require "lunode.msgpack"
local stores = require "lunode.store"
local suggest = require "lunode.options.suggest"

local M = {}

local FORMAT = 1
local WITH_MACHINE = 2 -- the format while the store has the rows of machine_backup.lua
local IDENTITY, MEMBERS, ROW, ROWS_END = "identity", "members", "r", "s"
local MAX_BATCH = 32 << 20 -- bytes; with a larger batch, the loop waits for the disk instead of accepting more writes
local ROW_OVERHEAD = 64 -- bytes of memory
local WATCH_INTERVAL = 0.05 -- seconds
local UNLIMITED = { max_message = 1 << 40, max_values = 0xFFFFFFFF } -- the decoder's defaults are meant for the network

---The member's own ordered key-value store; it is not replicated. The writes of one loop iteration are atomic, and are
---on disk before anything that the member writes to a connection afterwards is sent. A failed write ends the process.
---@class lunode.node.store
---@field package handle lunode.store_handle
---@field package on_failure fun(err: string)
---@field package mark integer?  holds the output that follows the batch that is being collected; nil if that is empty
---@field package bytes integer  the size of that batch
---@field package syncing integer?  the mark of the batch that the thread is syncing
---@field package is_due boolean  a call at the end of this iteration is scheduled
---@field package copies lunode.node.copies?
---@field package watch lunode.timer?  active while the thread is syncing
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.store", __inspect = function() return {} end }

---@return string
local function row_of(self, key, what)
  if getmetatable(self) ~= metatable then
    error(("call it with a colon, as in self.store:%s(…)"):format(what), 3)
  elseif type(key) ~= "string" then
    error(("store:%s: a key must be a string, got a %s"):format(what, type(key)), 3)
  end
  return ROW .. key
end

local function decode(bytes)
  local value, err = msgpack.decode(bytes, 1, #bytes >= 1 << 20 and UNLIMITED or nil)
  if value == nil then
    error("a stored value is corrupt: " .. (err or "it is truncated"), 3)
  end
  return value
end

local function fail(self, err)
  self.on_failure("the store cannot be written: " .. err)
end

local function stop_syncing(self)
  self.syncing = nil
  if self.watch then
    self.watch:close()
  end
end

local schedule

local function start_sync(self)
  local mark = self.mark
  self.syncing, self.mark, self.bytes = mark, nil, 0
  local ok, err = self.handle:flush(function(failure)
    if self.syncing ~= mark then -- `sync` has overtaken it
      return
    elseif failure then
      return fail(self, failure)
    end
    stop_syncing(self)
    barrier.release(mark)
    return self.mark and schedule(self)
  end)
  if not ok then
    return fail(self, err)
  elseif self.watch then
    return self.watch:again()
  end
  self.watch = loop.timer(WATCH_INTERVAL, function() -- on a full disk the thread retries, and reports nothing
    local has_room, why, code = self.handle:room()
    if not has_room and code ~= "EAGAIN" then
      fail(self, why)
    end
  end, WATCH_INTERVAL)
end

-- A batch ends only here, so that it consists of whole iterations.
function schedule(self)
  if self.is_due then
    return
  end
  self.is_due = true
  barrier.after_iteration(function()
    self.is_due = false
    if self.bytes > MAX_BATCH and self.syncing then
      self:sync()
    elseif self.mark and not self.syncing then
      start_sync(self)
    end
  end)
end

local function touch(self, bytes)
  self.bytes = self.bytes + bytes + ROW_OVERHEAD
  if not self.mark or self.bytes > MAX_BATCH then
    self.mark = self.mark or barrier.hold()
    schedule(self)
  end
end

---Returns a copy of the value, or nil. Raises an error if the disk cannot be read.
---@param key string
---@return any
function methods:get(key)
  local row = row_of(self, key, "get")
  local bytes, err = self.handle:get(row)
  if bytes then
    return (decode(bytes))
  end
  return err and error(err, 2)
end

---@param key string
---@param value any  a string, number, boolean or a table of such values
function methods:put(key, value)
  local row = row_of(self, key, "put")
  if value == nil then
    error("store:put: the value is nil; use store:delete to remove a key", 2)
  end
  local bytes = msgpack.encode(value)
  self.handle:put(row, bytes)
  touch(self, #row + #bytes)
end

---@param key string
function methods:delete(key)
  local row = row_of(self, key, "delete")
  self.handle:delete(row)
  touch(self, #row)
end

local function walk(self, from, to, options)
  local left = type(options) == "table" and options.limit or math.huge
  if options ~= nil then
    suggest.check("store:scan", options, { "limit", "reverse" }, 3)
    if options.limit ~= nil and not (type(options.limit) == "number" and left >= 0 and math.tointeger(left)) then
      error(("store:scan: the limit must be a non-negative integer, got %s"):format(
        suggest.non_number(options.limit)), 3)
    end
  end
  local step = self.handle:scan(from, to, { reverse = options and options.reverse })
  return function()
    if left > 0 then
      left = left - 1
      local row, bytes = step()
      return row and row:sub(#ROW + 1), bytes and (decode(bytes))
    end
  end
end

---Iterates in the order of the keys' bytes: `for key, value in store:scan() do`.
---@param from? string  first key, inclusive (default: no bound)
---@param to? string  last key, exclusive (default: no bound)
---@param options? {reverse?: boolean, limit?: integer}  `reverse` starts at the last key; `limit` is the maximum number
---  of rows
---@return fun(): string?, any
function methods:scan(from, to, options)
  return (walk(self, row_of(self, from or "", "scan"), to and row_of(self, to, "scan") or ROWS_END, options))
end

---As `scan`, over the keys that start with the prefix.
---@param prefix string
---@param options? {reverse?: boolean, limit?: integer}
---@return fun(): string?, any
function methods:scan_prefix(prefix, options)
  local first = row_of(self, prefix, "scan_prefix")
  local last = #first
  while first:byte(last) == 0xFF do -- ends at ROW at the latest
    last = last - 1
  end
  return (walk(self, first, first:sub(1, last - 1) .. string.char(first:byte(last) + 1), options))
end

---Syncs the writes so far now, blocking the loop. Call it before sending a UDP datagram that depends on them, because
---datagrams leave at once.
function methods:sync()
  local mark = self.mark or self.syncing
  if mark then
    local ok, err = self.handle:commit(true)
    if not ok then
      return fail(self, err)
    end
    self.mark, self.bytes = nil, 0
    stop_syncing(self)
    barrier.release(mark)
  end
end

---Syncs and closes. Output that was held is sent when the loop continues.
---@param self lunode.node.store
function M.close(self)
  self:sync()
  if self.copies then
    self.copies:close()
  end
  self.handle:close()
end

---Makes backups. They contain whole batches, and so every write that was acknowledged.
---@param self lunode.node.store
---@param replicated? lunode.node.custom.replicated  whose state machine they include
---@return lunode.node.copies
function M.copies(self, replicated)
  local handle = self.handle
  local batches = {
    snapshot = function() return handle:sealed_snapshot() end,
    stats = function() return handle:stats() end,
  }
  self.copies = self.copies or require("lunode.node.copies").new(function() return batches end, function() return 0 end,
    replicated and replicated.driver:get_health(), replicated and function(fn) replicated:capture(handle, fn) end)
  return self.copies
end

---The identity row with another format. Older releases refuse a store with a machine, whose rows they would ignore.
---@param rows lunode.store_handle|lunode.snapshot
---@param has_machine boolean
---@return string row, string value
function M.identity(rows, has_machine)
  local owner = msgpack.decode((assert(rows:get(IDENTITY))))
  return IDENTITY, msgpack.encode { has_machine and WITH_MACHINE or FORMAT, owner[2], owner[3] }
end

---@param self lunode.node.store
---@return lunode.store_handle
function M.handle(self)
  return self.handle
end

---Whether a store is that of a custom node, or a backup of one.
---@param handle lunode.store_handle
---@return boolean
function M.is_custom(handle)
  local owner = msgpack.decode(handle:get(IDENTITY) or "")
  return type(owner) == "table" and math.type(owner[1]) ~= nil
end

---Decodes a row of such a store. Raises an error if it is malformed.
---@param row string
---@param bytes string
---@return "key"|"identity"|"members"|nil kind  nil: custom nodes write no such row
---@return any value
---@return string? key  the script's
function M.parse(row, bytes)
  if row:sub(1, #ROW) == ROW then
    return "key", decode(bytes), row:sub(#ROW + 1)
  elseif row == IDENTITY or row == MEMBERS then
    return row, decode(bytes)
  end
end

---@param self lunode.node.store
---@return lunode.store_stats
function M.stats(self)
  return self.handle:stats()
end

---The stored member list: see membership.lua.
---@param self lunode.node.store
---@return any[]?
function M.members(self)
  local bytes, err = self.handle:get(MEMBERS)
  return bytes and (msgpack.decode(bytes)) or err and error(err, 0)
end

---@param self lunode.node.store
---@param row any[]
function M.keep_members(self, row)
  self.handle:put(MEMBERS, msgpack.encode(row))
  touch(self, 0)
end

local function claim(handle, dir, name, id)
  local bytes, err = handle:get(IDENTITY)
  local owner = bytes and msgpack.decode(bytes)
  if handle:get(marks.FORMAT_ROW) == marks.UNFINISHED then
    return ("%s was not restored completely; delete it and restore the backup again"):format(dir)
  elseif not (bytes or err) then
    handle:put(IDENTITY, msgpack.encode { FORMAT, name, id })
    return select(2, handle:commit(true))
  elseif owner and owner[1] ~= FORMAT and owner[1] ~= WITH_MACHINE then
    return ("%s was written by a newer release of lunode; upgrade this one"):format(dir)
  elseif owner and (owner[2] ~= name or owner[3] ~= id) then
    return ("%s belongs to member %s of %s, not to %s of %s; choose another --data"):format(dir, owner[3], owner[2], id,
      name)
  end
  return err
end

---@param options lunode.node.custom.options
---@param name string  the node's
---@return lunode.node.store? store
---@return string? err
function M.open(options, name)
  if stores.inspect(options.dir) then
    return nil, ("%s belongs to `lunode kv` or a service, or is a backup; choose another --data, or restore the backup "
      .. "with `lunode restore %s DATA`"):format(options.dir, options.dir)
  end
  local handle, err = stores.open(options.dir .. "/store", { engine = options.engine })
  err = err or claim(handle, options.dir, name, options.id)
  if handle and err then
    handle:close()
  end
  local self = { handle = handle, on_failure = options.on_failure, bytes = 0, is_due = false }
  return not err and setmetatable(self, metatable) or nil, err
end

return M
