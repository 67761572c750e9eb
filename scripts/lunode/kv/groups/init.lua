-- A node of one of many groups, which share the slots: `node.groups`. It says which group serves a key, and refuses a
-- command whose keys are not here, at the moment when it runs: so no entry of the log changes a slot that has left. It
-- moves no slots and passes nothing on.
--
--   cluster = { …, groups = { name = "g1", map = {…} } }      kv.start; a map that never changes is all that is needed
local common = require "lunode.kv.groups.common"
local copying = require "lunode.kv.groups.moves"
local dispatching = require "lunode.dispatching"
local errors = require "lunode.kv.errors"
local idempotent = require "lunode.kv.commands.idempotent"
local key_slots = require "lunode.kv.groups.key_slots"
local keys = require "lunode.kv.keys"
local liveness = require "lunode.kv.groups.liveness"
local log_commands = require "lunode.kv.log_commands"
local members = require "lunode.kv.cluster.members"
local moving = require "lunode.groups.moves"
local pieces = require "lunode.kv.groups.pieces"
local places = require "lunode.groups.place"
local parts = require "lunode.kv.groups.transactions.parts"
local resolver = require "lunode.kv.groups.transactions.resolver"
local routers = require "lunode.kv.groups.router"
local scripts = require "lunode.kv.groups.scripts"
local shard_subscriptions = require "lunode.kv.groups.shard_subscriptions"
local slot = require "lunode.slot"
local strays = require "lunode.kv.groups.strays"
local transitions = require "lunode.groups.transitions"
local versions = require "lunode.kv.groups.transactions.versions"

local single, slot_of, slot_of_first = key_slots.single, slot.of, slot.of_first

local M = {}

local LEAP = 1 << 28 -- more collections than there were since a backup

local TRY_AGAIN = errors.refusal("TRYAGAIN", "The slot is being handed over; the command was not executed")

---@class lunode.kv.groups: lunode.groups.place
---@field router lunode.kv.shard_router
---@field links table<string, lunode.kv.link>  by address: of leaders, for moves
---@field parts lunode.kv.transaction_parts  of transactions over several groups
---@field versions lunode.kv.slot_versions
---@field liveness lunode.kv.liveness
---@field scripts lunode.kv.shard_scripts
---@field subscriptions lunode.kv.shard_subscriptions
---@field homing lunode.task?  sees to it that slots can leave
local methods = setmetatable({}, { __index = places.methods })
local metatable = { __index = methods, __name = "lunode.kv.groups" }

-- Commands keep to this group's slots from its first map on. Entries before that are those of a cluster that had all
-- keys, and do at a replay what they did the first time.
local function confine(self)
  if self.number then
    self.node.executor.groups, self.node.db.groups = self, self
  end
end

log_commands.add("map", function(ctx, name, text)
  local self = ctx.node.groups
  if not self then
    error("the log contains a shard map; start this node with --topology and --group " .. name, 0)
  end
  local number, was_restored = self:take_map(ctx.db, name, text)
  if number then
    confine(self)
    ctx.db:raise_version(math.max(number << keys.VERSION_BITS, was_restored and ctx.db.version + LEAP or 0))
  end
end, { touches = false, frees = true, sharded = true }) -- a move that has filled the disk ends by a map, too

---To be called several times in an election timeout.
function methods:tick()
  if not self:leads() then
    copying.stop(self)
  end
  self.moves:tick()
  strays.tick(self.node)
  self.router:tick(self.node.cluster:heartbeat())
  self.liveness:tick(self.node.cluster:heartbeat())
  self.subscriptions:tick()
  self:write_map()
  resolver.tick(self)
  self.versions:tick()
end

-- ---------------------------------------------------------------- where a key is

---Where clients that know Redis Cluster, and other nodes, reach this one: as the map is to have it.
---@return string? address  "HOST:PORT"; nil: it ends
function methods:own_address()
  local node = self.node
  local host = members.split(node.writes.standing.address)
  local bound, port = node.server.redirecting:sock()
  return bound and ("%s:%d"):format(host, port) or nil
end

---What a client is told that asks for a key of this slot here, and it is not.
---@param at integer
---@return lunode.resp.raw
function methods:moved(at)
  local part, name = self.ownership.parts[at], self:group_of(at)
  if part and part.state == "leaving" and self.moves.source:is_taken(part.group) then
    name = part.group -- the log is about to say so
  elseif part and (part.state == "leaving" or part.state == "here") then -- then a transaction has locked it
    return TRY_AGAIN
  end
  local address = name and name ~= self.name and self:address_of(name)
  return address and errors.moved(at, address) or errors.NOT_SERVED
end

-- ---------------------------------------------------------------- commands

---Why a command cannot run here: a key of it is elsewhere. nil: it can.
---@param entry lunode.kv.entry
---@param args string[]
---@param is_legacy boolean?  see key_slots.visit
---@return lunode.resp.raw?
function methods:refusal(entry, args, is_legacy)
  local served = self.ownership.served
  return key_slots.visit(entry, args, function(at)
    return not served[at] and self:moved(at) or nil
  end, is_legacy)
end

---Raises what a client is told where a key of a command that is about to run is not here.
---@param entry lunode.kv.entry
---@param a any  its arguments as a list, or the first one of a short message
function methods:check(entry, a, b, c)
  if single[entry] == 1 and self.ownership.served[slot_of_first(a)] or entry.name == "ssubscribe" then
    return -- for SSUBSCRIBE, the other group tells this node
  end
  local is_legacy = entry.write and self.node.executor.is_legacy -- all members must decide alike
  local refusal = self:refusal(entry, dispatching.list(a, b, c), is_legacy)
  if refusal then
    error(refusal, 0)
  end
end

---As `check`, for one key.
---@param key string
function methods:check_key(key)
  local at = slot_of(key)
  if not self.ownership.served[at] then
    error(self:moved(at), 0)
  end
end

---Returns the slots that this group serves for now, and a function that finds the one slot of a short message.
---@param entry lunode.kv.entry
---@return table<integer, boolean> served, fun(a: any, b: any, c: any): integer|false|nil
function methods:slots_for(entry)
  return self.ownership.served, single[entry] == 1 and slot_of_first or function(a, b, c)
    return key_slots.of(entry, a, b, c)
  end
end

methods.each_command = key_slots.each

---@param fn fun()
function methods:between_entries(fn)
  self.node.writes.applier:between_entries(fn)
end

function methods.slot_of(_, entry, args)
  return key_slots.of(entry, args)
end

---The slot of a key, unless this group has all slots.
---@param key string
---@return integer?
function methods:confined_slot(key)
  local has_all = self.ownership:state(0) == "here" and self.ownership:last_here(0) == keys.SLOTS - 1
  return not has_all and slot_of(key) or nil
end

---Raises while slots change hands: what a command did to their keys now, their new group would not know.
function methods:check_none_leaving()
  if self.ownership:find "leaving" then
    error(TRY_AGAIN, 0)
  end
end

---Whether the node may delete a key by itself: for the same reason, only in a slot that it serves.
---@param row string
---@return boolean
function methods:may_expire(row)
  return row >= keys.SLOTS_END or self.ownership.served[(keys.position(row))] or false
end

---The rows that are being copied here, and are another group's so far.
---@return string? from, string? past
function methods:arriving()
  local first, last = self.ownership:find "arriving"
  if first then
    return transitions.range(first, last)
  end
end

-- ---------------------------------------------------------------- what lunode.groups.place asks for

function methods:store()
  return self.node.db.store
end

function methods:leads()
  return self.node.writes.standing:leads() and not self.node.health.is_wrong -- other groups must not get its rows
end

function methods:driver()
  return self.node.cluster
end

function methods:own_leader()
  return members.last_leader(self.node)
end

function methods:submit(name, ...)
  self.node.writes:submit_own(name, ...)
end

function methods:log(name, args, fn)
  copying.log(self.node, name, args, fn)
end

methods.ask_node, methods.may_leave = copying.ask_node, copying.are_at_home

methods.common_items, methods.take_common = common.items, common.take

function methods:has_own_users()
  return self.node.has_own_users
end

function methods:count_calls()
  return self.node.timing:total()
end

function methods.ranges_of(_, first, last)
  return { { idempotent.range(first, last) }, { transitions.range(first, last) } }
end

function methods.take_rows(_, db, piece, copy)
  pieces.apply(db, piece, copy)
end

function methods:are_leaving(first, last)
  copying.tell_listeners(self.node, first, last)
end

function methods:have_gone(first, last)
  copying.let_waiting_go(self, first, last)
  self.subscriptions:have_gone(first, last)
end

function methods:have_arrived(first, last)
  self.subscriptions:have_arrived(first, last)
end

function methods:has_locks()
  return self.parts.count > 0
end

function methods:hold_transactions()
  self:submit "hold"
end

methods.let_no_lock = parts.let_no_lock

-- ---------------------------------------------------------------- opening

---Takes what the replicated state has.
---@return boolean? ok
---@return string? err, lunode.code? code
function methods:read()
  local ok, err, code = places.methods.read(self)
  if ok then
    parts.read(self)
    confine(self)
  end
  return ok, err, code
end

---Another state has taken the place of the one before.
---@return boolean? ok
---@return string? err, lunode.code? code
function methods:attach()
  local ok, err, code = self:read()
  if ok then
    copying.let_waiting_go(self, 0, keys.SLOTS - 1)
    self.subscriptions:restart()
  end
  return ok, err, code
end

function methods:close()
  copying.stop(self)
  self.moves:close()
  self.scripts:close()
  self.liveness:close()
  self.router:close()
end

local function ignore() end

---Lets a standalone node replay the log of a group's backup exactly as the members applied it. It contacts nobody.
---@param node lunode.kv.node  with its keys, before the replay
---@param name string
---@return boolean? ok
---@return string? err, lunode.code? code
function M.attach_for_replay(node, name)
  node.groups = setmetatable({
    node = node, router = { publish = ignore }, have_gone = ignore, have_arrived = ignore,
    moved = function()
      return TRY_AGAIN
    end,
  }, metatable)
  places.init(node.groups, name)
  return node.groups:read()
end

---Undoes `attach_for_replay`, so that the node serves all slots.
---@param node lunode.kv.node
function M.detach(node)
  node.groups, node.db.groups, node.executor.groups = nil, nil, false
end

---@param node lunode.kv.node  with its keys
---@param given {name: string, map: table?, cross_slot: boolean?}
---@return lunode.kv.groups?
---@return string? err, lunode.code? code
function M.open(node, given)
  local self = setmetatable({ node = node, router = nil, moves = nil, homing = nil, links = {} }, metatable)
  places.init(self, given.name)
  local ok, err, code = self:read()
  if not ok then
    return nil, err, code
  end
  if given.map then
    self:set_map(given.map)
  end
  self.router, self.moves, self.versions = routers.new(node, self), moving.new(self), versions.new(self)
  self.liveness, self.scripts = liveness.new(node), scripts.new(self.router, self)
  self.subscriptions = shard_subscriptions.new(self.router, self)
  node.groups, node.router = self, self.router
  if given.cross_slot ~= false then
    self.router.crossing = require("lunode.kv.groups.transactions").new(self.router)
  end
  return self
end

return M
