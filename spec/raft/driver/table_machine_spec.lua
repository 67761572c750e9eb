-- A state machine that is a table and a function, and the leader's task, in the simulator.
local equality = require "lunode.util.equality"
local json = require "lunode.json"
local msgpack = require "lunode.msgpack"
local sim = require "lunode.sim"
local table_machine = require "lunode.raft.driver.table_machine"
local table_snapshot = require "lunode.raft.storage.table_snapshot"
local tmp = require "lunode.test.tmp"

local function snapshot_of(state)
  return table_machine.adapt { state = state }.snapshot()
end

local function digest_of(state)
  return equality.digest(state, function() end)
end

describe("the snapshot of a table", function()
  local function graph()
    local job = { name = "a", [1.5] = false }
    local state = { by_name = { a = job }, queue = { job }, count = 1.0 }
    job.owner = state
    return state
  end

  it("keeps shared tables and cycles, and refills the script's table", function()
    local state = { obsolete = true }
    assert.equal(state, table_snapshot.decode(snapshot_of(graph()), state))
    assert.equal(state.queue[1], state.by_name.a)
    assert.equal(state, state.queue[1].owner)
    assert.same({ "float", false }, { math.type(state.count), state.queue[1][1.5], state.obsolete })
    assert.equal(digest_of(graph()), digest_of(state))
  end)

  it("has no limit on the depth", function()
    for _, depth in ipairs { 28, 29, 30, 31, 32, 33, 1000 } do
      local list = { n = 0 }
      for n = 1, depth do
        list = { n = n, rest = list }
      end
      assert.same(list, table_snapshot.decode(snapshot_of(list)))
    end
  end)

  it("has the same digest for equal states, whatever their history", function()
    local forward, backward = { empty = {} }, { empty = msgpack.map {} }
    for i = 1, 100 do
      forward["k" .. i], backward["k" .. 101 - i] = { i }, { 101 - i }
    end
    assert.equal(digest_of(forward), digest_of(table_snapshot.decode(snapshot_of(backward))))
    forward.first, backward.first = forward.k1, backward.k1
    assert.equal(digest_of(forward), digest_of(table_snapshot.decode(snapshot_of(backward))))
  end)

  it("names what it cannot hold", function()
    for message, value in pairs {
      ['state["a"][1]["f"] is a function'] = { f = print }, ['state["a"][1] has a table as a key'] = { [{}] = 1 },
      ['state["a"][1] has a metatable'] = setmetatable({}, {}),
    } do
      assert.error_matches(function() snapshot_of { a = { value } } end, message, 1, true)
    end
  end)

  it("refuses other bytes, and keeps the state", function()
    local state = { kept = true }
    for _, bytes in ipairs { "", "5", "99", "\xc1\3\x90", "\x92\1", "\x80\1" } do
      assert.error_matches(function() table_snapshot.decode(bytes, state) end, "^the snapshot .*run the script")
    end
    assert.same({ kept = true }, state)
  end)

  it("is not made for a machine that has a `state` field beside its own snapshots or store", function()
    for _, name in ipairs { "snapshot", "restore", "attach" } do
      assert.is_false(table_machine.is_one { state = {}, [name] = print })
    end
  end)

  it("opens the stored samples", function()
    local function sample(name)
      return tmp.read("spec/formats/custom/machine/table/" .. name)
    end
    local machine = table_machine.adapt { state = {}, apply = function(state, add) return state[add.name] + add.n end }
    machine.restore(sample "snapshot-1":gmatch ".")
    assert.equal(42, machine.apply { bytes = sample "command-1", at = 1 })
    assert.equal(digest_of(graph()), digest_of(table_snapshot.decode(sample "snapshot-2")))
    for _, name in ipairs { "snapshot-1-tags", "snapshot-2-tags" } do
      local state = table_snapshot.decode(sample(name))
      state.tagged.x, state.untagged.x = nil, nil
      state.array.x = 1
      assert.equal('{"array":[1],"list":[],"object":{},"tagged":{},"untagged":[]}', json.encode(state))
    end
  end)
end)

it("a table machine refuses foreign commands, and passes on nil, LATER and a refusal without a code", function()
  local function apply(bytes, result, err)
    local machine = table_machine.adapt { state = {}, apply = function() return result, err end }
    return table_machine.unpack_result(machine.apply { bytes = bytes, at = 1 })
  end
  local command, later = msgpack.encode(1), require("lunode.raft.driver").LATER
  assert.error_matches(function() apply "add 1" end, "^the command was not written by a machine with `state`")
  assert.is_nil((apply(command)))
  assert.equal(later, (apply(command, later)))
  assert.same(table.pack(nil, "no"), table.pack(apply(command, nil, "no")))
end)

it("the texts that members compare tell types apart, but not tags", function()
  for text, value in pairs {
    ["1"] = 1, ["1.0"] = 1.0, ['"1"'] = "1", ['"a\\"b"'] = 'a"b', ['"bytes"'] = msgpack.bin "bytes",
    ["0.30000000000000004"] = 0.1 + 0.2, ['MessagePack "\xd4\5x"'] = msgpack.ext(5, "x"), ['MessagePack "\x90"'] = {},
  } do
    assert.equal(text, equality.text(value))
  end
end)

local SCRIPT = [[
local loop, task = require "lunode.loop", require "lunode.task"
return require("lunode.node").define { name = "test", start = function(self)
  local data, seen = { list = {}, count = 0 }, self.state
  local raft = self:replicate {
    forward = true, state = data,
    apply = function(state, command, entry)
      if command == "reject" then return nil, { code = "ENOPE", message = "no" } end
      state.count = state.count + 1
      state.list[state.count] = command or entry.version
      return command == "function" and { print } or state.list
    end,
    %s
  }
  seen.raft, seen.data = raft, data
  self:serve {
    add = function(_, command)
      local list, err = raft:propose(command)
      return list and table.remove(list) and #list + 1, err
    end,
    count = function(_, delay) task.sleep(delay) return assert(raft:read()) and data.count end,
  }
end }]]

local world, cluster

local function script(more)
  return tmp.write(tmp.dir() .. "/node.lua", SCRIPT:format(more or ""))
end

local function start(more)
  world = sim.new()
  cluster = world:cluster(script(more), 3)
  world:run(4)
end

local function leader()
  return world:run_until(function() return cluster:leader() end)
end

-- Returns a function that waits for the result or the error's code.
local function begin_call(id, ...)
  local answer, words = nil, { ... }
  world:node("client" .. #world.nodes, function()
    require("lunode.task").spawn(function()
      local peer <close> = require("lunode.rpc").peer(id .. ":7000")
      local result, err = peer:call(words[1], { words[2] })
      answer = result or err.code
    end)
  end)
  return function() return (world:run_until(function() return answer end)) end
end

local function call(...)
  return begin_call(...)()
end

it("a follower that has moved to a store gets shared tables, and the old leader's refusals", function()
  local path = tmp.write(tmp.dir() .. "/node.lua", [[
    return require("lunode.node").define { name = "test", start = function(self)
      local shared = { 1, {}, 3 }
      local machine = { forward = true, apply = function() return nil, "taken", "ETAKEN" end }
      if self.store:get "has started" then
        function machine.attach() return true end
        function machine.restore(pieces) self.state.moved = require("lunode.raft.driver").decode_state(pieces) end
      else
        machine.state = { a = shared, b = shared }
      end
      self.store:put("has started", true)
      self.state.raft = self:replicate(machine)
      self:serve { book = function() return self.state.raft:propose(require("lunode.msgpack").encode "seat") end }
    end }]])
  world = sim.new()
  cluster = world:cluster(path, 3)
  world:run(2)
  local follower = leader() == "n1" and "n2" or "n1"
  assert.equal("ETAKEN", call(follower, "book"))
  cluster:stop(follower)
  world:restart(follower)
  world:run(2)
  assert.equal('{"a":[1,[],3],"b":[1,[],3]}', json.encode(cluster:get(follower).state.moved))
  assert.equal("ETAKEN", call(follower, "book"))
end)

describe("a machine with `state`", function()
  before_each(function() start() end)

  it("takes values and returns copies, on the leader and on followers", function()
    for i, id in ipairs(cluster.ids) do
      assert.same({ 3 * i - 2, 3 * i - 1 }, { call(id, "add", { x = i }), call(id, "add") })
      assert.same({ "ENOPE", "EINVAL" }, { call(id, "add", "reject"), call(id, "add", "function") })
    end
    assert.same({ { x = 1 }, 1, "function" }, { table.unpack(cluster:get(leader()).state.data.list, 1, 3) })
  end)

  it("keeps its state through reloads and restarts", function()
    assert.equal(1, call("n1", "add", "a"))
    assert(cluster:reload())
    assert.is_nil((cluster:reload(script "version = error 'broken'")))
    assert.equal(2, call("n2", "add", "b"))
    cluster:stop "n1"
    world:crash "n2"
    world:restart "n1"
    world:restart "n2"
    world:run(4)
    assert.same({ 2, 2 }, { call("n1", "count", 0), call("n2", "count", 0) })
  end)

  it("shows the current state to a handler of the replaced script", function()
    local count = begin_call("n1", "count", 1)
    world:run(0.1)
    assert(cluster:reload())
    assert.equal(1, call("n2", "add", "a"))
    assert.equal(1, count())
  end)

  it("refuses an initial state that it cannot save", function()
    assert.matches("is a function", select(2, cluster:reload(script "state = { f = print }")))
  end)
end)

it("a machine of MessagePack bytes becomes one with `state` in a rolling restart", function()
  local path = tmp.write(tmp.dir() .. "/node.lua", [[local msgpack = require "lunode.msgpack"
    return require("lunode.node").define { name = "test", start = function(self)
      local data = { list = {}, count = 0 }
      local raft = self:replicate {
        forward = true,
        apply = function(entry)
          data.count = data.count + 1
          data.list[data.count] = msgpack.decode(entry.payload)
          return data.list
        end,
        snapshot = function() return msgpack.encode(data) end,
        restore = function(pieces) data = msgpack.decode(pieces()) end,
      }
      self:serve { add = function(_, command) return #assert(raft:propose(msgpack.encode(command))) end }
    end }]])
  world = sim.new()
  cluster = world:cluster(path, 3)
  world:run(4)
  assert.equal(1, call("n1", "add", "a"))
  tmp.write(path, SCRIPT:format "")
  for i, id in ipairs(cluster.ids) do
    cluster:stop(id)
    world:restart(id)
    world:run(4)
    assert.same({ 2 * i, 2 * i + 1 }, { call("n1", "add", "b"), call("n3", "add", "c") })
  end
end)

it("a bare driver takes a machine with `state`", function()
  world = sim.new()
  local node = world:node("n1", function()
    local raft = assert(require("lunode.raft.driver").open {
      id = "n1", cluster = "c", dir = "d", listen = "127.0.0.1:7001", members = { n1 = "127.0.0.1:7001" },
      on_role = type,
      machine = { state = { sum = 0 }, apply = function(state, n) state.sum = state.sum + n return state.sum end },
    })
    require("lunode.task").spawn(function()
      require("lunode.task").sleep(3)
      print(raft:propose(40), (raft:propose(2)))
      assert(raft.applied > 0 and raft:is_leader() and not (raft.core or raft.step), "it has only the public names")
    end)
  end)
  world:run(5)
  assert.matches("40\t42", node:output())
end)

it("a script's driver shows the current value of each public field", function()
  local driver = {}
  local facade = require("lunode.raft.driver.facade").new(driver)
  for name in ("id store applied time closed failed LATER"):gmatch "%S+" do
    driver[name] = {}
    assert.equal(driver[name], facade[name], name)
  end
end)

describe("the leader's task", function()
  local TASK = [[leader_task = function(raft)
    seen.starts, seen.first_count = (seen.starts or 0) + 1, data.count
    local function beat() seen.beats = (seen.beats or 0) + 1 end
    loop.timer(0.1, beat, 0.1)
    task.spawn(function() while true do task.sleep(0.1) beat() end end)
    %s
  end]]

  -- How many loops run on each member that has any.
  local function loops()
    local found = {}
    for _, id in ipairs(cluster.ids) do
      (cluster:get(id) or { state = {} }).state.beats = 0
    end
    world:run(2)
    for _, id in ipairs(cluster.ids) do
      local beats = cluster:get(id) and cluster:get(id).state.beats or 0
      found[id] = beats > 0 and (beats + 10) // 20 or nil
    end
    return found
  end

  it("starts after all earlier entries are applied", function()
    start(TASK:format "")
    for i = 1, 5 do
      assert.equal(i, call("n1", "add", i))
    end
    for _, id in ipairs(cluster.ids) do
      world:crash(id)
      world:restart(id)
    end
    world:fault { kind = "disk_latency", nodes = cluster.ids, seconds = 0.3, duration = 20 }
    world:run(20)
    assert.equal(5, cluster:get(leader()).state.first_count)
  end)

  it("ends with the leadership, with its timers and tasks, and before its proposal fails", function()
    start(TASK:format "while true do assert(raft:propose 'tick') task.sleep(0.1) end")
    local old = leader()
    assert.same({ [old] = 2 }, loops())
    local others = { ("n1n2n3"):gsub(old, ""):match "(..)(..)" }
    world:partition { { old }, others }
    world:run(6)
    assert.not_equal(old, leader())
    assert.same({ [leader()] = 2 }, loops())
  end)

  it("follows the reloads that succeed", function()
    start()
    assert(cluster:reload(script(TASK:format "")))
    world:run(1)
    assert(cluster:reload())
    assert.is_nil((cluster:reload(script "version = error 'broken'")))
    assert.same({ [leader()] = 2 }, loops())
    assert.equal(2, cluster:get(leader()).state.starts)
    assert(cluster:reload(script()))
    assert.same({}, loops())
  end)

  it("starts again a second after an error", function()
    world = sim.new { errors = "record" }
    cluster = world:cluster(script(TASK:format "assert(seen.starts > 3, 'broken')"), 3)
    local seen = cluster:get(leader()).state
    world:run(2)
    assert.equal(2, seen.starts)
    world:run(3)
    assert.same({ [leader()] = 2 }, loops())
    assert.same({ 4, 3 }, { seen.starts, #world.failures })
  end)

  it("does not delay a shutdown", function()
    start(TASK:format "task.sleep(1000)")
    local began = world.now
    cluster:stop(leader())
    assert.is_true(world.now - began < 1)
  end)
end)

it("an entry waits for two snapshots of a large table that are read at the same time", function()
  local path = tmp.write(tmp.dir() .. "/node.lua", [[
    return require("lunode.node").define { name = "test", start = function(self)
      self:replicate { state = { ("x"):rep(60000):byte(1, -1) }, apply = function() return true end }
    end }]])
  world = sim.new()
  cluster = world:cluster(path, 1)
  world:run(2)
  local node, events = world:get "n1", {}
  node.loop:call(function(driver)
    driver:propose(node:require("lunode.msgpack").encode "x", function() table.insert(events, "entry") end)
    for _ = 1, 2 do
      assert(driver:collect_snapshot(function(chunks) table.insert(events, chunks and "snapshot") end))
    end
    assert(driver.state.live:is_read())
  end, node.member.cluster)
  world:run(1)
  assert.same({ "snapshot", "snapshot", "entry" }, events)
end)
