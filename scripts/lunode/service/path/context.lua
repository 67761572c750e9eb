-- What a handler gets first: its rows, the service's time, and ids. A ctx is valid until its operation returns.

local arguments = require "lunode.service.tables.arguments"
local calls = require "lunode.rpc.calls"
local deferred = require "lunode.service.state.deferred"
local ignored = require "lunode.errors.ignored"
local keyed = require "lunode.service.state.keyed"
local loop = require "lunode.loop"
local prefixes = require "lunode.service.path.prefixes"
local rows = require "lunode.service.state.rows"
local wait = require "lunode.service.path.wait"
local suggest = require "lunode.errors.suggest"

local setmetatable = setmetatable

local M = {}

local NONE = { ctx = false, store = false }
local op = NONE ---@type lunode.service.operation

---The `ctx` that an operation receives. It is valid until the operation returns.
---@class lunode.service.context
---@field store lunode.service.store  the service's rows
---@field tables table<string, lunode.service.table>  the `tables` of the definition
---@field now number  the service's clock in seconds since the epoch; it never decreases
---@field session string?  in a call from a client of `protocol`: its `client.session`
local methods = rows.context_methods
rows.context_metatable.__newindex = ignored.context_field "ctx.store:put"

-- `now` is looked up on demand: a call that has seen the time must log it, so that no later leader goes below it.
setmetatable(methods, { __index = function(_, name)
  if name == "now" then
    op.has_seen_time = true
    return op.ctx and op.now or error("ctx.now: " .. rows.FINISHED, 2)
  elseif name == "session" then
    return op.session
  elseif name == "tables" and not op.ctx then -- otherwise `rows.enter` has set it, or the service has none
    error("ctx.tables: " .. rows.FINISHED, 2)
  end
end })

---The state of the handlers that one executor runs, one after the other.
---@param machine lunode.service.machine
---@return lunode.service.operation
function M.new(machine)
  return {
    ctx = false, store = false, rows = machine.store, is_writable = false, prefix = nil, now = 0.0,
    has_seen_time = false, failure = false, machine = machine, ids = 0, is_resharding = false,
  }
end

---Makes the methods of ctx work on this state; without one, every ctx is invalid.
---@param operation? lunode.service.operation
function M.enter(operation)
  op = operation or NONE
  rows.enter(op)
end

local function check(self, what)
  if self ~= op.ctx then
    error(type(self) == "table" and what .. ": " .. rows.FINISHED or ("call it with a colon: %s(…)"):format(what), 3)
  end
end

---Returns a uniformly distributed random integer from low to high.
---@param low integer
---@param high integer
---@return integer
function methods:random(low, high)
  check(self, "ctx:random")
  if math.type(low) ~= "integer" or math.type(high) ~= "integer" or high < low then
    error(("ctx:random: expected two integers, the lower one first, got %s and %s"):format(
      suggest.non_number(low), suggest.non_number(high)), 2)
  end
  return loop.random(low, high)
end

---Returns a new id: 16 hexadecimal digits, or 32 in a sharded service. In a write operation it is greater than all
---earlier ids, so rows keyed by id sort in creation order. A read operation's ids are not reserved.
---@return string
function methods:id()
  check(self, "ctx:id")
  op.ids = op.ids + 1
  if op.machine.is_spread then -- another shard has another count, but its time is later than that of a slot it takes
    return ("%011x%016x%05x"):format(math.floor(op.now * 1000 + 0.5), op.ids, op.machine:number())
  end
  return ("%016x"):format(op.ids)
end

local function check_writable(what)
  if not op.is_writable then
    error(what .. ": only a `write` operation can do this", 3)
  end
end

---Schedules a call of a write operation. It runs once, after this operation has committed and the delay has passed. In
---a sharded service it has this operation's key, or none. The calls of one key run in the order of their times, and
---then in the order in which they were scheduled.
---@param seconds number  0 continues long work in a new step; a negative delay counts as 0
---@param name string
---@param args? any[]  at most 1 MiB as MessagePack
---@return string id  for `cancel`
function methods:after(seconds, name, args, excess, excess2)
  if excess ~= nil or excess2 then
    ignored.argument("ctx:after", "put all arguments in the list")
  end
  check(self, "ctx:after")
  check_writable "ctx:after"
  local id = self:id()
  local fault = deferred.after(op, id, seconds, name, args or {})
  return fault and error("ctx:after: " .. fault, 2) or id
end

-- Lua cannot tell { id, nil } from { id }, so the outcome would take the place of a last argument that is nil.
local function check_outcome_position(what, args, name)
  local operation = name and not args.n and (op.definition or op.machine.code.definition).deferrable[name]
  if type(operation) == "function" then
    local count, expected = calls.count(args), debug.getinfo(arguments.unwrap(operation), "u").nparams - 2
    if count < expected then
      ignored.refuse(what, "%s has %d parameters between ctx and its last one, but the list has %d, so the outcome "
        .. "arrives in an earlier parameter; if an argument can be nil, use table.pack(…)", name, expected, count)
    end
  end
end

local function defer(self, add, what, name, args, options)
  suggest.check(what, options, deferred.OPTIONS, 3)
  local id = deferred.unique(self:id())
  local fault = add(op, id, name, args, options)
  if fault then
    error(what .. ": " .. fault, 3)
  end
  check_outcome_position(what, args, options.done)
  check_outcome_position(what, args, options.failed)
  return id
end

---Queues a call of a function in `effects`. After this operation has committed, the leader runs it as a task, at least
---once, and retries it if it fails.
---@param name string
---@param args? any[]  at most 1 MiB as MessagePack; use table.pack if the last can be nil
---@param options? lunode.service.effect_options
---@return string id  the first argument of each attempt; also accepted by `cancel`
function methods:effect(name, args, options)
  check(self, "ctx:effect")
  check_writable "ctx:effect"
  return (defer(self, deferred.effect, "ctx:effect", name, args or {}, options or {}))
end

---Calls a write operation of any key exactly once, after this operation has committed. If it raises an error table, or
---returns nil and an error, the send has failed. If it crashes, it is retried as an effect is.
---@param name string
---@param args? any[]  at most 1 MiB as MessagePack; use table.pack if the last can be nil
---@param options? lunode.service.effect_options
---@return string id  as service.failures shows it
function methods:send(name, args, options)
  check(self, "ctx:send")
  check_writable "ctx:send"
  return (defer(self, deferred.send, "ctx:send", name, args or {}, options or {}))
end

---Cancels a scheduled call, or an effect's further attempts and its `done`. In a sharded service it finds those of
---this operation's key, and those without a key. It does not stop an attempt that has started.
---@param id string  from `after` or `effect`
---@return boolean was_pending  false: it has completed, or was cancelled before
function methods:cancel(id, excess)
  if excess ~= nil then
    ignored.argument("ctx:cancel", "make one call for each", excess)
  end
  check(self, "ctx:cancel")
  check_writable "ctx:cancel"
  if type(id) ~= "string" then
    error(("ctx:cancel: expected an id that ctx:after or ctx:effect returned, got %s"):format(type(id)), 2)
  end
  local was_pending, fault = deferred.cancel(op, id)
  return fault and error("ctx:cancel: " .. fault, 2) or was_pending
end

---Ends the handler, undoes its writes, and runs it again when a row under a prefix has changed:
---`return ctx:wait("ready/", 30)`. If the handler still waits after the timeout, the call's result is nil.
---Waiting writes run again oldest first, but a failover loses that order. In MULTI, the whole transaction runs again.
---@param prefix string|string[]  a prefix, or a list of up to 256
---@param seconds number  from 0 to 300, counted from the call's first wait; for a client of `protocol` up to math.huge
function methods:wait(prefix, seconds)
  check(self, "ctx:wait")
  local list = prefixes.list_of(prefix)
  if not list then
    error({ code = "EINVAL", message = ("ctx:wait: the prefix must be a string of at most %d bytes, or a list of 1 to "
      .. "%d such strings"):format(prefixes.MAX_LENGTH, prefixes.MAX_COUNT) })
  elseif type(seconds) ~= "number" or not (seconds >= 0 and (op.session or seconds <= wait.MAX_SECONDS)) then
    error({ code = "EINVAL", message = ("ctx:wait: the timeout must be from 0 to %d seconds, got %s"):format(
      wait.MAX_SECONDS, suggest.non_number(seconds)) })
  end
  op.wait_prefixes, op.wait_seconds = list, math.min(seconds, wait.FOREVER)
  error(wait.SIGNAL)
end

---Iterates over the shard keys of this group, in an operation without a key, a timer or `migrate`: `for key in
---ctx:keys() do`. During each step, `ctx.store` contains the rows of that key.
---@return fun(): string?
function methods:keys()
  check(self, "ctx:keys")
  if not op.machine.is_spread then
    error("ctx:keys: this requires `sharded = true` in the service definition", 2)
  end
  local from, past = "\0", "\x40"
  return function()
    check(self, "ctx:keys")
    local key, prefix
    repeat
      key, prefix = keyed.next_key(op.rows, from, past)
      from = prefix and keyed.behind(prefix) or past
    until not key or op.machine:has(key)
    op.prefix = prefix
    return key
  end
end

---Returns the rows of a shard key, so that the `migrate` that introduces `sharded = true` can move rows there.
---@param key string|number
---@return lunode.service.store
function methods:at(key)
  check(self, "ctx:at")
  if not op.is_resharding then
    error("ctx:at is only for the `migrate` that makes a service sharded", 2)
  end
  local text, err = keyed.named(op.definition, "ctx:at", key)
  if not text then
    error(err.message, 2)
  end
  return setmetatable({ ctx = self, key = text }, rows.metatable)
end

---A read-only `ctx.store` that stays valid, for the console.
---@param machine lunode.service.machine
---@param key string?  whose rows it has, in a sharded service
---@return lunode.service.store
function M.viewer(machine, key)
  local own, outer = M.new(machine), op -- the simulator's prompt also looks in the middle of an operation
  M.enter(own)
  local ctx = rows.begin()
  M.enter(outer)
  local function leave(ok, first, ...)
    M.enter(outer)
    return not ok and error(first, 0) or first, ...
  end
  local function inside(fn, ...)
    own.rows, own.now, own.prefix = machine.store, machine:now() / 1000, machine:prefix(key)
    outer = op
    M.enter(own)
    return leave(pcall(fn, ...))
  end
  local function call(fn, ...)
    local result = inside(fn, ...)
    return type(result) == "function" and function()
      return inside(result)
    end or result
  end
  local viewer = {}
  for name, method in pairs(rows.metatable.__index) do -- from a table to a table
    viewer[name] = function(_, ...)
      if machine.is_spread and not key then
        error(("store:%s: the rows of a sharded service belong to keys; use store:at(KEY):%s(…), and "
          .. "`for key in store:keys() do` to list them"):format(name, name), 2)
      end
      return call(method, ctx.store, ...)
    end
  end
  function viewer.keys()
    return call(methods.keys, ctx)
  end
  function viewer.at(_, name)
    local text, err = keyed.named(machine.code and machine.code.definition, "store:at", name)
    if not (text and machine.is_spread and machine:has(text)) then
      error(err and err.message or machine.is_spread and ("store:at: %s belongs to another group"):format(text)
        or "store:at: this service is not sharded; use `store` itself", 2)
    end
    return M.viewer(machine, text)
  end
  return setmetatable({}, { __index = viewer, __newindex = rows.metatable.__newindex, __name = "lunode.service.store" })
end

return M
