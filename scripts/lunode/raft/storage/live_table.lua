-- Reads the state of a machine that is a table in slices, during which no entry is applied. It reports a state that
-- cannot be saved, or that is too large for a table. Part of pieces.lua.

local equality = require "lunode.util.equality"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local slices = require "lunode.raft.storage.slices"
local table_snapshot = require "lunode.raft.storage.table_snapshot"

local M = {}

local MAX_DELAY = 250000 -- fields of work for which a digest may keep entries waiting
local ABANDONED = "the state was not read to its end"

---@class lunode.raft.live_table
---@field private readers table<table, fun()>  the functions that finish them
---@field is_large boolean  its last digest needed a time without entries
---@field private parts lunode.raft.state_parts
---@field private has_warned boolean
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.live_table" }

---@param parts lunode.raft.state_parts
---@return lunode.raft.live_table
function M.new(parts)
  return setmetatable({ parts = parts, readers = {}, is_large = false, has_warned = false }, metatable)
end

-- A collection would keep the entries waiting for longer, and its step after the growth of a large table is most of a
-- cycle. A negative step lets the heap grow by that much first, so the memory stays bounded.
local function postpone_collector()
  collectgarbage("step", -math.floor(collectgarbage "count"))
end

local function resume_collector()
  if collectgarbage "isrunning" then
    collectgarbage "restart"
  end
end

-- Returns whether further slices follow.
local function read(self, work, fn)
  local parts, reader = self.parts, { is_done = false }
  local state = parts.applier.machine.get_table()
  local finish = slices.run(function(spend) return work(state, spend) end, function(result, err)
    local has_held = self.readers[reader] ~= nil
    reader.is_done, self.readers[reader] = true, nil
    if parts.storage.is_closed then
      return fn(nil, "the member has stopped")
    elseif err ~= ABANDONED then
      parts.health:set_unsaved(err)
    end
    fn(result, err)
    if has_held and not parts.storage.is_closed then
      parts.on_room()
    end
  end)
  if not reader.is_done then
    self.readers[reader] = finish
  end
  return not reader.is_done
end

---@return boolean  whether entries have to wait
function methods:is_read()
  return next(self.readers) ~= nil
end

---Lets all readers finish at once, because the table is about to be replaced.
function methods:finish()
  for _, finish in pairs(self.readers) do -- their callbacks run later, so the order does not show
    finish()
  end
end

---@param what string  such as "a reload"
---@param seconds number  for which it has kept entries waiting
function methods:note_delay(what, seconds)
  local timeout = self.parts.options.election_timeout
  if seconds >= timeout / 3 and not self.has_warned then
    self.has_warned = true
    logger.warn("raft: %s of `state` has taken %.2f s, and the election timeout is %g s; the table is getting too "
      .. 'large, so follow "Moving from snapshots to a store" in docs/guide/deploy.md', what, seconds, timeout)
  end
end

---@param fn fun(parts: (fun(): string?)?, err: string?)  may be called at once
function methods:snapshot(fn)
  local began = loop.clock()
  local is_long
  is_long = read(self, table_snapshot.parts, function(parts, err)
    if is_long then
      resume_collector()
    end
    self:note_delay("a snapshot", loop.clock() - began)
    fn(parts, err)
  end)
  if is_long then
    postpone_collector()
  end
end

---The digest of a large state is abandoned as soon as an entry waits.
---@param fn fun(digest: integer?, fields: integer)  may be called at once; `fields` is the work that was done
function methods:digest(fn)
  local parts, total = self.parts, 0
  read(self, function(state, spend)
    return equality.digest(state, function(fields)
      total = total + fields
      if total > MAX_DELAY and (parts.applier.to_apply[1] or parts.storage.is_closed) then
        error(ABANDONED, 0)
      end
      spend(fields)
    end)
  end, function(digest)
    self.is_large = total > MAX_DELAY
    fn(digest, total)
  end)
end

return M
