-- Watches the messages between the nodes of a plan: which kinds there are, and who leads. It knows no protocol: the
-- leader is the node that has last broadcast the kind of message that is broadcast most often. If no node leads in that
-- way, as when followers pull, it is the node that gives a frequent kind of answer to all the others.

local hash = require "lunode.hash"
local sorted = require "lunode.sorted"
local wires = require "lunode.sim.net.wires"

local M = {}

local RECENT = 0.8 -- seconds for which a kind can be chosen after its last message, and is then awaited
local TAKEOVER = 0.3 -- seconds for which a new leader has not acted as one

---@class lunode.sim.message_watch
---@field on_lead? fun(node: lunode.sim.node)  called once, when a node other than `deposed` acts as the leader
---@field on_message? fun(from: lunode.sim.node, to: lunode.sim.node, kind: string)
---@field ignored lunode.sim.node?  as a sender
---@field deposed lunode.sim.node?
---@field is_pulled boolean?  the leader is recognized by its answers
---@field has_datagrams boolean?  the nodes have exchanged some
---@field private plan lunode.sim.plan
---@field private kind_of fun(data: string, segment: lunode.sim.segment?): string?
---@field private kinds table<string, table>  by name: the last message, the broadcasts, and who waits for the next
---@field private answers table<string, table>  series, by the kinds of the request and of the answer
---@field private asked table<lunode.sim.link, string>  the kind of a link's last message, until it is answered
---@field private leading table  the series that shows the leader
local methods = {}
local metatable = { __index = methods }

-- A series is the broadcasts or the answers of one kind. `changes` counts the changes of the node that sends them.
local function new_series(node)
  return { count = 0, changes = 0, node = node, last_at = {} }
end

---@param plan lunode.sim.plan
---@return lunode.sim.message_watch
function M.watch(plan)
  return setmetatable({
    plan = plan, kind_of = wires.follow_kinds(), kinds = {}, answers = {}, asked = {},
    leading = new_series(plan.victim),
  }, metatable)
end

---@return lunode.sim.node
function methods:leader()
  return self.leading.node
end

-- Positive if one node sends most of the series.
local function steadiness(self, series)
  return series.count - series.changes * #self.plan.nodes
end

---Decides how the leader is recognized from now on, and returns whether there is one.
---@return boolean
function methods:find_leader()
  local most = 0
  for _, series in pairs(self.answers) do
    most = math.max(most, series.count)
  end
  for _, name in ipairs(steadiness(self, self.leading) <= 0 and sorted.keys(self.answers) or {}) do
    local series = self.answers[name]
    if series.count >= most / 4 and steadiness(self, series) > math.max(0, steadiness(self, self.leading)) then
      self.leading, self.is_pulled = series, true
    end
  end
  return steadiness(self, self.leading) > 0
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
    local rank = hash.of(salt, name) >> 2 | (prefers_broadcasts and kind.broadcasts.node and 1 << 62 or 0)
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

local function extend(self, series, node, at, may_lead)
  local is_new = series.node ~= node and at > (series.last_at[node] or -math.huge) + TAKEOVER
  series.changes = series.changes + (series.node ~= node and 1 or 0)
  series.count, series.node, series.last_at[node] = series.count + 1, node, at
  self.leading = may_lead and series.count > self.leading.count and series or self.leading
  if series ~= self.leading then
    return
  end
  local world = self.plan.world
  if is_new and steadiness(self, series) > 0 and world.traffic.call_through then
    world:at(at, world.traffic.call_through, node) -- a new leader knows the least in its first moment
  end
  if self.on_lead and node ~= self.deposed then
    world:at(at, self.on_lead, node)
    self.on_lead = nil
  end
end

-- Each message counts as the answer to the last one in the other direction, unless that was a reply.
local function note_exchange(self, node, at, name, to)
  local net = self.plan.world.net
  local link, back = net:link(net:host(node), net:host(to)), net:link(net:host(to), net:host(node))
  local pair = self.asked[back] and self.asked[back] .. " " .. name
  self.asked[link], self.asked[back] = name ~= "reply" and name or nil, nil
  self.has_datagrams = self.has_datagrams or link.has_datagrams
  if pair then
    self.answers[pair] = self.answers[pair] or new_series()
    extend(self, self.answers[pair], node, at, false)
  end
end

---@param node lunode.sim.node
---@param at number
---@param data string
---@param to lunode.sim.node
---@param segment lunode.sim.segment?
function methods:on_send(node, at, data, to, segment)
  local name = to ~= node and node ~= self.ignored and self.plan.targets[to] and self.kind_of(data, segment)
  if not name then
    return
  end
  note_exchange(self, node, at, name, to)
  if self.on_message then
    self.on_message(node, to, name)
  end
  local kind = self.kinds[name] or { broadcasts = new_series(), waiting = {} }
  if kind.at == at and kind.from == node then
    return kind.to ~= to and name ~= "reply" and extend(self, kind.broadcasts, node, at, not self.is_pulled) or nil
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
