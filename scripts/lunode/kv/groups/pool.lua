-- The connections by which a node passes commands on to other groups' nodes: one for each address and protocol, which
-- all sessions share, and one of its own for a session that blocks. Makes them when they are needed, and gives up those
-- on which nothing comes back.
local links = require "lunode.kv.groups.links"

local M = {}

---@class lunode.kv.link_pool
---@field private node lunode.kv.node
---@field private links table<string, lunode.kv.link>  the shared ones, by protocol and address
---@field private list lunode.kv.link[]                the same
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.link_pool" }

---@param node lunode.kv.node
---@param on_reply function  as of links.new
---@param on_lost function
---@return lunode.kv.link_pool
function M.new(node, on_reply, on_lost)
  return setmetatable({ node = node, links = {}, list = {}, on_reply = on_reply, on_lost = on_lost }, metatable)
end

---@param session lunode.kv.session
---@param address string
---@return lunode.kv.link
function methods:own(session, address)
  local link = session.own_link
  if not link or link.closed or link.address ~= address or link.protocol ~= session.protocol then
    if link then
      link:abort()
    end
    link = links.new(self.node, address, session.protocol, self.on_reply, self.on_lost)
    session.own_link = link
  end
  return link
end

---@param address string
---@param protocol 2|3
---@param lane string?  names a separate link, for commands that must not wait for the others
---@return lunode.kv.link
function methods:shared(address, protocol, lane)
  local key = (lane or "") .. protocol .. address
  local link = self.links[key]
  if not link or link.closed then
    link = links.new(self.node, address, protocol, self.on_reply, self.on_lost)
    self.links[key], self.list[#self.list + 1] = link, link
  end
  return link
end

---To be called several times in an election timeout.
---@param seconds number  since the last time
function methods:tick(seconds)
  local open = {}
  for _, link in ipairs(self.list) do
    local first = link:first()
    link.quiet = first and not first.entry.lasts and link.quiet + seconds or 0
    if link.quiet > self.node.writes.patience then
      link:abort()
    end
    open[#open + 1] = not link.closed and link or nil
  end
  self.list = open
end

---How many nodes have yet to answer something.
---@return integer
function methods:count_waiting()
  local count = 0
  for _, link in ipairs(self.list) do
    count = count + (link:first() and 1 or 0)
  end
  return count
end

function methods:close()
  for _, link in ipairs(self.list) do
    link:abort()
  end
end

return M
