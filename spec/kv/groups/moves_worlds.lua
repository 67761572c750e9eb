-- Worlds in which slots move between groups of key-value nodes that fail, and what must hold in them. Raises where it
-- does not. Contains no specs.
local history = require "lunode.sim.history"
local kit = require "spec.kv.groups.moves_kit"
local kv_kit = require "spec.kv.sim_kit"
local slot = require "lunode.slot"
local tier = require "spec.support.tier"
local worlds = require "spec.kv.cluster.worlds"

local M = {}

M.PROCESSES, M.NETWORK, M.DISKS, M.ALL = worlds.PROCESSES, worlds.NETWORK, worlds.DISKS, worlds.ALL

local FULL = os.getenv "LUNODE_FULL" == "1"
M.SECONDS = FULL and 18 or 9 -- for which slots move; faults end three seconds earlier
M.INTENSITY = FULL and 3 or 7 -- about the same number of faults in either time

local CLIENTS = { "ann", "bob", "cleo" }
local KEYS = { "r1", "r2", "r3", "c1", "c2", "c3", "l1", "l2", "l3" } -- those of the clients, …
local HOT = { "r1", "r1", "c1", "c1", "r2" } -- … and those that others look at, too

-- ---------------------------------------------------------------- clients that look at more than one key's value

---Follows whoever says that he has moved. One command after the other; nil where nobody answers.
function M.asker(places)
  local loop, redis, task = require "lunode.loop", require "lunode.redis", require "lunode.task"
  local client, address
  return function(...)
    for _ = 1, 50 do
      if not client then
        local place = places[loop.random(1, #places)]
        address = address or ("%s:%d"):format(place.host, place.port)
        client = redis.connect(address, { timeout = 3 })
      end
      local reply, err = client:call(...)
      if not err then
        return reply
      end
      address = err:match "^MOVED %d+ (%S+)$"
      if not err:find "^TRYAGAIN" then
        client:close()
        client = nil
      end
      task.sleep(0.05)
    end
  end
end

-- Counts in one key, and copies it to another one if it has not changed since: so what a transaction has written is the
-- count of its moment.
local COUNTED, COPIED = "{r1}count", "{r1}copy"

local function count(places, told)
  local ask, loop, task = M.asker(places), require "lunode.loop", require "lunode.task"
  task.spawn(function()
    while not told.ends do
      told.count = ask("INCR", COUNTED) or told.count
      task.sleep(loop.random(1, 1400) / 1000)
    end
  end)
end

-- A transaction that was refused has done nothing; after other errors nobody knows.
local function is_refused(err)
  return err:find "^MOVED" or err:find "^TRYAGAIN" or err:find "^EXECABORT"
end

-- Writes what nobody else does, in transactions that watch the count for a while, and in short ones. What lies under
-- them moves, to and fro.
local function copy(places, told)
  local loop, redis, task = require "lunode.loop", require "lunode.redis", require "lunode.task"
  local address, copied = nil, nil -- copied: by the last transaction, where that is known
  local doubt = 0 -- until then one may be done of which nobody knows
  local function run(client, watches) -- returns why it has ended
    local seen, err = client:call("GET", COUNTED)
    local is_there = seen and client:call("GET", COPIED)
    if not is_there then
      return err
    elseif copied and is_there ~= copied and loop.now() > doubt then
      told.stale = told.stale or ("%s was written, and %s is there"):format(copied, is_there)
    end
    client:call "MULTI"
    client:call("SET", COPIED, seen)
    told.asks_for = COUNTED
    task.sleep(watches and loop.random(1, 3000) / 1000 * loop.random(0, 1) or 0.02)
    local known = told.count
    local done, failure = client:call "EXEC"
    err = failure
    if done then
      copied = seen
    elseif err and not is_refused(err) then
      copied, doubt = nil, loop.now() + 10
    end
    if done and watches then
      told.copies = told.copies + 1
      told.stale = told.stale or known > math.tointeger(seen) and ("%d was copied as %s"):format(known, seen)
    end
    return err
  end
  task.spawn(function()
    while not told.ends do
      local place = places[loop.random(1, #places)]
      local client = redis.connect(address or ("%s:%d"):format(place.host, place.port), { timeout = 3 })
      local ok, err = client:call("SETNX", COPIED, "0")
      local watches = ok and loop.random(1, 2) == 1 and client:call("WATCH", COUNTED)
      for _ = 1, ok and (watches and 1 or 50) or 0 do
        err = run(client, watches)
        watches = false
        if err then
          break
        end
      end
      told.asks_for = nil
      address = err and err:match "^MOVED %d+ (%S+)$"
      client:close()
      task.sleep(0.1)
    end
  end)
end

-- A session of many fields that is used all the time, and so never ends.
local SESSION, FIELDS, MILLISECONDS = "{c1}session", 200, 700

local function use_session(places, told)
  local ask, task = M.asker(places), require "lunode.task"
  task.spawn(function()
    local words = {}
    for i = 1, FIELDS do
      words[i] = "field" .. i
    end
    ask("SADD", SESSION, table.unpack(words))
    ask("SET", kit.key(slot.of(SESSION) + 1), ("x"):rep(8000)) -- comes behind it
    while not told.ends do
      ask("PEXPIRE", SESSION, MILLISECONDS)
      task.sleep(0.1)
    end
    told.fields = #(ask("SMEMBERS", SESSION) or {})
  end)
end

-- ---------------------------------------------------------------- moves

-- A few slots around a key go to another group.
local function begin_move(moving, chance)
  local told = moving.told
  local at = slot.of(told.asks_for or chance:pick(chance:chance(0.5) and HOT or KEYS))
  local from, to = moving.owners[at], moving.owners[at]
  while to == from do
    to = chance:pick(moving.names)
  end
  local first, last = at, at
  while first > 0 and at - first < 20 and moving.owners[first - 1] == from and chance:chance(0.9) do
    first = first - 1
  end
  while last < 16383 and last - at < 20 and moving.owners[last + 1] == from and chance:chance(0.9) do
    last = last + 1
  end
  moving:move(first, last, from, to)
  moving.moves = moving.moves + 1
end

-- When a slot is between two groups, the leader of one of them fails, now and then.
local function strike(moving, kinds)
  local world, chance, quiet = moving.world, moving.world:stream "spec", 0
  return function()
    local group = moving.groups[chance:pick(moving.names)]
    for _, name in ipairs(group.names) do
      local node = group:is_up(name)
      if node and node.writes.standing:leads() and world.now > quiet and chance:chance(0.3) then
        quiet = world.now + 4
        world:fault { kind = chance:pick(kinds), nodes = { name }, duration = 3 }
        return
      end
    end
  end
end

---Moves slots for so many seconds, one range after the other.
---@param moving table
---@param seconds number
function M.keep_moving(moving, seconds)
  local chance, ends = moving.world:stream "spec", moving.world.now + seconds
  moving.moves = moving.moves or 0
  while moving.world.now < ends do
    if moving:run(0.5) then
      begin_move(moving, chance)
    end
  end
end

---Starts clients with histories.
---@param moving table
---@return fun() check  once all is well again: lets them end, and raises where what they were told is not linearizable
---@return table told
function M.clients(moving)
  local world, told = moving.world, {}
  local histories = { register = history.new { world = world }, counter = history.new { world = world },
    list = history.new { world = world } }
  for i, name in ipairs(CLIENTS) do
    world:node(name, kv_kit.client, { name, histories, i * 40, i, told, moving.places })
  end
  local function are_done()
    for i, name in ipairs { "ann", "bob", "cleo", "reader" } do
      local one = told[name]
      if not one or one.ok + one.refused + one.unknown < (name == "reader" and 40 or 40 * i) then
        return false
      end
    end
    return true
  end
  return function()
    world:node("reader", kv_kit.client, { "reader", histories, 40, 1, told, moving.places })
    local ends = world.now + 90
    while not are_done() do
      assert(world.now < ends, "commands are open in the end")
      moving:run(0.5)
    end
    assert(histories.register:check(kv_kit.register))
    assert(histories.counter:check "counter")
    assert(histories.list:check "list")
  end, told
end

---Clients with histories write and read through moves: what they are told is linearizable, and in the end each slot has
---an owner.
---@param world lunode.sim.world
---@param sizes table<string, integer>  group → members
---@param kinds? string[]  of faults
---@param options? table  as those of spec.kv.cluster.kit.cluster
---@return table moving, table told
function M.linearizable(world, sizes, kinds, options)
  local moving = kit.start(world, sizes, options)
  local check, told = M.clients(moving)
  local slow = kinds and world:stream "spec":chance(0.5) -- so that much is under way when something fails
    and world:fault { kind = "disk_latency", nodes = moving.nodes, seconds = 0.05 }
  if kinds then
    world:swarm { duration = M.SECONDS - 3, quiet = 3, intensity = M.INTENSITY, kinds = kinds, nodes = moving.nodes }
  end
  moving.map.rate = world:stream "spec":pick { false, 5000, 50000 } or nil -- bytes a second
  local watched = { count = 0, copies = 0, stale = nil, asks_for = nil, ends = false, fields = nil }
  moving.told = watched
  world:node("counter", count, { moving.places, watched })
  world:node("copier", copy, { moving.places, watched })
  world:node("session", use_session, { moving.places, watched })
  moving.meanwhile = kinds and tier.is_full and strike(moving, { "kill", "pause" })
  M.keep_moving(moving, M.SECONDS)
  local latest = world.now + 120
  while not kinds and (moving.moves < 4 or watched.copies == 0) do -- slow ones are few
    assert(world.now < latest, "slots hardly move, or no transaction that watches is done")
    M.keep_moving(moving, 1)
  end
  moving.meanwhile = nil
  watched.ends = true
  if slow then
    slow:stop()
  end
  moving:heal()
  moving:wait(30)
  check()
  assert(not watched.stale, watched.stale)
  assert(kinds or watched.fields == FIELDS, ("a session has lost %d fields"):format(FIELDS - (watched.fields or 0)))
  moving:agree()
  return moving, told
end

-- Two groups hear nothing of each other from the moment on when slots are `state` at one of them.
local function cut_off(moving, name, state)
  local groups = moving.groups
  moving:wait_for_state(name, 0, state)
  moving.world:fault { kind = "split", groups = { groups.g1.names, groups.g2.names }, duration = 15 }
  moving:run(15) -- which raises where a slot has two owners
end

---The source hears nothing once it has let slots go: first before the target has all rows, then when that has taken
---them.
---@param world lunode.sim.world
---@param sizes table<string, integer>
function M.unheard(world, sizes)
  local moving = kit.start(world, sizes)
  local key = kit.key(0)
  kv_kit.ask_at(world, moving.groups.g1.places[1], { "SET", key, "v" })
  moving:move(0, 20, "g1", "g2")
  cut_off(moving, "g1", "leaving")
  moving:wait()
  moving:move(0, 20, "g2", "g1")
  cut_off(moving, "g1", "here")
  moving:wait()
  assert(kv_kit.ask_at(world, moving.groups.g2.places[1], { "GET", key })[1] == "v", "a key is lost")
  moving:agree()
end

return M
