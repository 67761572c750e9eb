-- Decides from one voter's measurements which other voters are much slower than a majority. Does no I/O: pace.lua
-- measures, and acts on the result.
--
-- A slow sample adds a point, and a fast one takes half a point. So a short stall is forgotten, and a member that
-- stalls for most of the time is not.

local M = {}

M.FLOOR = 0.05 -- seconds; a shorter delay is never slow
local SYNC_FACTOR = 10 -- times the majority's sync
local TRIP_FACTOR = 20 -- times the majority's round trip; those between regions differ by a factor of 15
local GAIN = 2 -- times the majority's other delay, which a new leader would still have
local TURNS = 4 -- times `busy`: a round trip or a sync waits for several loop iterations
local MAX_DISTANCE = 0.15 -- seconds
local SUSPECT, MAX_POINTS = 8, 10
local FAST, UNUSED = -0.5, -0.1 -- points; an unused disk says little about its speed

---Times are in seconds.
---@class lunode.raft.slowness
---@field trip number  the last round trip, behind the data on its link; infinite without a connection
---@field distance number  the shortest round trip so far
---@field sync number  of its log, as last reported
---@field has_synced boolean  since the report before
---@field busy number  the most that it has recently computed between two heartbeats
---@field points number
---@field is_suspect boolean
---@field finding lunode.raft.finding?  of the last slow sample

---@alias lunode.raft.finding { what: "syncs"|"round trips", seconds: number, usual: number }

---@return lunode.raft.slowness
function M.new()
  return { trip = 0, distance = MAX_DISTANCE, sync = 0, has_synced = false, busy = 0, points = 0, is_suspect = false }
end

-- The least value that so many of the connected peers reach, without one of them.
local function reached_by(count, peers, excluded, field)
  local values = {}
  for i, peer in ipairs(peers) do
    values[i] = peer ~= excluded and peer.trip < math.huge and peer[field] or math.huge
  end
  table.sort(values)
  return values[count]
end

local function examine(peer, trip, sync)
  local least = math.max(M.FLOOR, TURNS * peer.busy) -- another leader would have the same work
  if peer.trip == math.huge then
    return nil
  elseif peer.has_synced and peer.sync > math.max(least, SYNC_FACTOR * sync, GAIN * trip) then
    return { what = "syncs", seconds = peer.sync, usual = sync }
  elseif peer.trip > math.max(least + 2 * peer.distance, TRIP_FACTOR * trip, GAIN * sync) then
    return { what = "round trips", seconds = peer.trip, usual = trip }
  end
end

---Takes one sample of each peer.
---@param peers lunode.raft.slowness[]  the other voters
---@param quorum integer
---@param own_sync number
function M.judge(peers, quorum, own_sync)
  for _, peer in ipairs(peers) do
    local trip = reached_by(quorum - 1, peers, peer, "trip")
    local sync = math.max(own_sync, reached_by(quorum - 1, peers, peer, "sync"))
    local finding, change = examine(peer, trip, sync), FAST
    if finding then
      peer.finding, change = finding, 1
    elseif trip == math.huge and examine(peer, 0, 0) then
      change = 0 -- there is no majority to compare it with, which does not show that it has recovered
    elseif peer.finding and peer.finding.what == "syncs" and not peer.has_synced then
      change = UNUSED
    end
    peer.points = math.max(0, math.min(peer.points + change, MAX_POINTS))
    peer.is_suspect = peer.points >= SUSPECT or peer.is_suspect and peer.points > 0
  end
end

---@param finding lunode.raft.finding
---@return string
function M.describe(finding)
  return ("its %s take %.0f ms, and the majority's %.1f ms"):format(finding.what, 1000 * finding.seconds,
    1000 * finding.usual)
end

return M
