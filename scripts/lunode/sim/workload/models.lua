-- The models of a workload: the calls that its clients make, and the checker of their history.

local eventual = require "lunode.sim.history.eventual"
local isolation = require "lunode.sim.history.isolation"
local log = require "lunode.sim.history.log"

---Makes one call, and returns its operation if it succeeds.
---@alias lunode.sim.workload.call fun(name: string, key: any, value: any): table?

---@class lunode.sim.workload.turn  a client's turn to use a key
---@field call lunode.sim.workload.call
---@field key string
---@field member string
---@field state table  of the key, shared by the clients
---@field rng lunode.sim.random
---@field unique fun(): string  returns a new value

---@class lunode.sim.workload.model
---@field write string  the operation that writes
---@field redis? table<string, string>  the Redis command for each operation
---@field empty? any  what a read of a key without writes may return as nil
---@field checker? lunode.sim.history.checker  without it, the history must be linearizable
---@field returns? table<string, true>  the operations other than `read` whose results count
---@field key_seconds? number  after which the clients move to the next key
---@field may_have_leader? boolean  its guarantee does not name every member, so followers may refuse reads
---@field with_lists? lunode.sim.workload.model  for the option `lists`
---@field is_keyless? boolean
---@field update? fun(turn: lunode.sim.workload.turn)  makes a write
---@field query? fun(turn: lunode.sim.workload.turn): lunode.sim.history.view?  makes a read
---@field view? fun(turn: lunode.sim.workload.turn): lunode.sim.history.view?  reads all of the key (default: `query`)

local MAX_BITS = 48 -- of a counter's amounts; the sums are exact as floats too
local ROWS = { "a", "b", "c" } -- of one key, for transactions

local function read(turn)
  return { turn.call("read", turn.key) }
end

local function generate(turn)
  return { turn.call "generate" }
end

local function add_powers_of(base)
  return function(turn)
    turn.state.bit = ((turn.state.bit or -1) + 1) % MAX_BITS
    turn.call("add", turn.key, math.tointeger(base ^ turn.state.bit))
  end
end

-- Returns the operation, and the offset after its last entry.
local function poll(turn, offset)
  local op = turn.call("poll", turn.key, offset)
  local entries = op and log.entries_of(op) or {}
  return op, entries[1] and math.max(offset, entries[#entries][1] + 1) or offset
end

-- Each member has a consumer, which mostly continues where it was, and commits the last offset that it has seen.
local function consume(turn)
  local position, choice = turn.state[turn.member] or 0, turn.rng:integer(1, 6)
  if choice == 1 then
    turn.call("committed", turn.key)
  elseif choice <= 3 and position > 0 then
    turn.call("commit", turn.key, position - 1)
  else
    turn.state[turn.member] = select(2, poll(turn, choice == 4 and turn.rng:integer(0, position) or position))
  end
end

local function read_log(turn)
  local view, offset = { turn.call("committed", turn.key) }, 0
  while view[1] do
    local op, after = poll(turn, offset)
    view[#view + 1] = op
    if after == offset then
      return op and view
    end
    offset = after
  end
end

-- Most writes follow a read of their key, because in a register only that shows the checker their order.
local function transact(turn, write)
  local steps, count = {}, turn.rng:integer(1, 3)
  for i = 1, count do
    local row, choice = turn.key .. turn.rng:pick(ROWS), turn.rng:integer(i == count and 2 or 1, 4)
    if choice ~= 2 then
      table.insert(steps, { "read", row })
    end
    if choice ~= 1 then
      table.insert(steps, { write, row, turn.unique() })
    end
  end
  if turn.rng:chance(0.3) then
    table.insert(steps, { "read", turn.key .. turn.rng:pick(ROWS) })
  end
  turn.call("transaction", nil, steps)
end

local function read_rows(turn)
  local steps = {}
  for i, row in ipairs(ROWS) do
    steps[i] = { "read", turn.key .. row }
  end
  return { turn.call("transaction", nil, steps) }
end

local function transactions(checker, write, empty)
  return {
    write = "transaction", checker = checker, returns = { transaction = true }, empty = empty, may_have_leader = true,
    update = function(turn) transact(turn, write) end, query = read_rows,
  }
end

local COUNTER, SET = { add = "INCRBY", read = "GET" }, { add = "SADD", read = "SMEMBERS" }

---@type table<string, lunode.sim.workload.model>
local M = {
  register = { write = "write", redis = { write = "SET", read = "GET" } },
  counter = { write = "add", redis = COUNTER, empty = 0 },
  set = { write = "add", redis = SET, empty = {} },
  list = { write = "append", redis = { append = "RPUSH", read = "LRANGE" }, empty = {} },
  unique_ids = {
    write = "generate", checker = eventual.unique_ids, returns = { generate = true }, is_keyless = true,
    update = generate, query = generate,
  },
  broadcast = {
    write = "broadcast", empty = {}, checker = eventual.broadcast, is_keyless = true,
    update = function(turn) turn.call("broadcast", nil, turn.unique()) end,
    query = function(turn) return { turn.call "read" } end,
  },
  eventual_set = {
    write = "add", redis = SET, empty = {}, checker = eventual.set, query = read,
    update = function(turn) turn.call("add", turn.key, turn.unique()) end,
  },
  eventual_counter = {
    write = "add", redis = COUNTER, empty = 0, checker = eventual.counter, update = add_powers_of(2), query = read,
  },
  pn_counter = {
    write = "add", redis = COUNTER, empty = 0, checker = eventual.pn_counter, update = add_powers_of(-2), query = read,
  },
  log = {
    write = "send", empty = {}, checker = log, returns = { send = true, poll = true, committed = true },
    update = function(turn) turn.call("send", turn.key, turn.unique()) end, query = consume, view = read_log,
    may_have_leader = true,
  },
  serializable = transactions(isolation.strictly_serializable, "append", {}),
}

for name, level in pairs(isolation.levels) do
  M[name] = transactions(level.any, "write")
  M[name].key_seconds = 0.2 -- only the last writes of a register can show a write cycle, so there are many
  M[name].with_lists = transactions(level.lists, "append", {})
end

return M
