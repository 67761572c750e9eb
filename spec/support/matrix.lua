-- The cells of the differential matrix, and how a generated sequence (spec.support.commands) is adapted to a cell and a
-- topology. What a command's keys and flags are is asked of redis-server, not of the code under test.
--
--   for _, cell in ipairs(matrix.sample(seed)) do     -- or matrix.cells()
--     local steps = matrix.adapter(redis_server):sequence(seed, cell, "sharded")

local beyond = require "spec.support.beyond_7_0"
local commands = require "spec.support.commands"
local prng = require "spec.support.prng"
local resp = require "lunode.resp"
local slot = require "lunode.slot"

local M = {}

---Creates the restricted user. Its rules refuse some generated commands and keys, and some keys in one direction.
M.SETUSER = {
  "ACL", "SETUSER", "app", "reset", "on", ">secret", "+@all", "-@admin", "-append", "-hdel", "-zcard",
  "-object|encoding", "~[a-c]", "~*{*", "~long*", "~?nobody's", "~\\[x\\]", "~ä", "~h*",
  "%R~key:1", "%W~key:22", "&*",
}

-- ---------------------------------------------------------------- cells

local WRAPPERS = { "direct", "MULTI", "EVAL", "mixed" }

---@class spec.matrix.cell
---@field name string
---@field number integer
---@field protocol 2|3
---@field restricted boolean
---@field pipelined boolean
---@field wrapper "direct"|"MULTI"|"EVAL"|"mixed"

local function cell_of(wrapper, bits)
  local cell = {
    number = (wrapper - 1) * 8 + bits, wrapper = WRAPPERS[wrapper], protocol = 2 + (bits & 1),
    restricted = bits & 2 > 0, pipelined = bits & 4 > 0,
  }
  cell.name = ("RESP%d, %s user, %s, %s"):format(cell.protocol, cell.restricted and "restricted" or "default",
    cell.pipelined and "pipelined" or "unpipelined", cell.wrapper)
  return cell
end

---@return spec.matrix.cell[]
function M.cells()
  local cells = {}
  for wrapper = 1, #WRAPPERS do
    for bits = 0, 7 do
      cells[#cells + 1] = cell_of(wrapper, bits)
    end
  end
  return cells
end

---For each wrapper a random cell and its opposite, so that the wrapper meets every value of the other dimensions.
---@param seed integer
---@return spec.matrix.cell[]
function M.sample(seed)
  local random, cells = prng.new(seed), {}
  for wrapper = 1, #WRAPPERS do
    local bits = random:int(0, 7)
    cells[#cells + 1] = cell_of(wrapper, bits)
    cells[#cells + 1] = cell_of(wrapper, 7 - bits)
  end
  return cells
end

---The command that gives a connection the cell's protocol and user.
---@param cell { protocol: integer, restricted: boolean }
---@return string[]
function M.hello(cell)
  return { "HELLO", tostring(cell.protocol), "AUTH", cell.restricted and "app" or "default", "secret" }
end

-- ---------------------------------------------------------------- what a topology is documented to do differently

local function set_of(names)
  local set = {}
  for name in names:gmatch "%S+" do
    set[name] = true
  end
  return set
end

---HELLO names a member's mode and role. Returns the reply as a standalone node would give it.
---@param words string[]
---@param reply string
---@return string
function M.as_standalone(words, reply)
  if words[1]:upper() ~= "HELLO" then
    return reply
  end
  return (reply:gsub("%$7\r\ncluster", "$10\r\nstandalone"):gsub("%$7\r\nreplica", "$6\r\nmaster"))
end

-- These describe the node, and a member has other settings and sections.
local OF_NODE = set_of "INFO CONFIG"

-- The arguments from which a command would exceed the size of a log entry.
local OFFSETS = set_of "SETRANGE SETBIT BITFIELD"

-- A sharded deployment has one database, and SCAN's pages end with the slots of a group.
local UNSHARDED = set_of "SELECT MOVE SWAPDB COPY SCAN SORT SORT_RO"

-- The commands that a node splits by key.
local SPLIT = set_of "MGET MSET DEL UNLINK EXISTS TOUCH"

local function has_large_offset(words)
  for i = 3, #words do
    local offset = tonumber((words[i]:gsub("^#", "")))
    if offset and offset > 100000 then
      return true
    end
  end
  return false
end

local function is_in_one_slot(keys)
  for _, key in ipairs(keys) do
    if slot.of(key) ~= slot.of(keys[1]) then
      return false
    end
  end
  return true
end

-- Redis finds only the first key of each option, and so checks neither the permission nor the slot of a further one.
local function repeats_store(words)
  local text = table.concat(words, " "):upper()
  return text:find "^GEORADIUS.* STORE .* STORE " or text:find "^GEORADIUS.* STOREDIST .* STOREDIST "
end

local function fits(topology, words)
  local name = words[1]:upper()
  if name == "PFMERGE" and #words == 2 then -- Redis 7.0 finds no key in it, and so checks no permission
    return false
  elseif repeats_store(words) then
    return false
  elseif topology == "standalone" then
    return true
  elseif OF_NODE[name] or OFFSETS[name] and has_large_offset(words) or name == "PFCOUNT" then
    return false
  end
  return topology == "cluster" or not UNSHARDED[name] and (SPLIT[name] or is_in_one_slot(words.keys))
end

-- ---------------------------------------------------------------- sequences

local methods = {}
local metatable = { __index = methods, __name = "spec.matrix.adapter" }

---@param reference { client: fun(self): spec.redis.client }  a redis-server
---@param filter? fun(words: string[]): boolean  keep only those commands on keys that it accepts
function M.adapter(reference, filter)
  local self = setmetatable({ client = reference:client(), filter = filter, is_data = {}, calls = 0 }, metatable)
  for _, category in ipairs { "read", "write" } do
    for _, name in ipairs(self.client:call("ACL", "CAT", category)) do
      self.is_data[name:match("^[^|]*"):upper()] = category
    end
  end
  return self
end

local function all(step, predicate)
  for _, words in ipairs(step) do
    if not predicate(words, words[1]:upper()) then
      return false
    end
  end
  return true
end

local CONTROL = set_of "MULTI EXEC DISCARD"
-- Redis 7.0 checks their arguments only if the key exists, and the restricted user cannot create key:1.
local NEEDS_KEY = set_of "BITCOUNT BITPOS"
local CHANGES_SESSION = set_of "HELLO AUTH RESET"

-- The generated steps, each command with its `keys`. The cell decides about transactions.
local function generate(self, seed)
  local steps, queries = {}, {}
  for _, step in ipairs(commands.sequence(seed)) do
    if not CONTROL[step[1][1]:upper()] then
      steps[#steps + 1] = step
      for _, words in ipairs(step) do
        queries[#queries + 1] = { "COMMAND", "GETKEYS", table.unpack(words) }
      end
    end
  end
  local replies, at = self.client:pipeline(queries), 0
  for _, step in ipairs(steps) do
    for _, words in ipairs(step) do
      at = at + 1
      words.keys = replies[at].err and {} or replies[at]
    end
  end
  return steps
end

-- Redis 7.0 refuses these in scripts, and the BLOCK option too; the node allows them, as Redis 7.2 does.
local UNSCRIPTED = set_of "BLPOP BRPOP BLMOVE BRPOPLPUSH BZPOPMIN BZPOPMAX"

local function is_unscripted(words)
  return UNSCRIPTED[words[1]:upper()] or table.concat(words, " "):upper():find "^XREAD.* BLOCK "
end

-- Whether the step can be part of a transaction or a script, which in a sharded deployment needs keys.
local function can_wrap(self, topology, step, across_slots)
  return not step.alone and all(step, function(words, name)
    return self.is_data[name] and (topology == "standalone" or topology == "cluster"
      or words.keys[1] and (across_slots or is_in_one_slot(words.keys)))
  end)
end

local wrappers = {}

function wrappers.direct(_, steps)
  return steps
end

-- With `random`, about half of the steps stay outside of the transactions.
local function add_transactions(self, steps, topology, random)
  local wrapped, keys, count = {}, {}, 0
  local function finish()
    wrapped[#wrapped + 1] = count > 0 and { { "EXEC" } } or nil
    keys, count = {}, 0
  end
  for _, step in ipairs(steps) do
    local queued = can_wrap(self, topology, step, topology == "cross-slot") and all(step, function(words, name)
      return not (commands.OUTSIDE[name] or beyond.has_rank_option(words))
    end)
    if queued and random and count == 0 then
      queued = not random:odds(0.8)
    end
    if not queued or count == 6 or topology == "sharded" and not is_in_one_slot { step[1].keys[1], keys[1] } then
      finish()
    end
    if queued then
      wrapped[#wrapped + 1] = count == 0 and { { "MULTI" } } or nil
      keys, count = step[1].keys, count + 1
    end
    wrapped[#wrapped + 1] = step
  end
  finish()
  return wrapped
end

function wrappers.MULTI(self, steps, _, topology)
  return add_transactions(self, steps, topology)
end

---Loads the functions that wrap commands.
M.LOAD_FUNCTIONS = { "FUNCTION", "LOAD", "REPLACE", [[#!lua name=matrix
local function call(_, args)
  redis.setresp(tonumber(args[1]))
  return redis.pcall(unpack(args, 2))
end
redis.register_function('call', call)
redis.register_function { function_name = 'read', callback = call, flags = { 'no-writes' } }]] }

local SCRIPT = "redis.setresp(tonumber(ARGV[1])) return redis.pcall(unpack(ARGV, 2))"

-- table.remove costs a step for each element even if it moves none. So the node undoes this script and runs it again in
-- slices, in little time.
local LONG_SCRIPT = "redis.setresp(tonumber(ARGV[1])) local reply, list = redis.pcall(unpack(ARGV, 2)), "
  .. "{ ('x'):rep(7000):byte(1, -1) } for _ = 1, 1600 do table.remove(list, 0) end return reply"

-- Does on redis-server what the commands of spec/support/matrix_commands.lua do on the node. It passes on the error of
-- SORT that spec.support.compare excuses.
local AS_CUSTOM = "local reply = redis.pcall(unpack(ARGV, 2)) if type(reply) ~= 'table' or not reply.err then "
  .. "return 1 end return reply.err:find 'One or more scores' and reply or 0"

local function prefixed(head, words)
  return table.move(words, 1, #words, #head + 1, head)
end

-- With RESP3, a script's array ends at its first null, so the unspecified order of equal elements decides its length.
local function is_sort_with_get(words)
  return table.concat(words, " "):upper():find "^SORT.* GET " ~= nil
end

-- A form returns one command in a wrapper, or nothing if it cannot wrap that command.
local function scripted(name, code)
  return function(self, words, cell, _, step)
    local called = words[1]:upper()
    -- The other commands of a step rely on its writes, and PFCOUNT stores its result only in a command that may write.
    if name:find "_RO$" and (#step > 1 and self.is_data[called] == "write" or called == "PFCOUNT") then
      return nil
    elseif called == "XINFO" and cell.protocol == 3 then -- the fields added since Redis 7.0 reorder a script's map
      return nil
    elseif cell.protocol == 3 and is_sort_with_get(words) then
      return nil
    end
    local head = prefixed({ name, code, tostring(#words.keys), inner = words }, words.keys)
    head[#head + 1] = tostring(cell.protocol)
    return not is_unscripted(words) and prefixed(head, words)
  end
end

local DENIED = set_of "APPEND HDEL" -- the writes that SETUSER refuses

local function may_block(words)
  return is_unscripted(words) or words[1]:upper():find "^B.MPOP" or words[1]:upper() == "XREADGROUP"
end

-- A cluster stores the reply in its RESP2 shape, and a user's keys are checked before the wrapped command.
local function once(self, words, cell, topology)
  if self.is_data[words[1]:upper()] ~= "write" or not words.keys[1] or may_block(words)
    or cell.protocol == 3 and topology ~= "standalone" or cell.restricted and DENIED[words[1]:upper()] then
    return nil
  end
  return prefixed({ for_second = function() -- with a new id in each run
    self.calls = self.calls + 1
    return prefixed({ "ONCE", tostring(self.calls) }, words)
  end }, words)
end

-- A handler's calls are not subject to its user's rules.
local function custom(self, words, cell)
  local eval = scripted("EVAL", AS_CUSTOM)(self, words, cell)
  if not eval or cell.restricted or may_block(words) or words[1]:upper() == "PFCOUNT" then
    return nil
  end
  local name = self.is_data[words[1]:upper()] == "write" and "TRY" or "TRY_RO"
  eval.inner = words[1]:upper():find "^SORT" and words or nil
  function eval.for_second()
    return prefixed(prefixed({ name, tostring(#words.keys) }, words.keys), words)
  end
  return eval
end

local function bare() end

local EVAL = scripted("EVAL", SCRIPT)
local FORMS = {
  bare, bare, bare, once, custom, EVAL, scripted("EVAL_RO", SCRIPT), scripted("FCALL", "call"),
  scripted("FCALL_RO", "read"),
}
local LONG_FORMS = { scripted("EVAL", LONG_SCRIPT), scripted("EVAL_RO", LONG_SCRIPT) }

local function wrap_each(self, steps, cell, topology, choose_form)
  for _, step in ipairs(steps) do
    local form = can_wrap(self, topology, step) and choose_form() or bare
    for i, words in ipairs(step) do
      step[i] = form(self, words, cell, topology, step) or words
    end
  end
  return steps
end

function wrappers.EVAL(self, steps, cell, topology)
  return wrap_each(self, steps, cell, topology, function()
    return EVAL
  end)
end

-- They fail if the key "a" holds a string that is no number.
local FAILING_READS = { { "HGET", "a", "f" }, { "SINTER", "a" }, { "SUNION", "a" }, { "XRANGE", "a", "-", "+" } }
local FAILING_WRITES = { { "INCR", "a" }, { "LPUSH", "a", "x" } }

-- A script catches an error. After a pause that the slow log would notice, a command fails between two good ones.
local function two_failures(random)
  local read, write = random:pick(FAILING_READS), random:pick(FAILING_WRITES)
  local good = { "SET", "a", "text" }
  return {
    good, write, prefixed({ random:pick { "EVAL", "EVAL_RO", "EVAL_RO" }, SCRIPT, "1", "a", "2" }, read),
    { "MULTI" }, good, write, { "DEL", "a" }, { "EXEC" },
    alone = true, pause_after = 3, idle = "0.012",
  }
end

-- Draws a form for each step, inside and outside of transactions.
function wrappers.mixed(self, steps, cell, topology, seed)
  local random = prng.new(~seed)
  for _ = 1, 3 do
    table.insert(steps, random:int(1, #steps + 1), two_failures(random))
  end
  return wrap_each(self, add_transactions(self, steps, topology, random), cell, topology, function()
    return random:pick(random:odds(0.03) and LONG_FORMS or FORMS)
  end)
end

---@param seed integer
---@param cell spec.matrix.cell
---@param topology string
---@param keeps? boolean  leave out the commands that delete all keys
---@return string[][][] steps
function methods:sequence(seed, cell, topology, keeps)
  local steps, has_expired = {}, false
  for _, step in ipairs(generate(self, seed)) do
    -- A replicated node deletes expired keys in the background, and DBSIZE counts them until then.
    has_expired = has_expired or step.alone and topology ~= "standalone"
    local is_kept = all(step, function(words, name)
      if cell.restricted and words[2] == "key:1" and NEEDS_KEY[name] then
        return false
      elseif cell.restricted and beyond.has_rank_option(words) and not words.keys[1] then -- kv checks the key first
        return false
      elseif self.filter and not (self.is_data[name] and self.filter(words)) then
        return false
      end
      return fits(topology, words) and not (keeps and name:find "^FLUSH") and not (has_expired and name == "DBSIZE")
    end)
    if is_kept then
      steps[#steps + 1] = step
      if CHANGES_SESSION[step[1][1]:upper()] then -- one command in the changed session, then back to the cell's
        steps[#steps + 1] = { { "GET", "a" }, M.hello(cell), alone = true }
      end
    end
  end
  return wrappers[cell.wrapper](self, steps, cell, topology, seed)
end

-- ---------------------------------------------------------------- what other clients do meanwhile

---@class spec.matrix.conditions
---@field events string  the value of notify-keyspace-events
---@field slower_than string  that of slowlog-log-slower-than: below its default, every call is timed
---@field other string[]  the last command of another client
---@field tracking boolean  the client that sends the commands tracks its reads

local OTHER_CLIENTS = {
  { "PING" }, { "BLPOP", "unused", "0" }, { "WATCH", "a" }, { "CLIENT", "TRACKING", "ON", "BCAST" },
}

---@param seed integer
---@return spec.matrix.conditions
function M.conditions(seed)
  local random = prng.new(-seed)
  return {
    events = random:pick { "", "", "Ex", "EA" }, slower_than = random:odds(0.2) and "1" or "10000",
    other = random:pick(OTHER_CLIENTS), tracking = random:odds(0.2),
  }
end

local observer = {}
local observer_metatable = { __index = observer, __name = "spec.matrix.observer" }

---Connects the clients that impose conditions on a server and receive its events. Closing it restores the settings.
---@param server { client: fun(self): spec.redis.client }
function M.observer(server)
  local self = { server = server, control = server:client(), listener = server:client(), other = nil }
  self.id = tostring(self.listener:call("CLIENT", "ID"))
  self.listener:call("PSUBSCRIBE", "__keyevent*")
  return setmetatable(self, observer_metatable)
end

local function configure(client, events, slower_than)
  assert(client:call("CONFIG", "SET", "notify-keyspace-events", events, "slowlog-log-slower-than", slower_than).ok)
end

---@param conditions spec.matrix.conditions
---@return string[]? tracking  the command with which a client starts to track
function observer:impose(conditions)
  self.other = self.server:client()
  self.other:send(resp.command(table.unpack(conditions.other)))
  configure(self.control, conditions.events, conditions.slower_than)
  return conditions.tracking and { "CLIENT", "TRACKING", "ON", "REDIRECT", self.id } or nil
end

---Ends the other client, and returns the keyspace events since the last call.
---@return string[]
function observer:finish()
  self.other:close()
  local events, message = {}, self.listener:call "PING"
  while message[1] ~= "pong" do
    if message[1] == "pmessage" and not message[3]:find ":expired$" then -- each server has its own time for those
      events[#events + 1] = message[3] .. " " .. message[4]
    end
    message = self.listener:reply()
  end
  return events
end

function observer_metatable:__close()
  self.listener:close()
  pcall(configure, self.control, "", "10000") -- if the server has ended, the test's own error says more
end

return M
