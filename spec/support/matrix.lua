-- The cells of the differential matrix, and how a generated sequence (spec.support.commands) is adapted to a cell and a
-- topology. What a command's keys and flags are is asked of redis-server, not of the code under test.
--
--   for _, cell in ipairs(matrix.sample(seed)) do     -- or matrix.cells()
--     local steps = matrix.adapter(redis_server):sequence(seed, cell, "sharded")

local commands = require "spec.support.commands"
local prng = require "spec.support.prng"
local slot = require "lunode.slot"

local M = {}

---Creates the restricted user. Its rules refuse some generated commands and keys, and some keys in one direction.
M.SETUSER = {
  "ACL", "SETUSER", "app", "reset", "on", ">secret", "+@all", "-@admin", "-append", "-hdel", "-zcard",
  "-object|encoding", "~[a-c]", "~*{*", "~long*", "~?nobody's", "~\\[x\\]", "~ä", "~h*",
  "%R~key:1", "%W~key:22", "&*",
}

-- ---------------------------------------------------------------- cells

local WRAPPERS = { "direct", "MULTI", "EVAL" }

---@class spec.matrix.cell
---@field name string
---@field number integer
---@field protocol 2|3
---@field restricted boolean
---@field pipelined boolean
---@field wrapper "direct"|"MULTI"|"EVAL"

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

local function fits(topology, words)
  local name = words[1]:upper()
  if name == "PFMERGE" and #words == 2 then -- Redis 7.0 finds no key in it, and so checks no permission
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
function M.adapter(reference)
  local self = setmetatable({ client = reference:client(), is_data = {} }, metatable)
  for _, category in ipairs { "read", "write" } do
    for _, name in ipairs(self.client:call("ACL", "CAT", category)) do
      self.is_data[name:match("^[^|]*"):upper()] = true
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

function wrappers.MULTI(self, steps, _, topology)
  local wrapped, keys, count = {}, {}, 0
  local function finish()
    wrapped[#wrapped + 1] = count > 0 and { { "EXEC" } } or nil
    keys, count = {}, 0
  end
  for _, step in ipairs(steps) do
    local queued = can_wrap(self, topology, step, topology == "cross-slot") and all(step, function(_, name)
      return not commands.OUTSIDE[name]
    end)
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

function wrappers.EVAL(self, steps, cell, topology)
  local script = ("redis.setresp(%d) return redis.pcall(unpack(ARGV))"):format(cell.protocol)
  for _, step in ipairs(steps) do
    for i, words in ipairs(can_wrap(self, topology, step) and step or {}) do
      local eval = { "EVAL", script, tostring(#words.keys), inner = words, table.unpack(words.keys) }
      step[i] = is_unscripted(words) and words or table.move(words, 1, #words, #eval + 1, eval)
    end
  end
  return steps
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
      return fits(topology, words) and not (keeps and name:find "^FLUSH") and not (has_expired and name == "DBSIZE")
    end)
    if is_kept then
      steps[#steps + 1] = step
      if CHANGES_SESSION[step[1][1]:upper()] then -- one command in the changed session, then back to the cell's
        steps[#steps + 1] = { { "GET", "a" }, M.hello(cell), alone = true }
      end
    end
  end
  return wrappers[cell.wrapper](self, steps, cell, topology)
end

return M
