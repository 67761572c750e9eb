-- Follows the keys that begin with a prefix: reads them, then asks for the events from the next revision on. After a
-- broken connection it goes on where it was; where etcd has no more of these events, it reads anew.

local json = require "lunode.json"
local loop = require "lunode.loop"
local members = require "lunode.etcd.members"
local task = require "lunode.task"
local wire = require "lunode.etcd.wire"

local M = {}

M.OPTIONS = {
  on_reset = { "callback" }, on_events = { "callback" }, on_error = { "callback" }, from_revision = { "count" },
}

local LASTING = 1 -- seconds after which a stream that breaks is asked for anew at once

---A change of a watched key.
---@class lunode.etcd.event
---@field type "put"|"delete"
---@field key string
---@field value string?  the new value, for "put"
---@field mod_revision integer  the revision of the change

---The callbacks and options of `client:watch`.
---@class lunode.etcd.watch_options
---@field on_reset fun(rows: lunode.etcd.row[], revision: integer)  receives all current keys: at the start, and
---  whenever events may have been missed
---@field on_events fun(events: lunode.etcd.event[], revision: integer)  receives the changes since the last callback,
---  up to a revision
---@field on_error? fun(err: lunode.rpc.error)  called once for each interruption; the watch resumes automatically
---@field from_revision? integer  start with the events from this revision instead of on_reset (default: list the keys
---  first)

---A running watch, as `client:watch` returns it.
---@class lunode.etcd.watch
---@field private client lunode.etcd.client
---@field private range table     the request of its keys
---@field private options lunode.etcd.watch_options
---@field private next integer?   the first revision that was not seen; nil: all has to be read
---@field private cluster string?  whose revisions these are
---@field private term integer    of etcd's Raft, at that revision
---@field private closed boolean
---@field private follower lunode.task
local methods = {}
local metatable = { __index = methods, __name = "lunode.etcd.watch" }

-- Calls back, and waits until that has returned. In a task of its own: so it may close the watch, and go on; and an
-- error in it ends nothing else.
local function tell(self, name, ...)
  local callback = self.options[name]
  if not callback then
    return
  end
  local told = task.spawn(function(...)
    if not self.closed then
      callback(...)
    end
  end, ...)
  local ok, err = pcall(told.join, told)
  if not ok and task.is_interrupt(err) then
    error(err, 0)
  elseif not ok then
    loop.report(tostring(err), err)
  end
end

local function read_all(self)
  local answer, err = self.client.members:ask("/v3/kv/range", self.range, true)
  if not answer then
    return err
  end
  local revision = wire.revision(answer)
  self.next, self.cluster, self.term = revision + 1, answer.header.cluster_id, wire.integer(answer.header.raft_term)
  tell(self, "on_reset", wire.rows(answer), revision)
end

-- Whether a header is of an etcd that has less than was seen: one made from a backup, or another one.
local function is_behind(self, header)
  return self.cluster and header.cluster_id ~= self.cluster or wire.integer(header.revision) < self.next - 1
    or wire.integer(header.raft_term) < self.term
end

-- The member may only be late. A read tells, as it is answered with what a majority has.
local function check_history(self, header)
  if is_behind(self, header) then
    local answer = self.client.members:ask("/v3/kv/range", { key = self.range.key, count_only = true }, true)
    if not answer then
      return false
    elseif is_behind(self, answer.header) then
      self.next = nil
      return false
    end
  end
  self.cluster = header.cluster_id
  return true
end

local function read_events(self, given)
  local events = {}
  for _, event in ipairs(given) do
    local row = wire.row(event.kv)
    if row.mod_revision >= self.next then -- else it comes a second time
      events[#events + 1] = {
        type = event.type == "DELETE" and "delete" or "put", key = row.key, mod_revision = row.mod_revision,
        value = event.type ~= "DELETE" and row.value or nil,
      }
    end
  end
  if #events > 0 then
    local revision = events[#events].mod_revision
    self.next = revision + 1
    tell(self, "on_events", events, revision)
  end
end

-- One connection's worth of events.
local function follow(self)
  local alive = false
  local err = self.client.members:stream("/v3/watch", {
    create_request = json.object {
      key = self.range.key, range_end = self.range.range_end, start_revision = ("%d"):format(self.next),
    },
  }, function(message)
    if message.canceled then
      self.next = nil -- these events are no longer there
      return false
    elseif message.created and not check_history(self, message.header) then
      return false
    end
    alive = true
    read_events(self, message.events or {})
    return true
  end)
  if err and err.code == "EMSGSIZE" and not alive then
    self.next = nil
  end
  return alive, err
end

local function run(_, self)
  local failures, told = 0, false
  while true do
    local alive, err, begun = false, nil, loop.clock()
    if not self.next then
      err = read_all(self)
    end
    if self.next then
      alive, err = follow(self)
    end
    if alive then
      told = false
    elseif err and not told then
      told = true
      tell(self, "on_error", err)
    end
    failures = loop.clock() - begun > LASTING and 0 or failures + 1
    task.sleep(members.pause(failures, members.PATIENT))
  end
end

---@param client lunode.etcd.client
---@param prefix string
---@param options lunode.etcd.watch_options
---@return lunode.etcd.watch
function M.new(client, prefix, options)
  local self = setmetatable({
    client = client, range = wire.prefix(prefix), options = options, next = options.from_revision, cluster = nil,
    term = 0, closed = false, follower = nil,
  }, metatable)
  self.follower = client:start(run, self)
  return self
end

---Stops the watch. No callback is called afterwards.
function methods:close()
  self.closed = true
  self.client:stop(self.follower)
end

return M
