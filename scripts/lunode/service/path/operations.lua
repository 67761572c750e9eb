-- What running a call means: authorization against the current users, the key's shard, deduplication, the handler.
-- Writes are jobs of the leader's writer; reads run on the committed rows of any member.

local access = require "lunode.service.auth.access"
local errors = require "lunode.rpc.errors"
local failures = require "lunode.service.path.failures"
local keyed = require "lunode.service.state.keyed"
local machines = require "lunode.service.state.machine"
local requests = require "lunode.service.state.requests"
local sends = require "lunode.service.path.sends"
local sessions = require "lunode.service.state.sessions"
local transaction = require "lunode.service.state.transaction"
local users = require "lunode.service.state.users"

local M = {}

local BATCH, LEASE, DELIVER = sessions.BATCH, sessions.LEASE, keyed.DELIVER
local SPOILED = errors.definite("EINVAL", "the operation has to run again, and MessagePack cannot encode its arguments")

---Why a member without code refuses calls.
---@param machine lunode.service.machine
---@return lunode.rpc.error
function M.without_code(machine)
  local failure = machine.code_failure
  return failure and errors.definite("ECODE", "the service's code cannot be loaded on this member: " .. failure)
    or errors.definite("ENOLEADER", "the members have not formed a cluster yet")
end

-- Returns the call's key; or nil and why it cannot run here.
local function admit(stage, call)
  local machine = stage.machine
  if call.order <= stage.ledger.users_changed_at then -- it was authorized under other rules, or by another member
    local refusal = stage.authorize(call)
    if refusal then
      return nil, refusal
    end
  end
  if not machine.code then
    return nil, M.without_code(machine)
  elseif machine.is_spread then
    return keyed.served(machine, call.name, call.args)
  end
end

local function removed(name)
  return errors.definite("ENOMETHOD", ("the operation %s no longer exists"):format(name))
end

local function builtin(writer, name)
  if name == transaction.NAME then
    return transaction.handler(writer.machine.code.definition, writer.executor.op)
  elseif name == failures.NAME then
    return failures.handler(writer.executor.op)
  elseif name == users.CHANGE then
    writer:effects().users = true
    return function(_, ...)
      return users.change(writer.pending, ...)
    end
  end
end

---@param call lunode.service.call
---@param writer lunode.service.writer
---@return "parked"?  the call waits, and is no part of the batch
function M.write(call, writer)
  local name, record = call.name, nil
  if call.is_repeated then -- the handler may have changed its arguments
    call.value, call.bytes, call.err, call.mark = nil, nil, nil, nil
    call.args = call.packed and machines.arguments(call.packed) or call.args
  end
  local machine, key, refusal = writer.machine, nil, nil
  if call.order <= writer.ledger.users_changed_at or machine.is_spread or not machine.code then
    key, refusal = admit(writer, call)
  end
  if refusal then
    call.refusal = refusal
    return
  elseif name == BATCH then
    return sessions.run(call, writer)
  elseif name == LEASE then
    return sessions.change(call, writer)
  elseif name == DELIVER then
    call.bytes = sends.receive(writer, key, call.args)
    return
  elseif call.request.id then
    record = requests.find(writer, call, key)
    if not record then
      return
    end
    writer.executor.op.is_early = false
  end
  local definition = machine.code.definition
  local handler = definition.write[name] or builtin(writer, name)
    or call.request.caller == access.CONSOLE and definition.deferrable[name]
  if not handler then
    call.refusal = removed(name)
    return
  end
  local value, bytes, err = writer:execute(handler, call.args, key)
  call.value, call.bytes, call.err = value, bytes, err
  if err and err.code == "EWAIT" then
    if writer.parking:add("writes", call, key) then
      return "parked"
    end
    record = not call.refusal and record or nil
  end
  if record and call.err and call.request.key and writer.executor.op.is_early then
    call.err.definite = false -- the key stays unused for a retry, so an attempt in transit may still succeed
  elseif record then
    requests.remember(writer, record, call)
  end
end

---The checks of a read that has tables as arguments, a shard, or a caller who was authorized under other rules.
---@param call lunode.service.call
---@param reads lunode.service.reads
---@return function? handler, string? key  no handler: the call is refused
function M.prepare_read(call, reads)
  local machine, code, key, refusal = reads.machine, reads.machine.code, nil, nil
  if call.packed then -- an earlier run, which waited or was aborted, may have changed the arguments
    call.args = machines.arguments(call.packed)
  elseif call.is_spoiled then
    call.refusal = SPOILED
    return
  elseif call.args.n then
    call.packed, call.is_spoiled = machines.snapshot_arguments(call.args)
  end
  if call.order <= reads.ledger.users_changed_at or machine.is_spread or not code then
    key, refusal = admit(reads, call)
    reads.executor.op.prefix = machine:prefix(key)
  end
  local kind = call.request.caller == access.CONSOLE and "readable" or "read"
  local handler = not refusal and code and code.definition[kind][call.name] or nil
  call.refusal = not handler and (refusal or removed(call.name)) or call.refusal
  return handler, key
end

return M
