-- Custom nodes in the simulator: lunode.node, world:cluster and the workloads.
local node = require "lunode.node"
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local function script(body, more)
  return tmp.write(tmp.dir() .. "/node.lua", ([[
local loop, node, task = require "lunode.loop", require "lunode.node", require "lunode.task"
return node.define { name = "test", %s start = function(self)
%s
end }]]):format(more or "", body))
end

-- Starts a cluster whose members run the functions that `run` gives them, in a task.
local function start(body, count, options)
  local world = sim.new()
  local cluster = world:cluster(script(body .. [[

    loop.timer(0, function()
      local job = self.state.job
      self.state.job = nil
      return job and task.spawn(function() self.state.result = table.pack(pcall(job, self, task)) end)
    end, 0.01)]]), count, options)
  world:run(1)
  local function run(id, job)
    local state = cluster:get(id).state
    state.job, state.result = job, nil
    local result = assert(world:run_until(function() return state.result end))
    assert(result[1], result[2])
    return table.unpack(result, 2, result.n)
  end
  return world, cluster, run
end

local function ids(replies)
  local list = {}
  for i, reply in ipairs(replies) do list[i] = reply.id end
  table.sort(list)
  return table.concat(list, " ")
end

describe("node.define", function()
  it("names the mistake in a definition", function()
    assert.error_matches(function() node.define { name = "a", strat = print } end, "did you mean .?start")
    assert.error_matches(function() node.define { name = "a" } end, "start must be a function")
    assert.error_matches(function() node.define { name = "a b", start = print } end, "name must be a letter")
    assert.error_matches(function() node.define { name = "a", start = print, settings = { X = 1 } } end, "settings.X")
  end)

  for body, message in pairs {
    ["self.listen {}"] = "node.lua:3: call it with a colon",
    ["self.peers.serve {}"] = "node.lua:3: call it with a colon",
    ["self:listen { on_raed = print }"] = "node.lua:3: .*on_raed.*on_read",
    ["self.peers:listen { on_raed = print }"] = "node.lua:3: .*on_raed.*on_read",
    ["self:listen {} self:listen {}"] = "node.lua:3: listen was called twice",
    ["self:listen {} self:serve {}"] = "serve cannot be used together with listen",
    ["self:listen { decoder = 'line', on_read = print }"] = "node.lua:3: listen: .*use on_message",
    ["self:serve { get = 1 }"] = "expects functions by name, but get is a number",
    ["loop.defer(function() self:serve {} end)"] = "only while start runs",
    ["task.spawn(function() self.peers:all 'x' end)"] = "node.lua:3: .*call self.peers:serve",
    ["self.peers:serve {} self.peers:all 'x'"] = "node.lua:3: peers:all.* task",
    ["self.peers:serve {} self.peers:call('n1', 'x')"] = "node.lua:3: peers:call.* task",
    ["self.peers:serve {} self.peers:quorum 'x'"] = "node.lua:3: peers:quorum.* task",
    ["self.peers:serve {} self.peers:write('n9', 1)"] = "node.lua:3: .*no member n9; the ids are n1, n2, n3",
    ["self.peers:serve {} task.spawn(function() self.peers:quorum('x', {}, { count = 4 }) end)"] =
      "node.lua:3: .*at least 4 members",
    ["self.peers:serve {} task.spawn(function() self.peers:all('x', {}, { members = { 'n1', 'n1' } }) end)"] =
      "n1 is listed twice",
    ["self.store:put(1, 1)"] = "node.lua:3: store:put: a key must be a string",
    ["self.store.get 'a'"] = "node.lua:3: call it with a colon",
    ["self.store.scan()"] = "node.lua:3: call it with a colon",
    ["self.store:put('a')"] = "use store:delete",
    ["print(self.settings.size)"] = "node.lua:3: there is no setting size",
  } do
    it("explains " .. body, function()
      assert.matches(message, select(2, pcall(start, body)))
    end)
  end

  it("is refused by world:node, which would start nothing", function()
    local world = sim.new()
    world:node("n1", script "")
    assert.error_matches(function() world:run(1) end, "start it with world:cluster")
  end)

  it("gives a member its identity and settings", function()
    local world = sim.new()
    local cluster = world:cluster(script("", "settings = { a = 1, b = 2 },"), 2, { settings = { b = 3 } })
    world:run(0.1)
    local self = cluster:get "n2"
    assert.same({ "n2", { "n1", "n2" }, cluster.addresses[2] }, { self.id, self.members, self.address })
    assert.same({ 1, 3 }, { self.settings.a, self.settings.b })
    world:kill "n2"
    assert.is_nil(cluster:get "n2")
  end)
end)

describe("self.peers", function()
  local METHODS = [[
    self.peers:serve {
      who = function(ctx, ...) return { from = ctx.peer, at = self.id, count = select("#", ...) } end,
      change = function(_, list) list[1] = "changed" end,
      no = function() return false end,
      refuse = function() return nil, "not now", "ELATER" end,
      raise = function() error { code = "EMINE", message = "mine" } end,
      slow = function() task.sleep(5) end,
    }]]

  it("calls this member as it calls another", function()
    local _, _, run = start(METHODS)
    for _, id in ipairs { "n1", "n2" } do
      local function call(...)
        local words = table.pack(...)
        return run("n1", function(self) return self.peers:call(id, table.unpack(words, 1, words.n)) end)
      end
      assert.same({ from = "n1", at = id, count = 3 }, (call("who", table.pack(1, nil, nil))))
      assert.same({ from = "n1", at = id, count = 3 }, (call("who", { 1, nil, 3, nil })))
      assert.is_false((call "no"))
      local list = { "kept" }
      assert.same({ "kept" }, call("change", { list }) or list)
      for name, wanted in pairs {
        refuse = { "ELATER", true }, raise = { "EMINE", true }, slow = { "ETIMEDOUT", false },
        none = { "ENOMETHOD", true },
      } do
        local _, err = call(name)
        assert.same(wanted, { err.code, err.definite })
      end
    end
  end)

  it("reaches a quorum while a majority is up, and reconnects", function()
    local world, _, run = start(METHODS)
    local function quorum(self) return self.peers:quorum "who" end
    local function all(self) return self.peers:all "who" end
    assert.equal(2, #run("n1", quorum))
    world:crash "n2"
    assert.equal("n1 n3", ids(run("n1", quorum)))
    world:kill "n3"
    local replies, err = run("n1", quorum)
    assert.same({ nil, "ENOQUORUM", false }, { replies, err.code, err.definite })
    assert.matches("who needs 2 replies; .*n3: ", err.message)
    world:restart "n2"
    world:run(5)
    local answered, failures = run("n1", all)
    assert.same({ "n1 n2", "n3", "ENOTCONN" }, { ids(answered), ids(failures), failures[1].err.code })
  end)

  it("fails a call as soon as its connection is lost", function()
    local world, _, run = start(METHODS)
    world:at(world.now + 0.1, function() world:kill "n2" end)
    local _, err = run("n1", function(self) return self.peers:call("n2", "slow", {}, { timeout = 30 }) end)
    assert.is_true(not err.definite and world.now < 1.5)
  end)

  local RAW = [[
    local log = {}
    self.state.log = log
    local function note(what) return function(id, value) log[#log + 1] = ("%s %s %s"):format(what, id, value) end end
    self.peers:listen {
      on_connect = note "up", on_close = note "down", on_writable = note "room",
      on_read = function(id, value) note "read"(id, #value) end,
    }]]

  it("delivers values in order, applies backpressure, and notices a silent member", function()
    local world, cluster, run = start(RAW, 2)
    assert.same({ true, true, false }, { run("n1", function(self)
      return self.peers:write("n1", "me"), self.peers:write("n2", { 1, 2, 3 }), self.peers:write("n2", ("x"):rep(2e6))
    end) })
    world:run(1)
    assert.same({ "up n1 nil", "read n1 3", "read n1 2000000" }, cluster:get "n2".state.log)
    world:pause "n2"
    world:run(3)
    assert.same({ "up n2 nil", "read n1 2", "room n2 nil", "down n2 nil" }, cluster:get "n1".state.log)
    assert.equal("ENOTCONN", select(3, run("n1", function(self) return self.peers:write("n2", "x") end)))
  end)
end)

describe("self.store", function()
  sim_it("has a write on disk when its acknowledgement arrives", { seeds = 10 }, function(world)
    local cluster = world:cluster(script "self:serve { put = function(_, value) self.store:put('k', value) end }", 1)
    local is_acknowledged = false
    world:node("client", function()
      require("lunode.rpc").peer "n1:7000":call("put", { 7 }, { callback = function(_, err)
        is_acknowledged = assert(not err, err)
      end })
    end)
    assert(world:run_until(function() return is_acknowledged end))
    world:crash "n1"
    world:restart "n1"
    world:run(1)
    assert.equal(7, cluster:get "n1".store:get "k")
  end)

  it("keeps values in order across a power failure", function()
    local world, _, run = start("", 1)
    run("n1", function(self)
      for key, value in pairs { a = false, b = { 1 }, c = "gone", d = 1.5 } do self.store:put(key, value) end
      self.store:delete "c"
    end)
    world:run(0.1)
    world:crash "n1"
    world:restart "n1"
    world:run(0.1)
    assert.same({ "a", false, "b", { 1 }, "d", 1.5, "b" }, run("n1", function(self)
      local rows = {}
      for key, value in self.store:scan() do table.move({ key, value }, 1, 2, #rows + 1, rows) end
      for key in self.store:scan("aa", "d") do rows[#rows + 1] = key end
      return rows
    end))
  end)
end)

describe("a running member", function()
  local VERSION = [[
    local state = self.state
    state.ticks = state.ticks or {}
    local function tick() state.ticks.VERSION = (state.ticks.VERSION or 0) + 1 end
    loop.timer(0.1, tick, 0.1)
    task.spawn(function() while true do task.sleep(0.1) tick() end end)
    assert(require("lunode.rpc").serve("0.0.0.0:8000", { version = function() return "VERSION" end }))
    self.peers:serve { version = function() return "VERSION" end }
    self:listen { decoder = "line", on_message = function(conn)
      task.spawn(function()
        task.sleep(1)
        conn:write(("VERSION %s\n"):format(self.peers:call("n2", "version")))
      end)
    end }
  ]]

  local function version(name, more)
    return script(VERSION:gsub("VERSION", name) .. (more or ""))
  end

  -- One connection, which sends a request and has its answer a second later.
  local function begin()
    local world, said = sim.new(), {}
    local cluster = world:cluster(version "old", 2)
    world:run(1)
    world:node("client", function()
      local task, rpc = require "lunode.task", require "lunode.rpc"
      task.spawn(function()
        local stream = assert(task.connect("n1", 7000))
        for i = 1, 2 do
          stream:write "ask\n"
          said[i] = stream:read_line() or "closed"
        end
        said[3] = rpc.peer "n1:8000":call "version"
      end)
    end)
    world:run(0.5)
    return world, cluster, said
  end

  it("reloads: keeps connections, state and requests in progress, and stops the old timers", function()
    local world, cluster, said = begin()
    assert(cluster:reload(version "new"))
    local ticks = cluster:get "n1".state.ticks
    local old = ticks.old
    world:run(3)
    assert.same({ "old new", "new new", "new" }, said)
    assert.is_true(old > 20 and ticks.old == old and ticks.new > 50)
  end)

  for more, message in pairs {
    ["error 'broken'"] = "n1: .*node.lua:%d+: broken", ["end end"] = "node.lua:%d+: .* expected",
    ["task.sleep(1)"] = "task.sleep", ["self:bind {}"] = "bind is new in this version, which requires a restart",
  } do
    it("keeps its old code if the new one has " .. more, function()
      local world, cluster, said = begin()
      assert.matches(message, select(2, cluster:reload(version("new", more))))
      world:run(3)
      assert.same({ "old old", "old old", "old" }, said)
      assert.is_nil(cluster:get "n1".state.ticks.new)
    end)
  end

  it("refuses to reload with another decoder", function()
    local _, cluster = begin()
    local _, err = cluster:reload(script((VERSION:gsub('"line"', '"resp"'))))
    assert.matches('listen changes from { decoder = "line", on_message } to { decoder = "resp".*restart', err)
  end)

  it("runs no more of a `start` after a port that needs a restart", function()
    local _, cluster = begin()
    local text = VERSION:gsub('"line"', '"resp"') .. " self.state.is_migrated = true"
    assert.matches("requires a restart", (select(2, cluster:reload(script(text)))))
    assert.is_nil(cluster:get "n1".state.is_migrated)
  end)

  it("lets SIGTERM finish a request before the process exits", function()
    local world, _, said = begin()
    world:get "n1":signal "TERM"
    assert(world:run_until(function() return said[2] and world:get "n1".exit_code end, 3))
    assert.same({ "old old", "closed", 0 }, { said[1], said[2], world:get "n1".exit_code })
  end)
end)

describe("a workload", function()
  -- n1 has all the data.
  local function central(place)
    return script(([[
      local data = %s
      local function change(fn) return function(_, key, value) data:put(key, fn(data:get(key), value)) end end
      local function insert(list, value) list = list or {} list[#list + 1] = value return list end
      local handlers = {
        read = function(_, key) return data:get(key) end,
        write = change(function(_, value) return value end),
        append = change(insert),
        add = change(function(old, n) return math.type(n) and (old or 0) + n or insert(old, n) end),
      }
      self.peers:serve(handlers)
      local forward = {}
      for name in pairs(handlers) do
        forward[name] = function(_, ...) return self.peers:call("n1", name, { ... }) end
      end
      self:serve(forward)]]):format(place))
  end

  for _, model in ipairs { "register", "counter", "set", "list" } do
    sim_it("accepts a correct " .. model, { seeds = 1, full = 40 }, function(world)
      local workload = world:cluster(central "self.store", 2):workload(model)
      world:explore { duration = 3 }
      workload:check()
    end)

    it("rejects a " .. model .. " that forgets", function()
      local world = sim.new()
      local workload = world:cluster(central "{ get = rawget, put = rawset }", 2):workload(model)
      world:run(1)
      world:restart "n1"
      assert.error_matches(function() workload:check() end, "not linearizable")
    end)
  end

  it("decides a history in which nearly all writes have an unknown outcome", function()
    local world = sim.new()
    local workload = world:cluster(central "self.store", 1):workload("set", {
      protocol = function(address, name, key, value)
        local peer <close> = require("lunode.rpc").peer(address)
        local is_lost = name == "add" and world.now < 3
        local result, err = peer:call(is_lost and #value % 2 == 0 and "none" or name, { key, value })
        return result, is_lost and "lost" or err
      end,
    })
    world:run(3)
    workload:check()
    for _, key in ipairs(select(2, workload.history:check "set")) do
      assert.is_true(key.steps < 5000)
    end
  end)

  it("rejects a node that answers nothing, and says why", function()
    local workload = sim.new():cluster(script "self:serve {}", 1):workload("register", { clients = 1 })
    assert.error_matches(function() workload:check() end, "write does not succeed.*ENOMETHOD")
  end)
end)
