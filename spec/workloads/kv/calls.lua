-- Clients of the kv workload whose calls must take effect exactly once: increments in every form that a call can have,
-- a job queue with blocking pops, and published messages. Each call has a token of its own.

local connections = require "spec.kv.groups.transactions.worlds"
local mixtures = require "spec.workloads.kv.mixtures"
local resp = require "lunode.resp"

local M = {}

local LEDGERS = { "ledger1", "ledger2" } -- in different slots
local QUEUE, DONE, CHANNEL = "{jobs}queue", "{jobs}done", "news"
local REFUSALS = setmetatable({ FAILED = true }, { __index = connections.REFUSALS })

local SCRIPT = "return redis.call('hincrby', KEYS[1], ARGV[1], 1)"
local LONG_SCRIPT = "redis.call('hincrby', KEYS[1], ARGV[1], 1) for _ = 1, 50000 do end return 1"
local NUMBERS, PUSH = "{numbers}", "redis.call('rpush', KEYS[1], redis.call('llen', KEYS[1]) + 1) "
local NUMBERING = {
  PUSH, PUSH .. "for _ = 1, 50000 do end", PUSH .. "redis.call('next', 'rpush', KEYS[1])",
  "redis.call('next', 'rpush', KEYS[1]) redis.pcall('fail', 'rpush', KEYS[1], 'undone') " .. PUSH,
}
M.LIBRARY = "#!lua name=ledger\nredis.register_function('count', function(keys, args) "
  .. "return redis.call('hincrby', keys[1], args[1], 1) end)"

-- Each returns the commands that add 1 to the token's field; the last reply tells the outcome.
local FORMS = {
  function(key, token) return { "HINCRBY", key, token, "1" } end,
  function(key, token) return { "RUN", "HINCRBY", key, token, "1" } end,
  function(key, token) return { "FAIL", "HINCRBY", key, token, "1" } end,
  function(key, token) return { "EVAL", SCRIPT, "1", key, token } end,
  function(key, token) return { "FOUND", "HINCRBY", key, token, "1" } end,
  function(key, token) return { "EVAL", LONG_SCRIPT, "1", key, token } end,
  function(key, token) return { "FCALL", "count", "1", key, token } end,
  function(key, token) return { "MULTI" }, { "RUN", "HINCRBY", key, token, "1" }, { "EXEC" } end,
  function(key, token)
    return { "MULTI" }, { "HINCRBY", key, token, "1" }, { "FAIL", "HINCRBY", key, token, "1" }, { "EXEC" }
  end,
}

---@return "done"|"refused"|"unknown"
local function outcome_of(reply)
  local err = type(reply) == "table" and reply.err
  if reply == nil or err and err:find "^UNKNOWN" then
    return "unknown"
  elseif err then
    assert(REFUSALS[err:match "^%u+"] or err:find "Function not found" or err:find "^ERR the member .* not know"
      or err:find "^ERR the command was not executed: .*two leaders were lost", err)
    return "refused"
  end
  return "done"
end

M.outcome_of = outcome_of

-- Returns a function that sends commands to some server, and connects to another one after a timeout.
local function new_asker(run, rng)
  local connection
  return function(...)
    if not connection or connection.lost or rng:chance(0.1) then
      if connection then
        connection.close()
      end
      connection = connections.connect(rng:pick(run.deployment.places))
    end
    return connection.ask(...)
  end
end

local function repeat_until_end(run, name, fn)
  local task, rng = require "lunode.task", run.world:stream(name)
  local ask, count = new_asker(run, rng), 0
  while not run.ends do
    count = count + 1
    fn(ask, name .. "." .. count, rng)
    task.sleep(rng:between(0, 2 * run.pause))
  end
end

---The state that all clients of a run share: outcomes by token.
function M.new()
  return { increments = {}, retried = {}, jobs = {}, popped = {}, unknown_pops = 0, messages = {} }
end

function M.increment(run, name)
  local calls = run.calls
  repeat_until_end(run, name, function(ask, token, rng)
    local key = rng:pick(LEDGERS)
    if rng:chance(0.7) then
      calls.increments[token] = "unknown"
      calls.increments[token] = outcome_of(ask(rng:pick(FORMS)(key, token)))
      return
    end
    calls.increments[token], calls.retried[token] = "unknown", true
    local words = { "ONCE", token, table.unpack(rng:pick { FORMS[1], FORMS[2], FORMS[4], FORMS[5] }(key, token)) }
    for attempt = 1, 10 do
      if outcome_of(ask(words)) == "done" then
        calls.increments[token] = "done"
        run.world:sometimes("ONCE succeeds on a retry", attempt > 1)
        if rng:chance(0.8) then
          return
        end
      end
      require("lunode.task").sleep(0.05)
    end
  end)
end

-- Appends the list's new length to it, in pipelines of all forms that share a trial on the leader.
function M.enumerate(run, name)
  local next_one, undone = { "NEXT", "RPUSH", NUMBERS }, { "FAIL", "RPUSH", NUMBERS, "undone" }
  repeat_until_end(run, name, function(ask, token, rng)
    local list, in_transaction = {}, false
    for _ = 1, rng:integer(1, 12) do
      local words = rng:pick {
        next_one, undone, { "ONCE", token .. rng:integer(1, 3), table.unpack(next_one) },
        { "EVAL", rng:pick(NUMBERING), "1", NUMBERS }, { "RUN", "LLEN", NUMBERS }, { "DEL", NUMBERS .. "absent" },
      }
      if rng:chance(0.25) then
        list[#list + 1] = not in_transaction and rng:chance(0.2) and { "WATCH", NUMBERS } or nil
        list[#list + 1], in_transaction = { in_transaction and "EXEC" or "MULTI" }, not in_transaction
      end
      local mixture = not in_transaction and rng:chance(0.3) and rng:pick(mixtures.ALL)
      local fits = mixture and not (mixture.is_unsharded and run.deployment.etcd)
      local own = fits and { mixture.mix(words, NUMBERS) } or { words }
      table.move(own, 1, #own, #list + 1, list)
    end
    list[#list + 1] = in_transaction and { "EXEC" } or nil
    ask(table.unpack(list))
  end)
end

function M.produce(run, name)
  local calls = run.calls
  repeat_until_end(run, name, function(ask, token, rng)
    local outcomes, words = calls.jobs, { "RPUSH", QUEUE, token }
    if rng:chance(0.4) then
      outcomes, words = calls.messages, { rng:pick { "PUBLISH", "SPUBLISH" }, CHANNEL, token }
    end
    outcomes[token] = "unknown"
    outcomes[token] = outcome_of(ask(words))
  end)
end

function M.consume(run, name)
  local calls = run.calls
  repeat_until_end(run, name, function(ask, _, rng)
    if rng:chance(0.5) then
      return outcome_of(ask { "BLMOVE", QUEUE, DONE, "LEFT", "RIGHT", "0.5" })
    end
    local is_cross_slot = run.deployment.topology == "cross-slot"
    local reply = ask(is_cross_slot and { "BLPOP", "urgent", QUEUE, "0.5" } or { "BLPOP", QUEUE, "0.5" })
    calls.unknown_pops = calls.unknown_pops + (outcome_of(reply) == "unknown" and 1 or 0)
    calls.popped[#calls.popped + 1] = type(reply) == "table" and reply[2] or nil
    run.world:sometimes("a blocking pop gets a job", #calls.popped > 0)
  end)
end

-- A connection may miss messages, but must not get one twice, or one that nobody has published.
function M.subscribe(run, name)
  local task, rng = require "lunode.task", run.world:stream(name)
  while not run.ends do
    local place, seen, closed = rng:pick(run.deployment.places), {}, task.event()
    local connection = require("lunode.tcp_client").connect(place.host, place.port, {
      connect_timeout = 1,
      on_connect = function(conn, err)
        return err or conn:write(resp.command(rng:pick { "SUBSCRIBE", "SSUBSCRIBE" }, CHANNEL))
      end,
      on_read = function(_, data)
        for token in data:gmatch "\n(producer%.%d+)\r" do
          assert(run.calls.messages[token] and not seen[token], "a message arrives twice: " .. token)
          seen[token] = true
          run.world:sometimes("a message arrives", true)
        end
      end,
      on_close = function()
        closed:resolve(true)
      end,
    })
    closed:wait(3)
    connection:abort()
    task.sleep(0.1)
  end
end

local function check_counts(what, outcomes, counts, may_repeat)
  local missing = {}
  for token in pairs(counts) do
    assert(outcomes[token], ("%s %s comes from nowhere"):format(what, token))
  end
  for _, token in ipairs(require("lunode.sorted").keys(outcomes)) do
    local count = counts[token] or 0
    assert(count <= 1 or may_repeat[token], ("%s %s took effect %d times"):format(what, token, count))
    assert(count == 0 or outcomes[token] ~= "refused", ("%s %s was refused, but took effect"):format(what, token))
    missing[#missing + 1] = count == 0 and outcomes[token] == "done" and token or nil
  end
  return missing
end

---@param ask fun(words: string[]): any
function M.check(run, ask)
  local calls, counts, jobs = run.calls, {}, {}
  for _, key in ipairs(LEDGERS) do
    local fields = ask { "HGETALL", key }
    for i = 1, #fields, 2 do
      counts[fields[i]] = (counts[fields[i]] or 0) + tonumber(fields[i + 1])
    end
  end
  local may_repeat = run.deployment:has_fault "clock_jump" and calls.retried or {} -- ONCE remembers for 15 minutes
  local lost = check_counts("increment", calls.increments, counts, may_repeat)[1]
  assert(not lost, ("the acknowledged increment %s is lost"):format(lost))
  for _, list in ipairs { calls.popped, ask { "LRANGE", QUEUE, "0", "-1" }, ask { "LRANGE", DONE, "0", "-1" } } do
    for _, token in ipairs(list) do
      jobs[token] = (jobs[token] or 0) + 1
    end
  end
  for i, number in ipairs(ask { "LRANGE", NUMBERS, "0", "-1" }) do
    assert(number == tostring(i), ("a handler has read stale data: element %d is %s"):format(i, number))
  end
  local missing = check_counts("job", calls.jobs, jobs, {})
  assert(#missing <= calls.unknown_pops, "acknowledged jobs are lost: " .. table.concat(missing, " "))
  run.world:sometimes("50 increments take effect", #require("lunode.sorted").keys(counts) >= 50)
end

return M
