-- The node that an import writes to. Sends commands in order and in batches, and checks every reply. After one
-- failure, nothing more is sent.

local loop = require "lunode.loop"
local redis = require "lunode.redis"
local task = require "lunode.task"

local M = {}

local BATCH_COMMANDS, BATCH_BYTES = 500, 1 << 20
local MSET_WORDS, MSET_BYTES = 500, 64 << 10
local TIMEOUT = 60 -- seconds

---Receives a reply in place of the default check, which fails the import if the reply is an error.
---@alias lunode.import.on_reply fun(reply: any)

---@class lunode.import.target
---@field had_keys boolean  whether the node had keys before the import
---@field private client lunode.redis.client
---@field private queue { database: integer, command: lunode.redis.command, on_reply: lunode.import.on_reply? }[]
---@field private mset table?       the entry of the queue that takes further strings
---@field private is_cluster boolean  if so, it may refuse an MSET of several slots
---@field private bytes integer     the approximate size of the queue
---@field private sending lunode.task.semaphore
---@field private database integer  the one that is selected
---@field private usable table<integer, boolean>  the databases that the node is known to have
---@field private failure string?
---@field private epoch number      the node's Unix time at which loop.clock() was 0
---@field private evicted string?   the node's count of evicted keys before the import
local methods = {}
local metatable = { __index = methods, __name = "lunode.import.target" }

---Returns the message of an error reply, and nil for other replies.
---@param reply any
---@return string?
function M.error_of(reply)
  return type(reply) == "table" and reply.err or nil
end

---Sends one command, bypassing the queue. Raises an error if it fails.
---@param name string
---@param ... string|integer
---@return any
function methods:call(name, ...)
  local reply, err = self.client:call(name, ...)
  if err then
    error(("the node does not answer %s: %s"):format(name, err), 0)
  end
  return reply
end

---Returns the node's clock in milliseconds since the Unix epoch.
---@return integer
function methods:now()
  return math.ceil((self.epoch + loop.clock()) * 1000)
end

---@param words lunode.redis.command
---@return integer bytes  approximately
local function size_of(words)
  local bytes = 0
  for i = 1, #words do
    local word = words[i]
    bytes = bytes + (type(word) == "string" and #word or 8)
  end
  return bytes
end

---Queues a command. Does not wait, so that no other task's command comes in between; call `throttle` afterwards.
---@param database integer
---@param command lunode.redis.command
---@param on_reply? lunode.import.on_reply
function methods:add(database, command, on_reply)
  local entry = { database = database, command = command, on_reply = on_reply, bytes = size_of(command) }
  self.queue[#self.queue + 1], self.bytes = entry, self.bytes + entry.bytes
end

---As `add` of a SET for each key. A standalone node gets one MSET for many calls, so the keys may be set before
---commands that were queued earlier. REQUIRES: no queued command names one of the keys.
---@param database integer
---@param items string[]  each key is followed by its value
function methods:add_strings(database, items)
  if self.is_cluster then
    for i = 1, #items, 2 do
      self:add(database, { "SET", items[i], items[i + 1] })
    end
    return
  end
  local entry = self.mset
  if not entry or entry.database ~= database or #entry.command > MSET_WORDS or entry.bytes > MSET_BYTES then
    self:add(database, { "MSET" })
    entry = self.queue[#self.queue]
    self.mset = entry
  end
  table.move(items, 1, #items, #entry.command + 1, entry.command)
  local bytes = size_of(items)
  entry.bytes = entry.bytes + bytes
  self.bytes = self.bytes + bytes
end

-- Sends the entries from `first` on that fit into one batch. Returns the index after the last one.
---@private
---@param queue table[]
---@param first integer
---@return integer
function methods:send_batch(queue, first)
  -- If a SELECT in a batch failed, the commands after it would change another database. So a database is selected
  -- alone the first time.
  local database = queue[first].database
  if not self.usable[database] then
    local ok, err = self.client:call("SELECT", database)
    if not ok then
      error(("the source has keys in database %d, which the node refuses (a shard has only database 0): %s"):format(
        database, err), 0)
    end
    self.usable[database], self.database = true, database
  end
  local commands, handlers, bytes, index = {}, {}, 0, first
  while queue[index] and self.usable[queue[index].database] and #commands < BATCH_COMMANDS and bytes < BATCH_BYTES do
    local entry = queue[index]
    if entry.database ~= self.database then
      commands[#commands + 1], self.database = { "SELECT", entry.database }, entry.database
    end
    commands[#commands + 1] = entry.command
    handlers[#commands], bytes, index = entry.on_reply, bytes + entry.bytes, index + 1
  end
  local replies, err = self.client:pipeline(commands)
  if not replies then
    error("lost the connection to the node, which may or may not have applied the last commands: " .. err, 0)
  end
  for i, command in ipairs(commands) do
    if handlers[i] then
      handlers[i](replies[i])
    elseif M.error_of(replies[i]) then
      error(("the node refuses %s %q: %s"):format(command[1], tostring(command[2] or ""), replies[i].err), 0)
    end
  end
  return index
end

---Waits until the node has executed all queued commands. Raises an error if it has not.
function methods:flush()
  local _ <close> = self.sending:acquire()
  local queue, index = self.queue, 1
  self.queue, self.bytes, self.mset = {}, 0, nil
  while not self.failure and queue[index] do
    local ok, result = pcall(self.send_batch, self, queue, index)
    if ok then
      index = result
    else
      self.failure = tostring(result)
    end
  end
  if self.failure then
    error(self.failure, 0)
  end
end

---Flushes the queue if it holds a full batch.
function methods:throttle()
  if #self.queue >= BATCH_COMMANDS or self.bytes >= BATCH_BYTES then
    self:flush()
  end
end

---Returns the databases that have keys, in order.
---@return integer[]
function methods:databases()
  local list = {}
  self:call("SELECT", 0)
  self.database = 0
  list[1] = self:call "DBSIZE" > 0 and 0 or nil -- in a sharded store, INFO covers one shard and DBSIZE all
  for number in self:call("INFO", "keyspace"):gmatch "db([1-9]%d*):" do
    list[#list + 1] = math.tointeger(number)
  end
  return list
end

---@private
---@return string?
function methods:evictions()
  return self:call("INFO", "stats"):match "evicted_keys:(%d+)"
end

---Flushes the queue, and raises an error if the node has dropped keys for lack of space.
function methods:finish()
  self:flush()
  if self:evictions() ~= self.evicted then
    error("the node has evicted keys during the import; raise its maxmemory and start again", 0)
  end
end

function metatable:__close()
  self.client:close()
end

---Connects to the node. Raises an error if that fails.
---@param address string
---@param as lunode.cli.caller
---@return lunode.import.target
function M.connect(address, as)
  local self = setmetatable({
    client = redis.connect(address, { timeout = TIMEOUT, user = as.user, password = as.password, tls = as.tls }),
    queue = {}, bytes = 0, sending = task.semaphore(1), database = 0, usable = { [0] = true }, failure = nil,
    epoch = 0, evicted = nil, had_keys = false, is_cluster = false, mset = nil,
  }, metatable)
  local ok, err = pcall(function()
    self.had_keys, self.evicted = self:databases()[1] ~= nil, self:evictions()
    self.is_cluster = self:call("INFO", "cluster"):find "cluster_enabled:1" ~= nil
    local time = self:call "TIME"
    self.epoch = time[1] + time[2] / 1e6 - loop.clock()
  end)
  if not ok then
    self.client:close()
    error(err, 0)
  end
  return self
end

return M
