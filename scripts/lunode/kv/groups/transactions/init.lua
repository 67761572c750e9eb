-- Transactions and commands whose keys are in several slots, for clients that know no cluster: `groups.crossing`, where
-- a node is started with --cross-slot. As long as one group has all the keys, the command goes there as it is, and is
-- one entry. Else this node coordinates two phases; what each entry does, and who goes on where this node ends, is told
-- in parts.lua and resolver.lua.
--
--   lock     all groups but the home, at once   ─┬─ all are locked: decide
--                                                ├─ a key has changed: nothing is done, and the client is told
--                                                └─ else all is let go, and tried again, under another id
--   decide   the home                           ─┬─ it has run its part: commit
--                                                └─ as above
--   commit   the others, at once                ─── the replies
--
-- No lock is waited for while others are held: so there is no deadlock. Each lock and each decision is sent once: a
-- copy that comes late could be taken for another transaction.
local errands = require "lunode.kv.groups.errands"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local plans = require "lunode.kv.groups.transactions.plan"
local resp = require "lunode.resp"
local slot = require "lunode.slot"
local sorted = require "lunode.sorted"
local ways = require "lunode.kv.groups.transactions.ways"

local M = {}

-- Of a transaction over several groups.
local MOST_SLOTS = 1000
local MOST_BYTES = 8 << 20
local MOST_AT_ONCE = 1000 -- that this node coordinates

local SHORTEST, LONGEST = 0.002, 0.2 -- seconds, about, before it is tried again
local FORGET_AFTER = 1 -- seconds: many decisions at once
local ID = ">I8I8"
local MINUS, STAR = ("-"):byte(), ("*"):byte()
local LOCKED, CHANGED = resp.encode(resp.status "LOCKED"), resp.encode(resp.status "CHANGED")

local TOO_LARGE = resp.encode(resp.error(
  ("ERR the transaction is too large for several groups: it may have keys in %d slots, and %d MiB"):format(
    MOST_SLOTS, MOST_BYTES >> 20)))
local TOO_MANY = resp.encode(resp.error(
  ("ERR %d transactions over several groups are under way here; it was not executed"):format(MOST_AT_ONCE)))
local BUSY = resp.encode(resp.error("TRYAGAIN Others were using its keys all the time; it was not executed"))
local NOT_SERVED = resp.encode(resp.error "CLUSTERDOWN Hash slot not served")
local NO_REPLIES = resp.encode(resp.error
  "UNKNOWN the transaction was executed, or is about to be, but a group has not told its replies")

---@class lunode.kv.crossing
---@field count integer  transactions under way
---@field private number integer  of the last id
---@field private done table<string, string[]>  home → ids of decisions that all groups know, and it may forget
---@field private pauses table<table, lunode.timer>  of transactions that are tried again
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.crossing" }

methods.way_of, methods.refusal, methods.take_watched = ways.of, ways.refusal, ways.take_watched

-- ---------------------------------------------------------------- where slots are

-- What "MOVED 5=g2 6=g2" says.
local function learn(self, bytes)
  for at, name in bytes:gmatch " (%d+)=([^ \r]+)" do
    self.groups:learn(math.tointeger(at), name)
  end
end

-- ---------------------------------------------------------------- two phases

-- A transaction that this node coordinates.
---@class lunode.kv.crossing_transaction
---@field call lunode.kv.group_call
---@field words string[]    its commands
---@field watch string      an id, or ""
---@field watched string[]
---@field absent boolean    none of its keys may be there
---@field is_single boolean  it is one command, not EXEC
---@field tries integer
---@field plan lunode.kv.transaction_plan
---@field id string
---@field replies string[]  of its parts
---@field writers integer[]  places of those that do not only read, without the home

local attempt

local function is_unknown(bytes)
  return bytes:find "^%-UNKNOWN " ~= nil
end

local function tell(self, group, name, args)
  errands.send(self.router, group, name, args, function() end)
end

local function finish(self, tx, bytes, is_done)
  self.count = self.count - 1
  if tx.watch ~= "" and not is_done then
    self:unwatch(tx.watch, tx.watched)
  end
  self.router:finish(tx.call, bytes)
end

-- Lets all go, and begins anew later; or gives up.
local function try_again(self, tx, reply)
  tx.tries = tx.tries + 1
  if loop.now() >= tx.call.deadline then
    return finish(self, tx, reply)
  end
  local longest = math.min(SHORTEST * 2 ^ tx.tries, LONGEST)
  self.pauses[tx] = loop.timer(longest * loop.random(1, 1000) / 1000, function(timer)
    timer:close()
    self.pauses[tx] = nil
    attempt(self, tx)
  end)
end

local function abort(self, tx)
  for i = 2, #tx.plan.parts do
    tell(self, tx.plan.parts[i].name, "part_abort", { tx.id })
  end
end

local function nothing_done(tx)
  return tx.absent and ":0\r\n" or resp.encode(resp.null_array, tx.call.session.protocol)
end

-- A group does not take part for now, or never will.
local function refused(self, tx, bytes)
  abort(self, tx)
  learn(self, bytes)
  if bytes == CHANGED then
    finish(self, tx, nothing_done(tx))
  elseif bytes:byte() == MINUS and not is_unknown(bytes) then
    finish(self, tx, bytes)
  else
    try_again(self, tx, BUSY)
  end
end

-- The client's connection is asked about itself.
local function run_own(self, session, entry, args)
  if session.closed then
    return ""
  end
  local node = self.router.node
  local ctx = node.ctx
  local before, now = ctx.session, ctx.now
  if not now then
    node:read_clock()
  end
  ctx.session, ctx.in_transaction = session, true
  local bytes = node.executor:execute(entry, args, session.protocol)
  ctx.session, ctx.in_transaction = before, false
  return bytes
end

local function succeed(self, tx)
  local session = tx.call.session
  local list = tx.plan:replies(tx.replies, function(entry, args)
    return run_own(self, session, entry, args)
  end)
  finish(self, tx, tx.is_single and list[1] or ("*%d\r\n"):format(#list) .. table.concat(list), true)
end

-- Sends an entry to parts of a transaction, by their places, and waits for all replies.
local function ask(self, tx, places, name, args_of, fn)
  local left, replies = #places, {}
  for _, i in ipairs(places) do
    local part = tx.plan.parts[i]
    errands.send(self.router, part.name, name, args_of(part), function(bytes)
      replies[i], left = bytes, left - 1
      if left == 0 then
        fn(replies)
      end
    end, tx.call.session.protocol)
  end
end

-- Of MSETNX, which is alone.
local function keys_of(words)
  local list = {}
  for i = 3, #words, 2 do
    list[#list + 1] = words[i]
  end
  return list
end

local function args_with(tx, second)
  return function(part)
    local watch, absent = part.watched[1] and tx.watch or "", tx.absent and keys_of(part.words) or {}
    return { tx.id, second, msgpack.encode { table.concat(part.slots), watch, part.watched, absent, part.only_reads },
      msgpack.encode(part.words) }
  end
end

-- All groups have to run their parts now: those that do not answer will do it by themselves.
local function commit(self, tx)
  if not tx.writers[1] then
    return succeed(self, tx)
  end
  ask(self, tx, tx.writers, "part_commit", function()
    return { tx.id }
  end, function(replies)
    local is_whole, is_known = true, true
    for _, i in ipairs(tx.writers) do
      local bytes = replies[i]
      tx.replies[i] = bytes
      is_whole, is_known = is_whole and bytes:byte() == STAR, is_known and bytes:byte() ~= MINUS
    end
    if is_known then
      self:may_forget(tx.plan.parts[1].name, tx.id)
    end
    if is_whole then
      succeed(self, tx)
    else
      finish(self, tx, NO_REPLIES)
    end
  end)
end

-- Those that only read have done so: nobody has to remember for them that it is decided.
local function decide(self, tx)
  local writers = {}
  for k, i in ipairs(tx.writers) do
    writers[k] = ("s1"):pack(tx.plan.parts[i].name)
  end
  ask(self, tx, { 1 }, "part_decide", args_with(tx, table.concat(writers)), function(replies)
    local bytes = replies[1]
    if bytes:byte() == STAR then
      tx.replies[1] = bytes
      for i = 2, #tx.plan.parts do
        if tx.plan.parts[i].only_reads then
          tell(self, tx.plan.parts[i].name, "part_abort", { tx.id })
        end
      end
      commit(self, tx)
    elseif is_unknown(bytes) then
      finish(self, tx, bytes) -- the others ask what became of it
    else
      refused(self, tx, bytes)
    end
  end)
end

local function lock(self, tx, others)
  ask(self, tx, others, "part_lock", args_with(tx, tx.plan.parts[1].name), function(replies)
    local worst
    for _, i in ipairs(others) do
      local bytes = replies[i]
      tx.replies[i] = bytes
      if bytes ~= LOCKED and bytes:byte() ~= STAR then
        worst = (not worst or bytes == CHANGED) and bytes or worst
        learn(self, bytes)
      end
    end
    if worst then
      refused(self, tx, worst)
    else
      decide(self, tx)
    end
  end)
end

function attempt(self, tx)
  local plan = plans.make(self.groups, tx.words, tx.watched)
  if not plan then
    return try_again(self, tx, NOT_SERVED)
  elseif plan.slots > MOST_SLOTS and plan.parts[2] then
    return finish(self, tx, TOO_LARGE)
  end
  self.number = self.number + 1
  tx.plan, tx.id, tx.replies, tx.writers = plan, ID:pack(self.origin, self.number), {}, {}
  local others = {}
  for i = 2, #plan.parts do
    others[i - 1] = i
    tx.writers[#tx.writers + 1] = not plan.parts[i].only_reads and i or nil
  end
  if others[1] then
    lock(self, tx, others)
  else
    decide(self, tx)
  end
end

---Runs a transaction, or a command, whose keys may be in several groups. REQUIRES: nothing else of its session runs.
---@param way lunode.kv.way
---@param call lunode.kv.group_call
function methods:begin(way, call)
  local args, entry = call.args, call.entry
  local is_single, is_watching, words, bytes = not way.of_transactions, args.watched ~= nil, args, 0
  if is_single then
    words = table.move(args, 1, #args, 3, { tostring(#args + 1), entry.log_name })
  elseif is_watching then
    words = table.move(args, 2, #args, 1, {})
  end
  for _, word in ipairs(words) do
    bytes = bytes + #word
  end
  self.count = self.count + 1
  local tx = {
    call = call, words = words, watch = is_watching and args[1] or "", watched = args.watched or {},
    absent = entry.name == "msetnx", is_single = is_single, tries = 0, plan = nil, id = nil, replies = nil,
    writers = nil,
  }
  if bytes > MOST_BYTES or self.count > MOST_AT_ONCE then
    return finish(self, tx, bytes > MOST_BYTES and TOO_LARGE or TOO_MANY)
  end
  attempt(self, tx)
end

-- ---------------------------------------------------------------- afterwards

---Nobody watches these keys any more under this id.
---@param id string
---@param list string[]
function methods:unwatch(id, list)
  local known = {}
  for _, key in ipairs(list) do
    local name = self.groups:route(slot.of(key))
    if name and not known[name] then
      known[name] = true
      tell(self, name, "unwatch", { id })
    end
  end
end

---All groups know of a decision.
---@param home string
---@param id string
function methods:may_forget(home, id)
  local list = self.done[home] or { since = loop.now() }
  self.done[home], list[#list + 1] = list, id
end

---To be called several times in an election timeout.
function methods:tick()
  for _, home in ipairs(sorted.keys(self.done)) do
    local list = self.done[home]
    if loop.now() >= list.since + FORGET_AFTER then
      self.done[home] = nil
      tell(self, home, "part_forget", list)
    end
  end
end

---The node ends.
function methods:close()
  for _, timer in next, self.pauses do -- in any order
    timer:close()
  end
end

---@param router lunode.kv.router
---@return lunode.kv.crossing
function M.new(router)
  return setmetatable({
    router = router, groups = router.groups, origin = loop.random(math.mininteger, math.maxinteger), number = 0,
    count = 0, done = {}, pauses = {},
  }, metatable)
end

return M
