-- A distributed key-value store in the style of Dynamo (DeCandia et al., 2007), for Redis clients: GET, SET and DEL.
-- Consistent hashing gives each key its replicas, reads and writes use a majority of them, and reads repair the
-- replicas that are behind.
--
--   lunode up examples/dynamo.lua --members 5
--   redis-cli -p 7000 set greeting hello
--
-- Unlike Dynamo, it orders writes by version and has no sloppy quorums, so GET and SET are linearizable (Attiya,
-- Bar-Noy and Dolev, 1995). DEL leaves a tombstone, and its count is not atomic. The members must not change, because
-- keys are not moved.
local hash = require "lunode.hash"
local loop = require "lunode.loop"
local node = require "lunode.node"
local resp = require "lunode.resp"
local task = require "lunode.task"

local POINTS = 64 -- on the ring, for each member
local NONE = { version = 0, tag = 0 } -- the record of a key that was never written

-- Each point of the ring lists its replicas: the first `count` distinct members at or after it.
local function ring_of(members, count)
  local ring = {}
  for _, id in ipairs(members) do
    for i = 1, POINTS do ring[#ring + 1] = { at = hash.of(i, id), id = id } end
  end
  table.sort(ring, function(a, b) return a.at < b.at end)
  for i, point in ipairs(ring) do
    local ids, seen = {}, {}
    point.replicas = { members = ids, timeout = 5 } -- as the options of a quorum
    while #ids < math.min(count, #members) do
      local id = ring[i].id
      if not seen[id] then ids[#ids + 1], seen[id] = id, true end
      i = i % #ring + 1
    end
  end
  return ring
end

local function replicas_of(ring, key)
  local at, low, high = hash.of(0, key), 1, #ring + 1
  while low < high do
    local middle = (low + high) // 2
    if ring[middle].at < at then low = middle + 1 else high = middle end
  end
  return (ring[low] or ring[1]).replicas
end

-- The random tag orders concurrent writes that chose the same version.
local function is_newer(a, b) return a.version > b.version or a.version == b.version and a.tag > b.tag end

local function start(self)
  local ring = ring_of(self.members, self.settings.replicas)
  self.peers:serve {
    get = function(_, key, omits_value)
      local record = self.store:get(key) or NONE
      if omits_value and record.value then record.value = true end
      return record
    end,
    put = function(_, key, record)
      if is_newer(record, self.store:get(key) or NONE) then
        local ok, err = pcall(self.store.put, self.store, key, record)
        if not ok then return nil, tostring(err), err.code end -- a member with a full disk still answers `get`
      end
      return true -- sent after the write is on disk
    end,
  }

  local function quorum(method, key, argument)
    return assert(self.peers:quorum(method, { key, argument }, replicas_of(ring, key)))
  end

  -- Returns the newest record of a majority, and whether some of that majority lack it.
  local function newest(key, omits_value)
    local replies = quorum("get", key, omits_value)
    local best, oldest = replies[1].value, replies[1].value
    for i = 2, #replies do
      local record = replies[i].value
      if is_newer(record, best) then best = record elseif is_newer(oldest, record) then oldest = record end
    end
    return best, is_newer(best, oldest)
  end

  local function write(key, value) -- returns the number of values that it has replaced
    local old = newest(key, true)
    quorum("put", key, { version = old.version + 1, tag = loop.random(1, math.maxinteger), value = value })
    return old.value and 1 or 0
  end

  local commands = { DEL1 = write } -- by name and number of arguments
  function commands.PING0() return resp.status "PONG" end
  function commands.SET2(key, value) return write(key, value) and resp.status "OK" end
  function commands.GET1(key)
    local record, is_partial = newest(key)
    if is_partial then quorum("put", key, record) end -- read repair: no later read can return an older value
    return record.value
  end

  self:listen { decoder = "resp", on_message = task.handler(function(_, name, ...)
    local command = commands[name:upper() .. select("#", ...)]
    if not command then return resp.error "ERR expected GET key, SET key value or DEL key" end
    local ok, reply = pcall(command, ...)
    return not ok and resp.error("ERR " .. tostring(reply)) or reply
  end) }
end

return node.define { name = "dynamo", settings = { replicas = 3 }, start = start }
