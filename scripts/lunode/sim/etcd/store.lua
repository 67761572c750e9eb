-- What a simulated etcd has stored: keys with their revisions, the events since the last compaction, leases. Requests
-- and answers are those of the JSON gateway. A state machine: it has no clock, and knows nothing of members.

local base64 = require "lunode.base64"
local collections = require "lunode.util.collections"
local json = require "lunode.json"

local M = {}

---@class lunode.sim.etcd.store
---@field revision integer
---@field compacted integer
---@field private keys string[]               in the order of their bytes
---@field private rows table<string, table>   by key, as the gateway shows them, but for the numbers
---@field private history table[][]           events by revision
---@field private leases table<string, { ttl: integer, ends: number }>  by id
local methods = {}
local metatable = { __index = methods, __name = "lunode.sim.etcd.store" }

---@return lunode.sim.etcd.store
function M.new()
  return setmetatable({
    revision = 1, compacted = 0, keys = {}, rows = {}, history = {}, leases = {}, lease_ids = {},
  }, metatable)
end

local function refuse(code, status, text)
  return nil, { error = "etcdserver: " .. text, message = "etcdserver: " .. text, code = code }, status
end

-- Integers are strings there, and what is 0 is left out.
local function number(value)
  return value and value ~= 0 and ("%d"):format(value) or nil
end

local function shown(row)
  return {
    key = row.key, value = row.value ~= "" and row.value or nil, create_revision = number(row.create_revision),
    mod_revision = number(row.mod_revision), version = number(row.version), lease = row.lease,
  }
end

-- ---------------------------------------------------------------- keys

-- The keys that a request is for: one, or from `key` up to `range_end`; "\0" is the end of all.
local function keys_of(self, request)
  local key = base64.decode(request.key)
  if not request.range_end then
    return self.rows[key] and { key } or {}
  end
  local ends = base64.decode(request.range_end)
  local first = collections.lower_bound(self.keys, key)
  local last = ends == "\0" and #self.keys or collections.lower_bound(self.keys, ends) - 1
  return table.move(self.keys, first, last, 1, {})
end

local function put(self, request, revision, events)
  local key = base64.decode(request.key)
  local old = self.rows[key]
  if not old then
    table.insert(self.keys, collections.lower_bound(self.keys, key), key)
  end
  local row = {
    key = request.key, value = request.value or "", create_revision = old and old.create_revision or revision,
    mod_revision = revision, version = old and old.version + 1 or 1,
    lease = request.lease ~= "0" and request.lease or nil,
  }
  self.rows[key] = row
  events[#events + 1] = { key = key, kv = shown(row) }
end

local function delete(self, keys, revision, events)
  for _, key in ipairs(keys) do
    events[#events + 1] = {
      key = key, type = "DELETE", kv = { key = self.rows[key].key, mod_revision = number(revision) },
    }
    self.rows[key] = nil
    table.remove(self.keys, collections.lower_bound(self.keys, key))
  end
end

-- What was written together is one revision.
local function commit(self, events)
  if #events > 0 then
    self.revision = self.revision + 1
    self.history[self.revision] = events
  end
end

-- ---------------------------------------------------------------- transactions

local function holds(self, condition)
  local row = self.rows[base64.decode(condition.key)]
  if condition.target == "VALUE" then
    return row ~= nil and row.value == (condition.value or "")
  elseif condition.target == "LEASE" then
    return (row and row.lease or "0") == condition.lease
  end
  local field = condition.target == "CREATE" and "create_revision" or "mod_revision"
  return (row and row[field] or 0) == math.tointeger(tonumber(condition[field] or 0))
end

-- What is wrong with the writes, before any is done.
local function check(self, operations)
  local seen = {}
  for _, operation in ipairs(operations) do
    local request = operation.request_put
    if request and seen[request.key] then
      return refuse(3, 400, "duplicate key given in txn request")
    elseif request and request.lease and request.lease ~= "0" and not self.leases[request.lease] then
      return refuse(5, 404, "requested lease not found")
    elseif request then
      seen[request.key] = true
    end
  end
  return true
end

local function range(self, request)
  local keys = keys_of(self, request)
  local kvs = {}
  for i, key in ipairs(not request.count_only and keys or {}) do
    kvs[i] = shown(self.rows[key])
  end
  return { kvs = #kvs > 0 and json.array(kvs) or nil, count = number(#keys) }
end

-- Each operation sees what those before it have written.
local function run(self, operations)
  local revision, events, responses = self.revision + 1, {}, {}
  for i, operation in ipairs(operations) do
    if operation.request_put then
      put(self, operation.request_put, revision, events)
      responses[i] = { response_put = json.object {} }
    elseif operation.request_delete_range then
      local keys = keys_of(self, operation.request_delete_range)
      delete(self, keys, revision, events)
      responses[i] = { response_delete_range = json.object { deleted = number(#keys) } }
    else
      responses[i] = { response_range = json.object(range(self, operation.request_range)) }
    end
  end
  commit(self, events)
  return responses
end

local requests = {}

requests["/v3/kv/range"] = function(self, request)
  return range(self, request)
end

requests["/v3/kv/txn"] = function(self, request)
  local succeeded = true
  for _, condition in ipairs(request.compare or {}) do
    succeeded = succeeded and holds(self, condition)
  end
  for _, branch in ipairs { request.success or {}, request.failure or {} } do
    local ok, answer, status = check(self, branch)
    if not ok then
      return nil, answer, status
    end
  end
  local responses = run(self, (succeeded and request.success or not succeeded and request.failure) or {})
  return { succeeded = succeeded or nil, responses = #responses > 0 and responses or nil }
end

requests["/v3/kv/put"] = function(self, request)
  local operations = { { request_put = request } }
  local ok, answer, status = check(self, operations)
  if not ok then
    return nil, answer, status
  end
  run(self, operations)
  return {}
end

requests["/v3/kv/deleterange"] = function(self, request)
  return run(self, { { request_delete_range = request } })[1].response_delete_range
end

-- ---------------------------------------------------------------- leases

local MIN_TTL = 2

requests["/v3/lease/grant"] = function(self, request, now)
  local id, ttl = request.ID, math.max(math.tointeger(tonumber(request.TTL)) or 0, MIN_TTL)
  if self.leases[id] then
    return refuse(9, 400, "lease already exists")
  end
  self.leases[id] = { ttl = ttl, ends = now + ttl }
  self.lease_ids[#self.lease_ids + 1] = id
  return { ID = id, TTL = number(ttl) }
end

requests["/v3/lease/keepalive"] = function(self, request, now)
  local lease = self.leases[request.ID]
  if lease then
    lease.ends = now + lease.ttl
  end
  return { ID = request.ID, TTL = lease and number(lease.ttl) }
end

-- Ends a lease, with the keys that have it.
local function revoke(self, id)
  local keys, events = {}, {}
  for _, key in ipairs(self.keys) do
    keys[#keys + 1] = self.rows[key].lease == id and key or nil
  end
  delete(self, keys, self.revision + 1, events)
  commit(self, events)
  self.leases[id] = nil
  for i, other in ipairs(self.lease_ids) do
    if other == id then
      table.remove(self.lease_ids, i)
      break
    end
  end
end

requests["/v3/lease/revoke"] = function(self, request)
  if not self.leases[request.ID] then
    return refuse(5, 404, "requested lease not found")
  end
  revoke(self, request.ID)
  return {}
end

---Ends those leases that were not kept alive.
---@param now number
function methods:end_leases(now)
  for _, id in ipairs { table.unpack(self.lease_ids) } do
    if self.leases[id].ends <= now then
      revoke(self, id)
    end
  end
end

---A new leader gives each lease its whole time again, as it does not know when it was kept alive.
---@param now number
function methods:extend_leases(now)
  for _, id in ipairs(self.lease_ids) do
    self.leases[id].ends = now + self.leases[id].ttl
  end
end

-- ---------------------------------------------------------------- the whole

---@param path string
---@param request table
---@param now number
---@return table? answer  without its header
---@return table? refusal, integer? status
function methods:handle(path, request, now)
  return requests[path](self, request, now)
end

---@param path string
---@return boolean
function M.is_read(path)
  return path == "/v3/kv/range"
end

M.PATHS = {
  "/v3/kv/range", "/v3/kv/txn", "/v3/kv/put", "/v3/kv/deleterange", "/v3/lease/grant", "/v3/lease/keepalive",
  "/v3/lease/revoke",
}

---@param key string
---@return string? value
function methods:get(key)
  return self.rows[key] and base64.decode(self.rows[key].value)
end

---Forgets the events up to a revision.
---@param revision integer
function methods:compact(revision)
  for old = self.compacted, revision - 1 do
    self.history[old] = nil
  end
  self.compacted = revision
end

---The events of one revision that a watch is for.
---@param revision integer
---@param first string  the first key, and the first behind the last one
---@param ends string
---@param into table[]
function methods:events(revision, first, ends, into)
  for _, event in ipairs(self.history[revision] or {}) do
    if event.key >= first and (ends == "\0" or event.key < ends) then
      into[#into + 1] = { type = event.type, kv = event.kv }
    end
  end
end

return M
