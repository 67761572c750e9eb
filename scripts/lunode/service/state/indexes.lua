-- The rows of tables (format 1): their layout, and which indexes are complete. All but the catalog are rows of
-- `ctx.store`, so they are replicated, backed up and moved with their slot like any other.
--
--   name "/" id                      → the record without its id
--   "\xFFindex1" tag:i64be key [id]  → id: an index entry. The id is appended unless the index is unique
--   "i"                              → the catalog: {format, tags, filling, is_fill_only}, as the running code set it
--
-- The tag is a hash of the table's name, the fields and the uniqueness, so all groups agree on it. A key concatenates
-- its values, in an encoding that sorts as they do:
--
--   1 false | 2 true | 3 ~f64be rest:u16be (negative) | 4 f64be rest:u16be | 5 string 0, with each 0 as 0 255
--
-- `rest` is 0x8000 plus the difference between an integer and the nearest float.

local collections = require "lunode.util.collections"
local index_key = require "lunode.index_key"
local msgpack = require "lunode.msgpack"
local steps = require "lunode.service.state.steps"

local M = {}

M.PREFIX, M.PAST, M.CATALOG = "\xFFindex1", "\xFFindex2", "i"
M.TAG_END = #M.PREFIX + 8
M.MAX_KEY = 1024 -- bytes after the tag, without the id
local FORMAT, NONE = 1, {}
local MAX_SAMPLED = 10000 -- rows

---@class lunode.service.index
---@field table lunode.service.table
---@field name string
---@field parts string[]
---@field types string  the first letter of each part's `key_type`
---@field is_unique boolean
---@field tag string  the prefix of its entries

M.entry = index_key.entry

---The Lua type of a field's values.
---@param declared string
---@return string
function M.key_type(declared)
  return declared == "integer" and "number" or declared
end

---@param key string  in `ctx.store`
---@return boolean
function M.is_entry(key)
  return key >= M.PREFIX and key < M.PAST
end

---@param schema lunode.service.schema?
---@param key string  in `ctx.store`
---@return lunode.service.table?  that has this row as a record
---@return string id
function M.table_of(schema, key)
  local slash = schema and key:find("/", 1, true)
  local table_ = slash and schema and rawget(schema.tables, key:sub(1, slash - 1))
  return table_, table_ and key:sub(slash + 1) or ""
end

-- ---------------------------------------------------------------- the catalog

local last_bytes, last_catalog

---The committed catalog is also the leader's, because no handler runs until a change of code is applied.
---@param machine lunode.service.machine
---@return { format: integer, tags: string[], filling: table<string, boolean>, is_fill_only: boolean? }?
function M.catalog(machine)
  local bytes, err = machine.store:get(M.CATALOG)
  if bytes ~= last_bytes or err then
    last_catalog = err and error("the store failed: " .. err, 0) or bytes and msgpack.decode_own(bytes)
    last_bytes = bytes
  end
  return last_catalog
end

---The tags of the indexes that the migration in progress is filling.
---@param machine lunode.service.machine
---@return table<string, boolean>
function M.filling(machine)
  local catalog = machine.is_migrating and M.catalog(machine)
  return catalog and catalog.filling or NONE
end

---A record's entries in the complete indexes, as one string.
---@param machine lunode.service.machine
---@param table_ lunode.service.table
---@param record any
---@return string
function M.complete_entries(machine, table_, record)
  local filling, list = M.filling(machine), {}
  for i, index in ipairs(table_.indexes) do
    list[i] = not filling[index.tag] and M.entry(index, "", record, "") or ""
  end
  return table.concat(list)
end

---Whether an index has no entries, and its table no records.
---@param view lunode.service.view
---@param prefix string  of the rows of `ctx.store`
---@param index lunode.service.index
---@return boolean
function M.is_unused(view, prefix, index)
  local name, tag = prefix .. index.table.name, prefix .. index.tag
  return not view:scan(name .. "/", name .. "0")() and not view:scan(tag, tag .. "\xFF")()
end

-- The record of an index's first entry. A sharded service has its entries under each key, so the search is bounded.
local function first_record(machine, view, index)
  local tag, count = "d" .. index.tag, 0
  for row, bytes in view:scan(machine.is_spread and "" or tag, machine.is_spread and "\x40" or tag .. "\xFF") do
    local at = row:find(index.tag, 1, true)
    local record = at and view:get(row:sub(1, at - 1) .. index.table.prefix .. tostring(msgpack.decode_own(bytes)))
    count = count + 1
    if record or count == MAX_SAMPLED then
      return record and msgpack.decode_own(record)
    end
  end
end

-- The field of an index whose type differs from that in the running code or, if that does not load, in a stored record.
-- Integers and floats have the same keys, so they differ only if `migrate_row` may change the values with the type.
local function retyped_part(machine, view, index, is_kept, converts)
  local code = machine.code or machine.unconfigured
  local record = not code and is_kept and not M.filling(machine)[index.tag] and first_record(machine, view, index)
  local schema = code and code.definition.tables
  local before = schema and rawget(schema.tables, index.table.name)
  for _, part in ipairs(index.parts) do
    local old = before and before.fields[part] and before.fields[part].type
      or type(record) == "table" and record[part] ~= nil and type(record[part])
    local new = index.table.fields[part].type
    if old and old ~= new and (before and converts or M.key_type(old) ~= M.key_type(new)) then
      return ("%s.%s"):format(index.table.name, part)
    end
  end
end

---What new code changes.
---@param machine lunode.service.machine
---@param view lunode.service.view
---@param definition lunode.service
---@return table<string, boolean> added  the tags of the indexes that need to be filled
---@return boolean has_removed
---@return string? retyped  an indexed field whose stored values may have another type than the new one
function M.changes(machine, view, definition)
  local schema, old, added = definition.tables or { tags = NONE, indexes = NONE }, {}, {}
  local migrates = steps.next(definition, "migrate", machine.version)
  local converts = steps.next(definition, "migrate_row", machine.version)
  local reshards = migrates and definition.spread ~= machine.is_spread
  -- `migrate` may insert records into an empty table, whose indexed fields `migrate_row` then sets.
  local may_have_records = reshards or machine.is_spread or migrates and converts
  local has_removed, retyped = false, nil
  for _, tag in ipairs((M.catalog(machine) or NONE).tags or NONE) do
    old[tag] = not reshards -- that drops all entries
    has_removed = has_removed or not schema.indexes[tag]
  end
  for _, tag in ipairs(machine.version and schema.tags or NONE) do
    local index = schema.indexes[tag]
    local part = retyped_part(machine, view, index, old[tag], converts)
    if (part or not old[tag]) and (may_have_records or not M.is_unused(view, "d", index)) then
      added[tag], retyped = true, retyped or part
    end
  end
  return added, has_removed, retyped
end

---Writes the catalog of new code, if the service has or had tables.
---@param machine lunode.service.machine
---@param view lunode.service.view
---@param definition lunode.service
---@param added table<string, boolean>
---@param is_fill_only boolean
function M.write_catalog(machine, view, definition, added, is_fill_only)
  local old, filling = M.catalog(machine), collections.merge(collections.merge({}, M.filling(machine)), added)
  if definition.tables or old then
    view:put(M.CATALOG, msgpack.encode {
      format = FORMAT, tags = definition.tables and definition.tables.tags or NONE,
      filling = filling, is_fill_only = is_fill_only,
    })
  end
end

return M
