-- A one-off write from the console. The function runs on the leader like a write operation, but on an overlay of the
-- pending rows. A dry run discards the overlay; a commit copies it into the open write set, which is replicated.

local errors = require "lunode.rpc.errors"
local executors = require "lunode.service.path.executor"
local keyed = require "lunode.service.state.keyed"
local msgpack = require "lunode.msgpack"
local pendings = require "lunode.service.state.pending"
local rows = require "lunode.service.state.rows"
local task = require "lunode.task"

local M = {}

local MAX_ROWS = 10000 -- they are compared and copied in one time slice

---@class lunode.service.repaired_row
---@field key string
---@field shard_key string?  in a sharded service
---@field before any  nil: there was no row
---@field after any  nil: the row is deleted
---@field expires number?  seconds since the epoch

---@class lunode.service.repair_result
---@field committed boolean
---@field rows lunode.service.repaired_row[]  in the order of their first write
---@field internal_rows integer  rows of the framework, such as the expiry index
---@field value any  what the function returned

local function refusal_of(machine, key)
  if key and not machine.is_spread then
    return errors.definite("EINVAL", "`key` is only for a sharded service")
  elseif key and not machine:has(key) then
    return errors.definite(keyed.MOVED, ("another group serves the key %s; attach to its leader"):format(key))
  end
end

local function run(job, writer)
  local executor, machine, pending = writer.executor, writer.machine, writer.pending
  job.changes, job.err = {}, refusal_of(machine, job.key)
  if job.err or job.is_abandoned then
    return
  end
  local op, overlay = executor.op, pendings.new(pending)
  local ids = op.ids
  op.rows, op.prefix, op.is_writable = overlay, machine:prefix(job.key), true
  job.value, job.bytes, job.err = executor:run(job.fn, { n = 0 }, true)
  op.rows, op.wait_prefixes = pending, nil -- ctx:wait fails here
  if not job.err and overlay:count() > MAX_ROWS then
    job.err = errors.definite("ELIMIT", ("it writes %d rows, and the limit is %d; repair them in batches")
      :format(overlay:count(), MAX_ROWS))
  end
  local commits = job.commits and not job.err and not job.is_abandoned
  op.ids = commits and op.ids or ids
  pending:begin()
  for i, row in ipairs(job.err and {} or overlay:keys()) do
    local before, err = pending:get(row)
    assert(not err, err)
    job.changes[i] = { row = row, before = before, after = overlay:get(row) }
    if commits then
      pending:put(row, job.changes[i].after)
    end
  end
  job.now = op.now
end

local function value_of(bytes, now)
  local expiry = bytes and rows.expiry_of(bytes)
  if not bytes or expiry and expiry <= now then
    return nil
  end
  return msgpack.decode_own(bytes, expiry and 10 or 1), expiry -- after the tag and the expiry
end

-- The key as handlers know it; nil for a row of the framework.
local function key_of(row, is_sharded)
  if not is_sharded then
    return row:sub(1, 1) == rows.PREFIX and row:sub(2) or nil
  elseif row < "\x40" and row:sub(3, 3) == rows.PREFIX then
    local shard_key, at = (">s2"):unpack(row, 4)
    return row:sub(at), shard_key
  end
end

---@param row string
---@param before string?
---@param after string?
---@param is_sharded boolean
---@param now number
---@return lunode.service.repaired_row?  nil for a row of the framework
function M.describe(row, before, after, is_sharded, now)
  local key, shard_key = key_of(row, is_sharded)
  local change = key and { key = key, shard_key = shard_key, before = value_of(before, now) }
  if change then
    change.after, change.expires = value_of(after, now)
  end
  return change
end

local function result_of(job, is_sharded)
  local result = {
    committed = job.commits, rows = {}, internal_rows = 0, value = executors.value_of(job.value, job.bytes),
  }
  for _, change in ipairs(job.changes) do
    local row = M.describe(change.row, change.before, change.after, is_sharded, job.now)
    if row then
      result.rows[#result.rows + 1] = row
    else
      result.internal_rows = result.internal_rows + 1
    end
  end
  return result
end

---Runs a repair, and waits for it in a task.
---@param member lunode.service.member
---@param fn fun(ctx: lunode.service.context): any
---@param options { commit: boolean?, key: string|number? }
---@return lunode.service.repair_result?
---@return lunode.rpc.error? err  if it is not definite, the repair may have been committed
function M.run(member, fn, options)
  local key, err
  if options.key ~= nil then
    key, err = keyed.named(member:definition(), "repair", options.key)
  end
  if err then
    return nil, err
  elseif not member.driver:is_leader() then
    return nil, errors.definite("ENOTLEADER", ("it runs on the leader; attach to %s"):format(
      member.driver:leader() or "the leader once one is elected"))
  elseif not member.machine.code then
    return nil, member:without_code()
  end
  local done = task.event()
  local job <close> = setmetatable({
    fn = fn, key = key, commits = options.commit == true, run = run,
    done = function()
      done:resolve(true)
    end,
  }, {
    __close = function(self) -- a repair whose caller was interrupted must not start later
      self.is_abandoned = true
    end,
  })
  member.writer:add(job)
  done:wait()
  if job.refusal or job.err then
    return nil, job.refusal or job.err
  end
  return result_of(job, member.machine.is_spread)
end

return M
