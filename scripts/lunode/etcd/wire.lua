-- What the JSON gateway of etcd's v3 API reads and writes, from and to Lua's terms: keys and values are base64 there,
-- and integers of 64 bits are strings. Does not send anything.

local base64 = require "lunode.base64"
local ignored = require "lunode.errors.ignored"
local json = require "lunode.json"

local M = {}

---@param value any  "7", 7; nil where it is 0
---@return integer
function M.integer(value)
  return math.tointeger(tonumber(value)) or 0
end

---@param key any
---@param what string  the function's name, for the error
---@param level integer
---@return string
function M.check_key(key, what, level)
  if type(key) ~= "string" or key == "" then
    local got = key == "" and '""' or tostring(key)
    error(("%s: a key must be a non-empty string, got %s"):format(what, got), level + 1)
  end
  return key
end

-- The first key behind all that begin so; "\0" is the end of all keys.
local function after(prefix)
  local rest = prefix:gsub("\xFF+$", "")
  return rest == "" and "\0" or rest:sub(1, -2) .. string.char(rest:byte(-1) + 1)
end

---@param prefix string
---@return table request  of a range
function M.prefix(prefix)
  return { key = base64.encode(prefix == "" and "\0" or prefix), range_end = base64.encode(after(prefix)) }
end

---@param key string
---@return table request
function M.key(key)
  return { key = base64.encode(key) }
end

---A key in etcd, with its value and metadata.
---@class lunode.etcd.row
---@field key string
---@field value string
---@field mod_revision integer  the store's revision at the key's last write
---@field version integer  number of writes since the key was created
---@field lease integer?  the lease that the key is attached to

---@param kv table
---@return lunode.etcd.row
function M.row(kv)
  return {
    key = base64.decode(kv.key or ""), value = base64.decode(kv.value or ""),
    mod_revision = M.integer(kv.mod_revision), version = M.integer(kv.version),
    lease = kv.lease and M.integer(kv.lease) or nil,
  }
end

---@param range table  the answer
---@return lunode.etcd.row[]
function M.rows(range)
  local rows = {}
  for i, kv in ipairs(range.kvs or {}) do
    rows[i] = M.row(kv)
  end
  return rows
end

---@param answer table
---@return integer
function M.revision(answer)
  return M.integer(answer.header and answer.header.revision)
end

---@param lease lunode.etcd.lease|integer
---@param what string
---@param level integer
---@return string
function M.lease(lease, what, level)
  local id = type(lease) == "table" and lease.id or lease
  if math.type(id) ~= "integer" then
    error(("%s: a lease must be a result of client:lease, or its id, got %s"):format(what, tostring(lease)), level + 1)
  end
  return ("%d"):format(id)
end

---@param key string
---@param value any
---@param lease lunode.etcd.lease|integer|nil
---@param what string
---@param level integer
---@return table request
function M.put(key, value, lease, what, level)
  M.check_key(key, what, level + 1)
  if type(value) ~= "string" then
    error(("%s: the value of %s must be a string, got a %s; encode a table with lunode.json"):format(what, key,
      type(value)), level + 1)
  end
  return {
    key = base64.encode(key), value = base64.encode(value),
    lease = lease and M.lease(lease, what, level + 1) or nil,
  }
end

-- ---------------------------------------------------------------- transactions

local TESTS = { CREATE = "absent", VALUE = "value", LEASE = "lease", MOD = "mod_revision" }

local function compare(condition, level)
  local what = "client:txn: compare"
  local wanted = { key = base64.encode(M.check_key(condition.key, what, level + 1)), result = "EQUAL" }
  if condition.absent then
    wanted.target, wanted.create_revision = "CREATE", "0"
  elseif condition.value then
    wanted.target, wanted.value = "VALUE", base64.encode(condition.value)
  elseif condition.lease then
    wanted.target, wanted.lease = "LEASE", M.lease(condition.lease, what, level + 1)
  elseif math.type(condition.mod_revision) == "integer" then
    wanted.target, wanted.mod_revision = "MOD", ("%d"):format(condition.mod_revision)
  else
    error(("%s: %s needs mod_revision = N, value = V, lease = L or absent = true"):format(what, condition.key),
      level + 1)
  end
  ignored.keys(what, condition, { "key", TESTS[wanted.target] }) -- a condition makes one test
  return wanted
end

local function operation(wanted, level)
  local what = "client:txn"
  if wanted.put then
    ignored.keys(what, wanted, { "lease", "put", "value" })
    return { request_put = M.put(wanted.put, wanted.value, wanted.lease, what, level + 1) }
  elseif wanted.delete then
    ignored.keys(what, wanted, { "delete" })
    return { request_delete_range = M.key(M.check_key(wanted.delete, what, level + 1)) }
  elseif wanted.get then
    ignored.keys(what, wanted, { "get" })
    return { request_range = M.key(M.check_key(wanted.get, what, level + 1)) }
  elseif type(wanted.list) == "string" then
    ignored.keys(what, wanted, { "list" })
    return { request_range = M.prefix(wanted.list) }
  end
  error("client:txn: an operation is { put = KEY, value = V }, { delete = KEY }, { get = KEY } or { list = PREFIX }",
    level + 1)
end

local function each(list, fn, level)
  local all = json.array {}
  for i, one in ipairs(list or {}) do
    all[i] = fn(one, level + 1)
  end
  for key in pairs(list or {}) do -- in any order. Without one of its comparisons, the transaction would be unguarded
    if not all[key] and key ~= "n" and (math.type(key) or not all[1]) then
      error("client:txn: compare, success and failure must be lists without nil, as in { { … }, { … } }", level + 1)
    end
  end
  return all
end

---@param txn lunode.etcd.txn
---@param level integer  of who made it, for errors
---@return table request
function M.txn(txn, level)
  return {
    compare = each(txn.compare, compare, level + 1),
    success = each(txn.success, operation, level + 1),
    failure = each(txn.failure, operation, level + 1),
  }
end

---@param answer table
---@param txn lunode.etcd.txn
---@return lunode.etcd.txn_result
function M.txn_result(answer, txn)
  local succeeded, responses = answer.succeeded == true, {}
  for i, wanted in ipairs((succeeded and txn.success or not succeeded and txn.failure) or {}) do
    local response = answer.responses and answer.responses[i] or {}
    if wanted.put then
      responses[i] = true
    elseif wanted.delete then
      responses[i] = M.integer((response.response_delete_range or {}).deleted) > 0
    else
      local rows = M.rows(response.response_range or {})
      responses[i] = wanted.list and rows or rows[1] or false
    end
  end
  return { succeeded = succeeded, revision = M.revision(answer), responses = responses }
end

return M
