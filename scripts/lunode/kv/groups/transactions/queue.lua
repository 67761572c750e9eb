-- Makes the cross-group transactions of one coordinator take turns, so that they do not abort each other.
--
-- A batch holds its slots on this node until it is released. Transactions that need a held slot wait, and those of one
-- kind then start as one batch. They are concurrent, so running them back to back is a valid serial order, and one
-- two-phase commit serves them all. The oldest waiting transaction reserves its slots, so none starves.
local M = {}

local MAX_BATCH_BYTES, MAX_BATCH_SLOTS = 256 << 10, 1000

---@class lunode.kv.queued_transaction
---@field slots integer[]
---@field bytes integer
---@field kind string?  transactions of the same kind can share a batch; nil: it runs alone

---@class lunode.kv.transaction_batch
---@field members lunode.kv.queued_transaction[]
---@field slots integer[]
---@field bytes integer

---@class lunode.kv.transaction_queue
---@field private waiting lunode.kv.queued_transaction[]
---@field private holders table<integer, table>  slot → its batch, or the oldest waiting transaction
---@field private start fun(batch: lunode.kv.transaction_batch)
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.transaction_queue" }

---@param start fun(batch: lunode.kv.transaction_batch)
---@return lunode.kv.transaction_queue
function M.new(start)
  return setmetatable({ waiting = {}, holders = {}, start = start }, metatable)
end

-- Adds a transaction to a batch, unless one of its slots has another holder.
local function join(holders, batch, member)
  for _, at in ipairs(member.slots) do
    if holders[at] and holders[at] ~= batch then
      return false
    end
  end
  for _, at in ipairs(member.slots) do
    if not holders[at] then
      holders[at], batch.slots[#batch.slots + 1] = batch, at
    end
  end
  batch.members[#batch.members + 1], batch.bytes = member, batch.bytes + member.bytes
  return true
end

local function new_batch()
  return { members = {}, slots = {}, bytes = 0 }
end

local function has_space(batch, member)
  return batch.bytes + member.bytes <= MAX_BATCH_BYTES and #batch.slots + #member.slots <= MAX_BATCH_SLOTS
end

local function set_holder(holders, slots, from, to)
  for _, at in ipairs(slots) do
    if holders[at] == from then
      holders[at] = to
    end
  end
end

---@private
---@param member lunode.kv.queued_transaction
function methods:wait(member)
  self.waiting[#self.waiting + 1] = member
  if #self.waiting == 1 then
    set_holder(self.holders, member.slots, nil, member)
  end
end

---Starts a transaction now, or when its slots are free.
---@param member lunode.kv.queued_transaction
function methods:add(member)
  local batch = new_batch()
  if join(self.holders, batch, member) then
    return self.start(batch)
  end
  self:wait(member)
end

---Frees the slots of a batch, and starts the transactions that can run now.
---@param batch lunode.kv.transaction_batch
---@param retries lunode.kv.queued_transaction[]  those of its members that run again, ahead of the waiting ones
function methods:release(batch, retries)
  local holders, oldest = self.holders, self.waiting[1]
  assert(not batch.slots[1] or holders[batch.slots[1]] == batch, "invariant: a batch holds its slots until its release")
  set_holder(holders, batch.slots, batch, nil)
  set_holder(holders, oldest and oldest.slots or {}, oldest, nil)
  local candidates, started, open = table.move(self.waiting, 1, #self.waiting, #retries + 1, retries), {}, {}
  local fresh = new_batch()
  self.waiting = {}
  for _, member in ipairs(candidates) do
    local shared = open[member.kind]
    if not (shared and has_space(shared, member) and join(holders, shared, member)) then
      if join(holders, fresh, member) then
        started[#started + 1], open[member.kind or fresh], fresh = fresh, fresh, new_batch()
      else
        self:wait(member)
      end
    end
  end
  for _, next_batch in ipairs(started) do
    self.start(next_batch)
  end
end

return M
