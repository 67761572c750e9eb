-- Detects nodes that have stopped responding although their connections stay open, such as a frozen process, and closes
-- all links to them.
--
-- Silence on one link proves nothing: a blocking command, a long script or a subscription may be silent indefinitely.
-- So if a node owes something and is silent on all links, it is pinged on a link of its own.
local entries = require "lunode.kv.entry"
local links = require "lunode.kv.groups.links"
local logger = require "lunode.logger"
local peers = require "lunode.kv.groups.peers"
local resp = require "lunode.resp"
local sorted = require "lunode.sorted"

local M = {}

local CHECKS = 10 -- per request timeout
local PING_AFTER = 3 -- checks without a message

local PING = peers.add_command(entries.new("link_ping", {
  counted_as = false, log_name = "\0ping", flags = { "admin", "allow_busy" },
  run = function()
    return resp.OK
  end,
}))

---@class lunode.kv.liveness_peer
---@field links lunode.kv.link[]
---@field silent integer  consecutive checks without a message
---@field probe lunode.kv.link?

---@class lunode.kv.liveness
---@field private node lunode.kv.node
---@field private peers table<string, lunode.kv.liveness_peer>  by address
---@field private elapsed number  seconds since the last check
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.liveness" }

---@param node lunode.kv.node
---@return lunode.kv.liveness
function M.new(node)
  return setmetatable({ node = node, peers = {}, elapsed = 0 }, metatable)
end

---Watches a link until it closes.
---@param link lunode.kv.link
function methods:add(link)
  self.peers[link.address] = self.peers[link.address] or { links = {}, silent = 0 }
  table.insert(self.peers[link.address].links, link)
end

local function ignore() end

---@param peer lunode.kv.liveness_peer
local function abort(peer)
  for _, link in ipairs(peer.links) do
    link:abort()
  end
end

---@private
---@param address string
---@param peer lunode.kv.liveness_peer
function methods:check(address, peer)
  local open, is_awaited, was_heard = {}, false, false
  for _, link in ipairs(peer.links) do
    was_heard, link.was_heard = was_heard or link.was_heard, false
    if not link.closed then
      open[#open + 1], is_awaited = link, is_awaited or link:is_waiting()
    end
  end
  peer.links, peer.silent = open, is_awaited and not was_heard and peer.silent + 1 or 0
  if not open[1] then
    self.peers[address] = nil
  elseif not is_awaited and peer.probe then
    peer.probe:abort()
    peer.probe = nil
  elseif peer.silent > PING_AFTER + CHECKS then
    logger.warn("groups: the node at %s does not respond; closing the connections to it", address)
    abort(peer)
  elseif peer.silent == PING_AFTER then
    if not peer.probe or peer.probe.closed then
      peer.probe = links.new(self.node, address, 2, ignore, ignore)
    end
    peer.probe:send { request = resp.command(PING.log_name), entry = PING }
  end
end

---To be called several times in an election timeout. It counts calls and reads no clock, so that a pause of this node
---is not blamed on the others.
---@param seconds number  the interval of the calls
function methods:tick(seconds)
  self.elapsed = self.elapsed + seconds
  if self.elapsed >= self.node.writes.patience / CHECKS then
    self.elapsed = 0
    for _, address in ipairs(sorted.keys(self.peers)) do
      self:check(address, self.peers[address])
    end
  end
end

function methods:close()
  for _, address in ipairs(sorted.keys(self.peers)) do
    abort(self.peers[address])
  end
end

return M
