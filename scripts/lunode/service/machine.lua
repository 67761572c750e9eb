-- The state machine of a service: runs its operations, one entry of the log after the other, on every member alike.
-- Knows neither members nor clients.
--
-- The payload of an entry is its time, i64be, in milliseconds, and two MessagePack values:
--
--   {"call", name, id, known}  arguments     an operation that a client asks for; known: see done.lua
--   {"timer", name, number}    nil           the number-th run of a timer, which is done if it is the next one
--   {"groups", name}           arguments     of slots that move, as lunode.groups.transitions has it; or a map
--   {"code"}                   code          what runs the entries from here on: see code.lua and upgrades.lua
--
-- The time is that of the whole service: it never goes back, nor stands still. The leader takes its clock, or, where
-- that is behind, the last entry's time and what has passed since, a tenth less: so the time comes back to the clocks,
-- and neither another leader nor a clock that is set anew makes a lease last for hours.
--
-- Rows beside those of done.lua, rows.lua, users.lua, keyed.lua and spreading.lua: "c" → the code; "n" → the time of
-- the last entry, i64be; "t" name → how often the timer has run.

local codes = require "lunode.service.code"
local contexts = require "lunode.service.context"
local done = require "lunode.service.done"
local errors = require "lunode.rpc.errors"
local keyed = require "lunode.service.keyed"
local limit = require "lunode.limit"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local requests = require "lunode.service.requests"
local rows = require "lunode.service.rows"
local spreading = require "lunode.service.spreading"
local users = require "lunode.service.users"

local decode, encode, null = msgpack.decode, msgpack.encode, msgpack.null

local M = {}

-- What a handler may do, counted alike on all members; and what its caller is told where it does more.
local INSTRUCTIONS, BYTES = 10000000, 256 << 20
local FOR_MIGRATION = 10 -- times as much
local PASSED = {
  instructions = ("it was ended after %d instructions"):format(INSTRUCTIONS),
  bytes = ("it was ended, as it made more than %d bytes of strings"):format(BYTES),
}
local LARGE = { max_message = 64 << 20, max_values = 1 << 24 } -- more than came in
local MAX_RESULT = 15 << 20 -- bytes: it has to fit into a message between members
local MAX_TEXT = 4096 -- bytes of an error's message
local FAILED = "\xC1" -- no MessagePack begins so: an error's code and message follow, and no result
M.LATE = "ELATE"
M.MOVED = "EMOVED"
M.IN_GROUPS = "these are the data of one of many groups: start it with the --topology and the --group that it had"
M.WAS_WHOLE = "`spread = true` is new, and what was stored so far has no keys yet: "
local WAS_WHOLE = M.WAS_WHOLE .. "raise `version`, and have `migrate` put each row where it belongs, with ctx:at(key)"
local WAS_SPREAD = "it does not say `spread = true` any more, and what was stored so far is kept by key"
local TIME = ">i8"
local ALONE = 0xFFFFF -- no group has that number
local SLOWER = 0.9 -- how fast the time goes while it is ahead of the clocks

---What has become of an operation.
---@class lunode.service.outcome
---@field index integer  of the entry
---@field value any
---@field err lunode.rpc.error?  of the handler: nothing of what it did is left

---@class lunode.service.machine
---@field code lunode.service.code?  nil: no entry has brought any yet
---@field users lunode.service.users
---@field groups lunode.service.groups?  where it is one of many
---@field time integer  of the last entry, in milliseconds
---@field private store lunode.store_handle
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.machine" }

---@class lunode.service.machine_options
---@field is_copy? boolean  nobody is served: a copy of a member gets what its log has
---@field is_ours fun(id: string): boolean  whether a client of this member's waits for that request
---@field on_done fun(id: string, outcome: lunode.service.outcome)
---@field on_timer fun(name: string)  it has run
---@field on_code fun(code: lunode.service.code, err: lunode.rpc.error?)  it runs from now on; or err: it cannot

---@param options lunode.service.machine_options
---@return lunode.service.machine
function M.new(options)
  local known = done.new()
  return setmetatable({
    code = nil, options = options, store = nil, groups = nil, time = 0, seen = 0.0,
    done = known, earlier = spreading.new(known), requests = requests.new(), users = users.new(),
    written = contexts.new(rows.new(false)), -- for handlers that write
    read = contexts.new(rows.new(true)),
  }, metatable)
end

-- To go on without it would be another state than others'.
local function load_code(packed)
  local code, err = codes.unpack(packed)
  return code or error(("the code that the members run cannot be loaded here: %s; where this is an older lunode than "
    .. "theirs, start the member with a newer one, and nothing is lost"):format(err), 0)
end

-- What handlers see from now on.
local function use_code(self, code)
  self.code = code
  local is_spread = code ~= nil and code.definition.spread
  self.written.machine, self.read.machine = is_spread and self or nil, is_spread and self or nil
end

-- Which rows a handler sees: those of a key, where the service is spread.
local function turn(self, ctx, key)
  if self.code and self.code.definition.spread then
    ctx.store.prefix = key and keyed.prefix(key)
  else
    ctx.store.prefix = rows.PREFIX
  end
end

---@param store lunode.store_handle
---@return boolean? ok
---@return string? err, lunode.code? code
function methods:attach(store)
  self.store = store
  rows.attach(self.written.store, store)
  rows.attach(self.read.store, store)
  self.done:attach(store)
  self.earlier:attach(store)
  self.requests:attach(store)
  self.users:attach(store)
  local packed = store:get "c"
  use_code(self, packed and load_code(packed) or nil)
  self.time, self.seen = TIME:unpack(store:get "n" or TIME:pack(0)), loop.now()
  local row = store:get "\xFFgroups"
  if row and self.options.is_copy then
    self.groups = require("lunode.service.groups").of_copy(self, (("s1"):unpack(row)))
  end
  if self.groups then
    return self.groups:attach()
  elseif row then
    return nil, M.IN_GROUPS, "EINVAL"
  end
  return true
end

---What time it is for the service.
---@return integer milliseconds  since the epoch
function methods:now()
  local passed = (loop.now() - self.seen) * SLOWER
  return math.max(math.floor(loop.time() * 1000), self.time + math.floor(passed * 1000))
end

---Up to where it knows requests: what is sent first from now on is done later. For `known`.
---@param index integer  of the last entry
---@return integer
function methods:mark(index)
  return self.code and self.code.definition.spread and self.time or index
end

---What the leader puts before a payload.
---@return string
function methods:stamp()
  return TIME:pack(self:now())
end

-- ---------------------------------------------------------------- payloads

---@param name string
---@param id string  16 bytes
---@param known integer
---@param args any[]  with `n`
---@return string payload  raises for what MessagePack cannot carry
function M.call(name, id, known, args)
  return encode { "call", name, id, known } .. encode(msgpack.array(args))
end

---@param code lunode.service.code
---@return string payload
function M.code(code)
  return encode { "code" } .. encode(code.packed)
end

---@param name string
---@param number integer
---@return string payload
function M.timer(name, number)
  return encode { "timer", name, number } .. encode(nil)
end

---@param name string
---@param args any[]
---@return string payload
function M.groups(name, args)
  return encode { "groups", name } .. encode(msgpack.array(args))
end

---Whether a payload calls an operation that frees space, so that a full disk has to take it.
---@param payload string
---@return boolean
function methods:frees(payload)
  local what = decode(payload)
  return what[1] == "call" and self.code ~= nil and self.code.definition.frees[what[2]] == true
end

-- ---------------------------------------------------------------- handlers

-- What was raised, for the caller: the same on all members, so without addresses in memory.
local function error_of(err)
  local code, text = nil, err
  if type(err) == "table" then
    code, text = err.code, err.message or "it failed"
  end
  text = tostring(text):gsub("0x%x+", "0x…"):sub(1, MAX_TEXT)
  return errors.definite(type(code) == "string" and code:sub(1, 64) or "EHANDLER", text)
end

-- Runs a handler: its result as it is and as MessagePack; or nil, nil, and its error.
local function run(ctx, handler, args, is_told, times)
  times = times or 1
  local ok, result, message, code = limit.call(times * INSTRUCTIONS, times * BYTES, handler, ctx,
    table.unpack(args, 1, args.n))
  if ctx.store.failure then
    error(ctx.store.failure, 0)
  elseif not ok then
    if code then
      return nil, nil, errors.definite("ELIMIT", PASSED[code])
    elseif is_told and type(result) == "string" then -- a slip of the handler's
      loop.report(result .. "\n" .. message)
    end
    return nil, nil, error_of(result)
  elseif result == nil and message ~= nil then
    return nil, nil, error_of { message = message, code = code }
  end
  local encoded, bytes = pcall(encode, result)
  if not encoded then
    return nil, nil, error_of("the result cannot be sent: " .. bytes)
  elseif #bytes > MAX_RESULT then
    return nil, nil, errors.definite("EMSGSIZE", ("the result has %d bytes, of %d at most"):format(#bytes, MAX_RESULT))
  end
  return result, bytes
end

local function arguments(bytes, at)
  local args = assert(decode(bytes, at, LARGE))
  args.n = #args
  for i = 1, args.n do
    if args[i] == null then -- is how nil arrives
      args[i] = nil
    end
  end
  return args
end

-- Runs a handler that writes; what it has written is undone where it fails.
local function write(self, entry, handler, args, is_told, times)
  self.store:begin()
  self.written:begin(self.time, entry.seed, entry.index)
  local result, bytes, err = run(self.written, handler, args, is_told, times)
  if err then
    self.store:rollback()
  end
  return result, bytes, err
end

-- As a client asked for it, the code may have been another one.
local function write_called(self, entry, name, args, is_told)
  if name == users.CHANGE then
    return write(self, entry, function(_, ...)
      return self.users:change(...)
    end, args, is_told)
  end
  local handler = self.code and self.code.definition.write[name]
  if not handler then
    return nil, nil, errors.definite("ENOMETHOD", ("there is no operation %s any more"):format(name))
  end
  return write(self, entry, handler, args, is_told)
end

-- What was undone is remembered, too: sent again it might succeed, when its caller has been told that it did not.
local function recall(bytes, index)
  if bytes:sub(1, 1) == FAILED then
    local kept = decode(bytes, 2)
    return { index = index, err = errors.definite(kept[1], kept[2]) }
  end
  local value = decode(bytes, 1, LARGE)
  if value == null then
    value = nil
  end
  return { index = index, value = value }
end

-- The key of a call, where the service is spread; or why it cannot run here.
local function find_key(self, name, args)
  if not self.code or not self.code.definition.spread then
    return nil
  end
  local key, err = keyed.key(self.code.definition.keys[name], name, args)
  if key and not self:has(key) then
    return nil, errors.definite(M.MOVED, ("%s is at another group"):format(key))
  end
  return key, err
end

---The number of this group: part of its ids.
---@return integer
function methods:number()
  return self.groups and self.groups.number or ALONE
end

---Whether this group serves a key.
---@param key string
---@return boolean
function methods:has(key)
  -- Entries before its first map are those of a cluster that had all keys, also at a replay.
  return not (self.groups and self.groups.number) or self.groups.ownership.served[keyed.slot(key)] == true
end

local function apply_call(self, entry, name, id, known, args)
  local key, refusal = find_key(self, name, args)
  local mark, known_ones, floor, bytes, index = self:mark(entry.index), self.done, self.done.floor, nil, nil
  if refusal then
    return { index = mark, err = refusal }
  elseif self.code and self.code.definition.spread then
    known_ones = self.requests:at(key and keyed.slot(key) or requests.NO_SLOT)
    bytes, index, floor = self.earlier:find(id, self.time), mark, self.earlier:floor(known, known_ones.floor)
  end
  if not bytes then
    bytes, index = known_ones:find(id)
  end
  if bytes then
    return recall(bytes, index)
  elseif known < floor then
    return { index = mark, err = errors.indefinite(M.LATE, "it was sent again so late that nobody knows any "
      .. "more whether it was done the first time") }
  end
  local result, err
  turn(self, self.written, key)
  result, bytes, err = write_called(self, entry, name, args, self.options.is_ours(id))
  known_ones:remember(id, mark, bytes or FAILED .. encode { err.code, err.message })
  return { index = mark, value = result, err = err }
end

---How often a timer has run.
---@param name string
---@return integer
function methods:count(name)
  return math.tointeger(tonumber(self.store:get("t" .. name) or "0"))
end

local function apply_timer(self, entry, name, number)
  if number ~= self:count(name) + 1 then
    return -- another leader was first
  end
  turn(self, self.written, nil)
  local _, _, err = write_called(self, entry, name, { n = 0 }, entry.context)
  if err and entry.context then
    logger.error("the timer %s has failed: %s", name, err.message)
  end
  self.store:put("t" .. name, tostring(number))
  self.options.on_timer(name)
end

---Whether any operation has stored anything.
---@return boolean
function methods:has_rows()
  return self.store:scan("\0", "\x40")() ~= nil or self.store:scan(rows.PREFIX, "e")() ~= nil
end

-- Other code takes over, once it has made of the rows what it expects; where it fails, the old one stays.
local function apply_code(self, entry, packed)
  if self.code and packed == self.code.packed then
    return -- another leader was first
  end
  local code, err = load_code(packed), nil
  local from, to = self.code and self.code.definition.version or code.definition.version, code.definition.version
  local is_other, migrate = self.code ~= nil and self.code.definition.spread ~= code.definition.spread,
    to > from and code.definition.migrate
  if is_other and self:has_rows() and not (code.definition.spread and migrate) then
    err = errors.definite("EVERSION", code.definition.spread and WAS_WHOLE or WAS_SPREAD)
  elseif to < from then
    err = errors.definite("EVERSION", ("the rows are of version %d, and it has version %d; to go back to what it does, "
      .. "give it version %d"):format(from, to, from))
  elseif migrate then
    turn(self, self.written, nil)
    migrate = is_other and spreading.migration(self.store, migrate) or migrate
    err = select(3, write(self, entry, migrate, { n = 1, from }, false, FOR_MIGRATION))
  end
  if not err then
    if to ~= from and self.groups then
      self.groups:drop_copy() -- its rows are of the version before
    end
    use_code(self, code)
    self.store:put("c", packed)
    if is_other and code.definition.spread then
      self.earlier:begin(self.time)
      rows.attach(self.written.store, self.store) -- other rows end
    end
  end
  self.options.on_code(code, err)
end

---@param entry lunode.raft.applied_entry
function methods:apply(entry)
  local time, from = TIME:unpack(entry.bytes, entry.at)
  self.time, self.seen = math.max(self.time, time), loop.now()
  self.store:put("n", TIME:pack(self.time))
  rows.sweep(self.written.store, self.time / 1000, self.written.machine ~= nil)
  local what, at = decode(entry.bytes, from)
  if what[1] == "timer" then
    return apply_timer(self, entry, what[2], what[3])
  elseif what[1] == "code" then
    return apply_code(self, entry, (decode(entry.bytes, at, LARGE)))
  elseif what[1] == "groups" then
    local args = arguments(entry.bytes, at)
    if not self.groups and self.options.is_copy then -- the first one is a map, with the group's name
      self.groups = require("lunode.service.groups").of_copy(self, args[1])
      self.groups:attach()
    end
    return (self.groups or error(M.IN_GROUPS, 0)):apply(what[2], args)
  end
  local id = what[3]
  self.options.on_done(id, apply_call(self, entry, what[2], id, what[4], arguments(entry.bytes, at)))
end

---Runs an operation that reads, on what is here now.
---@param name string
---@param args any[]  with `n`
---@param index integer  up to which entries are applied
---@return lunode.service.outcome
function methods:look(name, args, index)
  local key, refusal = find_key(self, name, args)
  if refusal then
    return { index = self:mark(index), err = refusal }
  end
  turn(self, self.read, key)
  self.read:begin(self:now(), loop.random(math.mininteger, math.maxinteger), index)
  local result, _, err = run(self.read, self.code.definition.read[name], args, true)
  return { index = self:mark(index), value = result, err = err }
end

---Runs a function of the service's that looks at its rows for people: its figures, or its check.
---@param fn fun(ctx: lunode.service.context): any
---@param index integer
---@param times? integer  as much as an operation may it do (default 1)
---@return any result, lunode.rpc.error? err
function methods:observe(fn, index, times)
  turn(self, self.read, nil)
  self.read:begin(self:now(), loop.random(math.mininteger, math.maxinteger), index)
  local result, _, err = run(self.read, fn, { n = 0 }, false, times)
  return result, err
end

return M
