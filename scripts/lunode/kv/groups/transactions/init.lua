-- Transactions and commands whose keys are in several slots, for clients that know no cluster: `router.crossing`,
-- unless the node has `--cross-slot no`. As long as one group has all the keys, the command goes there as it is.
-- Otherwise this node coordinates it, and retries it until its deadline:
--
--   it only reads   reads.lua, without locks. After repeated conflicts: as a write
--   it writes       waits for its turn in queue.lua, and then goes through the two-phase commit of commit.lua
local backoff = require "lunode.util.backoff"
local buggify = require "lunode.buggify"
local commits = require "lunode.kv.groups.transactions.commit"
local errands = require "lunode.kv.groups.errands"
local loop = require "lunode.loop"
local plans = require "lunode.kv.groups.transactions.plan"
local pops = require "lunode.kv.groups.pops"
local queues = require "lunode.kv.groups.transactions.queue"
local reads = require "lunode.kv.groups.transactions.reads"
local resp = require "lunode.resp"
local slot = require "lunode.slot"
local sorted = require "lunode.sorted"
local ways = require "lunode.kv.groups.transactions.ways"

local M = {}

-- Of a transaction that takes locks.
local MOST_SLOTS = 1000
local MOST_BYTES = 8 << 20
local MOST_AT_ONCE = 1000 -- that this node coordinates

local MAX_CONFLICTS = buggify.value("kv read conflicts", 3, 1) -- of a read, before it takes locks
local SHORTEST, LONGEST = 0.001, 0.03 -- seconds, about, before it is tried again
local FORGET_AFTER = 1 -- seconds: many decisions at once
local ID = ">I8I8"
local MINUS = ("-"):byte()
local CHANGED = resp.encode(resp.status "CHANGED")

local TOO_LARGE = resp.encode(resp.error(
  ("ERR the transaction is too large for several groups: the limits are %d slots and %d MiB; send the keys in batches, "
    .. "or start the nodes with --cross-slot no if MSET and DEL need not be atomic"):format(
    MOST_SLOTS, MOST_BYTES >> 20)))
local TOO_MANY = resp.encode(resp.error(
  ("ERR %d cross-group transactions are in progress on this node; it was not executed"):format(MOST_AT_ONCE)))
local BUSY = resp.encode(resp.error("TRYAGAIN Other transactions kept its keys locked; it was not executed"))
local NOT_SERVED = resp.encode(resp.error "CLUSTERDOWN Hash slot not served")
local CHANGES_PROTOCOL = resp.encode(resp.error("ERR HELLO cannot change the protocol in the middle of a transaction "
  .. "over several groups; it was not executed. Send HELLO before MULTI"))

---@class lunode.kv.crossing
---@field count integer  transactions that wait for locks, or hold them
---@field pops lunode.kv.pops
---@field private number integer  of the last id
---@field private done table<string, string[]>  home → ids of decisions that all groups know, and it may forget
---@field private pauses table<lunode.timer, boolean>  of transactions that are tried again
---@field private reads lunode.kv.cross_reads
---@field private queue lunode.kv.transaction_queue
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.crossing" }

methods.way_of, methods.refusal, methods.take_watched = ways.of, ways.refusal, ways.take_watched

-- A client's transaction that this node coordinates.
---@class lunode.kv.crossing_transaction : lunode.kv.queued_transaction
---@field call lunode.kv.group_call
---@field words string[]    its commands
---@field watch string      an id, or ""
---@field watched string[]
---@field absent boolean    none of its keys may be there
---@field is_single boolean  it is one command, not EXEC
---@field since integer    when it began, in milliseconds since the epoch
---@field tries integer
---@field conflicts integer  of a read with writes
---@field pivot string?     of a read (reads.lua)
---@field may_lock boolean  false: a read that has failed to take locks
---@field is_queued boolean
---@field commands integer
---@field plan lunode.kv.transaction_plan?  made for its next attempt

-- ---------------------------------------------------------------- attempts end

-- What "MOVED 5=g2 6=g2" says.
local function learn(self, bytes)
  for at, name in bytes:gmatch " (%d+)=([^ \r]+)" do
    self.groups:learn(math.tointeger(at), name)
  end
end

local function tell(self, group, name, args)
  errands.send(self.router, group, name, args, function() end)
end

local function finish(self, tx, bytes, is_done)
  self.count = self.count - (tx.is_queued and 1 or 0)
  if tx.watch ~= "" and not is_done then
    self:unwatch(tx.watch, tx.watched)
  end
  self.router:finish(tx.call, bytes)
end

local function pause(self, tries, fn)
  local longest = backoff.double(SHORTEST, LONGEST, tries)
  self.pauses[loop.timer(longest * loop.random(1, 1000) / 1000, function(timer)
    timer:close()
    self.pauses[timer] = nil
    fn()
  end)] = true
end

-- The client's connection is asked about itself.
local function run_own(self, session, entry, args)
  if session.closed then
    return ""
  end
  local node = self.router.node
  local ctx = node.ctx
  local before, now = ctx.caller, ctx.now
  if not now then
    node:read_clock()
  end
  ctx:set_caller(session)
  ctx.in_transaction = true
  local bytes = node.executor:execute(entry, args, session.protocol)
  ctx:set_caller(before)
  ctx.in_transaction = false
  return bytes
end

-- Answers transactions whose commands follow each other in a plan.
local function succeed(self, members, plan, replies)
  local list, at = plan:replies(replies), 0
  for _, tx in ipairs(members) do
    for i = at + 1, at + tx.commands do
      list[i] = list[i] or run_own(self, tx.call.session, plan.steps[i].entry, plan.steps[i].args)
    end
    local bytes = table.concat(list, "", at + 1, at + tx.commands)
    at = at + tx.commands
    finish(self, tx, tx.is_single and bytes or ("*%d\r\n"):format(tx.commands) .. bytes, true)
  end
end

-- ---------------------------------------------------------------- with locks

local start

-- The members that have time left run again after a pause. Their slots stay held on this node meanwhile.
local function retry(self, batch, reply)
  local retries = {}
  for _, tx in ipairs(batch.members) do
    tx.tries = tx.tries + 1
    if loop.now() >= tx.call.deadline then
      finish(self, tx, reply)
    else
      retries[#retries + 1] = tx
    end
  end
  pause(self, batch.members[1].tries, function()
    self.queue:release(batch, retries)
  end)
end

-- A read needs no locks, so it continues without them where it cannot have any, as on a full disk.
local function refuse(self, tx, bytes)
  if tx.call.entry.write or not tx.may_lock then
    return finish(self, tx, bytes)
  end
  self.count, tx.is_queued, tx.may_lock = self.count - 1, false, false
  start(self, tx)
end

local function fail(self, batch, bytes)
  local members = batch.members
  learn(self, bytes)
  if bytes == CHANGED then
    local tx = members[1]
    assert(not members[2], "a conditional transaction shares a batch")
    finish(self, tx, tx.absent and ":0\r\n" or resp.encode(resp.null_array, tx.call.protocol))
  elseif bytes:byte() ~= MINUS then
    return retry(self, batch, BUSY)
  elseif members[2] and not bytes:find "^%-UNKNOWN " then -- the error may concern only one of them
    for _, tx in ipairs(members) do
      tx.kind = nil
    end
    return retry(self, batch, bytes)
  else
    for _, tx in ipairs(members) do
      refuse(self, tx, bytes)
    end
  end
  self.queue:release(batch, {})
end

local function plan_of(self, members)
  local words = {}
  for _, tx in ipairs(members) do
    table.move(tx.words, 1, #tx.words, #words + 1, words)
  end
  return plans.make(self.groups, words, members[1].watched)
end

local function run_batch(self, batch)
  local first = batch.members[1]
  if not first.plan and loop.now() >= first.call.deadline then -- it has waited too long for its turn
    return retry(self, batch, BUSY)
  end
  local plan = first.plan or plan_of(self, batch.members)
  first.plan = nil
  if not plan then
    return retry(self, batch, NOT_SERVED)
  end
  self.number = self.number + 1
  local id = ID:pack(self.origin, self.number)
  commits.attempt {
    router = self.router, id = id, plan = plan, protocol = first.call.protocol, watch = first.watch,
    absent = first.absent, since = first.tries > 0 and first.since or nil,
    on_known = function()
      self:may_forget(plan.parts[1].name, id)
    end,
    on_done = function(replies, failure)
      if not replies then
        return fail(self, batch, failure)
      end
      succeed(self, batch.members, plan, replies)
      self.queue:release(batch, {})
    end,
  }
end

-- Transactions share a batch only if they need the same groups, so that none fails because of another one's.
local function kind_of(tx, plan)
  local words = { tx.call.protocol, tx.call.entry.write and "write" or "read" }
  for i, part in ipairs(plan.parts) do
    words[i + 2] = part.name
  end
  return tx.watch == "" and not tx.absent and table.concat(words, " ") or nil
end

-- Why a transaction cannot take locks now; nil: it can.
local function limit_of(self, tx, plan)
  tx.bytes = 0
  for _, word in ipairs(tx.words) do
    tx.bytes = tx.bytes + #word
  end
  return (tx.bytes > MOST_BYTES or #plan.slots > MOST_SLOTS and plan.parts[2]) and TOO_LARGE
    or self.count >= MOST_AT_ONCE and TOO_MANY or nil
end

local function lock(self, tx, plan)
  local limit = limit_of(self, tx, plan)
  if limit then
    return finish(self, tx, limit)
  end
  self.count, tx.is_queued = self.count + 1, true
  tx.slots, tx.kind, tx.tries, tx.plan = plan.slots, kind_of(tx, plan), 0, plan
  self.queue:add(tx)
  tx.plan = nil -- slots may move while it waits
end

-- ---------------------------------------------------------------- without locks

local function start_again(self, tx, reply)
  tx.tries = tx.tries + 1
  if loop.now() >= tx.call.deadline then
    return finish(self, tx, reply)
  end
  pause(self, tx.tries, function()
    start(self, tx)
  end)
end

local function read(self, tx, plan)
  self.reads:attempt(plan, tx.pivot, tx.call.protocol, function(replies, failure, group)
    if replies then
      return succeed(self, { tx }, plan, replies)
    elseif failure:byte() == MINUS then
      return finish(self, tx, failure)
    end
    learn(self, failure)
    tx.pivot, tx.conflicts = group, tx.conflicts + (failure:find "^%+MOVED" and 0 or 1)
    if tx.conflicts >= MAX_CONFLICTS and tx.may_lock and not limit_of(self, tx, plan) then
      return lock(self, tx, plan)
    end
    start_again(self, tx, BUSY)
  end)
end

-- ---------------------------------------------------------------- transactions come

function start(self, tx)
  local plan = plans.make(self.groups, tx.words, tx.watched)
  if not plan then
    return start_again(self, tx, NOT_SERVED)
  elseif not tx.is_single and plan:changes_protocol(tx.call.protocol) then
    return finish(self, tx, CHANGES_PROTOCOL)
  end
  tx.commands = #plan.steps
  if not tx.call.entry.write then
    return read(self, tx, plan)
  end
  lock(self, tx, plan)
end

---Runs a transaction, or a command, whose keys may be in several groups. REQUIRES: nothing else of its session runs,
---except other such reads if this one only reads.
---@param way lunode.kv.way
---@param call lunode.kv.group_call
function methods:begin(way, call)
  local args, entry = call.args, call.entry
  local is_single, is_watching, words = not way.of_transactions, args.watched ~= nil, args
  if is_single then
    words = table.move(args, 1, #args, 3, { tostring(#args + 1), entry.log_name })
  elseif is_watching then
    words = table.move(args, 2, #args, 1, {})
  end
  start(self, {
    call = call, words = words, watch = is_watching and args[1] or "", watched = args.watched or {},
    absent = way.needs_absence or false, is_single = is_single, tries = 0, conflicts = 0, pivot = nil,
    may_lock = true, is_queued = false, commands = 0, plan = nil, slots = nil, bytes = 0, kind = nil,
    since = math.floor(loop.time() * 1000),
  })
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
  self.pops:tick()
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
  self.pops:close()
  for timer in next, self.pauses do -- in any order
    timer:close()
  end
end

---@param router lunode.kv.router
---@return lunode.kv.crossing
function M.new(router)
  local self = setmetatable({
    router = router, groups = router.groups, origin = loop.random(math.mininteger, math.maxinteger), number = 0,
    count = 0, done = {}, pauses = {}, queue = nil, reads = reads.new(router), pops = pops.new(router),
  }, metatable)
  self.queue = queues.new(function(batch)
    run_batch(self, batch)
  end)
  return self
end

return M
