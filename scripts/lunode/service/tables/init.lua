-- `ctx.tables`: validated records with indexes, in the rows of `ctx.store`. Each write changes a record and its index
-- entries together, after all of its checks. Layout: state/indexes.lua. Guide: docs/guide/tables.md.

local cursors = require "lunode.service.tables.cursors"
local ignored = require "lunode.errors.ignored"
local indexes = require "lunode.service.state.indexes"
local key_prefix = require("lunode.index_key").prefix
local keyed = require "lunode.service.state.keyed"
local maintenance = require "lunode.service.tables.maintenance"
local migration = require "lunode.service.state.migration"
local msgpack = require "lunode.msgpack"
local rows = require "lunode.service.state.rows"
local schemas = require "lunode.service.tables.schema"
local secrets = require "lunode.util.secrets"
local steps = require "lunode.service.state.steps"
local suggest = require "lunode.errors.suggest"

local decode, entry_of, refuse, type = msgpack.decode_own, indexes.entry, schemas.refuse, type
local operation, read, MAX_KEY = rows.current, rows.read, indexes.MAX_KEY
local MAX_SKIP = 1 << 32 -- ids, so that the counter cannot overflow

local M = {}

local MAX_ID, MAX_RECORD, MAX_PAGE_BYTES = 256, 1 << 20, 4 << 20 -- bytes
local DEFAULT_LIMIT, MAX_LIMIT = 100, 1000
local PAGE_OPTIONS = { "after", "from", "limit", "reverse", "to", "where" }
local NONE, REVERSE = {}, { reverse = true }

---A table of `ctx.tables`. Its methods raise errors with a `code`, which reach the operation's caller unless they are
---caught: EINVAL for invalid input and EEXIST for a duplicate, both with the `field` if there is one.
---@class lunode.service.table
---@field name string
---@field prefix string
---@field fields table<string|integer, table>  by name and in order
---@field names table<string, boolean>  of the fields, and "id"
---@field keeps_undeclared boolean
---@field indexes table<string|integer, lunode.service.index>  by name and in order
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.table" }

---The options of `table:page`.
---@class lunode.service.page_options
---@field where? any[]  the values of the index's first fields
---@field from? any  the lowest value of the next field, inclusive
---@field to? any  the end of its values, exclusive
---@field after? string  the cursor of the previous page, which had the same options; "" means the first page
---@field limit? integer  1 … 1000 records (default 100)
---@field reverse? boolean  descending order

---One page of records, as `table:page` returns it.
---@class lunode.service.page
---@field records table[]
---@field cursor string?  nil on the last page

---Raises a string if the tables are invalid.
---@param definition lunode.service.definition
---@return lunode.service.schema
---@return function check  for `lunode check`: the service's own, and that of the indexes
function M.compile(definition)
  for _, prefix in ipairs(definition.watch or NONE) do
    if prefix == "" or prefix:byte() == 0xFF then
      error('a service with tables cannot watch all rows, which include the indexes; list prefixes, as in "users/"', 0)
    end
  end
  return schemas.compile(definition.tables, metatable), function(ctx)
    local problems, own = maintenance.check(operation().machine, ctx), definition.check and definition.check(ctx)
    return type(own) == "table" and table.move(own, 1, #own, #problems + 1, problems) or problems
  end
end

local function check_id(self, id)
  if type(id) ~= "string" or #id == 0 or #id > MAX_ID then
    refuse(self, "id", "EINVAL", ("must be a string of 1 to %d bytes"):format(MAX_ID))
  end
  return id
end

local function filling_of(op)
  -- `migrate` runs before the catalog is written.
  return op.filling or indexes.filling(op.machine)
end

local function refuse_row(self, id, value)
  if value ~= nil then
    refuse(self, nil, "EINVAL", ("the row %q is not a record; replace or delete it"):format(self.prefix .. id))
  end
  error(("an index of %s names a missing record; run `lunode check`"):format(self.name), 0)
end

-- For an entry that is longer than MAX_KEY with its prefix and id, which do not count.
local function check_length(self, index, record)
  if #entry_of(index, "", record, "") - indexes.TAG_END > MAX_KEY then
    refuse(self, index.parts[#index.parts], "EINVAL", ("makes the key of the index %s longer than %d bytes"):format(
      index.name, MAX_KEY))
  end
end

-- For an entry that exists. That can also happen in an index that is not unique: see `position_of`.
local function check_owner(self, op, index, entry, id)
  if (maintenance.owner_of(op.rows, op.prefix, index, entry) or id) ~= id then
    refuse(self, index.parts[#index.parts], "EEXIST", "is already taken")
  end
end

-- In an incomplete unique index, the entry may belong to a duplicate.
local function delete_entry(op, index, entry, id)
  if not filling_of(op)[index.tag] or read(entry) == id then
    op.rows:put(entry, nil)
  end
end

local function note_write(op, row)
  if op.machine.is_migrating then
    migration.note_write(op.rows, row)
  end
end

-- A value must have the type of its field: "30" from a URL would sort after all numbers.
local function refuse_value(self, index, at, value)
  local field = self.fields[index.parts[at]]
  if not field then
    refuse(self, nil, "EINVAL", ("the index %s has no field number %d"):format(index.name, at))
  end
  refuse(self, field.name, "EINVAL", ("must be compared with a %s, got %s"):format(indexes.key_type(field.type),
    value == value and type(value) or "NaN"))
end

-- The prefix of the entries that have these values in the first `count` fields.
local function prefix_of(self, op, index, values, count)
  local prefix, at = key_prefix(index, op.prefix, table.unpack(values, 1, math.min(count, #index.parts + 1)))
  return prefix or refuse_value(self, index, at, values[at]) --[[@as string]]
end

local function index_of(self, op, name)
  local index = self.indexes[name]
  if not index or type(name) ~= "string" then
    local shown, names = tostring(name), {}
    if shown:byte(65) then -- a truncated secret would no longer be recognized
      shown = secrets.redact(shown):sub(1, 64)
    end
    for at, other in ipairs(self.indexes) do
      names[at] = other.name
    end
    refuse(self, nil, "EINVAL", "there is no index " .. shown .. suggest.hint(shown, names))
  elseif (op.machine.is_migrating or op.definition) and filling_of(op)[index.tag]
    and not (op.unmigrated and indexes.is_unused(op.unmigrated, op.prefix, index)) then
    op.is_early = true
    refuse(self, nil, "EAGAIN", ("the index %s is still being filled; see the leader's log"):format(name))
  end
  return index
end

-- An id that starts with FF continues a string just as an escaped zero does. So in an index that is not unique, such an
-- entry is stored among those of longer strings. Returns a key that compares with bounds as the entry's values do.
local function position_of(row, id)
  return id:byte() == 0xFF and row:sub(1, -#id - 1) .. "\xFE" or row
end

-- Returns the rows and ids of an index's entries whose values are between two bounds.
local function scan_entries(op, index, low, high, from, to, reverse)
  local step = op.rows:scan(from, from < to and to or from, reverse and REVERSE or nil)
  return function()
    for row, packed_id in rows.step, step do
      local id = decode(packed_id)
      local position = index.is_unique and row or position_of(row, id)
      if position >= low and position < high then
        return row, id
      end
    end
  end
end

-- Where the entries end that have a prefix of `count` values.
local function end_of(index, prefix, count)
  return count == #index.parts and not index.is_unique and keyed.behind(prefix) or prefix .. "\xFF"
end

-- Returns the index of a call of `find`, unless the call is wrong or the index is incomplete.
local function check_find(self, name)
  return index_of(self, operation(self, "find", false, 4), name)
end

local function first_id(op, index, key, count)
  local _, id = scan_entries(op, index, key, key .. "\xFF", key, end_of(index, key, count))()
  return id
end

local function encode_record(self, record)
  return msgpack.encode_within(MAX_RECORD, record)
    or refuse(self, nil, "EINVAL", ("a record can have at most %d bytes"):format(MAX_RECORD))
end

-- bindings/service/tables.c calls these for what is wrong or rare.
local native = rows.bind_tables {
  max_id = MAX_ID, max_key = MAX_KEY, check_find = check_find, check_id = check_id, check_length = check_length,
  check_names = schemas.check_names, check_owner = check_owner, checked_value = schemas.checked_value,
  delete_entry = delete_entry, encode_record = encode_record, first_id = first_id, note_write = note_write,
  refuse_row = refuse_row, refuse_value = refuse_value,
}

---Returns a record and its stored size. With `is_indexed`, a missing one is an error.
---@type fun(self: lunode.service.table, op: lunode.service.operation, id: string, is_indexed?: any): table?, integer
local load = native.load

---Returns the value to store, which lacks `id` and nulls. Raises EINVAL. See `schemas.check_names` for the arguments.
---@type fun(self: lunode.service.table, record: table, base?: table, replaced_by?: function): table
local validate = native.validate

---Returns the stored value of a record.
---@type fun(self: lunode.service.table, op: lunode.service.operation, id: any): any
local stored = native.stored

---`old` is the stored value. It may be unconverted: `migrate_row` cannot change the key of a complete index.
---@type fun(self: lunode.service.table, op: lunode.service.operation, id: string, old: any, new: table?): table
local write = native.write

---Adds a record. Raises EEXIST if its id or a unique key is taken.
---@param record table  its `id` is a string of at most 256 bytes (default: `ctx:id()`, which sorts by creation)
---@return table record  a copy with its `id`
function methods:insert(record, excess, excess2)
  if excess or excess2 then
    ignored.argument("table:insert", "make one call for each")
  end
  local op = operation(self, "insert", true)
  local new, id = validate(self, record), record.id
  local is_generated, skip = id == nil or id == msgpack.null, 0
  id = is_generated and op.ctx:id() or id
  local old = stored(self, op, id)
  while is_generated and old ~= nil and skip < MAX_SKIP do -- imported records have the ids of another instance
    op.ids, skip = op.ids + skip, 2 * skip + 1
    id = op.ctx:id()
    old = stored(self, op, id)
  end
  return old ~= nil and refuse(self, "id", "EEXIST", "is already taken") or write(self, op, id, nil, new)
end

local function copy_undeclared(self, new, source)
  local names = self.names
  for name, value in next, source do
    if not names[name] then
      new[name] = (value ~= msgpack.null or nil) and value
    end
  end
end

local function replaced_by(self, record)
  return type(record.id) == "string" and load(self, operation(), record.id)
end

---Adds a record, or replaces the one with the same id.
---@param record table  with an `id`
---@return table record  a copy
function methods:put(record, excess, excess2)
  if excess or excess2 then
    ignored.argument("table:put", "make one call for each")
  end
  local op = operation(self, "put", true)
  local new = validate(self, record, nil, replaced_by)
  local old = stored(self, op, record.id)
  if self.keeps_undeclared and type(old) == "table" then
    copy_undeclared(self, new, op.machine.is_migrating and load(self, op, record.id) or old)
    copy_undeclared(self, new, record)
  elseif op.definition and (self.keeps_undeclared or steps.has_later(op.definition, op.machine.version)) then
    -- All steps of a deploy run under the newest declaration, so an early one must not drop what a later one converts.
    copy_undeclared(self, new, record)
  end
  return write(self, op, record.id, old, new)
end

---Changes some fields of a record. All others stay, even if they are not declared.
---@param id string
---@param changes table  `msgpack.null`, or null in JSON, removes a field that is optional or not declared
---@return table? record  as it is now; nil if there is none with this id
function methods:update(id, changes, excess)
  if excess then
    ignored.argument("table:update", "put all changes in one table")
  end
  local op = operation(self, "update", true)
  local old = load(self, op, check_id(self, id))
  local new = old and validate(self, changes, old)
  if new and changes.id ~= nil and changes.id ~= id and changes.id ~= msgpack.null then
    refuse(self, "id", "EINVAL", "cannot be changed")
  elseif new then
    copy_undeclared(self, new, old)
    copy_undeclared(self, new, changes)
  end
  return new and write(self, op, id, op.machine.is_migrating and stored(self, op, id) or old, new)
end

---Deletes a record.
---@param id string
---@return boolean existed
function methods:delete(id, excess, excess2)
  if excess or excess2 then
    ignored.argument("table:delete", "make one call for each", excess or excess2)
  end
  local op = operation(self, "delete", true)
  local old = stored(self, op, id)
  write(self, op, id, old, nil)
  return old ~= nil
end

---Returns the record with this id, or nil.
---@param id string
---@return table? record
function methods:get(id)
  return (load(self, operation(self, "get"), check_id(self, id)))
end

-- The manual is made of the parameters below, which the type checker expects only on a Lua function.
---@diagnostic disable: undefined-doc-param

---Returns the first record that has these values in the first fields of an index, or nil. Raises EAGAIN while the
---index is being filled.
---@param name string  of the index
---@param ... any  at least one value
---@return table? record
---@type fun(self: lunode.service.table, name: string, ...: any): table?
methods.find = native.find

---@diagnostic enable: undefined-doc-param

-- The prefix that all rows of a page have, the bounds of their values, and where the rows end. Nil stands for the order
-- of the ids.
local function range_of(self, op, index, options)
  local where, values, count = options.where or NONE, {}, 0
  if type(where) ~= "table" or where ~= NONE and (not index or where[1] == nil) then
    refuse(self, nil, "EINVAL", "`where` must list the values of the first fields of an index")
  end
  for _ in next, where do -- a nil among the values must not widen the range
    count = count + 1
    values[count] = where[count]
  end
  local prefix = index and prefix_of(self, op, index, values, count) or op.prefix .. self.prefix
  local function bound(value)
    values[count + 1] = value
    return value ~= nil and (index and prefix_of(self, op, index, values, count + 1) or prefix .. check_id(self, value))
  end
  local low, high = bound(options.from) or prefix, bound(options.to)
  if not index then
    return prefix, low, high or keyed.behind(prefix), high or keyed.behind(prefix)
  elseif not high then
    return prefix, low, prefix .. "\xFF", end_of(index, prefix, count)
  end
  local zero = count + 1 == #index.parts and not index.is_unique and type(options.to) == "string"
    and options.to:find("\0", math.ceil(math.min(self.fields[index.parts[count + 1]].min or 0, MAX_KEY)) + 1, true)
  return prefix, low, high, zero and keyed.behind(bound(options.to:sub(1, zero - 1)) --[[@as string]]) or high
end

-- Null counts as absent, as in a record.
local function options_of(given)
  suggest.check("page", given, PAGE_OPTIONS, 3)
  local options = {}
  for name, value in next, given do
    if value ~= msgpack.null then
      options[name] = value
    end
  end
  return options
end

---Returns one page of records in the order of an index; equal keys are in the order of their ids. A page ends early
---after 4 MiB. Raises EAGAIN while the index is being filled. A record whose key changes between two pages may appear
---twice or not at all.
---@param name? string  of the index (default: "id", the order of the ids)
---@param options? lunode.service.page_options
---@return lunode.service.page
function methods:page(name, options)
  local op = operation(self, "page")
  options = options and options ~= msgpack.null and options_of(options) or NONE
  local index = name ~= nil and name ~= msgpack.null and name ~= "id" and index_of(self, op, name) or nil
  local prefix, low, high, to = range_of(self, op, index, options)
  local from, limit, reverse = low, options.limit or DEFAULT_LIMIT, options.reverse
  local order = index and index.tag or self.prefix
  if not (type(limit) == "number" and limit >= 1 and limit <= MAX_LIMIT and limit % 1 == 0) then
    refuse(self, nil, "EINVAL", ("the limit must be an integer from 1 to %d"):format(MAX_LIMIT))
  elseif options.after ~= nil and options.after ~= "" then
    -- A cursor is relative to the prefix and only narrows the range, so a forged one is harmless.
    local position, err = cursors.decode(order, options.after)
    local after = prefix .. (position or refuse(self, nil, "EINVAL", err --[[@as string]]))
    from = not reverse and after >= from and after .. "\0" or from
    to = reverse and after < to and after or to
  end
  local records, room, last = msgpack.array {}, MAX_PAGE_BYTES, ""
  local step = not index and op.rows:scan(from, from < to and to or from, reverse and REVERSE or nil)
  for row, id in index and scan_entries(op, index, low, high, from, to, reverse) or rows.step, step do
    if #records == limit or room <= 0 then
      return { records = records, cursor = cursors.encode(order, last:sub(#prefix + 1), reverse) }
    end
    local record, size = load(self, op, index and id or row:sub(#prefix + 1), index)
    records[#records + 1], room, last = record, room - size, row
  end
  return { records = records }
end

return M
