-- Clients that append to and read lists in transactions, and record a history for `check_transactions`. They use
-- pipelining, WATCH, scripts and a restricted user, on simulated or real I/O. A list is a string of values that each
-- end with a comma. Contains no specs.

local resp = require "lunode.resp"
local worlds = require "spec.kv.groups.transactions.worlds"

local M = {}

M.CREATE_USER = { "ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-@dangerous" }

local APPEND, READ = "return redis.call('append', KEYS[1], ARGV[1])", "return redis.call('get', KEYS[1])"

local function list_of(reply)
  local list = {}
  for value in (type(reply) == "string" and reply or ""):gmatch "[^,]+" do
    list[#list + 1] = value
  end
  return list
end

local function error_of(reply)
  return type(reply) == "table" and reply.err or nil
end

local function command_of(step)
  local key, value = step[2], step[3] and step[3] .. ","
  if step.by_script then
    return value and { "EVAL", APPEND, "1", key, value } or { "EVAL_RO", READ, "1", key }
  end
  return value and { "APPEND", key, value } or { "GET", key }
end

local function multi(steps)
  local commands = { { "MULTI" } }
  for i, step in ipairs(steps) do
    commands[i + 1] = command_of(step)
  end
  commands[#commands + 1] = { "EXEC" }
  return { steps = steps, commands = commands }
end

local function alone(step)
  return { steps = { step }, commands = { command_of(step) }, is_single = true }
end

-- Each makes a transaction of two keys and a new value. Its last command's reply has those of its steps.
local TRANSACTIONS = {
  function(a, b, value)
    return multi { { "read", a }, { "append", b, value }, { "append", a, value }, { "read", b } }
  end,
  function(a, b, value)
    return multi { { "append", a, value }, { "append", b, value, by_script = true } }
  end,
  function(a, b)
    return multi { { "read", a }, { "read", b, by_script = true } }
  end,
  function(a, b)
    return { steps = { { "read", a }, { "read", b } }, commands = { { "MGET", a, b } } }
  end,
  function(a, _, value)
    return alone { "append", a, value }
  end,
  function(a, _, value)
    return alone { "append", a, value, by_script = true }
  end,
}

local function complete(h, op, steps, reply, replies)
  local err = error_of(reply)
  if reply == nil or err and err:find "^UNKNOWN" then
    return h:unknown(op)
  elseif err or reply == resp.null then
    assert(not err or worlds.REFUSALS[err:match "^%u+"], err)
    return h:fail(op)
  end
  local result = {}
  for i, step in ipairs(steps) do
    if error_of(replies[i]) then -- one command of a transaction has met a damaged disk
      assert(worlds.REFUSALS[replies[i].err:match "^%u+"], replies[i].err)
      return h:unknown(op)
    end
    result[i] = step[1] == "read" and list_of(replies[i]) or nil
  end
  h:ok(op, result)
end

-- Transactions in one write are concurrent for the checker, so their order for each key is checked here.
local function check_order(ops)
  local appended = {} -- key → the last value
  for _, op in ipairs(ops) do
    for i, step in ipairs(op.status == "ok" and op.args[1] or {}) do
      local key, is_seen = step[2], false
      for _, value in ipairs(op.result[i] or {}) do
        is_seen = is_seen or value == appended[key]
      end
      assert(step[3] or not appended[key] or is_seen, "a read has overtaken an append in its pipeline")
      appended[key] = step[3] or appended[key]
    end
  end
end

local function send_pipeline(h, name, connection, transactions)
  local commands, ops, last = {}, {}, {}
  for i, transaction in ipairs(transactions) do
    table.move(transaction.commands, 1, #transaction.commands, #commands + 1, commands)
    ops[i], last[i] = h:invoke(name .. "/" .. i, "transaction", nil, transaction.steps), #commands
  end
  connection.replies = {}
  connection.ask(table.unpack(commands))
  for i, transaction in ipairs(transactions) do
    local reply = connection.replies[last[i]]
    complete(h, ops[i], transaction.steps, reply, transaction.is_single and { reply } or reply)
  end
  check_order(ops)
end

local function send_watched(h, name, connection, a, b, value)
  local steps = { { "read", a }, { "read", b }, { "append", a, value }, { "append", b, value } }
  local op = h:invoke(name, "transaction", nil, steps)
  local is_answered = connection.ask({ "WATCH", a, b }, { "GET", a }, { "GET", b }) ~= nil
  local replies = connection.replies
  if not is_answered or error_of(replies[1]) or error_of(replies[2]) or error_of(replies[3]) then
    connection.ask { "UNWATCH" }
    return h:fail(op)
  end
  local reply = connection.ask(table.unpack(multi({ steps[3], steps[4] }).commands))
  complete(h, op, steps, reply, { replies[2], replies[3] })
end

---@class spec.list_append_options
---@field places table[]  as kv_kit.connect takes them
---@field keys string[]
---@field rounds integer  pipelines, or transactions with WATCH
---@field pause number  the longest time between two rounds, in seconds

---Runs one client to its end, in a task. Those with an even number are the restricted user.
---@param number integer
---@param h lunode.sim.history
---@param options spec.list_append_options
function M.run_client(number, h, options)
  local loop, task = require "lunode.loop", require "lunode.task"
  local name, keys, connection, values = "client" .. number, options.keys, nil, 0
  local function draw()
    local first = loop.random(1, #keys)
    values = values + 1
    return keys[first], keys[(first + loop.random(0, #keys - 2)) % #keys + 1], number .. "." .. values
  end
  for _ = 1, options.rounds do
    if not connection or connection.lost then
      connection = worlds.connect(options.places[loop.random(1, #options.places)])
      if number % 2 == 0 then
        connection.ask { "AUTH", "app", "secret" }
      end
    end
    if loop.random(1, 2) == 1 then
      send_watched(h, name, connection, draw())
    else
      local transactions = {}
      for i = 1, loop.random(1, 3) do
        transactions[i] = TRANSACTIONS[loop.random(1, #TRANSACTIONS)](draw())
      end
      send_pipeline(h, name, connection, transactions)
    end
    task.sleep(options.pause * loop.random(0, 100) / 100)
  end
  connection.close()
end

---Ends a history with a read of all keys, and raises unless it is strictly serializable.
---@param h lunode.sim.history
---@param keys string[]
---@param ask fun(words: string[]): any
---@return integer successes
function M.check(h, keys, ask)
  local steps, successes = {}, 0
  for i, key in ipairs(keys) do
    steps[i] = { "read", key }
  end
  local last = h:invoke("last", "transaction", nil, steps)
  local reply = ask { "MGET", table.unpack(keys) }
  complete(h, last, steps, reply, reply)
  assert(h:check_transactions())
  assert(last.status == "ok", "the last read has failed")
  for _, op in ipairs(h.operations) do
    successes = successes + (op.status == "ok" and 1 or 0)
  end
  return successes
end

return M
