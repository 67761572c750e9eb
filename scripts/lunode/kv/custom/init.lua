-- Custom commands: those that users add with kv.command. Their handlers are ordinary Lua and need not be deterministic,
-- so a handler runs once, on one node, and the log carries what it did (kv.custom.recording). Other members, a replay
-- and a restore repeat that, and run no handler.
--
-- A standalone node logs the recording with the command. In a cluster the command is committed first, and the leader
-- then logs the recording (kv.cluster.recordings).
local collections = require "lunode.collections"
local command = require "lunode.kv.command"
local declarations = require "lunode.kv.custom.declarations"
local entries = require "lunode.kv.entry"
local errors = require "lunode.kv.errors"
local handler = require "lunode.kv.custom.handler"
local log_commands = require "lunode.kv.log_commands"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local parameters = require "lunode.kv.node.parameters"
local recordings = require "lunode.kv.custom.recording"
local reply = require "lunode.kv.custom.reply"
local resp = require "lunode.resp"

local M = {}

local MAX_BYTES = 512 << 20 -- of a reply, or of a recording
local MAX_UNSPLIT = 12 << 20 -- of a recording while a member needs it in one entry
local MIN_SECONDS = 5 -- that a handler may take
local SLACK = 32 << 10 -- bytes of the log, for the declarations and for steps that record a refusal
local SCRIPT_STEPS = 30000000 -- charged to a calling script for each second that a handler takes

local NOT_RECORDED = resp.error("ERR the command was not executed: the leader has no handler for it, two leaders were "
  .. "lost while running it, or its script has exceeded the size limit of a recording")
local TOO_LATE = resp.error("ERR in a cluster, a script must make its first call of a custom command within its first "
  .. "10 million steps")

local BUILT_IN_ONLY = {} -- for command.pin

local registered = {} ---@type table<string, lunode.kv.entry>  the custom commands of this process, by name

-- While a handler runs or its calls are replayed: "publishing" or "muted".
local active = nil ---@type string?

---@param ctx lunode.kv.ctx
---@return integer  the number of the script's call that runs this command; 0 outside scripts
local function take_call(ctx)
  local call = ctx.script_call
  ctx.script_call = 0
  return call
end

local pinned_outside = nil ---@type table?
local HANDLER_GUARD = setmetatable({}, { __close = function()
  active = nil
  command.pin(pinned_outside)
end })

-- Scripts that a handler runs can call built-in commands only, so handlers never nest through them.
---@param publishes boolean
---@param fn function
---@return any, any
local function as_handler(publishes, fn, ...)
  assert(not active, "a handler runs inside another")
  pinned_outside = command.pin(BUILT_IN_ONLY)
  local _ <close> = HANDLER_GUARD
  active = publishes and "publishing" or "muted"
  local first, second = fn(...)
  return first, second
end

---@param ctx lunode.kv.ctx
---@param recording lunode.kv.recording?
---@return integer bytes  that the next step may take
local function room_for_step(ctx, recording)
  return recording and (ctx.db.format_5 and MAX_BYTES or MAX_UNSPLIT) - recording.bytes or MAX_BYTES
end

---@param ctx lunode.kv.ctx
local function pause_trial(ctx)
  ctx.node.writes.applier:pause_in_command()
end

-- A script needs a rollback mark of its own.
---@param ctx lunode.kv.ctx
local function leave_chain(ctx)
  assert(ctx.node.executor.recording).is_void = true
  error("the command is run again on its own", 0)
end

-- A step is {kind, value, cost, calls}; see `run` in kv.custom.handler.
---@param ctx lunode.kv.ctx
---@param name string
---@param args string[]
---@param recording lunode.kv.recording?
---@param publishes boolean
---@param call integer  see take_call
---@return any[] step
local function run_handler(ctx, name, args, recording, publishes, call)
  local entry = registered[name]
  if not (entry and entry.custom.run) then
    return { "raised", { "raw", resp.encode(NOT_RECORDED) }, 0, {} }
  elseif not entry.options.variadic and #args > entries.MAX_PARAMETERS then
    return { "exceeded", ("it has more than %d arguments, and is not variadic"):format(entries.MAX_PARAMETERS), 0, {} }
  end
  local began = loop.time()
  local run = {
    ctx = ctx, calls = recording and {}, max_bytes = room_for_step(ctx, recording), in_script = call > 0,
    seconds = math.min(math.max(MIN_SECONDS, parameters.number(ctx.node, "busy-reply-threshold") / 1000), 1e8),
    pause = recording and recording.mode == "trial" and coroutine.isyieldable() and pause_trial or nil,
    on_script = recording and recording.is_chained and leave_chain or nil, bytes = 0, ended = false,
  }
  local kind, value = as_handler(publishes, handler.run, run, entry.options.getkeys and function(facade, own_args)
    ctx.node.executor:check_keys(entry, own_args) -- the logged declaration lacks that function
    return entry.custom.run(facade, own_args)
  end or entry.custom.run, args)
  if recording and run.call_failed then
    recording.call_failed = true
  end
  local cost = math.max(0, math.floor((loop.time() - began) * SCRIPT_STEPS))
  return { kind, value, cost, kind ~= "exceeded" and run.calls or {} }
end

-- A transaction cannot be undone as a whole, so the log must have room before each of its commands is kept.
---@param executor lunode.kv.executor
---@param bytes integer
---@return any refusal
local function reserve(executor, bytes)
  local refusal
  bytes = bytes + executor.batch:bytes() + executor.transaction_bytes + SLACK
  if executor.ctx.in_transaction and bytes > executor.room then
    executor.room, refusal = executor.reserve(bytes)
  end
  return refusal
end

---@param ctx lunode.kv.ctx
---@param name string
---@param args string[]
---@param recording lunode.kv.recording
---@param call integer
---@return any[] step
local function record(ctx, name, args, recording, call)
  local executor = ctx.node.executor
  local step = run_handler(ctx, name, args, recording, recording:may_publish(executor.part, call), call)
  local bytes = msgpack.encode(step)
  local refusal = recording.mode == "live" and reserve(executor, recording.bytes + #bytes)
  if refusal then
    step = { "refused", { "raw", resp.encode(refusal) }, 0, {} }
    bytes = msgpack.encode(step)
  end
  recording:add(executor.part, call, bytes)
  return step
end

---@param ctx lunode.kv.ctx
---@param name string
---@param args string[]
---@param recording lunode.kv.recording
---@param call integer
---@return any[] step
local function replay_or_record(ctx, name, args, recording, call)
  local part = ctx.node.executor.part
  local bytes = recording:find(part, call)
  if bytes then
    local step = handler.decode(bytes)
    as_handler(recording:may_publish(part, call), handler.replay, ctx, step[4])
    return step
  elseif recording.mode ~= "replay" and room_for_step(ctx, recording) > 0 then
    return record(ctx, name, args, recording, call)
  elseif recording.mode ~= "replay" or recording.units[part] then
    error(NOT_RECORDED, 0)
  end
  -- In slices a script can be killed, and each member would learn that at another point.
  local may_wait = recording.pending[part] or ctx.node.writes.recordings and not ctx.node.lasting
  error(may_wait and errors.NEEDS_RECORDING or TOO_LATE, 0)
end

-- Returns or raises what the handler did.
---@param ctx lunode.kv.ctx
---@param step any[]
---@param call integer
---@return any reply
local function conclude(ctx, step, call)
  local kind, value = step[1], step[2]
  if call > 0 then
    ctx.node.scripts.calls.state:spend(step[3])
  end
  if kind == "returned" then
    return reply.restore(value)
  elseif kind == "failed" then
    error(setmetatable({ message = value }, errors.CUSTOM_FAILURE), 0)
  elseif kind ~= "raised" and ctx.db.writing then
    ctx.db:count_change() -- its calls are not recorded, so a calling script must restart without them
  end
  error(kind == "exceeded" and resp.error("ERR the command was ended and undone: " .. value) or reply.restore(value), 0)
end

---@param name string  in lower case
---@param legacy? function  the handler, for entries that earlier versions logged without a recording
---@return fun(ctx: lunode.kv.ctx, args: string[]): any
local function runner(name, legacy)
  return function(ctx, args)
    local call = take_call(ctx)
    if not ctx.db.writing then
      return conclude(ctx, run_handler(ctx, name, args, nil, true, call), call)
    end
    local recording = ctx.node.executor:require_recording()
    if not recording then
      return assert(legacy)(ctx, args)
    end
    return conclude(ctx, replay_or_record(ctx, name, args, recording, call), call)
  end
end

---Adds a custom command. Invalid arguments raise an error.
---@param name string  in any case; "CONTAINER|NAME" for a subcommand
---@param options lunode.kv.command_options
function M.command(name, options)
  return command.add(name, options, function(container, replaced)
    local own = collections.merge({}, options)
    own.views = nil -- a short form would bypass the recording
    local declaration, entry = declarations.encode(name, own), entries.new(name, own, container)
    entry.custom = { run = entry.run, replaced = command.built_in(replaced) }
    entry.run, entry.short = entry.run and runner(entry.name, entry.run), nil
    registered[entry.name] = entry
    declarations.add(name, declaration)
    return entry
  end)
end

-- ---- the log

---@param name string
---@param options table
---@param container table?
---@return lunode.kv.entry
local function declared_entry(name, options, container)
  local entry = entries.new(name, options, container)
  entry.called, entry.custom = name, { is_declared = true }
  entry.run = options.has_handler and runner(name, nil) or nil
  return entry
end

local pin_metatable = { __close = function(guard)
  command.pin(guard[1])
end }
local UNPIN = setmetatable({}, pin_metatable)

---Looks commands up by logged declarations until the returned value is closed.
---@param bytes string
---@return table guard  for a to-be-closed variable
function M.pin(bytes)
  local before = command.pin(bytes ~= "" and declarations.entries(bytes, declared_entry) or nil)
  return before and setmetatable({ before }, pin_metatable) or UNPIN
end

-- kv.path.committed unwraps this command before it runs.
log_commands.add("recorded", function() end, { variadic = true, touches = false, verify = function(args)
  local _ <close> = M.pin(args[1])
  local own = table.move(args, 4, #args, 1, {})
  log_commands.verify(log_commands.find(args[3], own[1]), own)
end })

---Publishes for a script or a handler within a logged command. The number of subscribers differs between members and
---replays, so it is recorded where that is possible and 0 elsewhere.
---@param ctx lunode.kv.ctx
---@param send fun(): integer
---@return integer subscribers
function M.publish(ctx, send)
  local executor, call = ctx.node.executor, take_call(ctx)
  local recording, part = executor.recording, executor.part
  if executor.is_legacy then
    return send()
  elseif active then
    local count = active == "publishing" and send() or 0
    return call == 0 and not executor.ordinal and count or 0
  elseif not executor.ordinal then
    local count = send()
    if count > 0 then
      assert(executor:require_recording()):add(part, call, tostring(count))
    end
    return count
  elseif not recording or recording:may_publish(part, call) then
    send()
  end
  return recording and math.tointeger(recording:find(part, call)) or 0
end

---Whether a command that writes must run before it is logged, on a standalone node.
---@param node lunode.kv.node
---@param entry lunode.kv.entry
---@param args table  the arguments; those of EXEC have the flag `nests`
---@return boolean
function M.must_run_first(node, entry, args)
  if not recordings.may_be_needed(entry) or entry.name == "exec" and not args.nests then
    return false
  end
  local channels = node.channels
  return declarations.any() or channels.pattern_count > 0 or (next(channels.channels) or next(channels.shards)) ~= nil
end

return M
