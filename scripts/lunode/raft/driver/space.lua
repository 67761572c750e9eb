-- Whether there is room for more entries: in flight, on this member's disk, and on those of a majority. A leader whose
-- disk is full hands over.

local buggify = require "lunode.buggify"
local collections = require "lunode.util.collections"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local requests = require "lunode.raft.driver.requests"
local storage = require "lunode.raft.storage"

local M = {}

local SEGMENT = 32 << 20 -- bytes, as lunode.log has it
local PLENTY = 2 << 30 -- free bytes that suffice for any one command
local HAND_OVER = 10 -- election timeouts between two attempts of a leader with a full disk to let another one lead
local REPORTS = 3 -- heartbeats after which a leader knows whether the disks of the others are full, too
local ENTRY = requests.ENTRY
-- Bytes of proposals in flight above which new ones are refused.
local IN_FLIGHT = buggify.value("raft bytes in flight", 16 << 20, 500)

---@class lunode.raft.space
---@field control lunode.raft.control
---@field options lunode.raft.driver_options
---@field health lunode.raft.health
---@field storage lunode.raft.storage
---@field journal lunode.raft.journal
---@field state table
---@field applier lunode.raft.applier
---@field in_flight integer  bytes of the proposals that have not ended
---@field reserve integer  bytes of the log that are left alone while the disk is full
---@field said_no boolean  `room` has returned EAGAIN
---@field handed_over number  when that was last tried
---@field handing_over lunode.timer?
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.space" }

---@param parts table  the fields from `control` to `applier`
---@return lunode.raft.space
function M.new(parts)
  return setmetatable(collections.merge({
    in_flight = 0, reserve = (parts.options.segment_size or SEGMENT) // 2, plenty_until = 0, said_no = false,
    handed_over = -math.huge, handing_over = nil,
  }, parts), metatable)
end

local function says_full(_, _, code)
  return code ~= nil and storage.is_full(code)
end

---Whether the disk soon takes no more entries: the store cannot flush, or the reserve of the log is all that is left.
---@return boolean
function methods:is_full()
  if self.control.closed then -- its owner's timers may still ask after a failure has closed the log and the store
    return false
  end
  local store = self.applier.store
  local receiving = store and self.state.copies.receiving
  return self.journal.backlog[1] ~= nil or store and says_full(store:room())
    or receiving and says_full(receiving.store:room()) or says_full(self.storage.log:room(self.reserve, false))
end

---The free bytes of the disk; nil if there are plenty.
---@return integer?
function methods:scarce_bytes()
  if self.control.closed or loop.now() < self.plenty_until then -- saves a system call for each response
    return nil
  end
  local free = self.storage.log:free_bytes()
  self.plenty_until = free < PLENTY and 0 or loop.now() + self.options.heartbeat
  return free < PLENTY and free or nil
end

---What a full disk cannot take counts as lost on the way: its sender tries again. The log's reserve is for what was
---proposed before the leader knew, for a new leader's first entry, and for what frees space.
---@param entries table[]  as a peer has sent them
---@return boolean?
function methods:takes(entries)
  if #entries == 0 then
    return true
  elseif self.journal.backlog[1] or self.health.causes.deleted then
    return false
  end
  local bytes = 0
  for i = 1, #entries do
    local payload = entries[i].payload
    bytes = bytes + (type(payload) == "string" and #payload or 0) + ENTRY
  end
  return (self.storage.log:room(bytes))
end

---@param bytes integer  of a proposal that has ended
function methods:release(bytes)
  self.in_flight = self.in_flight - bytes
  assert(self.in_flight >= 0, "invariant: a proposal ends once")
  if self.said_no and self.in_flight <= IN_FLIGHT then
    self:has_room()
  end
end

---Whether the disk takes so many bytes.
---@param bytes integer
---@return true? ok, string? err, lunode.code? code
function methods:disk_room(bytes)
  if self.journal.backlog[1] then
    return nil, "the disk is full", "ENOSPC"
  elseif self.health.causes.deleted then
    return nil, self.health.causes.deleted, "ENOENT"
  end
  local ok, err, code = self.storage.log:room(bytes)
  if storage.is_full(code) then
    self.state:make_room()
  end
  return ok, err, code
end

local function lacks_room(peer, need)
  return peer.full or need and peer.free and peer.free < need
end

-- Whether more can be committed: a majority needs room, with something in reserve for what frees space.
---@param need? integer  free bytes that each member of that majority must have
local function cluster_room(self, need)
  local core = self.control.core
  if not core or core.role ~= "leader" then
    return true
  elseif self:is_full() or need and (self:scarce_bytes() or need) < need then
    return nil, "the disk is full", "ENOSPC"
  end
  local lacking = 0
  for _, peer in ipairs(core.peer_list) do
    lacking = lacking + (peer.voter and lacks_room(peer, need) and 1 or 0)
  end
  if lacking == 0 then -- an unreachable majority is not a matter of space
    return true
  end
  local count = core.config:is_voter(core.id) and 1 or 0
  for _, peer in ipairs(core.peer_list) do
    count = count + (peer.voter and not lacks_room(peer, need) and self.control.is_reachable(peer.id) and 1 or 0)
  end
  if count < core.config.quorum then
    return nil, lacking < core.config.quorum and "a majority of the members is unreachable or has a full disk"
      or "the disks of a majority of the members are full", "ENOSPC"
  end
  return true
end

---Why the disks cannot take so many more bytes, in any number of entries; nil if they can.
---@param bytes integer
---@return string? err
---@return integer spare  bytes that may still be taken from the reserve of full logs
function methods:lack_of_space(bytes)
  local reserve = self.reserve -- each log that is not full has allocated this much
  local ok, err, code = self:disk_room(math.min(bytes, reserve // 2) + ENTRY)
  if ok then -- more needs new segments, and as much again in the store
    ok, err, code = cluster_room(self, bytes > reserve // 2 and 2 * (bytes + reserve) or nil)
  end
  return not ok and storage.is_full(code) and err or nil, reserve // 4
end

---Whether so many bytes can be proposed now.
---@param bytes integer
---@param frees? boolean  what they say frees space
---@return true? room
---@return string? err, lunode.code? code
function methods:room(bytes, frees)
  local ok, err, code = true, nil, nil ---@type boolean?, string?, lunode.code?
  if self.in_flight > IN_FLIGHT then
    ok, err, code = nil, "too much data is waiting to be committed", "EAGAIN"
  elseif self.applier.store and not frees then
    ok, err, code = self.state:room()
  end
  if ok then
    ok, err, code = self:disk_room(bytes + ENTRY)
  end
  if ok and not frees then
    ok, err, code = cluster_room(self)
  end
  if storage.is_full(code) and self:hand_over() then -- the next leader can take what this one would refuse
    err, code = "the leader's disk is full, and another member is taking over", "EAGAIN"
  end
  self.said_no = self.said_no or code == "EAGAIN"
  return ok and true or nil, err, code
end

-- The best voter with free disk space, if a majority has some. Otherwise a new leader would refuse writes too,
-- and might not even commit the entry that it needs to serve reads.
local function successor(core)
  local best, count = nil, 0
  for _, peer in ipairs(core.peer_list) do
    if peer.voter and not peer.full then
      count = count + 1
      local keeps_up = peer.state == "replicate" and (peer.handicap or 0) == 0
      if keeps_up and (not best or core:is_better_successor(peer, best)) then
        best = peer
      end
    end
  end
  return count >= core.config.quorum and best or nil
end

function methods:end_hand_over()
  if self.handing_over then
    self.handing_over:close()
    self.handing_over = nil
    self:has_room() -- the proposals that waited are forwarded or refused now
  end
end

local function transfer_to_successor(self)
  local best = self:is_full() and successor(self.control.core)
  if not best then
    return self:end_hand_over()
  end
  self.handing_over:close()
  self.handing_over = loop.unowned_timer(self.options.election_timeout, function()
    self:end_hand_over()
  end)
  logger.warn("raft: the disk is full: transferring leadership to %s", best.id)
  self.control.step { type = "transfer", to = best.id }
end

---Starts to transfer the leadership of a leader whose disk is full, if a majority of the voters has free space.
---@return boolean in_progress  `on_room` is called when the attempt ends
function methods:hand_over()
  local options, core = self.options, self.control.core
  if not self.handing_over and loop.now() >= self.handed_over + HAND_OVER * options.election_timeout
    and core and core.role == "leader" and self:is_full() and successor(core) then
    self.handed_over = loop.now()
    self.handing_over = loop.unowned_timer(REPORTS * options.heartbeat, function()
      transfer_to_successor(self)
    end)
  end
  return self.handing_over ~= nil
end

---There may be room again: who was told that there is none hears of it.
function methods:has_room()
  if self.said_no then
    self.said_no = false
    requests.call(self.options.on_room)
  end
end

function methods:close()
  return self.handing_over and self.handing_over:close()
end

return M
