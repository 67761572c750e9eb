-- Imports from running servers: copies their dumps, applies their replication streams, and ends only when the node has
-- reached the replication offset of each. Raises an error otherwise.

local expiries = require "lunode.cli.import.expiries"
local files = require "lunode.command.files"
local loop = require "lunode.loop"
local source = require "lunode.cli.import.source"
local task = require "lunode.task"
local writers = require "lunode.cli.import.writer"

local M = {}

local POLL_INTERVAL = 0.02 -- seconds, like all of these
local STALL_TIMEOUT = 90 -- longer than a lost replication connection is retried
local REPORT_INTERVAL = 10
local QUIET_PERIOD = 0.25 -- without writes, after which the application counts as stopped
local QUIET_TIMEOUT = 5
local RESTORE_TIMEOUT = 10

local IGNORED = { PING = true, REPLCONF = true }
-- Expiry and Sentinel cause these, too.
local NOT_THE_APPLICATION = { DEL = true, UNLINK = true, HDEL = true, PUBLISH = true }

---@class lunode.import.shard
---@field address string
---@field replica lunode.redis.replica?  set when the dump has been read
---@field last_write integer  the offset after the last command that only an application can have caused
---@field task lunode.task?

---@class lunode.import.live_options
---@field address string
---@field as lunode.redis.source
---@field target lunode.import.target
---@field once boolean  whether to end after catching up once
---@field stop lunode.task.event  resolved when the operator has stopped the application
---@field on_keys fun(count: integer)
---@field on_copied fun()  called when the node has the keys of all dumps

---@class lunode.import.live
---@field options lunode.import.live_options
---@field shards lunode.import.shard[]
---@field writer lunode.import.writer
---@field commands integer  replicated commands so far
---@field failure string?   the first error of a background task
local methods = {}
local metatable = { __index = methods, __name = "lunode.import.live" }

---Runs `fn` in the background. Its error fails the import.
---@param fn function
---@param ... any
---@return lunode.task
function methods:spawn(fn, ...)
  return task.spawn(function(...)
    local ok, err = pcall(fn, self, ...)
    if not ok and not task.is_interrupt(err) then
      self.failure = self.failure or tostring(err)
    end
  end, ...)
end

---Raises the error of a background task, if one has failed.
function methods:check()
  if self.failure then
    error(self.failure, 0)
  end
end

---Waits until `condition` holds. Raises the error of a background task.
---@param condition fun(): any
function methods:await(condition)
  while not self.failure and not condition() do
    task.sleep(POLL_INTERVAL)
  end
  self:check()
end

---Copies one server's dump, and applies its stream until its replica is closed.
---@param shard lunode.import.shard
function methods:replicate(shard)
  local writer, options = self.writer, self.options
  local replica = source.read_server(shard.address, options.as, writer:sink(options.on_keys))
  shard.replica = replica
  options.target:flush()
  if shard == self.shards[#self.shards] then
    options.on_copied()
  end
  -- A transaction is held back until its EXEC, so that the import never ends within one. It is sent without MULTI,
  -- because a sharded store refuses transactions over several slots.
  local database, held, in_multi, is_lost = 0, {}, false, false
  local err = replica:follow(function(command)
    local name = command[1]:upper()
    if name == "SELECT" then
      database = assert(math.tointeger(command[2]))
    elseif name == "MULTI" or name == "EXEC" then
      in_multi = name == "MULTI"
    elseif not IGNORED[name] then
      held[#held + 1] = { database, command }
      shard.last_write = NOT_THE_APPLICATION[name] and shard.last_write or replica.offset
    end
    if not in_multi then
      for _, entry in ipairs(held) do
        writer:command(entry[1], entry[2])
      end
      self.commands, held = self.commands + #held, {}
    end
  end, function()
    options.target:flush()
    if is_lost then
      is_lost = false
      print(shard.address .. " is reachable again; no changes were missed")
    end
  end, function(why)
    is_lost = true
    print(("%s: %s; retrying"):format(shard.address, why))
  end)
  if err then
    error(#self.shards > 1 and ("%s: %s"):format(shard.address, err) or err, 0)
  end
end

---Waits until the node has every write that the source has acknowledged by now.
---@return integer[] offsets  the ones that were reached, by shard
function methods:catch_up()
  local offsets = {}
  for i, shard in ipairs(self.shards) do
    local replica = assert(shard.replica)
    local history, offset = source.position(shard.address, self.options.as)
    local applied, deadline = nil, nil
    self:await(function()
      if applied ~= replica.applied then
        applied, deadline = replica.applied, loop.now() + STALL_TIMEOUT
      elseif loop.now() > deadline then
        error(("the import is stuck at offset %d of %d of %s"):format(applied, offset, shard.address), 0)
      end
      return replica.history == history and applied >= offset
    end)
    offsets[i] = offset
  end
  self.options.target:flush()
  return offsets
end

---Catches up until the source has received no write for a moment.
function methods:drain()
  local offsets = self:catch_up()
  local deadline = loop.now() + QUIET_TIMEOUT
  repeat
    task.sleep(QUIET_PERIOD)
    local before, is_quiet = offsets, true
    offsets = self:catch_up()
    for i, shard in ipairs(self.shards) do
      is_quiet = is_quiet and shard.last_write <= before[i]
    end
    if is_quiet then
      return
    end
  until loop.now() > deadline
  error("the source is still receiving writes, which the node will lack; stop all its clients before Ctrl-C", 0)
end

---Reports from time to time that the node has caught up.
function methods:report()
  local reported = nil
  while true do
    if reported ~= self.commands then
      local commands, began = self.commands, loop.now()
      if pcall(self.catch_up, self) then -- an unreachable source fails the import only if replication cannot resume
        reported = commands
        print(("the node has all changes up to %.1f s ago: %s so far"):format(loop.now() - began,
          files.count(self.commands, "command")))
      end
    end
    task.sleep(REPORT_INTERVAL)
  end
end

---Keeps keys from expiring on the node, until a last sweep after `done` is resolved.
---@param done lunode.task.event
function methods:sweep(done)
  repeat
    local is_last = done:wait(expiries.SWEEP_INTERVAL)
    self.writer.expiries:sweep()
  until is_last
end

---@param layout string  as source.primaries returned it before the import
function methods:transfer(layout)
  local options, done = self.options, task.event()
  local sweeper <close> = self:spawn(self.sweep, done)
  for _, shard in ipairs(self.shards) do -- one dump at a time, because primaries may share a machine and its disk
    shard.task = self:spawn(self.replicate, shard)
    self:await(function()
      return shard.replica
    end)
  end
  self:catch_up()
  if not options.once then
    print "following the source's changes; stop the application, then press Ctrl-C to finish"
    local reporter <close> = self:spawn(self.report)
    self:await(function()
      return options.stop:is_resolved()
    end)
    reporter:cancel()
    print "applying the remaining changes; another Ctrl-C aborts"
    self:drain()
  end
  for _, shard in ipairs(self.shards) do
    shard.replica:close()
    shard.task:join()
  end
  done:resolve(true)
  sweeper:join()
  self:check()
  if select(2, source.primaries(options.address, options.as)) ~= layout then
    error("the source cluster has moved slots or failed over during the import; start again with an empty node", 0)
  end
end

function methods:stop_replicating()
  for _, shard in ipairs(self.shards) do
    if shard.task then
      shard.task:cancel()
    end
    if shard.replica then
      shard.replica:close()
    end
  end
end

---@param options lunode.import.live_options
---@return integer commands  how many were applied after the dumps
function M.run(options)
  local primaries, layout = source.primaries(options.address, options.as)
  local self = setmetatable({
    options = options, shards = {}, commands = 0, failure = nil,
    writer = writers.new(options.target, expiries.new(options.target), #primaries > 1),
  }, metatable)
  for i, address in ipairs(primaries) do
    self.shards[i] = { address = address, replica = nil, last_write = 0, task = nil }
  end
  if #primaries > 1 then
    print(("the source is a Redis Cluster; importing from its primaries %s"):format(table.concat(primaries, ", ")))
  end
  local ok, err = pcall(self.transfer, self, layout)
  self:stop_replicating()
  if not ok then -- the operator may still use what the node has, so it should have the real expiry times
    task.shield(RESTORE_TIMEOUT, pcall, self.writer.expiries.restore, self.writer.expiries)
    error(err, 0)
  end
  self.writer.expiries:restore()
  return self.commands
end

return M
