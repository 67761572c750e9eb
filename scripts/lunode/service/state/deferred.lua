-- Deferred work: the rows that ctx:after, ctx:effect and ctx:send add to an operation's write set. Runs nothing
-- (scheduler.lua).
--
--   owner id             → due:i64be, then the rest of the record as a MessagePack map
--   owner                = slot:u16be "s" length:u16be key    so it moves with its slot; NO_SLOT and "" without a key
--
-- Each group has its own indexes, whose rows (marks) have no value. `name` is length:u8 id owner.
--
--   "a" due:i64be name   a scheduled call
--   "j" due:i64be name   the next attempt of an effect or a send
--   "b" name             either of them has failed
--
-- A mark may be stale: its record was cancelled, or has left with its slot. It is deleted when it is due. Deleting it
-- earlier would leave tombstones ahead of the scheduler, which every search for the next mark would have to cross.

local calls = require "lunode.rpc.calls"
local keyed = require "lunode.service.state.keyed"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local queues = require "lunode.service.state.queues"
local requests = require "lunode.service.state.requests"
local suggest = require "lunode.errors.suggest"
local write_set = require "lunode.service.state.write_set"

local M = {}

M.CALLS, M.EFFECTS, M.FAILED = "a", "j", "b"
M.MAX_BYTES = 1 << 20 -- of the arguments, and of an effect's result
local MAX_ARGUMENTS = 1000
local MAX_DELAY = 100 * 365 * 86400 -- seconds
local ATTEMPTS, MAX_CONCURRENCY, MAX_QUEUE_NAME, MIN_RATE, MAX_RATE = 20, 1024, 1024, 1e-5, 1e5
M.TIMEOUT = 30 -- seconds for an attempt, by default
M.NO_ARGUMENTS = "\x90" -- as MessagePack
M.OPTIONS = { "attempts", "concurrency", "done", "failed", "queue", "rate", "timeout" }
local OWNER, DUE, POSITION = ">I2c1s2", ">i8", ">c1i8"
local UNSHARDED = OWNER:pack(requests.NO_SLOT, "s", "")

---A scheduled call, an effect or a send.
---@class lunode.service.deferred
---@field id string
---@field key string?  whose rows its operation sees, in a sharded service
---@field due integer  milliseconds of the service's time
---@field name string  of the operation, or of the effect
---@field args string  a MessagePack array
---@field effect? lunode.service.effect  nil: it is a scheduled call
---@field tries? integer  the attempts of an effect that have failed
---@field starts? integer  how often new leaders have started it without an outcome (starts.lua)
---@field error? string  why the last attempt failed
---@field has_failed? boolean  it does not run until it is retried; `due` is when it failed

---The options of `ctx:effect` and `ctx:send`.
---@class lunode.service.effect_options
---@field done? string  a write operation that runs once, with the effect's arguments followed by its result
---@field attempts? integer  number of attempts before the effect fails (default 20)
---@field timeout? number  seconds for one attempt (default 30)
---@field failed? string  a write operation that runs once if it fails, with the arguments and `{ code, message }`
---@field queue? string  the members of a queue run in order, each after the one before has completed or failed
---@field concurrency? integer  how many run at once, 1 … 1024: of its queue (default 1), or else of its name
---  (default 256)
---@field rate? number  how many attempts start per second, 0.00001 … 100000: of its queue, or else of its name

---The options with the defaults filled in, and the state that only some effects have.
---@class lunode.service.effect: lunode.service.effect_options
---@field place? integer  it waits in its queue (queues.lua)
---@field send? lunode.service.send

---@class (partial) lunode.service.operation
---@field definition lunode.service?  of the new code, while its `migrate` runs

---@alias lunode.service.view lunode.store_handle|lunode.service.pending

-- ---------------------------------------------------------------- rows

local function owner_of(key)
  return key and OWNER:pack(keyed.slot(key), "s", key) or UNSHARDED
end

---The first possible mark of a time in an index.
---@param index string
---@param due integer
---@return string
function M.position(index, due)
  return POSITION:pack(index, due)
end

---@param record lunode.service.deferred
---@return string
function M.mark(record)
  local head = record.has_failed and M.FAILED or M.position(record.effect and M.EFFECTS or M.CALLS, record.due)
  return head .. ("s1"):pack(record.id) .. owner_of(record.key)
end

---@param mark string  of a scheduled call or an effect
---@return integer
function M.due_of(mark)
  return (DUE:unpack(mark, 2))
end

---@param mark string
---@return string row
function M.row_of(mark)
  local id, at = ("s1"):unpack(mark, mark:sub(1, 1) == M.FAILED and 2 or POSITION:packsize() + 1)
  return mark:sub(at) .. id
end

---The row of a record without a key.
---@param id string
---@return string
function M.unsharded_row(id)
  return UNSHARDED .. id
end

---Whether a row is a record.
---@param row string
---@return boolean
function M.is_record(row)
  return row < "\x41" and row:sub(3, 3) == "s"
end

---@param row string
---@param value string
---@return lunode.service.deferred
function M.decode(row, value)
  local slot, _, key, id_at = OWNER:unpack(row)
  local due, at = DUE:unpack(value)
  local record = assert(msgpack.decode_own(value, at))
  record.id, record.key, record.due = row:sub(id_at), slot ~= requests.NO_SLOT and key or nil, due
  return record
end

---Raises if the store cannot be read.
---@param view lunode.service.view
---@param row string
---@return lunode.service.deferred?
function M.get(view, row)
  local value, err = view:get(row)
  if err then
    error("the store failed: " .. err, 0)
  end
  return value and M.decode(row, value) or nil
end

---The record of a mark, unless the mark is stale.
---@param view lunode.service.view
---@param mark string
---@return lunode.service.deferred?
function M.find(view, mark)
  local record = M.get(view, M.row_of(mark))
  return record and M.mark(record) == mark and record or nil
end

---Whether this group may run or change a record: its slot is neither arriving nor leaving.
---@param machine lunode.service.machine
---@param record lunode.service.deferred
---@return boolean
function M.is_served(machine, record)
  return not record.key or machine:has(record.key)
end

---Rewrites a record whose mark stays as it is.
---@param pending lunode.service.view
---@param record lunode.service.deferred
function M.update(pending, record)
  pending:put(owner_of(record.key) .. record.id, DUE:pack(record.due) .. msgpack.encode {
    name = record.name, args = record.args, effect = record.effect, tries = record.tries, error = record.error,
    has_failed = record.has_failed, starts = record.starts,
  })
end

---Writes a record and its mark. REQUIRES: called in a job of the writer.
---@param machine lunode.service.machine
---@param pending lunode.service.view
---@param record lunode.service.deferred
function M.put(machine, pending, record)
  if not record.has_failed then
    machine:notify("on_deferred", record.due)
  end
  M.update(pending, record)
  pending:put(M.mark(record), "")
end

---Deletes a record and its mark.
---@param pending lunode.service.view
---@param record lunode.service.deferred
function M.delete(pending, record)
  pending:delete(owner_of(record.key) .. record.id)
  pending:delete(M.mark(record))
end

---@param record lunode.service.deferred
---@return "call"|"effect"|"send"|"release"
function M.kind(record)
  local send = record.effect and record.effect.send
  return send and (send.is_release and "release" or "send") or record.effect and "effect" or "call"
end

---@param record lunode.service.deferred  that has a queue
---@return string
function M.queue_row(record)
  return queues.row(owner_of(record.key), record.effect.queue)
end

---Writes a record that is new or is retried, at the end of its queue if it has one.
---@param machine lunode.service.machine
---@param pending lunode.service.view
---@param record lunode.service.deferred
function M.add(machine, pending, record)
  if record.effect and record.effect.queue and not record.has_failed then
    queues.join(pending, M.queue_row(record), record)
  end
  M.put(machine, pending, record)
end

---Takes a deleted record out of its queue, if it is in one.
---@param machine lunode.service.machine
---@param pending lunode.service.view
---@param record lunode.service.deferred
---@param now integer
function M.dequeue(machine, pending, record, now)
  if not (record.effect and record.effect.queue) or record.has_failed then
    return
  end
  queues.leave(pending, M.queue_row(record), record, function(id, active)
    local member = assert(M.get(pending, owner_of(record.key) .. id), "a queue's member has a record")
    if active >= (member.effect.concurrency or 1) then
      return false
    end
    pending:delete(M.mark(member))
    member.due, member.effect.place = now, nil
    M.put(machine, pending, member)
    return true
  end)
end

---Indexes a row that has come with a slot, if it is a record.
---@param store lunode.store_handle
---@param row string
---@param value string
function M.adopt(store, row, value)
  if M.is_record(row) then
    store:put(M.mark(M.decode(row, value)), "")
  end
end

---@param record lunode.service.deferred
---@return table args  with `n`
function M.arguments(record)
  return write_set.arguments(record.args)
end

-- ---------------------------------------------------------------- the methods of ctx: each returns what is wrong

---The time of an operation.
---@param op lunode.service.operation
---@return integer milliseconds
function M.time_of(op)
  return math.floor(op.now * 1000 + 0.5)
end

local function current_key(op)
  return op.machine.is_spread and op.prefix and (">s2"):unpack(op.prefix, 4) or nil
end

local function pack(args)
  local count = type(args) == "table" and calls.count(args) or -1
  if math.type(count) ~= "integer" or count < 0 or count == 0 and not args.n and next(args) ~= nil then
    return nil, "the arguments must be a list, as in { id }"
  elseif count > MAX_ARGUMENTS then
    return nil, ("at most %d arguments are allowed; pass a list as one argument"):format(MAX_ARGUMENTS)
  end
  local packed = msgpack.encode_within(M.MAX_BYTES, msgpack.array(table.move(args, 1, count, 1, { n = count })))
  if not packed then
    return nil,
      ("the arguments are larger than %d bytes; store the data in a row, and pass its key"):format(M.MAX_BYTES)
  end
  return packed
end

-- The key with which an operation will run; or what is wrong.
local function key_in(op, name, args)
  local definition = op.definition or op.machine.code.definition
  if not definition.deferrable[name] then
    return nil, ("there is no operation %s in `write` or `private`%s"):format(name,
      suggest.hint(tostring(name), suggest.names(definition.deferrable)))
  elseif not op.machine.is_spread then
    return nil
  end
  local key, err = keyed.converted(definition, name, args)
  return key, err and err.message
end

-- The same, for an operation that has to run in this shard.
local function key_of(op, name, args)
  local key, fault = key_in(op, name, args)
  if key and key ~= current_key(op) then
    return nil, ("%s has the key %s, which is not this operation's; check its entry in `keys`. Only the "
      .. "operation that ctx:send calls can have another key"):format(name, key)
  end
  return key, fault
end

---@param op lunode.service.operation
---@param id string
---@param seconds any
---@param name any
---@param args any
---@return string? fault
function M.after(op, id, seconds, name, args)
  if type(seconds) ~= "number" or seconds ~= seconds or seconds > MAX_DELAY then
    return ("the delay must be a number of at most %d seconds, got %s"):format(MAX_DELAY, suggest.non_number(seconds))
  end
  seconds = math.max(seconds, 0) -- after an outage, the next time of a recurring call is in the past
  local packed, fault = pack(args)
  if not packed then
    return fault
  end
  local record = { id = id, due = M.time_of(op) + math.ceil(seconds * 1000), name = name, args = packed }
  record.key, fault = key_of(op, name, args)
  return fault or M.put(op.machine, op.rows, record)
end

---An id that no other service has, nor this one after a restore: other services deduplicate by it.
---@param id string  from ctx:id
---@return string
function M.unique(id)
  return ("%s-%016x"):format(id, loop.random(math.mininteger, math.maxinteger))
end

local function fault_of_options(effect)
  local concurrency, rate, queue = effect.concurrency, effect.rate, effect.queue
  if math.type(effect.attempts) ~= "integer" or effect.attempts < 1 then
    return ("attempts must be a positive integer, got %s"):format(suggest.non_number(effect.attempts))
  elseif type(effect.timeout) ~= "number" or not (effect.timeout > 0 and effect.timeout <= MAX_DELAY) then
    return ("timeout must be above 0 and at most %d seconds, got %s"):format(MAX_DELAY,
      suggest.non_number(effect.timeout))
  elseif concurrency ~= nil and not (math.type(concurrency) == "integer" and concurrency >= 1
    and concurrency <= MAX_CONCURRENCY) then
    return ("concurrency must be an integer from 1 to %d, got %s"):format(MAX_CONCURRENCY,
      suggest.non_number(concurrency))
  elseif rate ~= nil and not (type(rate) == "number" and rate >= MIN_RATE and rate <= MAX_RATE) then
    return ("rate must be from %.5f to %d per second, got %s"):format(MIN_RATE, MAX_RATE, suggest.non_number(rate))
  elseif queue ~= nil and not (type(queue) == "string" and #queue <= MAX_QUEUE_NAME) then
    return ("queue must be a string of at most %d bytes"):format(MAX_QUEUE_NAME)
  end
end

local function add_effect(op, id, name, args, options, send)
  local effect = {
    done = options.done, attempts = options.attempts or ATTEMPTS, timeout = options.timeout or M.TIMEOUT,
    failed = options.failed, queue = options.queue, concurrency = options.concurrency, rate = options.rate, send = send,
  }
  local packed, fault = pack(args)
  fault = fault_of_options(effect) or fault
  local record = { id = id, key = current_key(op), due = M.time_of(op), name = name, args = packed, effect = effect }
  if not fault and effect.done ~= nil then
    record.key, fault = key_of(op, effect.done, args)
  end
  if not fault and effect.failed ~= nil then
    local key_of_done = record.key
    record.key, fault = key_of(op, effect.failed, args)
    if not fault and effect.done and record.key ~= key_of_done then
      fault = "`done` and `failed` must both have a key, or neither"
    end
  end
  if not fault and send and record.key ~= current_key(op) then
    fault = ("%s needs an entry in `keys` that names the sender's key"):format(effect.done or effect.failed)
  end
  return fault or M.add(op.machine, op.rows, record)
end

---@param op lunode.service.operation
---@param id string
---@param name any
---@param args any
---@param options lunode.service.effect_options
---@return string? fault
function M.effect(op, id, name, args, options)
  local effects = (op.definition or op.machine.code.definition).effects
  if not effects[name] then
    return ("there is no function %s in `effects`%s"):format(name,
      suggest.hint(tostring(name), suggest.names(effects)))
  end
  return add_effect(op, id, name, args, options)
end

---@param op lunode.service.operation
---@param id string
---@param name any
---@param args any
---@param options lunode.service.effect_options
---@return string? fault
function M.send(op, id, name, args, options)
  local key, fault = key_in(op, name, type(args) == "table" and args or {})
  if not fault and op.machine.is_spread and not key then
    fault = ("%s has no entry in `keys`, so it would run in every group"):format(name)
  end
  return fault or add_effect(op, id, name, args, options, { key = key, since = M.time_of(op), round = 0 })
end

---@param op lunode.service.operation
---@param id string
---@return boolean was_pending
---@return string? fault
function M.cancel(op, id)
  for _, row in ipairs { owner_of(current_key(op)) .. id, op.machine.is_spread and UNSHARDED .. id or nil } do
    local value, err = op.rows:get(row)
    op.failure = op.failure or err or false
    local record = value and M.decode(row, value)
    if record and record.effect and record.effect.send and not record.has_failed then
      return false, "a send cannot be cancelled, because it may already have run"
    elseif record then
      op.rows:delete(row)
      if record.has_failed then
        op.rows:delete(M.mark(record))
      end
      M.dequeue(op.machine, op.rows, record, M.time_of(op))
      return true
    end
  end
  return false
end

-- ---------------------------------------------------------------- migrations

---@param view lunode.service.view
---@return boolean
function M.has_unsharded(view)
  return view:scan(UNSHARDED, keyed.behind(UNSHARDED))() ~= nil
end

local function new_key(definition, record, name)
  local key, err = keyed.converted(definition, name, M.arguments(record))
  return err and error(("the pending call %s has no key: %s"):format(record.id, err.message), 0) or key
end

-- Moves each record to the key that its operation has in the new code. The order of the ids is that of the queues.
local function reshard(op, definition)
  for row in op.rows:scan(UNSHARDED, keyed.behind(UNSHARDED)) do
    local record = assert(M.get(op.rows, row))
    local effect = record.effect
    local key = new_key(definition, record, effect and (effect.done or effect.failed) or not effect and record.name)
    if effect and M.kind(record) == "send" then
      effect.send.key = new_key(definition, record, record.name)
        or error(("the pending send %s has no key: add %s to `keys`"):format(record.id, record.name), 0)
      M.update(op.rows, record)
    end
    if key then
      M.delete(op.rows, record)
      M.dequeue(op.machine, op.rows, record, M.time_of(op))
      record.key = key
      M.add(op.machine, op.rows, record)
    end
  end
end

---Wraps the `migrate` that makes a service sharded, so that pending work follows the rows to their keys.
---@param op lunode.service.operation
---@param migrate function
---@return function
function M.resharding(op, migrate)
  return function(...)
    local result, message, code = migrate(...)
    reshard(op, op.definition)
    return result, message, code
  end
end

return M
