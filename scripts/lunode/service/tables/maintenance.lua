-- Compares indexes with their records, row by row: the online migration repairs the differences in new indexes, and
-- `lunode check` reports those in complete ones.

local indexes = require "lunode.service.tables.indexes"
local msgpack = require "lunode.msgpack"
local rows = require "lunode.service.rows"

local M = {}

local MAX_PROBLEMS = 100

local function get(view, row)
  local bytes, err = view:get(row)
  return bytes and rows.value_of(bytes) or err and rows.fail(err)
end

---The id of the record that has this entry. An entry that a removed index has left behind may have none.
---@param view lunode.service.view
---@param prefix string  of the rows of `ctx.store`
---@param index lunode.service.index
---@param entry string
---@return string|false|nil
function M.owner_of(view, prefix, index, entry)
  local id = get(view, entry)
  return id and type(id) == "string"
    and entry == indexes.entry(index, prefix, get(view, prefix .. index.table.prefix .. id), id) and id
end
local owner_of = M.owner_of

local function fill(view, prefix, index, id, record)
  local entry = indexes.entry(index, prefix, record, id)
  local owner = entry and index.is_unique and owner_of(view, prefix, index, entry)
  if owner and owner ~= id then
    error(("%q has the same %s; change or delete one of the records, or remove the unique index %s"):format(
      index.table.prefix .. owner, table.concat(index.parts, " and "), index.name), 0)
  elseif entry and indexes.is_too_long(index, record) then
    error(("its key in the index %s is longer than %d bytes"):format(index.name, indexes.MAX_KEY), 0)
  elseif entry then
    view:put(entry, msgpack.encode(id))
  end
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
    return (not index or filling[index.tag] and not owner_of(view, prefix, index, row)) and view:delete(row)
  end
  local table_, id = indexes.table_of(schema, key)
  for _, index in ipairs(table_ and table_.indexes or {}) do
    local bytes = filling[index.tag] and view:get(row)
    if bytes and rows.expiry_of(bytes) then
      error("it expires, which a record with an index cannot", 0)
    elseif bytes then
      fill(view, prefix, index, id, rows.value_of(bytes))
    end
  end
end

local function check_rows(machine, prefix, report)
  local store, filling = machine.store, indexes.filling(machine)
  for _, table_ in ipairs(machine.code.definition.tables.list) do
    local first, complete = prefix .. table_.prefix, {}
    for _, index in ipairs(table_.indexes) do
      complete[#complete + 1] = not filling[index.tag] and index or nil
    end
    for row, bytes in store:scan(first, complete[1] and first:sub(1, -2) .. "0" or first) do
      local id, record = row:sub(#first + 1), rows.value_of(bytes)
      for _, index in ipairs(complete) do
        local entry = indexes.entry(index, prefix, record, id)
        if entry and get(store, entry) ~= id then
          report(index, ("lacks the record %q"):format(id))
        end
      end
    end
    for _, index in ipairs(complete) do
      for row, bytes in store:scan(prefix .. index.tag, prefix .. index.tag .. "\xFF") do
        if not owner_of(store, prefix, index, row) then
          report(index, ("has an entry that does not match the record %q"):format(tostring(rows.value_of(bytes))))
        end
      end
    end
  end
end

---Verifies all complete indexes in both directions. Runs as a handler.
---@param machine lunode.service.machine
---@param ctx lunode.service.context
---@return string[] problems
function M.check(machine, ctx)
  local problems = {}
  local function check(key)
    check_rows(machine, machine:prefix(key), function(index, text)
      problems[#problems + 1] = #problems < MAX_PROBLEMS and ("the index %s of %s%s %s"):format(index.name,
        index.table.name, key and (" of the key %q"):format(key) or "", text) or nil
    end)
  end
  if machine.is_spread then
    for key in ctx:keys() do
      check(key)
    end
  else
    check(nil)
  end
  return problems
end

return M
