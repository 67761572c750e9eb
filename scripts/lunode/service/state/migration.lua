-- Online migration: which rows are still of the earlier version, and their conversion by `migrate_row`. Handlers
-- convert the rows that they read; migrator.lua rewrites all of them in key order, and fills new indexes.
--
--   "m"      → from:u8 rows:i64be cursor     rows before the cursor are converted; `rows` counts them
--   "m" row  → ""                            the row is after the cursor, and the new code has written it
--
-- Row "m" exists from the entry at which the new code takes over until the last row is converted. If `from` is the
-- current version, the migration only fills indexes.

local indexes = require "lunode.service.state.indexes"
local msgpack = require "lunode.msgpack"
local steps = require "lunode.service.state.steps"

local byte, sub, decode, encode = string.byte, string.sub, msgpack.decode_own, msgpack.encode

local M = {}

M.ROW, M.PAST = "m", "n"
local STATE = ">Bi8"
local CURSOR = STATE:packsize() + 1
local EXPIRES, HEAD = 0xC1, ">Bd" -- as in rows.lua
local SHARDED = ">I2c1s2" -- as in keyed.lua

local function get(view, row)
  local value, err = view:get(row)
  return value or err and error("the store failed: " .. err, 0) or nil
end

---The value of row "m".
---@param from integer
---@param rows integer
---@param cursor string
---@return string
function M.encode(from, rows, cursor)
  return STATE:pack(from, rows) .. cursor
end

---@param view lunode.service.view
---@return integer? from  nil: no migration is in progress
---@return integer rows
---@return string cursor
function M.state(view)
  local state = get(view, M.ROW)
  if not state then
    return nil, 0, ""
  end
  local from, rows = STATE:unpack(state)
  return from, rows, state:sub(CURSOR)
end

---The key of a row as handlers know it, and the key of its shard.
---@param row string
---@return string key
---@return string? shard_key
function M.key_of(row)
  if row:sub(1, 1) == "d" then
    return row:sub(2)
  end
  local _, _, shard_key, at = SHARDED:unpack(row)
  return row:sub(at), shard_key
end

---Converts a row of the earlier version. Raises what `migrate_row` raises.
---@param machine lunode.service.machine
---@param from integer
---@param row string
---@param bytes string
---@return string bytes
function M.convert(machine, from, row, bytes)
  local definition, at, expiry, _ = machine.code.definition, 1, nil, nil
  if from == machine.version or not definition.migrate_row then -- the migration only fills indexes
    return bytes
  elseif byte(bytes) == EXPIRES then
    _, expiry, at = HEAD:unpack(bytes)
    if expiry * 1000 < machine.time then
      return bytes
    end
  end
  local key, shard_key
  if machine.is_spread then
    key, shard_key = M.key_of(row)
  else
    key = sub(row, 2)
  end
  if indexes.is_entry(key) then
    return bytes
  end
  local value = decode(bytes, at)
  local table_ = definition.tables and indexes.table_of(definition.tables, key)
  local entries = table_ and indexes.complete_entries(machine, table_, value)
  local new, message, code = definition.migrate_row(key, value, from, shard_key)
  if not new and message ~= nil then
    error(type(message) == "table" and message or { code = code, message = message }, 0)
  elseif new == false and value ~= false then -- `return condition and value` would overwrite all other rows
    error("migrate_row returned false; return nil to keep the row, or use `migrate` to store false", 0)
  elseif new == nil then
    new = value
  end
  local fault = table_ and definition.tables.conform(table_, new, (decode(bytes, at)))
  if fault then
    error("migrate_row returned an invalid record: " .. fault, 0)
  elseif table_ and entries ~= indexes.complete_entries(machine, table_, new) then -- lookups would miss the old rows
    error("migrate_row cannot change a field of an existing index; store the result in a new field, and index that", 0)
  end
  return expiry and sub(bytes, 1, at - 1) .. encode(new) or encode(new)
end

---A row as the new code must see it.
---@param machine lunode.service.machine
---@param view lunode.service.view
---@param row string
---@param bytes string
---@return string bytes
function M.read(machine, view, row, bytes)
  local from, _, cursor = M.state(view)
  return from and row >= cursor and not get(view, M.ROW .. row) and M.convert(machine, from, row, bytes) or bytes
end

---Returns a test of whether the new code has written a row. One scan is much cheaper than a lookup for each row.
---REQUIRES: the rows are tested in ascending order, from `first` on.
---@param store lunode.store_handle
---@param first string
---@return fun(row: string): boolean
function M.written_from(store, first)
  local step, written = store:scan(M.ROW .. first, M.PAST), "" ---@type function, string?
  return function(row)
    while written and written < row do
      written = step()
      written = written and sub(written, 2)
    end
    return written == row
  end
end

---The new code writes a row, which must not be converted again.
---@param view lunode.service.view
---@param row string
function M.note_write(view, row)
  local from, _, cursor = M.state(view)
  if from and row >= cursor then
    view:put(M.ROW .. row, "")
  end
end

local function is_raised(machine, definition)
  return definition.version > (machine.version or definition.version)
end

-- Whether `migrate_row` has work to do: in the migration in progress, or else in the one that this code would start.
local function converts(machine, view, definition)
  if not machine.is_migrating then
    return steps.next(definition, "migrate_row", machine.version) ~= nil
  end
  return M.state(view) < machine.version and not (indexes.catalog(machine) or {}).is_fill_only
end

---@param definition lunode.service
---@return string cursor  of a new migration
function M.first_row(definition)
  return definition.spread and "" or "d"
end

---Whether code gives up the migration in progress, as the old code does at a rollback: it has none of the unfinished
---steps. That is allowed only while the migration is stuck. The rows that it has not reached stay as they are.
---@param machine lunode.service.machine
---@param view lunode.service.view
---@param definition lunode.service
---@return boolean
function M.gives_up(machine, view, definition)
  return machine.is_migrating and (converts(machine, view, definition) or is_raised(machine, definition))
    and definition.spread == machine.is_spread and not steps.next(definition, "migrate", machine.version)
    and not (definition.migrate_row and not definition.steps.migrate_row) -- a plain function may mean any rows
    and (steps.next(definition, "migrate_row", (M.state(view))) or math.huge) > machine.version
end

---Calls `fn` for each row that has the current version although a migration is in progress.
---@param machine lunode.service.machine
---@param view lunode.service.pending
---@param definition lunode.service
---@param fn fun(row: string, bytes: string)
function M.each_migrated(machine, view, definition, fn)
  local is_converting, cursor = converts(machine, view, definition), select(3, M.state(view))
  local past = is_converting and cursor or definition.spread and "\x40" or "e"
  for row, bytes in view:scan(M.first_row(definition), past) do
    if not definition.spread or sub(row, 3, 3) == "d" then
      fn(row, bytes)
    end
  end
  for mark in view:scan(is_converting and M.ROW .. cursor or M.PAST, M.PAST) do
    local bytes = mark ~= M.ROW and get(view, sub(mark, 2))
    if bytes then
      fn(sub(mark, 2), bytes)
    end
  end
end

---Starts a migration, if new code needs one; a new index restarts one that only fills indexes. REQUIRES: the same write
---set makes that code take over.
---@param machine lunode.service.machine
---@param view lunode.service.view
---@param definition lunode.service
---@param added table<string, boolean>  the tags of the indexes to fill
---@param is_given_up? boolean  see `gives_up`; a new pass then only brings the indexes up to date
function M.start(machine, view, definition, added, is_given_up)
  if is_given_up then
    indexes.write_catalog(machine, view, definition, added, true)
    return view:put(M.ROW, M.encode(definition.version, 0, M.first_row(definition)))
  end
  local _, has_removed = indexes.changes(machine, view, definition)
  local is_converting = converts(machine, view, definition)
  indexes.write_catalog(machine, view, definition, added, not is_converting)
  if next(added) or (is_converting or has_removed) and is_raised(machine, definition) then
    view:put(M.ROW, M.encode(machine.version --[[@as integer]], 0, M.first_row(definition)))
  end
end

-- Why new code has to wait for the migration in progress.
local function conflict(machine, view, definition, added)
  local from, is_converting = M.state(view), converts(machine, view, definition)
  if definition.version > machine.version or definition.spread ~= machine.is_spread
    or next(added) and is_converting then
    return ("the rows are still being migrated to version %d; reload when that has finished"):format(machine.version)
  elseif not is_converting and steps.next(definition, "migrate_row", from) then
    return "indexes are still being filled; add `migrate_row` with a higher version when that has finished"
  elseif is_converting and not steps.next(definition, "migrate_row", from) then
    return ("the rows are still being migrated to version %d; keep `migrate_row` until then"):format(machine.version)
  end
  local running = is_converting and (machine.code or machine.unconfigured)
  local old, new = running and running.definition.steps.migrate_row, definition.steps.migrate_row
  for to = from + 1, machine.version do
    if old and new and old[to] and not new[to] then
      return ("the rows are still being migrated to version %d; keep `migrate_row[%d]` until then"):format(
        machine.version, to)
    end
  end
end

---Why new code cannot take over yet.
---@param machine lunode.service.machine
---@param view lunode.service.view
---@param definition lunode.service
---@param stuck? string  why the migration in progress is stuck
---@return string?
function M.refusal(machine, view, definition, stuck)
  local added, _, retyped = indexes.changes(machine, view, definition)
  local online = steps.next(definition, "migrate_row", machine.version)
  local if_stuck = next(indexes.filling(machine)) and ". If it is stuck, first reload without the new index" or ""
  if retyped and not (online or steps.next(definition, "migrate", machine.version)) then
    return ("%s is indexed, and its type has changed: raise `version`, and convert the stored values with "
      .. "`migrate_row`"):format(retyped) .. if_stuck
  elseif online and steps.next(definition, "migrate", online) then
    return ("a step of `migrate` needs the rows of version %d, which `migrate_row` converts in the background; deploy "
      .. "that version first"):format(online)
  elseif not machine.is_migrating or stuck and M.gives_up(machine, view, definition) then
    return nil
  end
  local refusal = conflict(machine, view, definition, added)
  return refusal and stuck and ("%s; this code cannot replace a stuck deploy: %s%s"):format(refusal, stuck, if_stuck)
    or refusal
end

return M
