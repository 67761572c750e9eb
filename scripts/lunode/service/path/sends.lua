-- Both ends of ctx:send. A send is an effect (deferred.lua) whose attempts call the built-in operation service.deliver:
--
--   service.deliver(key, id, since, name, arguments)  → {"done", result}, {"rejected" or "crashed", {code, message}},
--                                                       or {"late", the receiver's time}
--   service.deliver(key, id, since)                   → {"released"}
--
-- The receiver commits a receipt (requests.lua) together with the operation's writes, and answers each later attempt
-- from it. A failure has a receipt, too: a delayed attempt must not succeed after the sender has acted on the failure.
-- The sender therefore retries a failure in a new round, which has another id.
--
-- A receipt has no expiry until the sender has committed the outcome and releases it. Attempts that arrive after it has
-- expired are refused, because its deletion raises the floor above their `since`. For that, an attempt always carries
-- a committed `since`, that value never decreases, and the release carries the last one.

local access = require "lunode.service.auth.access"
local buggify = require "lunode.buggify"
local deferred = require "lunode.service.state.deferred"
local keyed = require "lunode.service.state.keyed"
local machines = require "lunode.service.state.machine"
local msgpack = require "lunode.msgpack"
local requests = require "lunode.service.state.requests"

local M = {}

local FINAL = { done = true, rejected = true, crashed = true, released = true }

---@class lunode.service.send
---@field key string?  of the operation, in a sharded service
---@field since integer
---@field round integer  counts the outcomes that the sender has committed
---@field misses? integer  attempts of this round that had no answer
---@field is_release? boolean  the record only releases a receipt, and has that receipt's id

-- ---------------------------------------------------------------- the receiver

local function execute(writer, key, name, packed)
  local handler = writer.machine.code.definition.deferrable[name]
  if not handler then
    return "crashed", { code = "ENOMETHOD", message = ("the operation %s does not exist"):format(name) }
  end
  local value, bytes, err = writer:execute(handler, machines.arguments(packed), key, true)
  if err then
    local is_rejected = err == writer.executor.rejection and err.code ~= "EWAIT" and err.code ~= "EAGAIN"
    return is_rejected and "rejected" or "crashed", { code = err.code, message = err.message }
  elseif bytes and #bytes >= deferred.MAX_BYTES then
    writer.pending:rollback()
    return "crashed", { code = "EMSGSIZE", message = ("the result is larger than %d bytes"):format(deferred.MAX_BYTES) }
  end
  return "done", bytes or msgpack.encode(value)
end

---Runs service.deliver, as a job.
---@param writer lunode.service.writer
---@param key string?
---@param args any[]
---@return string result  as MessagePack
function M.receive(writer, key, args)
  local pending, id, since, name, packed = assert(writer.pending), table.unpack(args, 2, 5)
  local row, result = requests.find_receipt(pending, key, id)
  if not name then
    requests.release_receipt(pending, row, math.max(since, writer.time))
    return msgpack.encode { "released" }
  elseif result then
    return result
  elseif since < requests.floor(pending) or writer.machine.is_spread and not key then
    return msgpack.encode { "late", writer.time }
  end
  result = msgpack.encode { execute(writer, key, name, packed) }
  requests.put_receipt(pending, row, result)
  return result
end

-- ---------------------------------------------------------------- the sender

local function receipt_id(record)
  local send = record.effect.send --[[@as lunode.service.send]]
  return send.is_release and record.id or ("%s/%d"):format(record.id, send.round)
end

---Makes one attempt, in a task.
---@param invoke fun(name: string, args: any[], request: table): table?, lunode.rpc.error?  calls an operation
---@param record lunode.service.deferred  committed
---@return string? status  nil: the outcome is unknown
---@return any detail  as service.deliver returns it; without a status { code, message, since }
function M.attempt(invoke, record)
  local send = record.effect.send --[[@as lunode.service.send]]
  local args = { send.key or false, requests.id_of("send", receipt_id(record)), send.since, n = 3 }
  if not send.is_release then
    args[4], args[5], args.n = record.name, record.args, 5
  end
  local outcome, err = invoke(keyed.DELIVER, args, { caller = access.CONSOLE })
  if not outcome or outcome.err then
    return nil, err or outcome and outcome.err
  elseif buggify "service loses the answer to a send" then
    return nil, { code = "ELOST", message = "the answer was lost" }
  end
  local answer = type(outcome.value[1]) == "table" and outcome.value[1] or outcome.value -- without a key: of each group
  if FINAL[answer[1]] then
    return answer[1], answer[2]
  end
  return nil, { code = "EAGAIN", message = "the receiving group has not accepted it yet", since = answer[2] }
end

---Ends the round whose outcome a job records, and has its receipt released.
---@param writer lunode.service.writer
---@param record lunode.service.deferred
function M.end_round(writer, record)
  local send = record.effect.send --[[@as lunode.service.send]]
  if not send.is_release then
    deferred.put(writer.machine, writer.pending, {
      id = receipt_id(record), key = record.key, due = writer.time, name = record.name, args = deferred.NO_ARGUMENTS,
      effect = {
        attempts = 1, timeout = deferred.TIMEOUT,
        send = { key = send.key, since = send.since, round = 0, is_release = true },
      },
    })
  end
  send.round, send.misses, send.since = send.round + 1, nil, math.max(send.since, writer.time)
end

return M
