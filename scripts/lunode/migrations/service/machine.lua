-- Replays service entries of format 1, in which the log carries the calls and every member runs them. Only release
-- 0.1.0 and clusters with a member of it have written them. After its time, such an entry has two MessagePack values:
--
--   {"call", name, id, since}  arguments     an operation that a client asks for; since: see done.lua
--   {"timer", name, number}    nil           the number-th run of a timer, which is done if it is the next one
--   {"code"}                   code          what runs the entries from here on
--
-- An entry must end as it did in the release that wrote it, so the limits and messages here are fixed. The exception is
-- an entry that terminated the members of that release: none of them applied it, and here it fails its call.

local codes = require "lunode.service.code"
local contexts = require "lunode.migrations.service.context"
local current_requests = require "lunode.service.state.requests"
local done = require "lunode.migrations.service.done"
local errors = require "lunode.rpc.errors"
local globals = require "lunode.service.code.globals"
local is_exhaustion = require("lunode.service.state.rows").is_exhaustion
local keyed = require "lunode.service.state.keyed"
local limit = require "lunode.limit"
local msgpack = require "lunode.msgpack"
local requests = require "lunode.migrations.service.requests"
local rows = require "lunode.migrations.service.rows"
local spreading = require "lunode.migrations.service.spreading"
local users = require "lunode.service.state.users"
local versions = require "lunode.service.state.versions"
local write_set = require "lunode.service.state.write_set"

local decode, encode = msgpack.decode_own, msgpack.encode

local M = {}

local INSTRUCTIONS, BYTES = 10000000, 256 << 20
local FOR_MIGRATION = 10 -- times as much
local EXCEEDED = {
  instructions = ("it was ended after %d instructions"):format(INSTRUCTIONS),
  bytes = ("it was ended, as it made more than %d bytes of strings"):format(BYTES),
}
local MAX_RESULT = 15 << 20
local MAX_TEXT = 4096
local FAILED = current_requests.FAILED
local STANDING = { is_earlier = true, has_old_defaults = true } -- only earlier versions write this format
local CONVERTED = 2000 -- records in one loop iteration

---@class lunode.service.legacy_machine
---@field machine lunode.service.machine
---@field store lunode.store_handle
---@field ctx lunode.service.legacy_context
---@field done lunode.service.done
---@field earlier lunode.service.earlier
---@field requests lunode.service.requests
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.legacy_machine" }

-- To continue without the code would produce another state than the other members have.
local function load_code(packed)
  local code, err = codes.unpack(packed, STANDING)
  return code or error(("the code that the members run cannot be loaded here: %s; where this is an older lunode than "
    .. "theirs, start the member with a newer one, and nothing is lost"):format(err), 0)
end

local function use_code(self, code)
  local machine, definition = self.machine, code.definition
  codes.use(code, STANDING)
  machine.code, machine.code_id, machine.version, machine.is_spread = code, code.id, definition.version,
    definition.spread
  keyed.restore_tags(self.store, code)
  self.ctx.machine = definition.spread and machine or nil
end

---Takes over a machine, until its first write set.
---@param machine lunode.service.machine
---@return lunode.service.legacy_machine
function M.of(machine)
  machine.has_write_sets = false
  if machine.legacy then
    return machine.legacy
  end
  local store, known = machine.store, done.new(machine.store)
  local self = setmetatable({
    machine = machine, store = store, ctx = contexts.new(rows.new(store)), done = known,
    earlier = spreading.new(store, known), requests = requests.new(store),
  }, metatable)
  local packed = store:get "c"
  if packed then
    use_code(self, load_code(packed))
  end
  machine.legacy = self
  return self
end

-- ---------------------------------------------------------------- handlers

-- Paths of lunode's own files differ between installations and releases.
local function without_paths(text)
  text = text:gsub("^%S*lunode/migrations/service/%S+%.lua:%d+: ", "")
  return (text:gsub("^%S*lunode/service/%S+%.lua:%d+: ", ""))
end

local function describe(err)
  local code, text = nil, err
  if type(err) == "table" then
    code, text = err.code, err.message or "it failed"
  end
  return type(code) == "string" and code:sub(1, 64) or "EHANDLER",
    without_paths(tostring(text):gsub("0x%x+", "0x…"):sub(1, MAX_TEXT))
end

local function error_of(err)
  local ok, code, text = limit.call(INSTRUCTIONS, BYTES, describe, err)
  return ok and errors.definite(code, text)
    or errors.definite("EHANDLER", "it failed with an error value that cannot be converted to a string")
end

local function call_limited(times, handler, ctx, args)
  return limit.call(times * INSTRUCTIONS, times * BYTES, handler, ctx, table.unpack(args, 1, args.n))
end

-- Returns the result as MessagePack; or nil and the error.
local function run(ctx, handler, args, times)
  globals.set_deterministic(true)
  local is_called, ok, result, message, code = pcall(call_limited, times or 1, handler, ctx, args)
  globals.set_deterministic(false)
  local failure = ctx.store.failure
  ctx.store.failure = nil
  if not is_called and not (tostring(ok):find "too many results" or tostring(ok):find "stack overflow") then
    error(ok, 0) -- the system has no memory
  elseif not is_called then
    return nil, errors.definite("EINVAL", "too many arguments")
  elseif not ok and code then
    return nil, errors.definite("ELIMIT", EXCEEDED[code])
  elseif failure then
    return nil, is_exhaustion(failure) and error_of(failure) or error(failure, 0)
  elseif not ok then
    return nil, error_of(result)
  elseif result == nil and message ~= nil then
    return nil, error_of { message = message, code = code }
  end
  local encoded, bytes = pcall(encode, result)
  if not encoded then
    return nil, error_of("the result cannot be sent: " .. bytes)
  elseif #bytes > MAX_RESULT then
    return nil, errors.definite("EMSGSIZE", ("the result has %d bytes, of %d at most"):format(#bytes, MAX_RESULT))
  end
  return bytes
end

local function write(self, entry, key, handler, args, times)
  self.store:begin()
  self.ctx.store.prefix = self.machine:prefix(key)
  self.ctx:begin(self.machine.time, entry.seed, entry.index)
  local bytes, err = run(self.ctx, handler, args, times)
  if err then
    self.store:rollback()
  end
  return bytes, err
end

-- When the client asked for it, the code may have been another one.
local function write_called(self, entry, key, name, args)
  if name == users.CHANGE then
    local bytes, err = write(self, entry, key, function(_, ...)
      return users.change(self.store, ...)
    end, args)
    self.machine.users:load(self.store)
    return bytes, err
  end
  local definition = self.machine.code and self.machine.code.definition
  local handler = definition and (definition.timers[name] and definition.deferrable or definition.write)[name]
  if not handler then
    return nil, errors.definite("ENOMETHOD", ("there is no operation %s any more"):format(name))
  end
  return write(self, entry, key, handler, args)
end

-- ---------------------------------------------------------------- entries

local function apply_call(self, entry, name, id, since, args)
  local machine = self.machine
  local known, floor, is_done = self.done, self.done.floor, nil
  local key, refusal = keyed.served(machine, name, args)
  if refusal then
    return
  elseif machine.is_spread then
    known = self.requests:at(key and keyed.slot(key) or requests.NO_SLOT) --[[@as any]]
    is_done, floor = self.earlier:has(id, machine.time), self.earlier:floor(since, known.floor)
  end
  if not (is_done or known:has(id) or since < floor) then
    local mark, bytes, err = machine:mark(entry.index), write_called(self, entry, key, name, args)
    known:remember(id, mark, err and FAILED .. encode { err.code, err.message } or bytes --[[@as string]])
  end
end

local function apply_timer(self, entry, name, number)
  if number ~= self.machine:count(name) + 1 then
    return -- another leader was first
  end
  write_called(self, entry, nil, name, { n = 0 })
  self.store:put("t" .. name, tostring(number))
  self.machine:notify("on_timer", name)
end

local function apply_code(self, entry, packed)
  local machine = self.machine
  if machine.code and packed == machine.code.packed then
    return -- another leader was first
  end
  local code = load_code(packed)
  local from = machine.version or code.definition.version
  local refusal, migrate, is_resharded = versions.plan(machine, self.store, code.definition)
  if migrate then
    migrate = is_resharded and spreading.migration(self.store, migrate) or migrate
    local _, err = write(self, entry, nil, migrate, { n = 1, from }, FOR_MIGRATION)
    refusal = err and err.message
  end
  if not refusal then
    if code.definition.version ~= from and machine.groups then
      machine.groups:drop_copy() -- its rows are of the version before
    end
    use_code(self, code)
    self.store:put("c", packed)
    if is_resharded then
      self.earlier:begin(machine.time)
      self.ctx.store.due = 0.0 -- other rows expire
    end
  end
  machine:notify("on_code", code.id, code.definition.version, refusal)
end

---Deletes expired rows, as every entry of this format does first.
function methods:sweep()
  rows.sweep(self.ctx.store, self.machine.time / 1000, self.machine.is_spread)
end

---Has a row deleted when it expires.
---@param row string
---@param expiry number
function methods:mark(row, expiry)
  rows.mark(self.ctx.store, row, expiry)
end

---@param entry lunode.raft.applied_entry
---@param head any[]
---@param body integer
function methods:apply(entry, head, body)
  self:sweep()
  if head[1] == "timer" then
    return apply_timer(self, entry, head[2], head[3])
  elseif head[1] == "code" then
    return apply_code(self, entry, (decode(entry.bytes, body)))
  end
  apply_call(self, entry, head[2], head[3], head[4], write_set.arguments(entry.bytes, body))
end

-- ---------------------------------------------------------------- the switch to format 2

---Converts the deduplication records, so that a retry across the switch is recognized. Yields between steps.
function methods:convert()
  local store, now, count = self.store, self.machine.time, 0
  local function take(slot, id, result)
    if result:sub(1, 1) == FAILED then
      local kept = decode(result, 2)
      result = FAILED .. encode { kept[1], without_paths(kept[2]) }
    end
    current_requests.convert(store, slot, id, result, now)
    count = count + 1
    if count % CONVERTED == 0 then
      coroutine.yield()
    end
  end
  for _, value in store:scan("r", "s") do
    take(requests.NO_SLOT, value:sub(1, 16), value:sub(17))
  end
  local floor = self.machine.is_spread and self.earlier:floor(0, 0) or self.done.floor
  for slot = 0, self.machine.is_spread and requests.NO_SLOT or -1 do
    floor = math.max(floor, self.requests:drain(slot, function(id, result)
      take(slot, id, result)
    end))
  end
  current_requests.raise_floor(store, math.min(floor, now))
  store:delete_range("r", "s")
  store:delete "f"
  store:delete "w"
end

return M
