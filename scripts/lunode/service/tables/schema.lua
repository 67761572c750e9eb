-- Compiles the `tables` of a service's definition, and validates records against them. Touches no rows.

local collections = require "lunode.util.collections"
local hash = require "lunode.hash"
local ignored = require "lunode.errors.ignored"
local indexes = require "lunode.service.state.indexes"
local msgpack = require "lunode.msgpack"
local secrets = require "lunode.util.secrets"
local suggest = require "lunode.errors.suggest"

local math_type, next, null, type = math.type, next, msgpack.null, type

local M = {}

local MAX_TABLES, MAX_FIELDS, MAX_INDEXES, MAX_PARTS = 256, 256, 16, 8
local NAME = "^%a[%w_]*$"
local TYPES = { "boolean", "integer", "number", "string", "table" }

---The declaration of a table, in a service's `tables`.
---@class lunode.service.table_definition
---@field fields table<string, string|lunode.service.field>  the type of each field: "string", "integer", "number",
---  "boolean" or "table", followed by "?" if the field is optional
---@field unique? table<string|integer, string|string[]>  unique indexes: `{ "email" }` indexes a field under its own
---  name, and `{ by_name = { "team", "name" } }` names a composite index
---@field index? table<string|integer, string|string[]>  indexes whose keys may repeat, in the same form
---@field keep_undeclared? boolean  `put` keeps stored fields that are not declared, as `update` does, such as those
---  of a newer release after a rollback (default false)

---The rule for the values of a field.
---@class lunode.service.field
---@field type string  the type of the values, as in `fields`
---@field min? number  the minimum value, or the minimum length of a string in bytes
---@field max? number  the maximum value or length
---@field pattern? string  a Lua pattern that a string must match; it needs `^` and `$` to cover the whole string

---@class lunode.service.schema
---@field tables table<string, lunode.service.table>  raises an error for an unknown name
---@field indexes table<string, lunode.service.index>  by tag
---@field tags string[]  sorted
---@field conform fun(table: lunode.service.table, record: any, before: any): string?  for the layers below this one
---@field fingerprint integer  identifies the set of indexes; 0: there are none

---Raises the error that the caller of an operation gets.
---@param table_ lunode.service.table
---@param field string?
---@param code string
---@param message string
function M.refuse(table_, field, code, message)
  error({ code = code, field = field, message = table_.name .. (field and "." .. field .. " " or ": ") .. message })
end

local function require_that(condition, format, ...)
  return condition or error(format:format(...), 0)
end

local function sorted_names(path, set, max)
  require_that(type(set) == "table", "%s must be a table, got %s", path, type(set))
  for name in next, set do
    require_that(type(name) == "string" and name:find(NAME) and #name <= 64,
      "%s: a name must consist of at most 64 letters, digits and _, got %s", path, tostring(name))
  end
  local names = suggest.names(set)
  return require_that(#names <= max, "%s has %d entries; the limit is %d", path, #names, max) and names
end

---Raises a string if the rule is invalid.
---@param path string
---@param name string
---@param given string|lunode.service.field
---@return table
function M.compile_field(path, name, given)
  given = type(given) == "table" and given or { type = given }
  suggest.check(path, given, { "max", "min", "pattern", "type" }, 0)
  local kind, mark = tostring(given.type):match "^(.-)(%??)$"
  if not collections.index_of(TYPES, kind) then
    error(("%s: there is no type %s%s"):format(path, kind, suggest.hint(kind, TYPES)), 0)
  end
  require_that(not (given.min or given.max) or kind ~= "boolean" and kind ~= "table" and math_type(given.min or 0)
    and math_type(given.max or 0), "%s: min and max must be numbers, and apply only to numbers and strings", path)
  require_that(not given.pattern or kind == "string" and type(given.pattern) == "string",
    "%s: pattern must be a string, and applies only to strings", path)
  return {
    name = name, type = kind, is_optional = mark == "?", min = given.min, max = given.max, pattern = given.pattern,
    plain = not (given.min or given.max or given.pattern) and kind, -- a value of this type needs no further check
    type_of = (kind == "integer" or kind == "number") and math_type or type,
  }
end

local function compile_indexes(self, path, given, is_unique)
  require_that(type(given) == "table", "%s must be a table, got %s", path, type(given))
  local named = {}
  for key, parts in next, given do
    named[math_type(key) and parts or key] = type(parts) == "table" and parts or { parts }
    require_that(not math_type(key) or type(parts) == "string", '%s: name a composite index: by_x = { "a", "b" }', path)
    local other = math_type(key) and given[parts]
    if other and other ~= parts and not (type(other) == "table" and #other == 1 and other[1] == parts) then
      ignored.refuse(path, "two indexes have the name %s, so only one would be built; rename or remove one", parts)
    end
  end
  for _, name in ipairs(sorted_names(path, named, MAX_INDEXES - #self.indexes)) do
    local parts, types = named[name], ""
    require_that(name ~= "id" and not self.indexes[name], "%s.%s: the table has another index of this name", path, name)
    require_that(#parts >= 1 and #parts <= MAX_PARTS, "%s.%s must list 1 to %d fields", path, name, MAX_PARTS)
    ignored.entries(path .. "." .. name, parts, "list only fields, and declare a unique index in `unique`")
    for _, part in ipairs(parts) do
      require_that(self.fields[part] and type(part) == "string" and self.fields[part].type ~= "table",
        "%s.%s: %s must be a declared field, and not of the type table", path, name, tostring(part))
      types = types .. indexes.key_type(self.fields[part].type):sub(1, 1)
    end
    local signature = ("%s %s %s"):format(self.name, is_unique and "unique" or "index", table.concat(parts, ","))
    local tag = indexes.PREFIX .. (">i8"):pack(hash.of(0, signature))
    self.indexes[name] = { table = self, name = name, parts = parts, types = types, is_unique = is_unique, tag = tag }
    self.indexes[#self.indexes + 1] = self.indexes[name]
  end
end

---Raises a string if the definition is invalid.
---@param given table<string, lunode.service.table_definition>
---@param metatable table  of each table
---@return lunode.service.schema
function M.compile(given, metatable)
  local names, schema = sorted_names("tables", given, MAX_TABLES), { tables = {}, indexes = {}, conform = M.conform }
  for _, name in ipairs(names) do
    local path, own = "tables." .. name, given[name]
    local self = { name = name, prefix = name .. "/", fields = {}, indexes = {}, names = { id = true } }
    suggest.check(path, own, { "fields", "index", "keep_undeclared", "unique" }, 0)
    self.keeps_undeclared = own.keep_undeclared or false
    require_that(type(self.keeps_undeclared) == "boolean", "%s.keep_undeclared must be true or false", path)
    for at, field in ipairs(sorted_names(path .. ".fields", own.fields, MAX_FIELDS)) do
      require_that(field ~= "id", "%s.fields.id: every record has this field; do not declare it", path)
      self.fields[at] = M.compile_field(path .. ".fields." .. field, field, own.fields[field])
      self.fields[field], self.names[field] = self.fields[at], true
    end
    compile_indexes(self, path .. ".unique", own.unique or {}, true)
    compile_indexes(self, path .. ".index", own.index or {}, false)
    for _, index in ipairs(self.indexes) do
      require_that(not schema.indexes[index.tag], "%s: two indexes have the fields of %s", path, index.name)
      schema.indexes[index.tag] = index
    end
    schema.tables[name] = setmetatable({}, { -- empty, so that an id such as "name" is refused too
      __index = setmetatable(self, metatable), __name = metatable.__name,
      __newindex = suggest.no_assignment(("ctx.tables.%s:put(record)"):format(name)),
    })
  end
  schema.tags = suggest.names(schema.indexes)
  schema.fingerprint = schema.tags[1] and hash.of(0, table.concat(schema.tags)) >> 24 | 1 or 0
  setmetatable(schema.tables, { __index = function(_, name)
    error(("there is no table %s%s"):format(tostring(name), suggest.hint(tostring(name), names)), 2)
  end, __newindex = suggest.no_assignment "ctx.tables.NAME:put(record)" })
  return schema
end

---@param field table  from `compile_field`
---@param value any  not nil
---@return string|false|nil
function M.fault_of(field, value)
  local kind, wanted = type(value), field.type
  if wanted == "integer" and not (kind == "number" and math.tointeger(value)) then
    local text = kind == "number" and tostring(value) or "a " .. kind
    return "must be an integer, got " .. (math.tointeger(tonumber(text)) and ("%.17g"):format(value) or text)
  elseif wanted ~= kind and wanted ~= "integer" or value ~= value then
    return ("must be a %s, got %s"):format(wanted, value ~= value and "NaN" or "a " .. kind)
  end
  local size, unit = kind == "string" and #value or value, kind == "string" and " bytes" or ""
  return field.min and size < field.min and ("must be at least %s%s"):format(field.min, unit)
    or field.max and size > field.max and ("must be at most %s%s"):format(field.max, unit)
    or field.pattern and not value:find(field.pattern) and "must match " .. field.pattern
end

-- A field that is no longer declared may come back as it was read.
local function is_leftover(stored, name, value)
  local old = stored and stored[name]
  return stored and old ~= nil and (value == old or type(value) == "table" and type(old) == "table")
end

---Raises EINVAL unless a record is a table, and each of its fields is declared or a leftover. With `base` or
---`replaced_by`, any field may be null, which removes it from the records that have it.
---@param self lunode.service.table
---@param record table
---@param base? table  has the fields that `record` does not mention
---@param replaced_by? fun(self: lunode.service.table, record: table): any  the stored record, if `base` is not
function M.check_names(self, record, base, replaced_by)
  if type(record) ~= "table" then
    M.refuse(self, nil, "EINVAL", "a record must be a map of fields, got " .. type(record))
  end
  local names, unknown = self.names, nil
  for name, value in next, record do
    local is_accepted = names[name] or value == null and (base or replaced_by)
    if not is_accepted and not is_leftover(base or replaced_by and replaced_by(self, record), name, value) then
      if not unknown or tostring(name) < unknown then -- the least one: the order must not show
        unknown = tostring(name)
      end
    end
  end
  if unknown then
    M.refuse(self, unknown:byte(65) and secrets.redact(unknown):sub(1, 64) or unknown, "EINVAL", "is not a field")
  end
end

---Returns the value to store in a field, or nil for a null. Raises EINVAL.
---@param self lunode.service.table
---@param field table  from `compile_field`
---@param value any
---@return any
function M.checked_value(self, field, value)
  if value == nil or value == null then
    if not field.is_optional then
      M.refuse(self, field.name, "EINVAL", "is required")
    end
    return nil
  end
  local fault = M.fault_of(field, value)
  if fault then
    M.refuse(self, field.name, "EINVAL", fault)
  end
  return field.type == "integer" and value | 0 or value
end

local function has_lost_field(record, before)
  for name in next, before do -- the result does not depend on the order
    if record[name] == nil then
      return true
    end
  end
  return false
end

-- A stored value may be older than its rule, so a migration answers only for what it changes. If it drops a field while
-- another stays missing, it has probably lost the value that it meant to move.
local function is_inherited(record, before, field)
  local new, old = record[field.name], before[field.name]
  if new == nil and old == nil then
    return field.is_optional or not has_lost_field(record, before)
  end
  return collections.equal(new, old) and math_type(new) == math_type(old)
end

---Validates the declared fields of a stored value, and gives them the form in which a write would store them.
---@param self lunode.service.table
---@param record any
---@param before? any  the value that a migration has made it from; the fields that it has not changed are skipped
---@return string? fault
function M.conform(self, record, before)
  local was_map = type(before) == "table"
  if type(record) ~= "table" then
    return (was_map or before == nil) and self.name .. ": a record must be a map of fields, got " .. type(record) or nil
  end
  for _, field in ipairs(self.fields) do
    local value = record[field.name]
    if field.plain ~= field.type_of(value) and not (was_map and is_inherited(record, before, field)) then
      value = (value ~= null or nil) and value
      local fault = value == nil and not field.is_optional and "is required"
        or value ~= nil and M.fault_of(field, value)
      if fault then
        return ("%s.%s %s"):format(self.name, field.name, fault)
      end
      record[field.name] = value and field.type == "integer" and value | 0 or value
    end
  end
end

return M
