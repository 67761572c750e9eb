-- A group's side of cross-group reads (reads.lua): runs its part of a read, and later reports whether the part's slots
-- have changed since. The versions are in this member's memory only, so neither step writes to the log.
--
-- The command "read_parts" runs after a read index, like any read. Its argument is a MessagePack array of steps, which
-- may belong to different reads:
--
--   {slots, the arguments of a transaction}   → {version, its replies}
--   {slots, version}                          → OK or CHANGED
--
-- A step gets BUSY or MOVED (parts.lua) if a slot is locked or elsewhere. The last steps are left out of a large reply.
local buggify = require "lunode.buggify"
local key_slots = require "lunode.kv.groups.key_slots"
local log_commands = require "lunode.kv.log_commands"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local parts = require "lunode.kv.groups.transactions.parts"
local resp = require "lunode.resp"
local slot = require "lunode.slot"

local M = {}

local IDLE = 5 -- seconds without a cross-group read, after which writes no longer pay for the tracking
local MAX_REPLY = buggify.value("kv read reply bytes", 1 << 20, 50) -- bytes, after which no further step runs
local CHANGED = resp.status "CHANGED"

---@class lunode.kv.slot_versions : lunode.kv.change_listener
---@field private groups lunode.kv.groups
---@field private clock integer  counts changes. It starts at random, so that no other process accepts its versions
---@field private oldest integer  earlier versions are invalid
---@field private changed table<integer, integer>  slot → the clock at its last change
---@field private ownership integer  the ownership's `changes` when `oldest` was set
---@field private used number  the time of the last read
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.slot_versions" }

---@param groups lunode.kv.groups
---@return lunode.kv.slot_versions
function M.new(groups)
  local self = setmetatable({
    groups = groups, count = 0, clock = 0, oldest = 1, changed = {}, ownership = 0, used = 0,
  }, metatable)
  table.insert(groups.node.changes.listeners, self)
  return self
end

---@param key string
function methods:touch(key)
  self.clock = self.clock + 1
  self.changed[slot.of(key)] = self.clock
end

function methods:touch_all()
  self.clock = self.clock + 1
  self.oldest, self.changed, self.ownership = self.clock, {}, self.groups.ownership.changes
end

---The version of the current state. Changes are tracked from now on.
---@return integer
function methods:current()
  self.used = loop.now()
  if self.count == 0 then
    self.count, self.clock = 1, loop.random(0, 1 << 62)
    self.groups.node.changes:update()
    self:touch_all()
  elseif self.ownership ~= self.groups.ownership.changes then
    self:touch_all()
  end
  return self.clock
end

---Whether it is certain that none of the slots has changed since a version. Migrations and snapshots replace rows
---without reporting keys, but they change the ownership.
---@param slots string  packed
---@param version integer
---@return boolean
function methods:are_unchanged(slots, version)
  if self.count == 0 or self.ownership ~= self.groups.ownership.changes or version < self.oldest
    or version > self.clock then
    return false
  end
  for at in parts.each_slot(version < self.clock and slots or "") do
    if (self.changed[at] or 0) > version then
      return false
    end
  end
  return true
end

---To be called several times in an election timeout.
function methods:tick()
  if self.count > 0 and loop.now() > self.used + IDLE then
    self.count, self.changed = 0, {}
    self.groups.node.changes:update()
  end
end

local function run_step(ctx, groups, slots, what)
  local elsewhere = parts.find_others(groups, slots)
  if elsewhere or type(what) ~= "table" then
    return resp.encode(elsewhere or groups.versions:are_unchanged(slots, what) and resp.OK or CHANGED)
  end
  return resp.encode { groups.versions:current(), log_commands.find_own("exec").run(ctx, what) }
end

local function verify(args)
  for _, step in ipairs(msgpack.decode(args[1])) do
    assert(type(step[2]) ~= "table" or key_slots.only_reads(step[2]), "a write outside the log")
  end
end

local READ = log_commands.add("read_parts", function(ctx, packed)
  local replies, bytes = {}, 0
  for i, step in ipairs(msgpack.decode(packed)) do
    replies[i] = run_step(ctx, ctx.node.groups, step[1], step[2])
    bytes = bytes + #replies[i]
    if bytes > MAX_REPLY then
      break
    end
  end
  return resp.raw(("*%d\r\n"):format(#replies) .. table.concat(replies))
end, { flags = { "readonly" }, verify = verify })
READ.admin = true -- MONITOR shows what the client has sent

return M
