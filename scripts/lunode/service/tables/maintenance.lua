-- Compares indexes with their records, row by row: the online migration repairs the differences in new indexes, and
-- `lunode check` reports those in complete ones.

local indexes = require "lunode.service.state.indexes"
local migration = require "lunode.service.state.migration"
local msgpack = require "lunode.msgpack"
local rows = require "lunode.service.state.rows"

local M = {}

local MAX_PROBLEMS = 100

local function get(view, row)
  local bytes, err = view:get(row)
  return bytes and rows.value_of(bytes) or err and rows.fail(err)
end

-- The id of the stored record that has this entry. An entry that a removed index has left behind may have none.
local function stored_owner(view, prefix, index, entry)
  local id = get(view, entry)
  return id and type(id) == "string"
    and entry == indexes.entry(index, prefix, get(view, prefix .. index.table.prefix .. id), id) and id
end

---The id of the record that keeps the running handler from taking this entry. An index that is being rebuilt still has
---entries of values that the migration changes. They do not count: `migrate` below finds the duplicates that remain.
---@param view lunode.service.view
---@param prefix string  of the rows of `ctx.store`
---@param index lunode.service.index
---@param entry string
---@return string|false|nil
function M.owner_of(view, prefix, index, entry)
  local id = stored_owner(view, prefix, index, entry)
  if not id then
    return nil
  end
  local op, row = rows.current(), prefix .. index.table.prefix .. id
  local machine, bytes = op.machine, assert(view:get(row))
  if op.definition then
    return not (op.filling[index.tag] and machine.store:get(row) == bytes) and id
  end
  return (not indexes.filling(machine)[index.tag]
    or entry == indexes.entry(index, prefix, rows.value_of(migration.read(machine, view, row, bytes)), id)) and id
end

-- Lookups take values of the declared type only, so they miss an entry of another one, and so does uniqueness.
local function mistyped_part(index, record)
  for _, part in ipairs(index.parts) do
    local declared = index.table.fields[part].type
    if type(record[part]) ~= indexes.key_type(declared) then
      return ("its field %s is a %s, but is declared as %s"):format(part, type(record[part]), declared)
    end
  end
end

-- Whether `migrate_row` may still change a row after the cursor. Its entry is then no proof of a duplicate; a real one
-- is found when the migration reaches that row.
local function is_unconverted(machine, view, row)
  return not assert(indexes.catalog(machine)).is_fill_only and not view:get(migration.ROW .. row)
end

---Adds a record to the new indexes, or deletes an entry that a removed index has left behind.
---@param machine lunode.service.machine
---@param view lunode.service.pending  in which the row is already converted
---@param row string
---@param key string  the end of `row` that handlers see
function M.migrate(machine, view, row, key)
  local schema, filling, prefix = machine.code.definition.tables, indexes.filling(machine), row:sub(1, #row - #key)
  if indexes.is_entry(key) then
    local index = schema and schema.indexes[key:sub(1, indexes.TAG_END)]
    return (not index or filling[index.tag] and not stored_owner(view, prefix, index, row)) and view:delete(row)
  end
  local table_, id = indexes.table_of(schema, key)
  for _, index in ipairs(table_ and table_.indexes or {}) do
    local bytes = filling[index.tag] and view:get(row)
    if bytes and rows.expiry_of(bytes) then
      error("it expires, which a record with an index cannot", 0)
    end
    local record = bytes and rows.value_of(bytes)
    local entry = indexes.entry(index, prefix, record, id)
    local owner, mistyped = entry and stored_owner(view, prefix, index, entry), entry and mistyped_part(index, record)
    if mistyped then
      error(("%s, so the index %s would not find it"):format(mistyped, index.name), 0)
    elseif owner and owner ~= id
      and (owner < id or not is_unconverted(machine, view, prefix .. index.table.prefix .. owner)) then
      error(("%q has the same %s; change or delete one of the records, or remove the unique index %s"):format(
        index.table.prefix .. owner, table.concat(index.parts, " and "), index.name), 0)
    elseif entry and #entry - #prefix - #index.tag - (index.is_unique and 0 or #id) > indexes.MAX_KEY then
      error(("its key in the index %s is longer than %d bytes"):format(index.name, indexes.MAX_KEY), 0)
    elseif entry then
      view:put(entry, msgpack.encode(id))
    end
  end
end

local function check_index(store, prefix, index, report)
  local first = prefix .. index.table.prefix
  for row, bytes in store:scan(first, first:sub(1, -2) .. "0") do
    local id = row:sub(#first + 1)
    local record = rows.value_of(bytes)
    local entry = indexes.entry(index, prefix, record, id)
    if entry and get(store, entry) ~= id then
      report(("lacks the record %q"):format(id))
    elseif entry and mistyped_part(index, record) then
      report(("does not find the record %q: %s"):format(id, mistyped_part(index, record)))
    end
  end
  for row, bytes in store:scan(prefix .. index.tag, prefix .. index.tag .. "\xFF") do
    if not stored_owner(store, prefix, index, row) then
      report(("has an entry that does not match the record %q"):format(tostring(rows.value_of(bytes))))
    end
  end
end

---Verifies all complete indexes in both directions. Runs as a handler.
---@param machine lunode.service.machine
---@param ctx lunode.service.context
---@return string[] problems
function M.check(machine, ctx)
  local problems, schema, filling = {}, assert(machine.code.definition.tables), indexes.filling(machine)
  for key in machine.is_spread and ctx:keys() or next, { [false] = true } do -- unsharded: once, without a key
    for _, tag in ipairs(schema.tags) do
      local index = schema.indexes[tag]
      if not filling[tag] then
        check_index(machine.store, machine:prefix(key or nil), index, function(text)
          problems[#problems + 1] = #problems < MAX_PROBLEMS and ("the index %s of %s%s %s"):format(index.name,
            index.table.name, key and (" of the key %q"):format(key) or "", text) or nil
        end)
      end
    end
  end
  return problems
end

return M
