-- Where a client's call goes. Most go straight to the writes or reads of this member. The others need a task: calls
-- that wait for the member to start, ACL, and calls of a sharded service that other groups serve.

local access = require "lunode.service.auth.access"
local acl = require "lunode.service.auth.acl"
local collections = require "lunode.util.collections"
local errors = require "lunode.rpc.errors"
local executors = require "lunode.service.path.executor"
local failures = require "lunode.service.path.failures"
local keyed = require "lunode.service.state.keyed"
local loop = require "lunode.loop"
local machines = require "lunode.service.state.machine"
local sessions = require "lunode.service.state.sessions"
local suggest = require "lunode.errors.suggest"
local task = require "lunode.task"
local tracebacks = require "lunode.errors.traceback"
local transaction = require "lunode.service.state.transaction"
local users = require "lunode.service.state.users"

local M = {}

M.MAX_ARGUMENTS = 500000 -- Lua's stack takes a million values
local TOO_MANY = errors.definite("EINVAL",
  ("a call can have at most %d arguments; pass a list as one argument"):format(M.MAX_ARGUMENTS))
local BUILT_IN = collections.set_of { transaction.NAME, failures.NAME, keyed.DELIVER, sessions.BATCH, sessions.LEASE }
local CLOSING = errors.definite("ECLOSING", "this member is stopping; try another one")

---The outcome of a call, for code that waits in a task.
---@class lunode.service.outcome
---@field index integer  the `since` for later requests
---@field value any
---@field err lunode.rpc.error?  of the handler: nothing of what it did is left
---@field moved table?  the group to ask

---@param member lunode.service.member
---@param call lunode.service.call
---@return lunode.service.outcome? outcome
---@return lunode.rpc.error? refusal
function M.outcome_of(member, call)
  if call.refusal then
    return nil, call.refusal
  end
  return {
    index = call.mark or member.machine:mark(member.driver.applied), value = executors.value_of(call.value, call.bytes),
    err = call.err, moved = call.moved,
  }
end

---Runs a call in this group, and waits for it in a task.
---@param member lunode.service.member
---@param queue lunode.service.calls|lunode.service.reads
---@param name string
---@param args any[]
---@param request lunode.service.request
---@return lunode.service.outcome? outcome
---@return lunode.rpc.error? refusal
function M.run_here(member, queue, name, args, request)
  if member.closed then
    return nil, CLOSING
  end
  local done = task.completion()
  member.ledger.order = member.ledger.order + 1
  queue:add {
    name = name, args = args, request = request, order = member.ledger.order, is_internal = true,
    reply = function(calls)
      done:resolve(calls[1])
    end,
  }
  return M.outcome_of(member, done:wait())
end

local function unknown(member, name)
  local definition, lacking = member:definition(), member.upgrades:lacking(name)
  if lacking then
    return errors.definite("ENOMETHOD", ("%s has no operation %s yet: %s"):format(definition.name, name, lacking))
  end
  return errors.definite("ENOMETHOD", ("%s has no operation %s%s"):format(definition.name, name,
    suggest.hint(name, definition.operations)))
end

-- The queue of an operation; or why there is none.
local function queue_of(member, name, caller)
  local machine = member.machine
  local definition = machine.code and machine.code.definition
  if not definition then
    return nil, member:without_code()
  elseif (caller == access.CONSOLE and definition.deferrable or definition.write)[name] then
    return member.calls
  elseif (caller == access.CONSOLE and definition.readable or definition.read)[name] or name == sessions.READS then
    return member.reads
  elseif not BUILT_IN[name] then
    return nil, unknown(member, name)
  end
  return member.calls
end

-- ---------------------------------------------------------------- in a task

local function run_acl(member, args, request)
  local value, err = acl.run(member, args, request)
  local wanted = not err and member.groups and not request.alone and acl.for_all_groups(args)
  if wanted then
    err = member.groups:run_elsewhere(users.CHANGE, wanted)
  end
  return { index = member.machine:mark(member.driver.applied), value = value, err = err }
end

-- At the group that has the key; without one, at each group.
local function run_sharded(member, call)
  local name, groups = call.name, member.groups
  local args = call.packed and machines.arguments(call.packed) or call.args --[[@as table]] -- it may have run
  while member.abandonment:is_catching_up() do
    task.sleep(0.01)
  end
  local queue, err = queue_of(member, name, call.request.caller)
  err = err or queue == member.calls and member.abandonment:refusal(call)
  if err or not queue then
    return nil, err and call.is_uncertain and errors.indefinite(err.code, err.message) or err
  end
  local key
  key, err = keyed.key_of_call(member:definition().keys, name, args)
  if groups and not (key or err) then
    err = groups:wait_for_restore()
  end
  if err then
    return nil, err
  end
  local request = member.calls:identify(call.request) -- wherever it is done, it is one request
  call.request = request -- also when it is repeated in order to wait
  local function run_here()
    local packed = machines.snapshot_arguments(args) -- other groups and later attempts need them unchanged
    local own = packed and machines.arguments(packed) or table.move(args, 1, args.n, 1, { n = args.n })
    return M.run_here(member, queue, name, own, request)
  end
  if key and groups then
    return groups:run(key, name, args, request, run_here, call.is_uncertain)
  end
  local outcome
  outcome, err = run_here()
  if key or not outcome or outcome.err or request.alone then
    return outcome, err
  elseif groups then
    return groups:run_everywhere(name, args, request, outcome)
  end
  return { index = outcome.index, value = { outcome.value } }
end

local function in_task(member, call, fn, ...)
  task.spawn_unowned(function(...)
    local ok, outcome, err = xpcall(fn, tracebacks.add, ...)
    if not ok then
      loop.report(tostring(outcome), outcome, true)
      outcome, err = nil, errors.indefinite("EHANDLER", "the call failed with an internal error; see the member's log")
    end
    call.refusal, call.is_routed = err, true
    if outcome then
      call.mark, call.value, call.bytes, call.err = outcome.index, outcome.value, nil, outcome.err
      call.moved = outcome.moved
    end
    member.ledger:finish(call)
  end, ...)
end

---Continues a call whose key has moved to another group while it waited.
---@param member lunode.service.member
---@param call lunode.service.call
function M.follow(member, call)
  in_task(member, call, run_sharded, member, call)
end

-- ---------------------------------------------------------------- at once

-- A caller's later calls of this operation may skip the checks, unless these depend on the arguments.
local function remember(member, caller, name, queue)
  local definition = member.machine.code.definition
  if caller == access.CONSOLE or definition.spread or name == transaction.NAME
    or definition.keys[name] and not caller.known.selectors[1].all_keys or caller.known.selectors[2] then
    return
  elseif caller.epoch ~= member.epoch then
    caller.epoch, caller.routes = member.epoch, {}
  end
  caller.routes[name] = queue
end

local function route(member, call)
  local name, args, request = call.name, call.args, call.request
  local refusal = (member.ending or member.closed) and CLOSING or args.n > M.MAX_ARGUMENTS and TOO_MANY
    or access.refusal(member, request.caller, not (name == users.CHANGE and acl.is_for_anybody(args)) and name or nil,
      args)
  if refusal then
    return refusal
  elseif name == users.CHANGE then
    return in_task(member, call, run_acl, member, args, request)
  end
  local queue, err = queue_of(member, name, request.caller)
  local definition = queue and member.machine.code.definition
  if definition and definition.spread and definition.argument_rules then
    err = require("lunode.service.tables.arguments").key_refusal(definition, name, args)
  end
  if err or not queue then
    return err
  elseif member.machine.is_spread and name ~= sessions.LEASE and not keyed.served(member.machine, name, args) then
    return in_task(member, call, run_sharded, member, call)
  end
  remember(member, request.caller, name, queue)
  queue:add(call)
end

local function route_or_refuse(member, call, refusal)
  refusal = refusal or route(member, call)
  if refusal then
    call.refusal, call.is_routed = refusal, true
    member.ledger:finish(call)
  end
end

-- A member that has just started with corrected code is about to replace the logged code that does not load.
local function awaits_correction(member)
  return member.machine.code_failure ~= nil and loop.now() < member.gate.started + member.patience
    and member.upgrades:is_offering()
end

local function wait_and_route(member, call)
  local groups = member.groups
  -- Users may be changed before there are slots.
  local refusal = groups and (call.name ~= users.CHANGE or groups:is_new()) and groups:wait_for_store()
  refusal = refusal or member.gate:wait()
  while not refusal and awaits_correction(member) do
    task.sleep(0.01)
  end
  route_or_refuse(member, call, refusal)
end

---@param member lunode.service.member
---@param call lunode.service.call
function M.start(member, call)
  call.args.n = call.args.n or #call.args
  if member.gate.is_open and member.machine.code and (not member.groups or member.groups:has_store()) then
    return route_or_refuse(member, call)
  end
  task.spawn_unowned(wait_and_route, member, call)
end

---Whether calls of this name are executed in the order in which they are started, even if they are retried.
---@param member lunode.service.member
---@param name string
---@return "read"|"write"|nil kind  nil: they may not be
function M.order_of(member, name)
  local machine = member.machine
  local definition = member.gate.is_open and machine.code and machine.code.definition
  if not definition then
    return nil
  elseif definition.read[name] then
    return "read"
  end
  return definition.write[name] and not member.groups
    and (not definition.spread or definition.keys[name]) and "write" or nil
end

return M
