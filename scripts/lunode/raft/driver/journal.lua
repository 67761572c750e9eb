-- Writes the core's updates to the log, with one sync for each loop iteration, and holds back the messages that depend
-- on them. Updates that a full disk does not take wait here, in order.

local logger = require "lunode.logger"
local loop = require "lunode.loop"
local storage = require "lunode.raft.storage"

local M = {}

local AGAIN = 0.1 -- seconds until a full disk is tried again

---@class lunode.raft.journal
---@field control lunode.raft.control
---@field storage lunode.raft.storage
---@field send fun(messages: table[])
---@field backlog { update: table, after: table[]? }[]  not written yet
---@field writing table?  the batch of this iteration: `persisted` and `after`
---@field syncing table[]  earlier batches, oldest first, with the time at which their sync `began`
---@field syncs integer  completed since `take_sync_time`
---@field sync_seconds number  their sum
---@field on_synced fun(err: string?)
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.journal" }

---@param control lunode.raft.control
---@param disk lunode.raft.storage
---@param send fun(messages: table[])
---@return lunode.raft.journal
function M.new(control, disk, send)
  local self = setmetatable({
    control = control, storage = disk, send = send, backlog = {}, syncing = {}, syncs = 0, sync_seconds = 0,
  }, metatable)
  self.on_synced = disk:when_durable(function() -- the log completes syncs in order
    local batch = table.remove(self.syncing, 1)
    self.syncs, self.sync_seconds = self.syncs + 1, self.sync_seconds + loop.now() - batch.began
    if batch.after then
      send(batch.after)
    end
    control.step(batch.persisted)
  end)
  return self
end

local function hold(batch, messages)
  batch.after = batch.after and table.move(messages, 1, #messages, #batch.after + 1, batch.after) or messages
end

-- What is written waits for the sync that covers it: one a turn, at its end. What comes after it does, too.
local function await_sync(self, persisted, after)
  local batch = self.writing or { persisted = nil, after = nil, began = nil }
  self.writing = batch
  batch.persisted = persisted
  if after then
    hold(batch, after)
  end
end

-- What a full disk did not take waits, and all that comes behind it: to core it is a disk that is slow.
local function write_backlog(self)
  local backlog = self.backlog
  while backlog[1] and not self.control.closed do
    local ok, err, code = self.storage:persist(backlog[1].update)
    if ok then
      local item = table.remove(backlog, 1)
      await_sync(self, item.update.persisted, item.after)
    elseif storage.is_full(code) then
      loop.unowned_timer(AGAIN, function()
        write_backlog(self)
      end)
      return
    else
      self.control.fail(assert(err))
    end
  end
  if not self.control.closed then
    logger.info "raft: disk space is available again"
  end
end

---@param update table
function methods:persist(update)
  local backlog = self.backlog
  if not backlog[1] then
    local ok, err, code = self.storage:persist(update)
    if ok then
      return await_sync(self, update.persisted)
    elseif not storage.is_full(code) then
      return self.control.fail(assert(err))
    end
    logger.warn("raft: nothing can be written: %s; this member is waiting for free disk space", err)
    loop.unowned_timer(AGAIN, function()
      write_backlog(self)
    end)
  end
  backlog[#backlog + 1] = { update = update }
end

---@param after table[]  messages to send once everything that was written is durable
function methods:post_after(after)
  local last = self.backlog[#self.backlog] or self.writing or self.syncing[#self.syncing]
  if last then
    hold(last, after)
  else
    self.send(after)
  end
end

---Begins the sync that covers what this turn has written.
function methods:begin_sync()
  local batch = self.writing
  if not batch then
    return
  end
  self.writing = nil
  self.syncing[#self.syncing + 1], batch.began = batch, loop.clock()
  local ok, err = self.storage.log:sync(self.on_synced)
  if not ok then
    self.control.fail(assert(err))
  end
end

---The mean duration of the syncs since the last call, or the age of an unfinished one if that is more.
---@return number? seconds  nil if there was none
function methods:take_sync_time()
  local oldest, mean = self.syncing[1], self.syncs > 0 and self.sync_seconds / self.syncs or nil
  self.syncs, self.sync_seconds = 0, 0
  return oldest and math.max(mean or 0, loop.now() - oldest.began) or mean
end

---Drops the log, and the entries that wait for it, in favor of a snapshot.
---@param asked table  the core's `install`
---@param fn fun()
function methods:reset(asked, fn)
  if asked.keeps_log then
    return fn()
  end
  local disk = self.storage
  for _, item in ipairs(self.backlog) do
    item.update.truncate_from, item.update.entries = nil, nil
  end
  local ok, err, code = disk.log:truncate_prefix(asked.index, asked.log_term)
  if ok then
    ok, err, code = disk.log:sync(self.storage:when_durable(fn))
  end
  if storage.is_full(code) then
    loop.unowned_timer(AGAIN, function()
      if not self.control.closed then
        self:reset(asked, fn)
      end
    end)
  elseif not ok then
    self.control.fail(assert(err))
  end
end

return M
