-- The store of a custom node. The writes of a loop iteration are synced as one batch before its output is sent, so a
-- node cannot acknowledge what a power failure would take. Format: docs/data-format.md.

local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local stores = require "lunode.store"

local M = {}

local FORMAT = 1
local IDENTITY, MEMBERS, ROW, ROWS_END = "identity", "members", "r", "s"

---The member's own ordered key-value store; it is not replicated. The writes of one loop iteration are atomic, and are
---on disk before anything that the member writes to a connection afterwards is sent. A failed write ends the process.
---@class lunode.node.store
---@field package handle lunode.store_handle
---@field package on_failure fun(err: string)
---@field package is_dirty boolean?
---@field package hook lunode.hook?  from the first write on, so that a node without writes does not pay for it
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.store", __inspect = function() return {} end }

---@return string
local function row_of(self, key, what)
  if getmetatable(self) ~= metatable then
    error(("call it with a colon, as in self.store:%s(…)"):format(what), 3)
  elseif type(key) ~= "string" then
    error(("store:%s: a key must be a string, got a %s"):format(what, type(key)), 3)
  end
  return ROW .. key
end

local function touch(self)
  self.is_dirty = true
  self.hook = self.hook or loop.before_sleep(function()
    self:sync()
  end)
end

---Returns a copy of the value, or nil. Raises an error if the disk cannot be read.
---@param key string
---@return any
function methods:get(key)
  local row = row_of(self, key, "get")
  local bytes, err = self.handle:get(row)
  if bytes then
    return (msgpack.decode(bytes))
  end
  return err and error(err, 2)
end

---@param key string
---@param value any  a string, number, boolean or a table of such values
function methods:put(key, value)
  local row = row_of(self, key, "put")
  if value == nil then
    error("store:put: the value is nil; use store:delete to remove a key", 2)
  end
  self.handle:put(row, msgpack.encode(value))
  touch(self)
end

---@param key string
function methods:delete(key)
  local row = row_of(self, key, "delete")
  self.handle:delete(row)
  touch(self)
end

---Iterates in the order of the keys' bytes: `for key, value in store:scan() do`.
---@param from? string  first key, inclusive (default: no bound)
---@param to? string  last key, exclusive (default: no bound)
---@return fun(): string?, any
function methods:scan(from, to)
  local first = row_of(self, from or "", "scan")
  local step = self.handle:scan(first, to and row_of(self, to, "scan") or ROWS_END)
  return function()
    local row, bytes = step()
    return row and row:sub(#ROW + 1), bytes and (msgpack.decode(bytes))
  end
end

---Syncs the writes so far now, blocking the loop. Call it before sending a UDP datagram that depends on them, because
---datagrams leave at once.
function methods:sync()
  if self.is_dirty then
    self.is_dirty = false
    local ok, err = self.handle:commit(true)
    if not ok then
      self.on_failure("the store cannot be written: " .. err)
    end
  end
end

---@param self lunode.node.store
function M.close(self)
  self:sync()
  self.handle:close()
  if self.hook then
    self.hook:close()
  end
end

---@param self lunode.node.store
---@return lunode.store_stats
function M.stats(self)
  return self.handle:stats()
end

---The stored member list: see membership.lua.
---@param self lunode.node.store
---@return any[]?
function M.members(self)
  local bytes, err = self.handle:get(MEMBERS)
  return bytes and (msgpack.decode(bytes)) or err and error(err, 0)
end

---@param self lunode.node.store
---@param row any[]
function M.keep_members(self, row)
  self.handle:put(MEMBERS, msgpack.encode(row))
  touch(self)
end

local function claim(handle, dir, name, id)
  local bytes, err = handle:get(IDENTITY)
  local owner = bytes and msgpack.decode(bytes)
  if not (bytes or err) then
    handle:put(IDENTITY, msgpack.encode { FORMAT, name, id })
    return select(2, handle:commit(true))
  elseif owner and owner[1] ~= FORMAT then
    return ("%s was written by a newer release of lunode; upgrade this one"):format(dir)
  elseif owner and (owner[2] ~= name or owner[3] ~= id) then
    return ("%s belongs to member %s of %s, not to %s of %s; choose another --data"):format(dir, owner[3], owner[2], id,
      name)
  end
  return err
end

---@param options lunode.node.custom.options
---@param name string  the node's
---@return lunode.node.store? store
---@return string? err
function M.open(options, name)
  if stores.inspect(options.dir) then
    return nil, ("%s belongs to `lunode kv` or a service; choose another --data"):format(options.dir)
  end
  local handle, err = stores.open(options.dir .. "/store", { engine = options.engine })
  err = err or claim(handle, options.dir, name, options.id)
  if handle and err then
    handle:close()
  end
  return not err and setmetatable({ handle = handle, on_failure = options.on_failure }, metatable) or nil, err
end

return M
