-- The coordinator's side of one attempt at a two-phase commit. parts.lua describes the entries, and resolver.lua what
-- happens if the coordinator fails.
--
--   lock     all groups but the home, at once   ─┬─ all are locked: decide
--                                                └─ otherwise: abort
--   decide   the home                           ─┬─ it has run its part: commit
--                                                └─ otherwise: abort
--   commit   the others, at once                ─── the replies
--
-- No lock is waited for while others are held, so there is no deadlock. Each lock and each decision is sent once,
-- because a late copy could be taken for another transaction.
local errands = require "lunode.kv.groups.errands"
local getkeys = require "lunode.kv.getkeys"
local msgpack = require "lunode.msgpack"
local resp = require "lunode.resp"
local transactions = require "lunode.kv.path.transactions"

local M = {}

local MINUS, STAR = ("-*"):byte(1, 2)
local LOCKED, CHANGED = resp.encode(resp.status "LOCKED"), resp.encode(resp.status "CHANGED")
local BUSY = resp.encode(resp.status "BUSY")
local NO_REPLIES = resp.encode(resp.error
  "UNKNOWN the transaction was executed, or is about to be, but a group has not returned its replies")

---@class lunode.kv.commit_attempt
---@field router lunode.kv.shard_router
---@field id string
---@field plan lunode.kv.transaction_plan
---@field protocol 2|3
---@field watch string  an id, or ""
---@field absent boolean  none of its keys may exist
---@field since integer?  if an earlier attempt has failed: when the transaction began, in milliseconds
---@field on_known fun()  all groups know that it is committed
---@field on_done fun(replies: string[]?, failure: string?)  the replies of the parts; or why there are none. Unless
---  that is UNKNOWN, nothing was executed
---@field replies string[]?
---@field writers integer[]?  indexes of the parts that do not only read, without the home

local function is_unknown(bytes)
  return bytes:find "^%-UNKNOWN " ~= nil
end

local function unlock(tx, part)
  errands.send(tx.router, part.name, "part_abort", { tx.id }, function() end)
end

local function abort(tx, bytes)
  assert(not tx.replies[1], "invariant: a transaction that its home has committed is never aborted")
  for i = 2, #tx.plan.parts do
    local reply = tx.replies[i]
    if reply and (reply == LOCKED or reply:byte() == STAR or is_unknown(reply)) then
      unlock(tx, tx.plan.parts[i])
    end
  end
  tx.on_done(nil, is_unknown(bytes) and BUSY or bytes) -- a lock in doubt has executed nothing
end

-- Sends an entry to some parts, and waits for all replies.
local function ask(tx, indexes, name, args_of, fn)
  local left, replies = #indexes, {}
  for _, i in ipairs(indexes) do
    local part = tx.plan.parts[i]
    errands.send(tx.router, part.name, name, args_of(part), function(bytes)
      replies[i], left = bytes, left - 1
      if left == 0 then
        fn(replies)
      end
    end, tx.protocol)
  end
end

-- The keys of MSETNX or MSETEX NX, which is the only command of its transaction.
local function keys_of(words)
  local entry, args = transactions.command_at(words, 1)
  return getkeys.written(entry, args)
end

local function args_with(tx, second)
  return function(part)
    local watch, absent = part.watched[1] and tx.watch or "", tx.absent and keys_of(part.words) or {}
    local conditions = { table.concat(part.slots), watch, part.watched, absent, part.only_reads, tx.since }
    return { tx.id, second, msgpack.encode(conditions), msgpack.encode(part.words) }
  end
end

-- A group that does not answer runs its part later, by itself.
local function commit(tx)
  assert(tx.replies[1], "invariant: the home commits first")
  if not tx.writers[1] then
    return tx.on_done(tx.replies)
  end
  ask(tx, tx.writers, "part_commit", function()
    return { tx.id }
  end, function(replies)
    local is_whole, is_known = true, true
    for _, i in ipairs(tx.writers) do
      local bytes = replies[i]
      tx.replies[i] = bytes
      is_whole, is_known = is_whole and bytes:byte() == STAR, is_known and bytes:byte() ~= MINUS
    end
    if is_known then
      tx.on_known()
    end
    tx.on_done(is_whole and tx.replies or nil, not is_whole and NO_REPLIES or nil)
  end)
end

-- Parts that only read have done so already, so the home need not remember the decision for them.
local function decide(tx)
  local writers = {}
  for k, i in ipairs(tx.writers) do
    assert(tx.replies[i], "invariant: all parts are locked before the decision")
    writers[k] = ("s1"):pack(tx.plan.parts[i].name)
  end
  ask(tx, { 1 }, "part_decide", args_with(tx, table.concat(writers)), function(replies)
    local bytes = replies[1]
    if is_unknown(bytes) then
      return tx.on_done(nil, bytes) -- the others ask the home for the outcome
    elseif bytes:byte() ~= STAR then
      return abort(tx, bytes)
    end
    tx.replies[1] = bytes
    for i = 2, #tx.plan.parts do
      if tx.plan.parts[i].only_reads then
        unlock(tx, tx.plan.parts[i])
      end
    end
    commit(tx)
  end)
end

-- Coordinators that lock several groups at once can each get one, and all abort. After a conflict they therefore lock
-- one group at a time, in the same order: the first lock then picks a winner.
local function lock(tx, others)
  local asked = tx.since and { table.remove(others) } or others
  ask(tx, asked, "part_lock", args_with(tx, tx.plan.parts[1].name), function(replies)
    local failure
    for _, i in ipairs(asked) do
      local bytes = replies[i]
      tx.replies[i] = bytes
      if bytes ~= LOCKED and bytes:byte() ~= STAR then
        failure = (not failure or bytes == CHANGED) and bytes or failure
      end
    end
    if failure then
      abort(tx, failure)
    elseif asked ~= others and others[1] then
      lock(tx, others)
    else
      decide(tx)
    end
  end)
end

---@param tx lunode.kv.commit_attempt
function M.attempt(tx)
  local others, writers = {}, {}
  for i = 2, #tx.plan.parts do
    others[i - 1] = i
    writers[#writers + 1] = not tx.plan.parts[i].only_reads and i or nil
  end
  tx.replies, tx.writers = {}, writers
  if others[1] then
    lock(tx, others)
  else
    decide(tx)
  end
end

return M
