-- The memory budget of a node's clients, over all its listeners: unsent output, and input that is not processed yet.
--
-- With a limit (--maxmemory-clients), the largest clients are closed after each loop iteration. One iteration can queue
-- far more, as when many clients ask for a large value at once, so each listener also has a cap that writes check.
--
-- Without one, clients wait instead. Above WAIT_ABOVE the node reads from only the
-- largest of its large clients, so that they finish one after the other, and it closes those that have stalled.

local logger = require "lunode.logger"
local loop = require "lunode.loop"

local M = {}

M.DEFAULT = 1 << 30 -- bytes: the limit of kv
M.WAIT_ABOVE = 768 << 20 -- bytes; in Lua's heap they take about as much as DEFAULT

local MIN_LIMIT = 128 << 10 -- as in Redis: with less, no client could correct the setting
local MIN_HEADROOM = 8 << 20 -- bytes between the limit and the cap; at least a sixteenth
local WEAK_KEYS = { __mode = "k" }
local NO_CAP = 1 << 40
local LARGE = 64 << 10 -- bytes; a client with fewer never waits
local STALL = 10 -- seconds
local MIN_PROGRESS = 1 << 20 -- bytes in that time, of the client for which the others wait
local INTERVAL, STEP = 0.05, 8 << 20 -- seconds, and bytes of growth, between two checks while clients wait

---@class lunode.node.client_memory
---@field limit integer?  bytes; 0: unlimited
---@field on_close fun(count: integer)  it has closed clients
---@field name fun(conn: lunode.conn): any  of a client, for the log
---@field package servers lunode.server[]
---@field package exempt table<lunode.conn, boolean>
---@field package progress table<lunode.conn, { bytes: integer, at: number }>  while clients wait
---@field package timer lunode.timer?  while clients wait
---@field package threshold integer  bytes at which they are checked before the timer fires
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.client_memory" }

local function address_of(conn)
  local host, port = conn:peer()
  return host and ("%s:%s"):format(host, port) or "?"
end

---@param limit integer?
---@return lunode.node.client_memory
function M.new(limit)
  return setmetatable({
    limit = limit, on_close = function() end, name = address_of, servers = {},
    exempt = setmetatable({}, WEAK_KEYS), progress = setmetatable({}, WEAK_KEYS), timer = nil, threshold = M.WAIT_ABOVE,
  }, metatable)
end

---Of the service or the custom node that the process runs, with the listeners of its script.
M.of_process = M.new()

---@param limit integer?
function methods:set_limit(limit)
  local bytes = math.min(limit or 0, NO_CAP // 2)
  self.limit = limit
  for _, server in ipairs(self.servers) do
    server:set_shared_cap(bytes > 0 and bytes + math.max(bytes // 16, MIN_HEADROOM) or 0)
  end
end

---@param server lunode.server  counts until it and its connections have closed
function methods:add(server)
  local open = { server }
  for _, other in ipairs(self.servers) do
    open[#open + 1] = (other:sock() or other:connections() > 0) and other or nil
  end
  self.servers = open
  self:set_limit(self.limit)
end

---@param conn lunode.conn
---@param is_exempt boolean  it is never closed
function methods:set_exempt(conn, is_exempt)
  self.exempt[conn] = is_exempt
  conn:set { shared_cap = is_exempt and NO_CAP or 0 }
end

-- Returns the clients, the largest first, and the bytes of all.
local function rank(self)
  local list, total = {}, 0
  for _, handle in ipairs(loop.handles()) do
    for _, server in ipairs(self.servers) do
      local bytes = server:memory_of(handle)
      if bytes then
        list[#list + 1] = not self.exempt[handle] and { conn = handle, bytes = bytes, number = #list } or nil
        total = total + bytes
      end
    end
  end
  table.sort(list, function(a, b)
    return a.bytes > b.bytes or a.bytes == b.bytes and a.number < b.number
  end)
  return list, total
end

local function close(self, client, total, reason)
  logger.warn("closed client %s: it had %d bytes of replies and commands queued, and all clients together %d, %s",
    self.name(client.conn), client.bytes, total, reason)
  client.conn:abort()
  self.on_close(1)
  return total - client.bytes
end

local function evict(self, limit)
  local list, total = rank(self)
  for _, client in ipairs(list) do
    if total <= limit or client.bytes == 0 then
      return
    end
    total = close(self, client, total, ("more than maxmemory-clients %d"):format(limit))
  end
end

-- A client that waits for its turn to send has not stalled, unless it leaves its output unread.
local function has_stalled(self, conn, must_wait)
  local stats, seen = conn:stats(), self.progress[conn]
  local bytes = stats.bytes_read + stats.bytes_written - conn:unacknowledged()
  if not seen or bytes - seen.bytes >= (must_wait and 1 or MIN_PROGRESS) or must_wait and stats.queued == 0 then
    self.progress[conn] = { bytes = bytes, at = loop.now() }
  end
  return loop.now() - self.progress[conn].at > STALL
end

local function throttle(self)
  local list, total = rank(self)
  local is_over = total > M.WAIT_ABOVE and not self.limit
  local is_contended = is_over and list[2] ~= nil and list[2].bytes >= LARGE -- else no client waits for another
  for i, client in ipairs(list) do
    local is_large = is_contended and client.bytes >= LARGE
    client.conn:throttle(is_large and i > 1)
    if is_large and total > M.WAIT_ABOVE and has_stalled(self, client.conn, i > 1) then
      total = close(self, client, total, ("and it has stalled for %d s; see --maxmemory-clients"):format(STALL))
    end
  end
  self.threshold = is_over and total + STEP or M.WAIT_ABOVE
  if is_over then
    self.timer = self.timer or loop.unowned_timer(INTERVAL, function() throttle(self) end, INTERVAL)
  elseif self.timer then
    self.timer:close()
    self.timer, self.progress = nil, setmetatable({}, WEAK_KEYS)
  end
end

---To be called at the end of each loop iteration.
---@return integer bytes  of all clients
function methods:enforce()
  local servers, limit, total = self.servers, self.limit, 0
  for i = 1, #servers do
    local bytes, capped = servers[i]:memory()
    total = total + bytes
    if capped > 0 then
      self.on_close(capped)
      logger.warn("closed %d clients: the replies queued for all clients were more than maxmemory-clients %s", capped,
        limit)
    end
  end
  if not limit and total > self.threshold then
    throttle(self)
  elseif limit and total > limit and total > MIN_LIMIT and limit > 0 then
    evict(self, math.max(limit, MIN_LIMIT))
  end
  return total
end

return M
