-- Worlds in which clients have transactions over several groups, while these fail and their slots move: as if there
-- were one node that does one transaction after the other. Raises where that does not hold. Contains no specs.
--
-- An operation of the history is a list of steps on all keys: {"get", key}, {"set", key, value}, {"del", key}; and
-- {"is", key, value}: otherwise it would not have been done.
local history = require "lunode.sim.history"
local kv_kit = require "spec.kv.sim_kit"
local moves_kit = require "spec.kv.groups.moves_kit"
local moves_worlds = require "spec.kv.groups.moves_worlds"
local resp = require "lunode.resp"

local M = {}

M.FAULTS = { PROCESSES = moves_worlds.PROCESSES, NETWORK = moves_worlds.NETWORK, ALL = moves_worlds.ALL }

local CLIENTS, OPERATIONS = { "ann", "bob", "cleo", "dan" }, 40
local KEYS = { "r1", "r2", "r3", "c1", "c2", "c3" } -- those around which slots move
local REFUSALS = { MISCONF = true, CLUSTERDOWN = true, MOVED = true, TRYAGAIN = true, EXECABORT = true, BUSY = true }
M.KEYS, M.REFUSALS = KEYS, REFUSALS

-- ---------------------------------------------------------------- one node that does it all

local function step(state, op)
  local after, place = nil, 0
  local function value(key)
    return (after or state)[key] or false
  end
  for _, one in ipairs(op.args[1]) do
    local what, key, new = one[1], one[2], one[3]
    if what == "get" then
      place = place + 1
      if op.known and (op.result[place] or false) ~= value(key) then
        return false
      end
    elseif what == "is" then
      if value(key) ~= new then
        return not op.known, state
      end
    else
      after = after or setmetatable({}, { __index = state })
      after[key] = new or false
    end
  end
  if not after then
    return true, state
  end
  local copy = {}
  for _, key in ipairs(KEYS) do
    copy[key] = after[key] or false
  end
  return true, copy
end

local function show(state)
  local list = {}
  for i, key in ipairs(KEYS) do
    list[i] = key .. "=" .. tostring(state[key] or nil)
  end
  return table.concat(list, " ")
end

M.model = {
  init = function() return {} end, step = step, hash = show, show = show,
  pure = function(op)
    return op.name == "read"
  end,
}

-- ---------------------------------------------------------------- clients

-- A connection that is asked in a task: nil where it was lost.
local function connect(where)
  local task = require "lunode.task"
  local self, ready, open = { lost = false }, task.event(), {}
  local send
  local connection = kv_kit.connect(function(fn)
    send = fn
    ready:resolve(true)
  end, function()
    self.lost = true
    ready:resolve(false)
    for _, done in ipairs(open) do
      done:resolve(nil)
    end
  end, where)
  -- The last reply, of commands in one write; `replies` has all of them.
  function self.ask(...)
    if not ready:wait() or self.lost then
      return nil
    end
    local lists, done = { ... }, task.event()
    open[#open + 1], self.replies = done, {}
    for i, words in ipairs(lists) do
      send(words, function(reply)
        self.replies[i] = reply
        if i == #lists then
          done:resolve(reply)
        end
      end)
    end
    return done:wait()
  end
  function self.close()
    if connection then
      connection:close()
    end
  end
  return self
end

M.connect = connect

local function some_keys(loop)
  local list, first, count = {}, loop.random(1, #KEYS), loop.random(2, 4)
  for i = 1, count do
    list[i] = KEYS[(first + i * (i + 1) // 2) % #KEYS + 1]
  end
  return list
end

local function with_keys(name, keys, value)
  local words = { name }
  for _, key in ipairs(keys) do
    words[#words + 1] = key
    words[#words + 1] = value
  end
  return words
end

local function steps_of(what, keys, value)
  local list = {}
  for i, key in ipairs(keys) do
    list[i] = { what, key, value }
  end
  return list
end

local function join(...)
  local all = {}
  for _, list in ipairs { ... } do
    table.move(list, 1, #list, #all + 1, all)
  end
  return all
end

local function values(reply)
  local list = {}
  for i, value in ipairs(reply) do
    list[i] = value ~= resp.null and value or false
  end
  return list
end

-- What clients do: name, steps of the history, then a function that does it and gives (the reply, results from it).
local kinds = {}

function kinds.write(ask, keys, tag)
  return "write", steps_of("set", keys, tag), function()
    return ask(with_keys("MSET", keys, tag))
  end
end

function kinds.read(ask, keys)
  return "read", steps_of("get", keys), function()
    return ask(with_keys("MGET", keys)), values
  end
end

function kinds.read_one(ask, keys)
  return "read", { { "get", keys[1] } }, function()
    return ask { "GET", keys[1] }, function(reply) return values { reply } end
  end
end

function kinds.write_one(ask, keys, tag)
  return "write", { { "set", keys[1], tag } }, function()
    return ask { "SET", keys[1], tag }
  end
end

function kinds.create(ask, keys, tag)
  return "create", join(steps_of("is", keys, false), steps_of("set", keys, tag)), function()
    return ask(with_keys("MSETNX", keys, tag)), nil, 0
  end
end

function kinds.delete(ask, keys)
  return "write", steps_of("del", keys), function()
    return ask(with_keys("DEL", keys))
  end
end

function kinds.exec(ask, keys, tag)
  local steps = { { "get", keys[1] }, { "set", keys[2], tag }, { "set", keys[1], tag }, { "get", keys[2] } }
  return "exec", steps, function()
    return ask({ "MULTI" }, { "GET", keys[1] }, { "MSET", keys[2], tag, keys[1], tag }, { "GET", keys[2] }, { "EXEC" }),
      function(reply) return values { reply[1], reply[3] } end
  end
end

function kinds.read_all(ask)
  return "read", steps_of("get", KEYS), function()
    return ask({ "MULTI" }, with_keys("MGET", KEYS), { "EXEC" }), function(reply) return values(reply[1]) end
  end
end

-- The count of what was seen is written only if nothing has changed since.
function kinds.swap(ask, keys, tag)
  local steps = {}
  return "swap", steps, function()
    local seen = ask({ "WATCH", keys[1] }, { "WATCH", keys[2] }, { "MGET", keys[1], keys[2] })
    if not seen or seen.err then
      return seen and ask { "UNWATCH" } and seen or { err = "CLUSTERDOWN it is not known what was seen" }
    end
    seen = values(seen)
    table.move({ { "is", keys[1], seen[1] }, { "is", keys[2], seen[2] }, { "set", keys[3] or keys[1], tag } }, 1, 3, 1,
      steps)
    require("lunode.task").sleep(require("lunode.loop").random(0, 500) / 1000)
    return ask({ "MULTI" }, { "SET", keys[3] or keys[1], tag }, { "EXEC" }), nil, resp.null
  end
end

local NAMES = { "create", "delete", "exec", "exec", "read", "read", "read_all", "read_one", "swap", "swap", "write",
  "write", "write_one" }

local function run(me, h, told, places)
  local loop, task = require "lunode.loop", require "lunode.task"
  local connection, deleted
  told[me] = { ok = 0, refused = 0, unknown = 0, nothing = 0 }
  task.spawn(function()
    for number = 1, OPERATIONS do
      if not connection or connection.lost then
        connection = connect(places[loop.random(1, #places)])
      end
      -- MSETNX succeeds only if all of its keys are missing, so it follows their deletion.
      local kind, keys = deleted and "create" or NAMES[loop.random(1, #NAMES)], deleted or some_keys(loop)
      deleted = kind == "delete" and keys or nil
      local name, steps, act = kinds[kind](connection.ask, keys, me .. number)
      local op = h:invoke(me, name, "all", steps)
      local reply, results, nothing = act()
      local err = type(reply) == "table" and reply.err
      if reply == nil or err and err:find "^UNKNOWN" then
        h:unknown(op)
        told[me].unknown = told[me].unknown + 1
      elseif err then
        assert(REFUSALS[err:match "^%u+"], err)
        h:fail(op)
        told[me].refused = told[me].refused + 1
      elseif nothing ~= nil and reply == nothing then
        h:fail(op)
        told[me].nothing = told[me].nothing + 1
      else
        h:ok(op, results and results(reply) or {})
        told[me].ok = told[me].ok + 1
      end
      task.sleep(loop.random(0, 300) / 1000)
    end
    connection.close()
    told[me].is_done = true
  end)
end

-- ---------------------------------------------------------------- the world

---@param world lunode.sim.world
---@param sizes table<string, integer>  group → members
---@param faults? string[]  kinds
---@param options? table  as those of spec.kv.cluster.kit.cluster
---@return table told  of each client: ok, refused, unknown, nothing: replies that say so
function M.run(world, sizes, faults, options)
  options = options or {}
  options.cross_slot = true
  local moving, told = moves_kit.start(world, sizes, options), {}
  local h = history.new { world = world }
  for _, name in ipairs(CLIENTS) do
    world:node(name, run, { name, h, told, moving.places })
  end
  -- So that others come between one group and the next one.
  local seconds = world:stream("spec"):pick { 0.005, 0.05 }
  local slow = world:fault { kind = "disk_latency", nodes = moving.nodes, seconds = seconds }
  if faults then
    world:swarm {
      duration = moves_worlds.SECONDS - 3, quiet = 3, intensity = moves_worlds.INTENSITY, kinds = faults,
      nodes = moving.nodes,
    }
  end
  moving.told = {}
  moves_worlds.keep_moving(moving, moves_worlds.SECONDS)
  slow:stop()
  world:heal()
  for _, name in ipairs(moving.nodes) do
    if world:get(name).state ~= "up" then -- a disk that failed has ended it
      world:restart(name)
    end
  end
  moving:wait(30)
  local ends = world.now + 60
  for _, name in ipairs(CLIENTS) do
    while not told[name].is_done do
      assert(world.now < ends, name .. " waits for ever")
      moving:run(0.5)
    end
  end
  moving:run(5)
  for _, group in pairs(moving.groups) do -- in any order
    for _, name in ipairs(group.names) do
      local parts = group:is_up(name).groups.parts
      assert(not next(parts.locked) and not next(parts.decided), name .. " has parts of transactions for ever")
    end
  end
  moving:agree()
  assert(h:check(M.model))
  return told
end

---The home has decided, and dies with the coordinator before the other group has heard of it.
---@param world lunode.sim.world
---@param sizes table<string, integer>  g1 and g2, of one member each
function M.unheard(world, sizes)
  local moving = moves_kit.start(world, sizes, { cross_slot = true })
  local first, second = moves_kit.key(0), moves_kit.key(16383)
  local function wait_for(name, what)
    assert(world:run_until(function()
      return next(moving.groups[name]:is_up(name .. "-1").groups.parts[what])
    end, 10))
  end
  local slow = world:fault { kind = "disk_latency", nodes = { "g1-1" }, seconds = 0.3 }
  world:node("client", function()
    kv_kit.connect(function(send)
      send({ "MSET", first, "v", second, "v" }, function() end)
    end, function() end, moving.places[1])
  end)
  wait_for("g2", "locked")
  world:run(0.1)
  world:fault { kind = "isolate", nodes = { "g2-1" }, duration = 2 }
  wait_for("g1", "decided")
  slow:stop()
  world:fault { kind = "crash", nodes = { "g1-1" }, duration = 5 }
  moving:run(15)
  local found = kv_kit.ask_at(world, moving.places[2], { "MGET", first, second })[1]
  assert(found[1] == "v" and found[2] == "v", "a transaction is done in part")
end

return M
