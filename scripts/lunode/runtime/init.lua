-- Opens what every kind of node has: a log, a store, their health, and for a replicated log the Raft driver. The kind
-- supplies the state machine. runtime/process reads only this record, so it never asks which kind it runs.

local healths = require "lunode.raft.health"
local log_scrub = require "lunode.raft.repair.log_scrub"

local M = {}

---A node has a driver or a replica. A custom node always has a replica, for `self.store`, and may have both.
---@class lunode.node.runtime
---@field driver lunode.raft.driver?  of the replicated log
---@field replica lunode.replica?  the log that has no second copy
---@field health lunode.raft.health  the driver's if there is one
---@field replica_health lunode.raft.health?
---@field check_replica (fun(): boolean)?  scrubs the replica; the kind calls it several times a second, between
---  entries. It returns true while once a second is enough
---@field copies lunode.node.copies?  see `backups`
---@field releases lunode.node.release_member?  in a process
---@field followed { since: number, to: number }?  what a continuous backup covers, in seconds since the epoch
---
--- The kind sets these:
---@field code fun(): lunode.code_report
---@field estimate fun(): integer  about how many rows a backup has
---@field capture? fun(fn: lunode.node.copies.on_snapshot)  takes a backup's snapshot, unless that is just the store's
---@field shard lunode.groups.place?
---@field links lunode.node.custom.links?  connections between the members that are not the driver's
---@field track_writes? fun(): fun(): string?  if lunode.barrier holds the output of the process
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.runtime" }

---@return lunode.node.runtime
function M.new()
  return setmetatable({ code = function() return {} end, estimate = function() return 0 end }, metatable)
end

local function watch(replica)
  local health = healths.new(replica.dir, function()
    return not replica.closed and replica.store or nil
  end)
  health:watch("full", function()
    if replica.closed then
      return nil
    end
    local stats = replica.log:stats()
    if stats.full then -- the log tries again only when it is asked, and a node that is not ready gets no writes
      replica.log:room(stats.disk_bytes // stats.segments, false)
    end
    local is_full = stats.full or replica.store:stats().full
    return is_full and healths.FULL
  end)
  health:watch("stalled", function()
    return health:stalled_sync(replica:syncing_since())
  end)
  function health.on_change()
    replica.refusal = health.causes.deleted
  end
  function replica.on_flush_error(err)
    health:flush_failed(function()
      replica:fail(err)
    end)
  end
  local scrub_log = log_scrub.new(replica.log, health, function(index)
    if replica.store:stats().durable < index then
      return replica:flush_store()
    end
    replica.log:truncate_prefix(index)
  end)
  return health, function()
    health:tick()
    if replica.closed or scrub_log() or replica:syncing_since() < math.huge then
      return false
    end
    return health:is_at_rest()
  end
end

---Opens the replica, or replaces a closed one. The kind then calls its `recover`.
---@param options lunode.replica_options
---@return lunode.replica? replica
---@return string? err, lunode.code? code, string? reason  as replica.open
function methods:open_replica(options)
  options.for_node = true
  local replica, err, code, reason = require("lunode.replica").open(options)
  if replica then
    local health, check = watch(replica)
    self.replica, self.replica_health, self.check_replica = replica, health, check
    self.health = self.driver and self.health or health
  end
  return replica, err, code, reason
end

---@param given lunode.node.cluster_options
---@param options lunode.raft.driver_options  the kind's own
---@return lunode.raft.driver? driver
---@return string? err, lunode.code? code, string? reason  as driver.open
function methods:open_driver(given, options)
  options.node = options.node or {}
  function options.node.code()
    return self.code()
  end
  local driver, err, code, reason = require("lunode.runtime.member").open(given, options)
  if driver then
    self.driver, self.health = driver, driver:get_health()
  end
  return driver, err, code, reason
end

---@return lunode.store_handle  the replica's if there are two. A driver's is replaced when it installs a snapshot
function methods:store()
  return (self.replica or self.driver).store
end

---@return lunode.log_handle  the replicated one if there are two
function methods:log()
  return self.driver and self.driver:log() or self.replica.log
end

---@return table  as `store:stats()`, of both stores together if there are two
function methods:store_stats()
  local stats, other = self:store():stats(), self.replica and self.driver and self.driver.store
  for name, value in pairs(other and other:stats() or {}) do -- into another table: the order does not show
    if type(value) == "number" then
      stats[name] = name:find "_time$" and math.max(stats[name], value) or stats[name] + value
    else
      stats[name] = stats[name] or value
    end
  end
  return stats
end

---REQUIRES: all logs are open.
---@return lunode.node.copies
function methods:backups()
  self.copies = self.copies
    or require("lunode.runtime.copies").new(function() return self:store() end, self.estimate, self.health,
      self.capture)
  function self.copies.releases()
    return self.releases and self.releases.store
  end
  return self.copies
end

---Lets another member lead, if this one does.
---@param fn fun()  called once, perhaps at once
function methods:hand_over(fn)
  if not self.driver then
    return fn()
  end
  self.driver:get_admin():hand_over(fn)
end

---@return lunode.node.custom.discovery?  if the members are those that are connected
function methods:discovery()
  return self.links and self.links.discovery
end

---@class lunode.node.peer_channel
---@field others fun(): string[]  the ids of the other members
---@field connected fun(): string[]
---@field is_open fun(): boolean  the members have connections to each other at all
---@field tell fun(id: string, ...: any)  best effort

---Messages among the members that neither the kind nor its script sees.
---@param word string
---@param on_told fun(from: string, ...: any)
---@return lunode.node.peer_channel
function methods:channel(word, on_told)
  local carrier = self.driver or self.links
  local channel = { tell = carrier and carrier:route(word, on_told) }
  function channel.others()
    return carrier and carrier:others() or {}
  end
  function channel.connected()
    local ids = {}
    for _, id in ipairs(channel.others()) do
      if carrier and carrier:is_connected(id) then
        ids[#ids + 1] = id
      end
    end
    return ids
  end
  function channel.is_open()
    return self.driver ~= nil or self.links ~= nil and self.links.connector ~= nil
  end
  return channel
end

---@param primary string?
---@param alternate string?  also accepted, during a rotation
function methods:set_secrets(primary, alternate)
  for _, links in pairs { self.driver, self.links } do -- in any order
    links:set_secrets(primary, alternate)
  end
end

return M
