-- What handlers have as `ctx.store`: the rows of the service, in the order of their keys. Values are whatever
-- MessagePack can carry. The framework's own rows are elsewhere in the same store, out of reach.
--
--   "d" key       → the value as MessagePack; or 0xC1 (which starts no MessagePack), the expiry as f64be, the value
--   "x" when key  → "": the row expires then, unless it was rewritten; with the prefix, if that is not "d"
--
-- In a sharded service (keyed.lua) a handler sees the rows of one key alone, and the prefix is not "d". No operation
-- sees an expired row; the leader deletes it later (sweeper.lua).

local blame = require "lunode.errors.blame"
local bind = require "lunode.service.handler" --[[@as fun(hooks: table): table<string, function>]]
local indexes = require "lunode.service.state.indexes"
local keyed = require "lunode.service.state.keyed"
local migration = require "lunode.service.state.migration"
local msgpack = require "lunode.msgpack"
local suggest = require "lunode.errors.suggest"

local decode, encode, type = msgpack.decode_own, msgpack.encode, type

local M = {}

local PREFIX = "d"
M.PREFIX = PREFIX
local EXPIRES, HEAD = 0xC1, ">Bd"
local MARK = ">c1d"
local MAX_BYTES = 1 << 30 -- of a key, and of a value, in the store
local READ_ONLY = ": a `read` operation or the prompt cannot write; use a `write` operation"
M.FINISHED = "this ctx belongs to an operation that has returned, or is suspended; use ctx only inside the operation"

---The handler that is running. Handlers get empty objects, whose methods work on this state while it names them.
---@class lunode.service.operation
---@field ctx lunode.service.context|false
---@field store lunode.service.store|false
---@field rows lunode.store_handle|lunode.service.pending
---@field is_writable boolean  `rows` are the leader's pending rows
---@field prefix string?  of the rows that are in reach; nil: none are
---@field now number  seconds since the epoch
---@field has_seen_time boolean  the outcome may depend on `now`
---@field failure string|false  the store could not be read, which is not the handler's fault
---@field is_early? boolean  it was refused something that a migration will make available
---@field machine lunode.service.machine
---@field ids integer  the number of ids that have been returned
---@field wait_prefixes string[]?  of the last ctx:wait
---@field wait_seconds number?
---@field session string?  of the batch that is running (sessions.lua)
---@field is_resharding boolean  `migrate` is giving keys to rows that had none
---@field filling table<string, boolean>?  during `migrate`, the tags of the indexes that are filled afterwards
---@field unmigrated lunode.service.pending?  the rows before it, while all of its writes have maintained the indexes
local op = { ctx = false, store = false }
local is_migrating = false -- it changes only between two time slices

---The rows of a service or of one shard key, as an ordered map.
---@class lunode.service.store
local methods = {}
M.metatable = { __index = methods, __name = "lunode.service.store", __metatable = false }
M.metatable.__newindex = suggest.no_assignment "ctx.store:put(key, value) in a `write` operation"

-- The slow path of each method: reports what is wrong, or returns the prefix of a store from ctx:at.
local function prefix_of(self, key, what)
  if type(self) ~= "table" then
    error(("%s: call it with a colon, as in ctx.%s(…)"):format(what, what), 3)
  elseif self ~= op.store and not (op.ctx and rawget(self, "ctx") == op.ctx) then
    error(what .. ": " .. M.FINISHED, 3)
  elseif type(key) ~= "string" then
    error(("%s: a key must be a string, got %s"):format(what, type(key)), 3)
  end
  return self == op.store and op.prefix or self ~= op.store and keyed.prefix(rawget(self, "key"))
    or error(what .. ": this operation has no key, so it has no rows; use `for key in ctx:keys() do` to access the "
      .. "rows of each key", 3)
end

---Returns the running handler's state. For a method of a table, it raises if that has no rows, or must not write them.
---@param self? lunode.service.table
---@param what? string
---@param writes? boolean
---@param level? integer  of the method's caller, as for `error` (default 3)
---@return lunode.service.operation
function M.current(self, what, writes, level)
  if not (op.ctx and op.prefix and (op.is_writable or not writes) and type(self) == "table" and self.names)
    and what then
    prefix_of(op.store or {}, "", "tables:" .. what)
    if writes and not op.is_writable then
      error("tables:" .. what .. READ_ONLY, 2)
    end
    error(("call it with a colon, as in ctx.tables.users:%s(…)"):format(what), level or 3)
  end
  return op
end

-- A direct write to a table's rows would bypass its validation and its indexes.
local function check_write(key, what)
  if not op.is_writable then
    error(what .. READ_ONLY, 3)
  end
  local table_ = indexes.table_of((op.definition or op.machine.code.definition).tables, key)
  if op.definition and not (op.machine.code and op.machine.code.definition.tables) then
    -- The `migrate` that introduces the first tables may move rows into them.
    for _, index in ipairs(table_ and table_.indexes or {}) do
      op.filling[index.tag], op.unmigrated = true, nil
    end
  elseif (table_ or indexes.is_entry(key)) and not op.is_resharding then
    error(("%s: this key belongs to a table; use ctx.tables%s"):format(what, table_ and "." .. table_.name or ""), 3)
  end
end

local function fail(err)
  op.failure = err
  error("the store failed: " .. err, 0)
end
M.fail = fail

-- The value, unless it has expired, and the seconds until it does.
local function value_of(bytes)
  if bytes:byte() ~= EXPIRES then
    return (decode(bytes))
  end
  local _, expiry, at = HEAD:unpack(bytes)
  op.has_seen_time = true
  if expiry > op.now then
    return (decode(bytes, at)), expiry - op.now
  end
end
M.value_of = value_of

---When a row expires, by its value.
---@param bytes string
---@return number? seconds  since the epoch
function M.expiry_of(bytes)
  return bytes:byte() == EXPIRES and select(2, HEAD:unpack(bytes)) or nil
end

---A stored value without its expiry.
---@param bytes string
---@return string packed  MessagePack
function M.packed_of(bytes)
  return bytes:byte() == EXPIRES and bytes:sub(HEAD:packsize() + 1) or bytes
end

---The index row that has a row deleted when it expires.
---@param row string
---@param expiry number
---@return string
function M.mark(row, expiry)
  return MARK:pack("x", expiry) .. (row:sub(1, 1) == PREFIX and row:sub(2) or row)
end

---@param mark string
---@param is_spread boolean
---@return string row
---@return number expiry
function M.unmark(mark, is_spread)
  local _, expiry, at = MARK:unpack(mark)
  return is_spread and mark:sub(at) or PREFIX .. mark:sub(at), expiry
end

-- For a get that has failed, or of a row that is large, expires or may need migration; only then it has `row`.
local function resolve(bytes, err, row)
  bytes = row and bytes and migration.read(op.machine, op.rows, row, bytes) or bytes
  return value_of(bytes or fail(err))
end

-- The same for a put: returns what the row is to contain. `bytes` is nil if the value is large or invalid.
local function prepare(bytes, row, value, seconds)
  local ok = true
  if not bytes then
    ok, bytes = pcall(encode, value)
  end
  if not ok then
    error(blame.path(bytes, value, encode), M.is_exhaustion(tostring(bytes)) and 0 or 3)
  elseif #row + #bytes >= MAX_BYTES - (1 << 16) then -- no member could apply it
    error("store:put: a row must be smaller than 1 GiB", 3)
  elseif seconds ~= nil then
    if type(seconds) ~= "number" or not (seconds > 0 and seconds < math.huge) then
      error(("store:put: the expiry time must be a positive number of seconds, got %s"):format(
        suggest.non_number(seconds)), 3)
    end
    local expiry = op.now + seconds
    bytes = HEAD:pack(EXPIRES, expiry) .. bytes
    op.rows:put(M.mark(row, expiry), "")
  end
  if is_migrating then
    migration.note_write(op.rows, row)
  end
  return bytes
end

M.context_methods = {} -- context.lua adds them
M.context_metatable = { __index = M.context_methods, __name = "lunode.service.context", __metatable = false }

local native = bind {
  of_ctx = M.context_metatable, of_store = M.metatable, decode = decode, prefix_of = prefix_of,
  check_write = check_write, resolve = resolve, prepare = prepare,
}
M.begin, M.run = native.begin, native.run -- `begin` returns a new ctx, and ends the last one

---Returns the value of a row, by its full key, and its stored size. With `converts`, a migration in progress applies.
---@type fun(row: string, converts?: boolean): any, integer
M.read = native.read

---Returns the functions of bindings/service/tables.c, which work on the running handler's rows.
---@type fun(hooks: table): table<string, function>
M.bind_tables = native.bind_tables

---@param operation lunode.service.operation
function M.enter(operation)
  local machine = operation.machine
  op, is_migrating = operation, machine and machine.is_migrating
  local definition = op.definition or machine and machine.code and machine.code.definition
  local schema = definition and definition.tables
  M.context_methods.tables = schema and schema.tables -- a metamethod would cost every call of a table
  native.enter(op, is_migrating, schema, op.definition)
end
M.enter(op)

---Returns the value stored under the key, or nil.
---@param key string
---@return any value
methods.get = native.get

---Stores a value, replacing any existing one.
---@param key string
---@param value any  any value that MessagePack can encode; nil deletes the row
---@param seconds? number  time to live (default: no expiry)
methods.put = native.put

---Deletes a row if it exists.
---@param key string
methods.delete = native.delete

---Whether an error inside of a store call comes from the handler's own limits, and not from the store.
---@param err string
---@return boolean
function M.is_exhaustion(err)
  return (err:find("not enough memory", 1, true) or err:find("stack overflow", 1, true)) ~= nil
end

---Advances a scan of the store, and tells the store's failures from the handler's limits.
---@param step fun(): string?, string?
---@return string? row
---@return string bytes
function M.step(step)
  local ok, row, bytes = pcall(step)
  if not ok and M.is_exhaustion(row --[[@as string]]) then
    error(row, 0)
  end
  return ok and row or not ok and fail(row) or nil, bytes --[[@as string]]
end

local REVERSE = { reverse = true }

-- Like a scan of the store, without the entries of indexes.
local function scan_around_indexes(prefix, from, to, options)
  local view, low, high = op.rows, prefix .. indexes.PREFIX, prefix .. indexes.PAST
  local step = view:scan(from, to, options)
  return function()
    local row, bytes = step()
    if row and row >= low and row < high then
      step = options and view:scan(from, low, options) or view:scan(high, to)
      return step()
    end
    return row, bytes
  end
end

local function walk(prefix, from, to, options)
  local left = type(options) == "table" and options.limit or math.huge
  if options then
    suggest.check("store:scan", options, { "limit", "reverse" }, 2)
    if options.limit ~= nil and not (type(options.limit) == "number" and left >= 0 and math.tointeger(left)) then
      error(("store:scan: the limit must be a non-negative integer, got %s"):format(
        suggest.non_number(options.limit)), 2)
    end
  end
  local order, first, ctx = options and options.reverse and REVERSE or nil, #prefix + 1, op.ctx
  local step = to >= prefix .. "\xFF" and scan_around_indexes(prefix, from, to, order) or op.rows:scan(from, to, order)
  return function()
    if op.ctx ~= ctx then
      error("store:scan: " .. M.FINISHED, 2)
    end
    while left > 0 do
      local key, bytes = M.step(step)
      if not key then
        return nil
      end
      local value, seconds = value_of(is_migrating and migration.read(op.machine, op.rows, key, bytes) or bytes)
      if value ~= nil then
        left = left - 1
        return key:sub(first), value, seconds
      end
    end
  end
end

---Iterates over the rows in key order: `for key, value in ctx.store:scan(from, to) do`. Writes during the scan are
---allowed.
---@param from? string  first key, inclusive (default: the first one)
---@param to? string    end, exclusive (default: no end)
---@param options? {reverse?: boolean, limit?: integer}  `reverse` scans from the last row to the first; `limit` is the
---  maximum number of rows
---@return fun(): string?, any, number?  key, value, and the remaining time to live if the row expires
function methods:scan(from, to, options)
  local prefix = prefix_of(self, from or "", "store:scan")
  prefix_of(self, to or "", "store:scan")
  return walk(prefix, prefix .. (from or ""), to and prefix .. to or keyed.behind(prefix), options)
end

---Iterates in key order over the rows whose keys start with the prefix.
---@param prefix string
---@param options? {reverse?: boolean, limit?: integer}
---@return fun(): string?, any, number?  key, value, and the remaining time to live if the row expires
function methods:scan_prefix(prefix, options)
  local own = prefix_of(self, prefix, "store:scan_prefix")
  return walk(own, own .. prefix, keyed.behind(own .. prefix), options)
end

return M
