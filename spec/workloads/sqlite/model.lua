-- The steps of script.lua in SQL. SQLite decides the order of keys and numbers, the ranges, and the constraints.

local collections = require "lunode.util.collections"

local M = {}

M.INDEXES = {
  id = { "id" }, email = { "email" }, pair = { "age", "score" }, city = { "city" }, score = { "score" },
  by_age = { "city", "age" }, added = { "age", "city" },
}
local FIELDS = { "id", "email", "city", "age", "score", "visits" }

local methods, people = {}, {}
local metatable = { __index = methods, __close = function(self) self.db:close() end }

local function literal(value)
  if type(value) == "string" then
    return "x'" .. value:gsub(".", function(char) return ("%02x"):format(char:byte()) end) .. "'"
  elseif math.type(value) == "float" then
    return ("%.17e"):format(value)
  end
  return tostring(value or "null")
end

-- Returns the rows, or the number of changed ones. Raises a violated constraint with the code that a table has for it.
local function sql(self, text, ...)
  local values, used = { ... }, 0
  local cursor, err = self.db:execute((text:gsub("%?", function()
    used = used + 1
    return literal(values[used])
  end)))
  if not cursor then
    assert(err:find "constraint", err)
    error { code = err:find "UNIQUE" and "EEXIST" or "EINVAL" }
  elseif type(cursor) == "number" then
    return cursor
  end
  local rows = {}
  for row in function() return cursor:fetch({}, "a") end do
    rows[#rows + 1] = row
  end
  return rows
end

---@param driver table  luasql.sqlite3
function M.new(driver)
  local self = setmetatable({ db = assert(driver.sqlite3():connect ":memory:"), version = 1, now = 0 }, metatable)
  sql(self, "create table store (key primary key, value, expiry)")
  sql(self, [[create table people (id primary key, email unique, city not null check (length(city) <= 20),
    age check (typeof(age) in ('integer', 'null')), score, visits not null, unique (age, score))]])
  return self
end

-- ---------------------------------------------------------------- the store

function methods:put(key, value, ttl)
  sql(self, "replace into store values (?, ?, ?)", key, value, ttl and self.now + ttl)
end

function methods:delete(key)
  sql(self, "delete from store where key = ?", key)
end

local function select_rows(self, options, condition, ...)
  local rows = sql(self, ("select * from store where (expiry is null or expiry > ?) and %s order by key %s limit %d")
    :format(condition, options.reverse and "desc" or "", options.limit or -1), self.now, ...)
  for i, row in ipairs(rows) do
    rows[i] = { row.key, row.value, row.expiry ~= nil }
  end
  return rows
end

function methods:get(key)
  local row = select_rows(self, {}, "key = ?", key)[1]
  return row and row[2]
end

function methods:prefix(prefix, options)
  return select_rows(self, options, "substr(key, 1, ?) = ?", #prefix, prefix)
end

function methods:scan(from, to, options, action)
  local rows = select_rows(self, options, "key >= ? and key < ?", from, to)
  for i, row in ipairs(rows) do
    if action == "rewrite" then
      self:put(row[1], i)
    elseif action then
      self:delete(row[1])
    end
  end
  return rows
end

-- ---------------------------------------------------------------- the table

function methods:pages(index, options, count)
  local fields, where, direction = M.INDEXES[index], options.where or {}, options.reverse and " desc" or ""
  local conditions = {}
  for i, field in ipairs(fields) do
    conditions[i] = field .. (where[i] and " = " .. literal(where[i]) or " is not null")
  end
  if options.from then
    conditions[#conditions + 1] = fields[#where + 1] .. " >= " .. literal(options.from)
  end
  if options.to then
    conditions[#conditions + 1] = fields[#where + 1] .. " < " .. literal(options.to)
  end
  return sql(self, ("select * from people where %s order by %s%s, id%s limit ?"):format(
    table.concat(conditions, " and "), table.concat(fields, direction .. ", "), direction, direction),
    options.limit * count)
end

local function save(self, statement, record)
  local values = {}
  for i, field in ipairs(FIELDS) do
    values[i] = literal(record[field])
  end
  sql(self, statement:format(table.concat(FIELDS, ", "), table.concat(values, ", ")), record.id)
  return people.get(self, record.id)
end

function people.find(self, index, ...)
  return self:pages(index, { where = { ... }, limit = 1 }, 1)[1]
end

function people.get(self, id)
  return people.find(self, "id", id)
end

function people.insert(self, record)
  return save(self, "insert into people (%s) values (%s)", record)
end

function people.put(self, record)
  if people.get(self, record.id) then
    return save(self, "update people set (%s) = (%s) where id = ?", record)
  end
  return people.insert(self, record)
end

function people.update(self, id, changes)
  local record = people.get(self, id)
  return record and people.put(self, collections.merge(record, changes))
end

function people.delete(self, id)
  return sql(self, "delete from people where id = ?", id) > 0
end

function methods:people(method, ...)
  return people[method](self, ...)
end

---Runs a step at the time and in the version of a call's outcome, and returns its result as script.lua does.
function methods:run(outcome, step)
  if outcome.version ~= self.version then
    sql(self, "update store set value = value + 1")
    sql(self, "update people set visits = visits + 1")
  end
  self.version, self.now = outcome.version, outcome.now
  local ok, result = pcall(self[step[1]], self, table.unpack(step, 2))
  return ok and { result } or { failure = assert(result.code, result) }
end

return M
