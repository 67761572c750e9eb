-- Transactions of a sharded store are strictly serializable: list-append histories with pipelining, WATCH, scripts and
-- a restricted user. A list is a string of values that each end with a comma.

local history = require "lunode.sim.history"
local kv_kit = require "spec.sim.kv_kit"
local moves_kit = require "spec.sim.moves_kit"
local moves_worlds = require "spec.sim.moves_worlds"
local resp = require "lunode.resp"
local worlds = require "spec.sim.transactions_worlds"

local CLIENTS, OPERATIONS, KEYS = { "ann", "bob", "cleo", "dan" }, 30, { table.unpack(worlds.KEYS, 1, 4) }
local KINDS = { "append", "exec", "mget", "script", "watch", "watch" }
local SCRIPT = "return redis.call('append', KEYS[1], ARGV[1])"

local function list_of(reply)
  local list = {}
  for value in (type(reply) == "string" and reply or ""):gmatch "[^,]+" do
    list[#list + 1] = value
  end
  return list
end

-- Each kind returns its steps, and a function that sends them and returns the deciding reply and those of the steps.
local kinds = {}

local function multi(connection, steps)
  local commands = { { "MULTI" } }
  for i, step in ipairs(steps) do
    commands[i + 1] = step[1] == "read" and { "GET", step[2] }
      or step.by_script and { "EVAL", SCRIPT, "1", step[2], step[3] .. "," } or { "APPEND", step[2], step[3] .. "," }
  end
  commands[#commands + 1] = { "EXEC" }
  return connection.ask(table.unpack(commands))
end

function kinds.exec(connection, a, b, value)
  local steps = { { "read", a }, { "append", b, value }, { "append", a, value }, { "read", b } }
  return steps, function()
    return multi(connection, steps)
  end
end

function kinds.script(connection, a, b, value)
  local steps = { { "append", a, value }, { "append", b, value, by_script = true } }
  return steps, function()
    return multi(connection, steps)
  end
end

function kinds.mget(connection, a, b)
  return { { "read", a }, { "read", b } }, function()
    return connection.ask { "MGET", a, b }
  end
end

function kinds.append(connection, a, _, value)
  return { { "append", a, value } }, function()
    return connection.ask { "APPEND", a, value .. "," }
  end
end

function kinds.watch(connection, a, b, value)
  local steps = { { "read", a }, { "read", b }, { "append", a, value }, { "append", b, value } }
  return steps, function()
    connection.ask({ "WATCH", a, b }, { "GET", a }, { "GET", b })
    local replies = connection.replies
    for i = 1, 3 do
      if replies[i] == nil or type(replies[i]) == "table" and replies[i].err then
        connection.ask { "UNWATCH" }
        return resp.null
      end
    end
    return multi(connection, { steps[3], steps[4] }), { replies[2], replies[3] }
  end
end

local function record(h, process, steps, send)
  local op = h:invoke(process, "transaction", nil, steps)
  local reply, replies = send()
  local err = type(reply) == "table" and reply.err
  if reply == nil or err and err:find "^UNKNOWN" then
    return h:unknown(op)
  elseif err or reply == resp.null then
    assert(not err or worlds.REFUSALS[err:match "^%u+"], err)
    return h:fail(op)
  end
  local result = {}
  for i, step in ipairs(steps) do
    result[i] = step[1] == "read" and list_of((replies or reply)[i]) or nil
  end
  h:ok(op, result)
end

local function run_client(name, h, places, done)
  local loop, task = require "lunode.loop", require "lunode.task"
  task.spawn(function()
    local connection
    for number = 1, OPERATIONS do
      if not connection or connection.lost then
        connection = worlds.connect(places[loop.random(1, #places)])
        if name == "bob" or name == "dan" then
          connection.ask { "AUTH", "app", "secret" }
        end
      end
      local first = loop.random(1, #KEYS)
      local a, b = KEYS[first], KEYS[(first + loop.random(0, #KEYS - 2)) % #KEYS + 1]
      record(h, name, kinds[KINDS[loop.random(1, #KINDS)]](connection, a, b, name .. number))
      task.sleep(loop.random(0, 50) / 1000)
    end
    connection.close()
    done[name] = true
  end)
end

local function run(world, sizes, faults)
  local moving, h, done = moves_kit.start(world, sizes, { cross_slot = true }), history.new { world = world }, {}
  assert.same({ { ok = "OK" } },
    kv_kit.ask_at(world, moving.places[1], { "ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-@dangerous" }))
  for _, name in ipairs(CLIENTS) do
    world:node(name, run_client, { name, h, moving.places, done })
  end
  local slow = world:fault { kind = "disk_latency", nodes = moving.nodes, seconds = 0.02 }
  if faults then
    world:swarm { duration = 4, quiet = 1, intensity = 3, kinds = faults, nodes = moving.nodes }
  end
  moving.told = {}
  moves_worlds.keep_moving(moving, 4)
  slow:stop()
  world:heal()
  moving:wait(30)
  for _, name in ipairs(CLIENTS) do
    assert(world:run_until(function() return done[name] end, 120), name .. " never finishes")
  end
  local steps, successes = {}, 0
  for i, key in ipairs(KEYS) do
    steps[i] = { "read", key }
  end
  moving:run(5)
  record(h, "last", steps, function()
    return kv_kit.ask_at(world, moving.places[1], { "MGET", table.unpack(KEYS) })[1]
  end)
  for _, op in ipairs(h.operations) do
    successes = successes + (op.status == "ok" and 1 or 0)
  end
  assert(h:check_transactions())
  assert.equal("ok", h.operations[#h.operations].status)
  assert.is_true(faults ~= nil or successes > OPERATIONS)
end

describe("list-append transactions over several groups are strictly serializable", function()
  sim_it("while slots move", { seeds = 1, full = 100 }, function(world)
    run(world, { g1 = 1, g2 = 1, g3 = 1 })
  end)

  sim_it("through crashes and partitions", { seeds = 1, full = 100 }, function(world)
    run(world, { g1 = 3, g2 = 1 }, { "split", "reset", "kill", "crash", "pause" })
  end)
end)
