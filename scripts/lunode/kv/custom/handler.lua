-- Runs the handler of a custom command within limits, and records its calls of `ctx` and `ctx.db`. Replaying these
-- calls on the same data has the same effect as the handler had, because they reach built-in code only.
local collections = require "lunode.kv.custom.collections"
local command = require "lunode.kv.command"
local context = require "lunode.kv.node.context"
local getkeys = require "lunode.kv.getkeys"
local keys = require "lunode.kv.keys"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local reply = require "lunode.kv.custom.reply"
local resp = require "lunode.resp"
local runners = require "lunode.runner"
local strings = require "lunode.kv.data.strings"

local M = {}

M.INSTRUCTIONS = math.maxinteger -- specs lower it, to end a handler at the same point in each run
local MEMORY = 1 << 30 -- bytes by which a handler may grow Lua's memory
local CALL_BYTES = 32 -- counted for each recorded call, in addition to its arguments
local MESSAGE_BYTES = 8192 -- of an error with its traceback

local NESTED_SCRIPT = resp.error("ERR a custom command that a script has called cannot run or change scripts")
local NOT_UPGRADED = resp.error("ERR ctx.db.collections needs members that all repeat its calls: upgrade the others")

-- The methods of ctx.db whose arguments can be recorded.
local RECORDED = {}
for name in ([[
  add counts delete delete_row exists expiry find flush get has has_expired make_way miss move payload_start position
  put remove set set_expiry slots text
]]):gmatch "%S+" do
  RECORDED[name] = true
end

local SCALAR = { ["nil"] = true, boolean = true, number = true, string = true }
local SMALL = 1 << 16 -- bytes that are within the decoder's default limits; passing others takes longer than decoding
local NO_LIMITS = { max_message = 1 << 30, max_values = 1 << 30 }

---One call of a handler. The caller sets the fields up to `bytes`.
---@class lunode.kv.custom.run
---@field ctx lunode.kv.ctx
---@field calls string[]?  receives the handler's calls; nil if the command is not logged
---@field max_bytes integer  limit for the calls and the reply together
---@field seconds number  limit for the handler's time
---@field in_script boolean  a script has called the command
---@field pause? fun(ctx: lunode.kv.ctx)  called between the time slices of a long handler; may yield
---@field on_script? fun(ctx: lunode.kv.ctx)  called before the handler runs a script; may raise
---@field bytes integer  of the calls so far
---@field opened? lunode.kv.collection[]
---@field facades? table  see kv.custom.collections
---@field exceeded? string
---@field call_failed? boolean  a built-in call raised, possibly after a partial write
---@field ended? boolean

---Decodes MessagePack of any size.
---@param bytes string
---@return any[]
function M.decode(bytes)
  return assert(msgpack.decode(bytes, 1, #bytes > SMALL and NO_LIMITS or nil))
end

-- ---- built-in calls

-- A handler sees every string inline, so it can slice a row's value or store it under another key. These methods
-- translate between that view and the meta rows of chunked strings.
local inline = {}

local function stored(db, row, value)
  local meta = value and db.format_4 and db.store:get(row)
  return meta and keys.is_chunked_string(meta) and meta or value
end

function inline.find(db, key)
  local row, value = db:find(key)
  return row, strings.inline(db, value)
end

function inline.put(db, row, old, value)
  return db:put(row, stored(db, row, old), value)
end

function inline.remove(db, row, old)
  return db:remove(row, stored(db, row, old))
end

function inline.move(db, row, value, target, old)
  return db:move(row, stored(db, row, value), target, stored(db, target, old))
end

---@param ctx lunode.kv.ctx
---@param opened lunode.kv.collection[]?  for "collections"
---@param name string  a method of ctx or of ctx.db, or "collections"
local function dispatch(ctx, opened, name, ...)
  if inline[name] then
    return inline[name](ctx.db, ...)
  elseif name == "collections" then
    return collections.execute(ctx.db, assert(opened), ...)
  end
  local target = RECORDED[name] and ctx.db or ctx
  return target[name](target, ...)
end

---@param run lunode.kv.custom.run
---@param bytes string?  the call, encoded
local function record_and_dispatch(run, bytes, ...)
  if run.calls then
    run.calls[#run.calls + 1] = bytes
  end
  return dispatch(run.ctx, run.opened, ...)
end

local function serve(...)
  return serve(coroutine.yield(pcall(record_and_dispatch, ...)))
end

-- Built-in code runs in this coroutine. It has no instruction hook, which could interrupt that code at any point.
local worker = coroutine.create(serve)

---@param run lunode.kv.custom.run
---@param resumed boolean
---@param ok boolean|string
local function conclude(run, resumed, ok, ...)
  if not resumed then
    run.exceeded = tostring(ok) -- no stack or no memory
    error(ok, 0)
  elseif not ok then
    run.call_failed = true
    error((...), 0)
  end
  return ...
end

---@param run lunode.kv.custom.run
---@param bytes integer
local function exceed_size(run, bytes)
  run.exceeded = ("its calls and its reply take more than %d MiB"):format(math.ceil(bytes / (1 << 20)))
end

---@param run lunode.kv.custom.run
local function check_usable(run)
  if run.ended then
    error("ctx is valid only until its command returns", 4)
  elseif run.exceeded then
    error(run.exceeded, 0)
  end
end

---@param run lunode.kv.custom.run
---@param name string
local function perform(run, name, ...)
  local bytes
  if run.calls then
    local call, count = { name, ... }, select("#", ...) + 1 ---@type any[], integer
    for i = 2, count do
      if call[i] == nil then
        call[i] = msgpack.null
      elseif not SCALAR[type(call[i])] then
        error(("%s: argument %d is a %s; give strings and numbers"):format(name, i - 1, type(call[i])), 2)
      end
    end
    bytes = msgpack.encode(call)
    run.bytes = run.bytes + #bytes + CALL_BYTES
    if run.bytes > run.max_bytes then
      exceed_size(run, run.max_bytes)
    end
  end
  check_usable(run)
  return conclude(run, coroutine.resume(worker, run, bytes, name, ...))
end

---Repeats the calls of a handler. A call that raised then raises again, and the handler has dealt with it.
---@param ctx lunode.kv.ctx
---@param calls string[]
function M.replay(ctx, calls)
  local opened
  for n = 1, #calls do
    local call = M.decode(calls[n])
    local count = #call
    opened = opened or call[1] == "collections" and {} or nil
    for i = 2, count do
      if call[i] == msgpack.null then
        call[i] = nil
      end
    end
    pcall(dispatch, ctx, opened, table.unpack(call, 1, count))
  end
end

-- ---- what the handler sees

local RUN = {} -- the key under which the facades keep their run

local ctx_methods = {}

function ctx_methods:call(...)
  local run = self[RUN]
  local name, args = command.words(...)
  local entry = context.callable(name, args, command.find_registered)
  if entry.custom then
    check_usable(run)
    run.ctx.node.executor:check_keys(entry, args)
    return context.decode(entry.custom.run(self, args))
  elseif run.in_script and entry.options.group == "scripting" then -- the interpreter of scripts is not reentrant
    error(NESTED_SCRIPT, 0)
  elseif entry.lasts and run.on_script then
    run.on_script(run.ctx)
  elseif entry.blocks then -- XREAD, which 0.3.0 cannot replay; its only effect is to delete expired keys
    for _, key in ipairs(getkeys.find(entry, args) or {}) do
      perform(run, "expiry", args[key.at])
    end
    check_usable(run)
    return conclude(run, coroutine.resume(worker, run, nil, "call", name, table.unpack(args)))
  end
  return perform(run, "call", name, table.unpack(args))
end

function ctx_methods:random(low, high)
  if not (math.type(low) and math.type(high) and math.tointeger(low) and math.tointeger(high) and low <= high) then
    error("random: give two integers, the lower one first", 2)
  end
  return perform(self[RUN], "random", low, high)
end

function ctx_methods:notify(class, event, key)
  if type(class) ~= "string" or type(event) ~= "string" or type(key) ~= "string" then
    error("notify: the class, the event and the key must be strings", 2)
  end
  return perform(self[RUN], "notify", class, event, key)
end

function ctx_methods:protocol()
  return self[RUN].ctx:protocol()
end

local ctx_metatable = { __name = "lunode.kv.ctx", __index = function(self, name)
  return ctx_methods[name] or self[RUN].ctx[name]
end }

local db_methods = {}
for name in pairs(RECORDED) do
  db_methods[name] = function(self, ...)
    return perform(self[RUN], name, ...)
  end
end

local db_metatable = { __name = "lunode.kv.db", __index = function(self, name)
  if db_methods[name] then
    return db_methods[name]
  end
  local run = self[RUN]
  local db = run.ctx.db
  local value = db[name]
  if SCALAR[type(value)] then
    return value
  elseif run.calls and (name == "collections" or name == "store") then
    if not db.format_5 then
      error(NOT_UPGRADED, 0)
    end
    run.opened = run.opened or {}
    run.facades = run.facades or collections.facades(db, run.opened, function(...)
      return perform(run, "collections", ...)
    end)
    return run.facades[name]
  elseif run.calls or run.ended then
    error(("ctx.db.%s cannot be used in a command that is logged; use ctx:call"):format(name), 2)
  end
  return type(value) == "function" and function(_, ...)
    return value(db, ...)
  end or value
end }

-- ---- running

---@param run lunode.kv.custom.run
---@param handler function
---@param args string[]
---@return any[]?
local function run_and_flatten(run, handler, args)
  local facade = setmetatable({ [RUN] = run, db = setmetatable({ [RUN] = run }, db_metatable) }, ctx_metatable)
  -- The handler gets a copy, because the original arguments go into the log after it has run.
  return reply.flatten(handler(facade, table.move(args, 2, #args, 2, { args[1] })), run.max_bytes - run.bytes)
end

local runner = nil ---@type lunode.runner_object?
local v1, v2, v3, v4 ---@type any, any, any, any  the function to call and its arguments, then its results

local function call_pending()
  v1, v2, v3, v4 = assert(runner):call(v1, v2, v3, v4)
end

-- Calls a function under the limits. Returns as `runner:call` does.
---@param run lunode.kv.custom.run
---@return boolean ok, any value, string? traceback, string? over
local function call_limited(run, ...)
  local own, left = runner or runners.new(call_pending, loop.clock), run.seconds
  local began = loop.time()
  runner, v1, v2, v3, v4 = own, ...
  own:limit(M.INSTRUCTIONS, MEMORY, run.seconds)
  local called, returned = pcall(own.resume, own)
  while called and not returned do
    runner, left = nil, left - (loop.time() - began) -- the runner counts processor time, but a handler can also block
    if left < 0 then
      own:close()
      return false, nil, nil, "seconds"
    elseif run.pause then
      run.pause(run.ctx) -- may never return, and the next call then needs another runner
    end
    runner, began = own, loop.time()
    called, returned = pcall(own.resume, own)
  end
  local ok, value, traceback, over = v1, v2, v3, v4
  runner, v1, v2, v3, v4 = called and own or nil, nil, nil, nil, nil
  if not called then
    return false, returned
  end
  return ok, value, traceback, over
end

-- An error value can have a __tostring that raises or never returns.
---@param run lunode.kv.custom.run
---@param err any
---@param traceback string?
---@return string
local function describe(run, err, traceback)
  local ok, text = call_limited(run, tostring, err)
  text = ok and text or ("an error value of type %s that cannot be shown"):format(type(err))
  return ("%s\n%s"):format(text:sub(1, MESSAGE_BYTES // 2), (traceback or ""):sub(1, MESSAGE_BYTES // 2))
end

---Runs a handler. Never raises. The caller must undo its writes unless it has "returned".
---@param run lunode.kv.custom.run
---@param handler fun(ctx: lunode.kv.ctx, args: string[]): any
---@param args string[]
---@return "returned"|"raised"|"failed"|"exceeded" kind
---@return any value  the flattened reply; the message if the handler failed or exceeded a limit
function M.run(run, handler, args)
  if coroutine.status(worker) ~= "suspended" then
    worker = coroutine.create(serve)
  end
  local ok, value, traceback, over = call_limited(run, run_and_flatten, run, handler, args)
  run.ended = true
  local raised = not ok and reply.is_raw(value) and resp.encode(value)
  if ok and not value or raised and #raised > run.max_bytes - run.bytes then
    exceed_size(run, run.max_bytes)
  end
  if run.exceeded then
    return "exceeded", run.exceeded
  elseif over == "instructions" then
    return "exceeded", ("it takes more than %d million instructions"):format(math.ceil(M.INSTRUCTIONS / 1000000))
  elseif over == "seconds" then
    return "exceeded", ("it takes more than %g seconds; raise busy-reply-threshold to allow more"):format(run.seconds)
  elseif over then
    return "exceeded", ("it allocates more than %d MiB"):format(MEMORY >> 20)
  elseif ok then
    return "returned", value
  elseif raised then
    return "raised", { "raw", raised }
  end
  return "failed", describe(run, value, traceback)
end

return M
