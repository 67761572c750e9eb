-- The links between the members of a custom node, under load and while members come and go.
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

-- Starts a cluster whose members run the functions that `run` gives them, in a task.
local function start(body, count, options)
  local world = sim.new(options)
  local cluster = world:cluster(tmp.write(tmp.dir() .. "/node.lua", ([[
local loop, node, task = require "lunode.loop", require "lunode.node", require "lunode.task"
return node.define { name = "test", start = function(self)
  local state = self.state
  %s
  loop.timer(0, function()
    local job = state.job
    state.job = nil
    return job and task.spawn(function() state.result = table.pack(pcall(job, self, task)) end)
  end, 0.01)
end }]]):format(body)), count)
  world:run(1)
  local function run(id, job)
    local state = cluster:get(id).state
    state.job, state.result = job, nil
    local result = assert(world:run_until(function() return state.result end, 100))
    assert(result[1], result[2])
    return table.unpack(result, 2, result.n)
  end
  return world, cluster, run
end

-- A job that makes the same call many times at once, and counts the outcomes by error code.
local function many(count, ...)
  local words = table.pack(...)
  return function(self, task)
    local calls, outcomes = {}, {}
    for i = 1, count do
      calls[i] = task.spawn(function() return self.peers:call(table.unpack(words, 1, words.n)) end)
    end
    for _, call in ipairs(calls) do
      local _, err = call:join()
      local key = err and err.code .. (err.definite and "" or "?") or "ok"
      outcomes[key] = (outcomes[key] or 0) + 1
    end
    return outcomes
  end
end

local function links_of(cluster, id)
  return cluster:get(id).peers.member.links
end

local function problem(cluster, run, id)
  local links = links_of(cluster, id)
  return run(id, function(self)
    local problems = self.state.status.tables(links)[2]
    return problems and problems.rows[1][2] or ""
  end)
end

local METHODS = [[
  state.status, state.lost, state.running, state.most = require "lunode.node.peer_status", 0, 0, 0
  self.peers:listen { on_close = function() state.lost = state.lost + 1 end }
  self.peers:serve {
    size = function(_, value) return #value end,
    left = function(ctx) return math.floor((ctx.deadline - loop.now()) * 10 + 0.5) / 10 end,
    make = function(_, size) task.sleep(0.1) return ("x"):rep(1024):rep(size // 1024) end,
    hold = function(_, seconds)
      state.running = state.running + 1
      state.most = math.max(state.most, state.running)
      local _ <close> = setmetatable({}, { __close = function() state.running = state.running - 1 end })
      task.sleep(seconds)
    end,
    forward = function(_, id, name, ...) return self.peers:call(id, name, { ... }, { timeout = 30 }) end,
    bounce = function(ctx, depth, value)
      local function call() return self.peers:call(ctx.peer, "bounce", { depth - 1, value }, { timeout = 30 }) end
      if depth == 2 then return task.spawn(call):join() end
      return depth == 0 or assert(call())
    end,
  }]]
local LONG, MIB = { timeout = 30 }, ("x"):rep(1 << 20)

describe("links under load", function()
  for _, id in ipairs { "n1", "n2" } do
    it("complete nested calls to " .. id .. " when the outer calls fill the limit", function()
      local _, cluster, run = start(METHODS, 2)
      links_of(cluster, "n1").outgoing[id].max_calls = 100
      assert.same({ ok = 500 }, run("n1", many(500, id, "bounce", { 3 }, LONG)))
    end)

    it("make calls to " .. id .. " wait for room, and bound the bytes that handlers hold", function()
      local _, cluster, run = start(METHODS, 2)
      assert.same({ ok = 90 }, run("n1", many(90, id, "hold", { 3, MIB }, LONG)))
      assert.same({ 64, 0 }, { cluster:get(id).state.most, cluster:get "n1".state.lost })
    end)

    it("carry the calls that a handler of " .. id .. " makes on its caller's connection", function()
      local _, _, run = start([[self.peers:serve {
        size = function(_, value) return #value end,
        back = function(ctx, value) return assert(ctx.conn:call("size", { value })) == #value or error "wrong" end,
      }]], 2)
      assert.same({ ok = 20 }, run("n1", many(20, id, "back", { "four" })))
    end)

    it("free the room of calls to " .. id .. " that have timed out", function()
      local _, cluster, run = start(METHODS, 2)
      links_of(cluster, "n1").outgoing[id].max_calls = 2
      for _ = 1, 3 do
        assert.same({ ["ETIMEDOUT?"] = 2 }, run("n1", many(2, id, "hold", { 5 }, { timeout = 0.1 })))
      end
    end)

    it("refuse an oversized message to " .. id .. ", and nothing else", function()
      local _, cluster, run = start(METHODS, 2)
      local big, numbers = MIB:rep(16), {}
      for i = 1, (1 << 20) + 1 do numbers[i] = 0 end
      assert.equal("EMSGSIZE", select(3, run("n1", function(self) return self.peers:write(id, big) end)))
      assert.same({ EMSGSIZE = 1 }, run("n1", many(1, id, "size", { big })))
      assert.same({ ok = 1 }, run("n1", many(1, id, "size", { numbers }, LONG)))
      assert.equal(0, cluster:get "n1".state.lost)
    end)

    it("let a handler on " .. id .. " run as long as its caller waits", function()
      local _, _, run = start(METHODS, 2)
      assert.same({ ok = 1 }, run("n1", many(1, id, "hold", { 61 }, { timeout = 62 })))
      assert.same({ 3, 3, 1, 0.5 }, run("n1", function(self)
        local left = {}
        for i, timeout in ipairs { 3, 3, 1, 0.5 } do
          left[i] = self.peers:call(id, "left", {}, { timeout = timeout })
        end
        return left
      end))
    end)
  end

  it("report that a call which never got room was not sent", function()
    local _, cluster, run = start(METHODS, 2)
    links_of(cluster, "n1").outgoing.n2.max_calls = 1
    assert.same({ ETIMEDOUT = 3 }, run("n1", function(self, task)
      task.spawn(many(1, "n2", "hold", { 5 }, LONG), self, task)
      task.sleep(0.1)
      return many(3, "n2", "hold", { 0 })(self, task)
    end))
  end)

  it("deliver many large replies that are ready at once", function()
    local _, _, run = start(METHODS, 2)
    assert.same({ ok = 70 }, run("n1", many(70, "n2", "make", { 1 << 20 }, LONG)))
  end)

  it("bound the calls that finished quorums leave for a slow member", function()
    local _, cluster, run = start(METHODS, 3)
    local slow = links_of(cluster, "n1").outgoing.n3
    slow.max_calls = 0
    run("n1", function(self)
      for _ = 1, 30 do assert(self.peers:quorum("size", { MIB }, LONG)) end
    end)
    assert.equal(15, #require("lunode.sorted").keys(slow.calls.entries))
  end)

  it("stay connected while pings wait behind data on a slow network", function()
    local world, cluster, run = start(METHODS, 2, { bandwidth = 1 << 20 })
    local began = world.now
    assert.same({ ok = 1 }, run("n1", many(1, "n2", "size", { MIB:rep(6) }, LONG)))
    assert.is_true(world.now - began > 5)
    assert.equal(0, cluster:get "n1".state.lost)
  end)

  it("stay connected while large calls time out faster than the network carries them", function()
    local _, cluster, run = start(METHODS, 2, { bandwidth = 1 << 20 })
    local big = MIB:rep(8)
    run("n1", function(self)
      for _ = 1, 12 do self.peers:call("n2", "size", { big }, { timeout = 0.1 }) end
    end)
    assert.equal(0, cluster:get "n1".state.lost)
    assert.same({ ok = 1 }, run("n1", many(1, "n2", "size", { "" }, { timeout = 60 })))
  end)

  it("carry a member's own calls while its handlers' calls fill their limit", function()
    local _, cluster, run = start(METHODS, 2)
    links_of(cluster, "n1").outgoing.n2.max_calls = 2
    assert.same({ ok = 1 }, run("n1", function(self, task)
      task.spawn(many(20, "n1", "forward", { "n2", "hold", 5 }, LONG), self, task)
      task.sleep(0.1)
      return many(1, "n2", "size", { "" })(self, task)
    end))
    assert.equal(8, cluster:get "n2".state.most)
  end)

  it("carry calls while a writer keeps the queue full", function()
    local _, _, run = start([[
      local function fill(id) while state.is_on and self.peers:write(id, ("x"):rep(1 << 18)) do end end
      state.fill = fill
      self.peers:listen { on_writable = fill }
      self.peers:serve { echo = function(_, value) return value end }]], 2)
    assert.same({ ok = 2000 }, run("n1", function(self, task)
      self.state.is_on = true
      self.state.fill "n2"
      local outcomes = many(2000, "n2", "echo", { ("x"):rep(1000) })(self, task)
      self.state.is_on = false
      return outcomes
    end))
  end)
end)

describe("a quorum", function()
  for members, majority in ipairs { 1, 2, 2, 3 } do
    it(("of %d members is %d"):format(members, majority), function()
      local _, _, run = start(METHODS, members)
      assert.equal(majority, #run("n1", function(self) return self.peers:quorum("size", { "" }) end))
    end)
  end
end)

describe("members", function()
  for _, fault in ipairs { "kill", "crash" } do
    it("can answer a member that has just written, after a " .. fault, function()
      for seed = 1, 10 do
        local world, cluster = start([[
          self.peers:listen {
            on_connect = function(id) self.peers:write(id, "ask") end,
            on_read = function(id, value)
              if value == "ask" then assert(self.peers:write(id, "answer")) else state.is_answered = true end
            end,
          }]], 2, { seed = seed })
        world[fault](world, "n2")
        world:run(seed * seed * 0.04)
        world:restart "n2"
        world:run(3)
        assert.is_true(cluster:get "n2".state.is_answered)
      end
    end)
  end

  it("can all answer a member that starts last in a cluster of 100", function()
    local world, all, answerable = sim.new { latency = 0.01 }, {}, 0
    for i = 1, 100 do all["n" .. i] = ("n%d:7001"):format(i) end
    for i = 100, 1, -1 do
      local id = "n" .. i
      world:run(i == 1 and 3 or 0)
      world:node(id, function()
        local links = require("lunode.node.links").new(id)
        links.is_replicated = true -- the lists differ, to spare the connections among the others
        links.callbacks = {
          on_connect = function(other) return i == 1 and links.outgoing[other]:write "ask" end,
          on_read = function() answerable = answerable + (links.outgoing.n1 and 1 or 0) end,
        }
        links:set_members(i == 1 and all or { n1 = all.n1, [id] = all[id] })
        assert(not links:open("test", { cluster = { listen = "0.0.0.0:7001" } }))
      end)
    end
    world:run(1)
    assert.equal(99, answerable)
  end)

  it("are listed while connected, and show why they were lost", function()
    local world, cluster, run = start(METHODS, 3)
    local function connected(self) return self.peers:connected() end
    assert.same({ "n1", "n2", "n3" }, run("n1", connected))
    world:pause "n2"
    world:run(5)
    assert.same({ "n1", "n3" }, run("n1", connected))
    assert.matches("^lost: .*timeout", problem(cluster, run, "n1"))
  end)

  it("follow a new list, and report a different one", function()
    local world, cluster, run = start(METHODS, 3)
    local links = links_of(cluster, "n1")
    local all = links.members
    run("n1", function() links:set_members { n1 = all.n1, n2 = all.n2 } end)
    world:run(1)
    assert.same({ "n1", "n2" }, cluster:get "n1".peers:connected())
    assert.matches("n1 has the member list n1=[^,]*,n2=[^,]*, but .*n3=", problem(cluster, run, "n2"))
    assert.matches("n3 is not in the member list", problem(cluster, run, "n3"))
    run("n1", function() links:set_members(all) end)
    world:run(3)
    assert.same({ "n1", "n2", "n3" }, cluster:get "n3".peers:connected())
    assert.equal("", problem(cluster, run, "n2"))
  end)

  it("refuse a second process with a member's id, and keep the first", function()
    local world, cluster, run = start(METHODS, 2)
    local all = links_of(cluster, "n1").members
    world:node("copy", function()
      local links = require("lunode.node.links").new "n2"
      links:set_members(all)
      assert(not links:open("test", { cluster = { listen = "0.0.0.0:7001" } }))
    end)
    world:run(5)
    assert.same({ 0, 0 }, { cluster:get "n1".state.lost, cluster:get "n2".state.lost })
    assert.matches("two processes have the id n2", problem(cluster, run, "n1"))
  end)

  for _, first in ipairs { "links", "raft" } do
    it("share one address between peers and Raft, if " .. first .. " listens first", function()
      local world, members, nodes = sim.new(), { n1 = "n1:7001", n2 = "n2:7001" }, {}
      for _, id in ipairs { "n1", "n2" } do
        world:node(id, function()
          local links, ready = require("lunode.node.links").new(id), {}
          local open = {
            links = function()
              links:set_members(members)
              assert(not links:open("test", { cluster = { listen = "0.0.0.0:7001" } }))
            end,
            raft = function()
              assert(require("lunode.raft.links.transport").open {
                id = id, cluster = "test", disk = id, format = 1, patience = 1, max_message = 4096,
                listen = "0.0.0.0:7001", address = members[id], group = function() return "" end,
                address_of = function(other) return members[other] end, accept = function(_, fn) fn() end,
                on_connected = function(other) ready[#ready + 1] = other end,
              }):open(id == "n1" and "n2" or "n1")
            end,
          }
          open[first]()
          open[first == "raft" and "links" or "raft"]()
          assert.error_matches(open.raft, "in use")
          nodes[id] = { links = links, ready = ready }
        end)
      end
      world:run(5)
      assert.same({ { "n2" }, {} }, { nodes.n1.ready, nodes.n1.links.lost })
      assert.truthy(nodes.n1.links.outgoing.n2 and nodes.n2.links.outgoing.n1)
    end)
  end
end)
