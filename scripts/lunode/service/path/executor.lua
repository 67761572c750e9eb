-- Runs handlers, one at a time, under limits and in time slices (lunode.runner). Whatever a handler does, returns or
-- raises becomes the outcome of that one call. Does not decide what runs, or on which rows.

local arguments = require "lunode.service.tables.arguments"
local blame = require "lunode.errors.blame"
local buggify = require "lunode.buggify"
local contexts = require "lunode.service.path.context"
local errors = require "lunode.rpc.errors"
local ignored = require "lunode.errors.ignored"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local rows = require "lunode.service.state.rows"
local runners = require "lunode.runner"
local scheduler = require "lunode.task.scheduler"
local service_globals = require "lunode.service.code.globals"
local secrets = require "lunode.util.secrets"

local type, unpack = type, table.unpack

local M = {}

---Handlers between two checks of the time slice. A slow one is suspended in any case.
M.BETWEEN_CHECKS = buggify.value("service handlers between checks", 8, 1)

local MAX_RESULT = 15 << 20 -- bytes: it has to fit into a message between members
---Bytes that a connection may have to queue. Reads wait while it is full, but all its writes in progress may commit.
M.MAX_UNSENT = (64 << 20) + 256 * (MAX_RESULT + 4096)
local SMALL_RESULT, LARGE_RESULT = 256 << 10, 1 << 20
local MAX_TEXT = 4096 -- bytes of an error's message, and of its other fields
local ENVELOPE = 2 -- arrays around a result in a reply
local OWN_FRAMES = "\n\t%[C%]: in %?\n\t%[C%]: in [^\n]*run'\n.*$"
local CANNOT_WAIT = "inside a service operation: operations cannot wait or call other nodes. Use ctx:after to continue "
  .. "later, and ctx:effect for I/O"

---Limits of one operation. They apply on the member that runs it; `migrate` has higher ones.
---@class lunode.service.limits
---@field instructions? integer  Lua instructions; four steps of a pattern match count as one (default 50 million)
---@field memory? integer  peak memory in bytes, including the operation's writes (default 512 MiB)
---@field seconds? number  CPU time (default 10)
M.DEFAULTS = { instructions = 50000000, memory = 512 << 20, seconds = 10 }

local EXCEEDED = {
  instructions = "it was aborted after %d instructions (--operation-instructions)",
  bytes = "it was aborted because it needed more than %d bytes of memory (--operation-memory)",
  seconds = "it was aborted after %g seconds of CPU time (--operation-seconds)",
}

---@class lunode.service.executor
---@field op lunode.service.operation  what the next handler sees; its caller sets the rows, prefix and time
---@field is_suspended boolean  in the middle of a handler: the rows must not change
---@field slices integer  counts the time slices, so a change shows that a handler has been suspended
---@field copying integer?  bytes of a result that the next time slice copies
---@field runner lunode.runner_object
---@field rejection lunode.rpc.error?  the last error that a handler gave on purpose; any other is a crash
---@field args table|false  of the handler that is running, or has run last in this time slice
---@field globals lunode.node.global_changes?  of code that has not taken over: in effect only during its time slices
---@field private measuring any[]?  the arguments of `measure`
---@field private failures integer  of the store, before this time slice
---@field private body fun()
---@field private limits { instructions: integer, bytes: integer, seconds: number }
---@field private scaled { instructions: integer, bytes: integer, seconds: number }
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.executor" }

---@param machine lunode.service.machine
---@param limits lunode.service.limits?
---@param body fun()  calls `run`, until there is nothing to do or `runner:is_due()`
---@return lunode.service.executor
function M.new(machine, limits, body)
  limits = limits or {}
  local self = setmetatable({
    op = contexts.new(machine), is_suspended = false, runner = runners.new(body, loop.clock), body = body,
    args = false, measuring = nil, slices = 0, failures = 0, run = methods.run,
    limits = {
      instructions = limits.instructions or M.DEFAULTS.instructions, bytes = limits.memory or M.DEFAULTS.memory,
      seconds = limits.seconds or M.DEFAULTS.seconds,
    },
  }, metatable)
  self:scale(1)
  return self
end

---Multiplies the limits of the handlers that follow.
---@param times integer
---@param for_instructions? integer  (default: `times`)
function methods:scale(times, for_instructions)
  local limits = self.limits
  local instructions = (for_instructions or times) * limits.instructions
  self.scaled = { instructions = instructions, bytes = times * limits.bytes, seconds = times * limits.seconds }
  self.runner:limit(instructions, self.scaled.bytes, self.scaled.seconds)
end

---Measures the handlers that follow; see `runner:measure`.
---@param ... any
function methods:measure(...)
  self.measuring = { ... }
  self.runner:measure(...)
end

---Runs the body for one time slice.
function methods:resume()
  self.slices, self.failures = self.slices + 1, self.op.machine.store:failures()
  contexts.enter(self.op)
  scheduler.forbid_waiting(CANNOT_WAIT)
  service_globals.set_in_operation(true)
  if self.globals then
    self.globals:redo()
  end
  local ok, result = pcall(self.runner.resume, self.runner)
  if self.globals then
    self.globals:undo()
  end
  service_globals.set_in_operation(false)
  scheduler.forbid_waiting(nil)
  contexts.enter()
  self.is_suspended = not (ok and result) -- a runner that has raised has to be aborted, too
  self.args = self.is_suspended and self.args
  if not ok then
    error(result, 0)
  end
end

---Drops the handler that is suspended. The next `resume` starts the body again.
function methods:abort()
  if self.is_suspended then
    self.runner:close()
    self.copying, self.globals = nil, nil
    self.runner, self.is_suspended, self.op = runners.new(self.body, loop.clock), false, contexts.new(self.op.machine)
    self:scale(1)
    if self.measuring then
      self.runner:measure(unpack(self.measuring))
    end
  end
end

function methods:close()
  self.runner:close()
end

-- ---------------------------------------------------------------- one handler

---An error's text as it is stored and sent: without secrets, and shortened between two characters.
---@param text string
---@return string
function M.clip(text)
  text = secrets.redact(text)
  return #text <= MAX_TEXT and text or text:sub(1, MAX_TEXT - 3 + #text:sub(MAX_TEXT - 2, MAX_TEXT + 1)
    :match "^(.-)[^\x80-\xBF]?[\x80-\xBF]*$")
end

local STANDARD_FIELDS = { code = true, message = true, definite = true, data = true }

-- A copy of an error's other fields, unless they cannot be sent, are too large, or contain a secret.
local function other_fields(err)
  local fields = {}
  for name, value in next, err do
    if type(name) == "string" and not STANDARD_FIELDS[name] then
      fields[name] = value
    end
  end
  local ok, bytes = pcall(msgpack.encode_within, MAX_TEXT, { { fields } })
  if next(fields) and ok and bytes and secrets.redact(bytes) == bytes then
    return msgpack.decode_own(bytes, ENVELOPE + 1)
  end
end

-- Runs under the limits, as it calls the handler's metamethods.
local function describe(err, code)
  local is_table = type(err) == "table"
  return blame.code(code or is_table and err.code) or "EHANDLER", M.clip(blame.message(err) or "it failed"),
    is_table and other_fields(err) or nil
end

local function error_of(self, ...)
  local ok, code, message, data = self.runner:call(describe, ...)
  if not ok then
    return errors.definite("EHANDLER", "it failed with an error value that cannot be converted to a string")
  end
  return errors.definite(code, message, data)
end

-- A programming error, as opposed to a refusal: HTTP answers it with 500.
local function crash(message)
  return errors.definite("EHANDLER", M.clip(message), { crashed = true })
end

local function await_slice(self, slice)
  repeat until self.slices ~= slice -- the runner suspends only code that runs
end

-- A large result is copied several times on its way into the log, which no hook interrupts. The followers have to hear
-- of that before, or they take the silence for a failure.
local function before_copies(self, bytes)
  if #bytes >= LARGE_RESULT and self.op.is_writable and self.runner:is_due() then
    self.copying = #bytes
    self.runner:call(await_slice, self, self.slices)
    self.copying = nil
  end
end

-- A result is encoded at once: a later call might change the same table.
local function encode_result(self, result)
  if type(result) == "string" then
    before_copies(self, result)
  end
  local wrapped, exceeded, _ = { { result } }, nil, nil
  local ok, bytes = pcall(msgpack.encode_within, type(result) == "table" and SMALL_RESULT or MAX_RESULT, wrapped)
  if ok and not bytes and type(result) == "table" then -- in time slices, and with limits of its own
    ok, bytes, _, exceeded = self.runner:call(msgpack.encode_within, MAX_RESULT, wrapped)
  end
  if not ok and exceeded then
    return nil, nil, errors.definite("ELIMIT", EXCEEDED[exceeded]:format(self.scaled[exceeded]))
  elseif not ok then
    local is_found, located = self.runner:call(blame.path, bytes, result, msgpack.encode)
    return nil, nil, crash("the result cannot be sent: " .. (is_found and located or bytes))
  elseif not bytes then
    return nil, nil, errors.definite("EMSGSIZE", ("the result is larger than %d bytes"):format(MAX_RESULT))
  end
  before_copies(self, bytes)
  return nil, bytes:sub(ENVELOPE + 1)
end

---Runs a handler with a list of arguments, which has `n` if it has holes. With `is_quiet` a string error is not
---reported with its traceback: the caller logs it. Returns a result that is nil, a boolean, a number or a short string;
---or any other as MessagePack in the second place; or an error in the third. REQUIRES: called from the body.
---@type fun(self: lunode.service.executor, handler: function, args: table, is_quiet?: boolean): any, string?, table?
methods.run = rows.run

---Called by `run`.
---@param handler function  that has assigned to `ctx.store`
---@param value any
---@return string? err  with which the handler fails
function methods.replaced_store(handler, value)
  return ignored.replaced_store(blame.definition(arguments.unwrap(handler)), "ctx.store", value)
end

---The end of `run`, unless the handler has returned only a small result. The last arguments are from runner:call.
---@param handler function
---@param is_quiet boolean?
---@param ok boolean
---@param result any
---@param message any
---@param code any
---@return any value, string? bytes, lunode.rpc.error? err
function methods:conclude(handler, is_quiet, ok, result, message, code)
  local op = self.op
  if op.failure then
    error("the store failed: " .. op.failure, 0)
  elseif not ok and op.machine.store:failures() ~= self.failures then -- the disk is to blame, and not the handler
    error(result, 0)
  elseif not ok and code then
    return nil, nil, errors.definite("ELIMIT", EXCEEDED[code]:format(self.scaled[code]))
  elseif not ok and type(result) == "string" then
    if not is_quiet then
      loop.report(secrets.shorten(result, MAX_TEXT) .. "\n" .. (message or ""):gsub(OWN_FRAMES, ""), nil, true)
    end
    return nil, nil, crash(blame.line(result, message, blame.definition(handler)))
  elseif not ok then
    self.rejection = error_of(self, result)
    return nil, nil, self.rejection
  elseif message ~= nil and not result then
    self.rejection = error_of(self, message, code)
    return nil, nil, self.rejection
  end
  local kind = type(result)
  if kind == "number" or kind == "nil" or kind == "boolean" or kind == "string" and #result <= MAX_TEXT then
    return result
  end
  return encode_result(self, result)
end

---The value of a result, in either form that `run` returns.
---@param value any
---@param bytes string?
---@param options? table  of msgpack.decode_own
---@return any
function M.value_of(value, bytes, options)
  if not bytes then
    return value
  end
  value = msgpack.decode_own(bytes, 1, options)
  if value == msgpack.null then
    return nil
  end
  return value
end

---Runs a function on the committed rows, to its end without returning to the loop: for metrics, panels and checks.
---@param machine lunode.service.machine
---@param limits lunode.service.limits?
---@param fn fun(ctx: lunode.service.context): any
---@param times? integer  multiplies the limits
---@return any result
---@return lunode.rpc.error? err
function M.observe(machine, limits, fn, times)
  if machine.applying then
    return nil, errors.definite("EAGAIN", "a large write set is being applied; try again")
  end
  local self, value, bytes, err
  self = M.new(machine, limits, function()
    value, bytes, err = self:run(fn, { n = 0 }, true)
  end)
  self.op.prefix, self.op.now, self.op.ids = machine:prefix(nil), machine:now() / 1000, machine.ids
  self:scale(times or 1)
  repeat
    self:resume()
  until not self.is_suspended
  self:close()
  return M.value_of(value, bytes), err
end

return M
