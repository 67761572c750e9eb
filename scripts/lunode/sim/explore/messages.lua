-- Watches the messages between the nodes of a plan: which kinds there are, and who leads. It knows no protocol: the
-- leader is the node that has last broadcast the kind of message that is broadcast most often.

local decoded = require "lunode.sim.decoded"
local hash = require "lunode.hash"

local M = {}

local RECENT = 0.8 -- seconds for which a kind can be chosen after its last message, and is then awaited
local TAKEOVER = 0.3 -- seconds for which a new leader has not acted as one

---@class lunode.sim.message_watch
---@field on_lead? fun(node: lunode.sim.node)  called once, when a node other than `deposed` acts as the leader
---@field ignored lunode.sim.node?  as a sender
---@field deposed lunode.sim.node?
---@field private plan lunode.sim.plan
---@field private kinds table<string, table>  by name: the last message, the broadcasts, and who waits for the next
---@field private held table[]  the messages that wait to be overtaken
---@field private leading table  one of the kinds
local methods = {}
local metatable = { __index = methods }

---@param plan lunode.sim.plan
---@return lunode.sim.message_watch
function M.watch(plan)
  local leading = { broadcasts = 0, changes = 0, broadcaster = plan.victim }
  return setmetatable({ plan = plan, kinds = {}, held = {}, leading = leading }, metatable)
end

---@return lunode.sim.node
function methods:leader()
  return self.leading.broadcaster
end

---@return boolean
function methods:has_leader()
  return self.leading.broadcasts > self.leading.changes * #self.plan.nodes
end

---Chooses one of the recent kinds, a rare one as often as a frequent one, and calls `fn` at its n-th message from now.
---A broadcast counts once. The choice is by hash, so a further kind in the protocol changes few choices.
---@param salt integer
---@param n integer
---@param prefers_broadcasts boolean
---@param fn fun(from: lunode.sim.node, to: lunode.sim.node, kind: string)
function methods:await(salt, n, prefers_broadcasts, fn)
  local now, best, highest = self.plan.world.now, nil, -1
  for name, kind in pairs(self.kinds) do
    local rank = hash.of(salt, name) >> 2 | (prefers_broadcasts and kind.broadcaster and 1 << 62 or 0)
    if kind.at > now - RECENT and rank > highest then
      best, highest = name, rank
    end
  end
  if best then
    table.insert(self.kinds[best].waiting, { left = n, fn = fn, ends = now + RECENT })
  end
end

---Calls `fn` when a node, or any, next sends a kind of message that has been seen, unless that is after `ends`.
---@param node lunode.sim.node?
---@param name string
---@param ends number
---@param fn fun(from: lunode.sim.node, to: lunode.sim.node)
function methods:await_from(node, name, ends, fn)
  table.insert(self.kinds[name].waiting, { left = 1, from = node, fn = fn, ends = ends })
end

---Calls `fn` when nodes other than `from` have sent `to` n messages of this kind.
---@param from lunode.sim.node
---@param to lunode.sim.node
---@param name string
---@param n integer
---@param fn fun()
function methods:await_overtaking(from, to, name, n, fn)
  table.insert(self.held, { from = from, to = to, name = name, left = n, fn = fn })
end

local function count_overtaking(self, node, to, name)
  for i = #self.held, 1, -1 do
    local held = self.held[i]
    held.left = held.left - (held.to == to and held.name == name and held.from ~= node and 1 or 0)
    if held.left == 0 then
      table.remove(self.held, i).fn()
    end
  end
end

local function on_broadcast(self, kind, node, at)
  local is_new = kind.broadcaster ~= node and at > (kind.broadcast_at[node] or -math.huge) + TAKEOVER
  kind.changes = kind.changes + (kind.broadcaster ~= node and 1 or 0)
  kind.broadcasts, kind.broadcaster, kind.broadcast_at[node] = kind.broadcasts + 1, node, at
  self.leading = kind.broadcasts > self.leading.broadcasts and kind or self.leading
  if kind ~= self.leading then
    return
  end
  local world = self.plan.world
  if is_new and self:has_leader() and world.traffic.on_takeover then
    world:at(at, world.traffic.on_takeover, node)
  end
  if self.on_lead and node ~= self.deposed then
    world:at(at, self.on_lead, node)
    self.on_lead = nil
  end
end

---@param node lunode.sim.node
---@param at number
---@param data string
---@param to lunode.sim.node
function methods:on_send(node, at, data, to)
  local name = to ~= node and node ~= self.ignored and self.plan.targets[to] and decoded.kind(data)
  if not name then
    return
  end
  count_overtaking(self, node, to, name)
  local kind = self.kinds[name] or { broadcasts = 0, changes = 0, broadcast_at = {}, waiting = {} }
  if kind.at == at and kind.from == node then
    return kind.to ~= to and name ~= "reply" and on_broadcast(self, kind, node, at) or nil
  end
  self.kinds[name], kind.at, kind.from, kind.to = kind, at, node, to
  for i = #kind.waiting, 1, -1 do
    local waiter = kind.waiting[i]
    waiter.left = waiter.left - ((waiter.from or node) == node and 1 or 0)
    if waiter.left == 0 and at <= table.remove(kind.waiting, i).ends then
      waiter.fn(node, to, name)
    end
  end
end

return M
