-- The connection pools of OpenResty's TCP sockets, and the leases by which a socket uses one. A lease ends with the
-- task or the request that has taken it.
---@diagnostic disable: invisible  -- a pool watches the connection of a lunode.socket object

local collections = require "lunode.util.collections"
local list = require "lunode.task.list"
local scheduler = require "lunode.task.scheduler"
local shedding = require "lunode.task.shedding"
local sorted = require "lunode.sorted"
local task = require "lunode.task"

local M = {}

local DEFAULT_SIZE = 30 -- as lua_socket_pool_size
local NO_TIMEOUT = { idle_timeout = false }
local MAX_IDLE = 1000 -- connections of all pools together

---Only its pool refers to a connection, or the cosocket that has leased it. So its finalizer finds a dropped cosocket.
---@class lunode.openresty.connection
---@field socket lunode.socket.tcp|false  while it is idle
---@field uses integer  how often it has come from the pool
---@field pool lunode.openresty.pool
---@field lease lunode.openresty.lease|false

---@class lunode.openresty.pool
---@field pools lunode.openresty.pools
---@field name string
---@field size integer?  the limit of `idle`; set by the first caller who gives one, or at the first `keep`
---@field idle lunode.openresty.connection[]  the newest last
---@field leases integer  including those that wait for a permit
---@field backlog integer?  how many may wait
---@field permits lunode.task.semaphore?  only with a backlog
---@field shedding lunode.task.shedding?  for those that wait for a permit

---@class lunode.openresty.pools
---@field by_name table<string, lunode.openresty.pool>  only those with a lease or an idle connection
---@field idle_count integer
---@field idle_options { idle_timeout: number|false }  for `conn:set`; reused
---@field is_closed boolean
local pools_methods = {}
local pools_metatable = { __index = pools_methods, __name = "lunode.openresty.pools" }

---@class lunode.openresty.lease
---@field pool lunode.openresty.pool
---@field socket lunode.socket.tcp|false
---@field permit lunode.task.semaphore|false
---@field has_place boolean  it counts among the pool's leases
---@field is_closed boolean
local lease_methods = {}
local lease_metatable = { __index = lease_methods, __name = "lunode.openresty.lease" }

---@return lunode.openresty.pools
function M.new()
  return setmetatable({ by_name = {}, idle_count = 0, idle_options = {}, is_closed = false }, pools_metatable)
end

---@param self lunode.openresty.pools
---@param pool lunode.openresty.pool
local function forget_if_unused(self, pool)
  if pool.leases == 0 and not pool.idle[1] then
    self.by_name[pool.name] = nil
  end
end

---@param self lunode.openresty.pools
---@param pool lunode.openresty.pool
---@param index integer
---@return lunode.openresty.connection
local function take(self, pool, index)
  local idle = table.remove(pool.idle, index)
  local link = idle.socket.link
  link.on_idle_input, link.idle = nil, nil
  link.conn:set(NO_TIMEOUT)
  self.idle_count = self.idle_count - 1
  forget_if_unused(self, pool)
  return idle
end

---@param link lunode.socket.link
local function drop_idle(link)
  local idle = link.idle --[[@as lunode.openresty.connection]]
  take(idle.pool.pools, idle.pool, assert(collections.index_of(idle.pool.idle, idle))).socket:close()
end

---Closes the idle connections, and those that are returned later.
function pools_methods:close()
  self.is_closed = true
  for _, name in ipairs(sorted.keys(self.by_name)) do
    local pool = self.by_name[name]
    while pool.idle[1] do
      take(self, pool, #pool.idle).socket:close()
    end
  end
end

---Starts a lease for the running task.
---@param name string
---@param size integer?
---@param backlog integer?
---@return lunode.openresty.lease
function pools_methods:lease(name, size, backlog)
  local holder = scheduler.runner "tcp:connect"
  local pool = self.by_name[name]
  if not pool then
    pool = { pools = self, name = name, idle = {}, leases = 0 }
    self.by_name[name] = pool
  end
  pool.size = pool.size or size
  if backlog and not pool.permits then
    pool.size = pool.size or DEFAULT_SIZE
    pool.backlog, pool.permits = backlog, task.semaphore(pool.size)
    pool.shedding = shedding.new()
  end
  pool.leases = pool.leases + 1
  local lease = setmetatable({
    pool = pool, socket = false, permit = false, has_place = true, is_closed = false,
    list = false, prev = false, next = false, -- among the cleanups of its task
  }, lease_metatable)
  scheduler.add_cleanup(holder, lease)
  return lease
end

---Waits for its turn if the pool has a backlog, and then takes the newest idle connection, if there is one.
---@param seconds number
---@return lunode.openresty.connection|false|nil  false: there is none; nil: it has failed
---@return string? err
function lease_methods:acquire(seconds)
  local pool = self.pool
  if pool.permits then
    if pool.leases > pool.size + pool.backlog then
      return nil, "too many waiting connect operations"
    end
    local permit = pool.shedding:acquire(pool.permits, seconds)
    if not permit then
      return nil, "timeout"
    elseif self.is_closed then -- by another task
      permit:release()
      return nil, "closed"
    end
    self.permit = permit
  end
  local count = #pool.idle
  if count == 0 then
    return false
  end
  local connection = take(pool.pools, pool, count)
  self.socket = connection.socket
  connection.socket, connection.lease, connection.uses = false, self, connection.uses + 1
  return connection
end

---Lets the next caller of the pool connect, because this connection cannot return to it. Idempotent.
function lease_methods:leave_pool()
  if not self.has_place then
    return
  end
  self.has_place = false
  local pool = self.pool
  if self.permit then
    self.permit:release()
  end
  pool.leases = pool.leases - 1
  forget_if_unused(pool.pools, pool)
end

---Closes its connection, and leaves the pool. Idempotent.
function lease_methods:close()
  if self.is_closed then
    return
  end
  self.is_closed = true
  list.remove(self)
  if self.socket then
    self.socket:close()
  end
  self:leave_pool()
end

---Ends the lease, and keeps its connection until it times out, or the server sends anything or closes it.
---REQUIRES: the connection is open, and no task waits on it.
---@param connection lunode.openresty.connection
---@param seconds number|false
---@param size integer?
function lease_methods:keep(connection, seconds, size)
  local pool = self.pool
  local pools = pool.pools
  pool.size = pool.size or size or DEFAULT_SIZE
  if #pool.idle >= pool.size then
    take(pools, pool, 1).socket:close()
  end
  if not pools.is_closed and pools.idle_count < MAX_IDLE then
    local link = self.socket.link --[[@as lunode.socket.link]]
    connection.socket, connection.lease, self.socket = self.socket, false, false
    pool.idle[#pool.idle + 1] = connection
    pools.idle_count = pools.idle_count + 1
    pools.idle_options.idle_timeout = seconds
    link.conn:set(pools.idle_options)
    link.conn:resume()
    link.on_idle_input, link.idle = drop_idle, connection
  end
  self:close()
end

return M
