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
local reply = require "lunode.kv.custom.reply"
local resp = require "lunode.resp"

local M = {}

local MAX_BYTES = 512 << 20 -- of a reply, or of a recording
local MAX_UNSPLIT = 12 << 20 -- of a recording while a member needs it in one entry
local SLACK = 32 << 10 -- bytes of the log, for the declarations and for steps that record a refusal
local SCRIPT_STEPS = 30000000 -- charged to a calling script for each second that a handler takes
local SHORT_FORM = { max = 63, views = "table" } -- a view would end if the handler used a decoder

local NOT_RECORDED = resp.error("ERR the command was not executed: the leader has no handler for it, two leaders were "
  .. "lost while running it, or its script has exceeded the size limit of a recording")
local TOO_LATE = resp.error("ERR in a cluster, a script must make its first call of a custom command within its first "
  .. "10 million steps")

local registered = {} ---@type table<string, lunode.kv.entry>  the custom commands of this process, by name

-- Why this process cannot run a handler, as handler.run would return it.
---@param entry lunode.kv.entry?
---@param args string[]
---@return string? kind, any value
local function obstacle(entry, args)
  if not (entry and entry.custom.run) then
    return "raised", { "raw", resp.encode(NOT_RECORDED) }
  elseif #args > entries.MAX_PARAMETERS and not entry.options.variadic then
    return "exceeded", ("it has more than %d arguments, and is not variadic"):format(entries.MAX_PARAMETERS)
  end
end

-- A transaction cannot be undone as a whole, so the log must have room before each of its commands is kept.
---@param executor lunode.kv.executor
---@param bytes integer
---@return any refusal
local function reserve(executor, bytes)
  local refusal
  bytes = bytes + executor.batch:bytes() + executor.transaction_bytes + SLACK
  if bytes > executor.room then
    executor.room, refusal = executor.reserve(bytes)
  end
  return refusal
end

-- Runs the handler, and adds its step to the recording if there is one.
---@param ctx lunode.kv.ctx
---@param entry lunode.kv.entry
---@param args string[]
---@param recording lunode.kv.recording?
---@param call integer  the number of the script's call that runs this command; 0 outside scripts
---@param room integer  bytes that the step may take
---@return string kind, any value, integer cost
local function run_handler(ctx, entry, args, recording, call, room)
  local executor, cost, step = ctx.node.executor, 0, nil
  local kind, value = obstacle(entry, args)
  if not kind then
    local began, publishes = call > 0 and loop.time(), not recording or recording:may_publish(executor.part, call)
    kind, value = handler.run(ctx, publishes, entry.custom.start, args, recording, room, call > 0)
    cost = began and math.max(0, math.floor((loop.time() - began) * SCRIPT_STEPS)) or 0
    step = recording and handler.encode(kind, value, cost)
  end
  if recording then
    local refusal = step and ctx.in_transaction and recording.mode == "live"
      and reserve(executor, recording.bytes + #step)
    if refusal then
      kind, value, cost, step = "refused", { "raw", resp.encode(refusal) }, 0, nil
    end
    recording:add(executor.part, call, step or msgpack.encode { kind, value, cost, {} })
  end
  return kind, value, cost
end

---@param ctx lunode.kv.ctx
---@param name string
---@param args string[]
---@param recording lunode.kv.recording
---@param call integer
---@return string kind, any value, integer cost
local function replay_or_record(ctx, name, args, recording, call)
  local part = ctx.node.executor.part
  local step, room = recording:find(part, call), (ctx.db.format_5 and MAX_BYTES or MAX_UNSPLIT) - recording.bytes
  if step then
    return handler.replay(ctx, recording:may_publish(part, call), step)
  elseif recording.mode ~= "replay" and room > 0 then
    return run_handler(ctx, registered[name], args, recording, call, room)
  elseif recording.mode ~= "replay" or recording:has(part) then
    error(NOT_RECORDED, 0)
  end
  -- In slices a script can be killed, and each member would learn that at another point.
  local may_wait = recording.pending[part] or ctx.node.writes.recordings and not ctx.node.lasting
  error(may_wait and errors.NEEDS_RECORDING or TOO_LATE, 0)
end

-- Returns or raises what the handler did.
---@param ctx lunode.kv.ctx
---@param call integer
---@param kind string
---@param value any
---@param cost integer
---@return any reply
local function conclude(ctx, call, kind, value, cost)
  if call > 0 then
    ctx.node.scripts.calls.state:spend(cost)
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
    local call = ctx.script_call
    ctx.script_call = 0
    if not ctx.db.writing then
      return conclude(ctx, call, run_handler(ctx, registered[name], args, nil, call, MAX_BYTES))
    end
    local recording = ctx.node.executor:require_recording()
    if not recording then
      return assert(legacy)(ctx, args)
    end
    return conclude(ctx, call, replay_or_record(ctx, name, args, recording, call))
  end
end

-- A client's write on a standalone node is a recording of one step, and is not logged if it fails.
---@param start function
---@return fun(ctx: lunode.kv.ctx, args: string[]): any
local function short_writer(start)
  return function(ctx, args)
    local executor = ctx.node.executor
    local recording = executor:require_recording() --[[@as lunode.kv.recording]]
    local kind, value = handler.run(ctx, true, start, args, recording, MAX_BYTES, false)
    if kind == "returned" then
      recording.step = handler.encode(kind, value, 0)
    elseif kind == "raised" then
      executor:undo() -- raising it again would cost more than a success
    else
      return conclude(ctx, 0, kind, value, 0)
    end
    return reply.restore(value)
  end
end

-- The handler as a client's or a script's command.
---@param entry lunode.kv.entry
---@return function
local function starter(entry)
  local run, options = entry.run, entry.options
  return (options.variadic or options.grammar or options.getkeys) and function(ctx, args)
    if options.getkeys then -- the logged declaration lacks that function
      ctx.node.executor:check_keys(entry, args)
    end
    return run(ctx, table.move(args, 2, #args, 2, { args[1] })) -- the original goes into the log afterwards
  end or run
end

---Adds a custom command. Invalid arguments raise an error.
---@param name string  in any case; "CONTAINER|NAME" for a subcommand
---@param options lunode.kv.command_options
function M.command(name, options)
  return command.add(name, options, function(container, replaced)
    local own = collections.merge({}, options)
    own.views = nil -- a handler gets strings
    local declaration, entry = declarations.encode(name, own), entries.new(name, own, container)
    entry.custom = { run = entry.run, start = starter(entry), replaced = command.built_in(replaced) }
    local is_short = entry.short and entry.write ~= entry.reads and not (entry.arrive or entry.blocks)
    entry.run, entry.catches = entry.run and runner(entry.name, entry.run), true
    entry.short = is_short and (entry.write and short_writer(entry.custom.start) or entry.run) or nil
    entry.form, entry.simple, entry.unparsed = SHORT_FORM, false, nil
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
  local executor, call = ctx.node.executor, ctx.script_call
  local recording, part = executor.recording, executor.part
  ctx.script_call = 0
  if executor.is_legacy then
    return send()
  elseif handler.active then
    local count = handler.active == "publishing" and send() or 0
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
  if not log_commands.may_record(entry) or entry.name == "exec" and not args.nests then
    return false
  end
  local channels = node.channels
  return declarations.any() or channels.pattern_count > 0 or (next(channels.channels) or next(channels.shards)) ~= nil
end

return M
