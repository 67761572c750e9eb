-- Proposals through any member of self:replicate, and the handover at SIGTERM, in the simulator.
local sim = require "lunode.sim"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"

local sim_it = tier.directed(sim_it)

local SCRIPT = [[
local loop, task = require "lunode.loop", require "lunode.task"
local RESULTS = { no = false, list = { 1, { x = "\0" } }, fn = print }
return require("lunode.node").define { name = "test", settings = { forward = true }, start = function(self)
  local state = self.state
  state.count = 0
  state.raft = self:replicate {
    forward = self.settings.forward, format = 2, on_role = function(role) state.role = role end,
    apply = function(entry)
      state.count = state.count + 1
      if entry.payload == "count" then
        return state.count
      end
      return RESULTS[entry.payload]
    end,
    snapshot = function() return tostring(state.count) end,
    restore = function(pieces) state.count = tonumber(pieces()) end,
  }
  loop.timer(0, function()
    for _, job in ipairs(state.jobs or {}) do
      task.spawn(function()
        local result, err = state.raft[job.payload and "propose" or "read"](state.raft, job.payload)
        job.result, job.err, job.count = result, err, state.count
      end)
    end
    local remove = state.remove
    state.jobs, state.remove = nil, nil
    return remove and remove()
  end, 0.01)
end }]]

local function start(settings)
  local world = sim.new()
  local cluster = world:cluster(tmp.write(tmp.dir() .. "/node.lua", SCRIPT), 3, { settings = settings })
  local leader, follower
  assert(world:run_until(function()
    leader = cluster:get "n1" and cluster:get("n1").state.raft:status().leader
    return leader
  end, 30))
  world:run(1)
  follower = leader == "n1" and "n2" or "n1"
  local function propose(id, payload, count)
    local jobs = {}
    for i = 1, count or 1 do
      jobs[i] = { payload = payload }
    end
    cluster:get(id).state.jobs = jobs
    for _, job in ipairs(jobs) do
      assert(world:run_until(function() return job.count end, 60))
    end
    return jobs[#jobs], jobs
  end
  return world, leader, follower, propose
end

describe("a proposal on a follower", function()
  it("fails with the leader's id, unless the script asks for forwarding", function()
    local _, leader, follower, propose = start { forward = false }
    local err = propose(follower, "count").err
    assert.same({ "ENOTLEADER", true, leader }, { err.code, err.definite, err.leader })
  end)

  it("returns the result of apply, once the follower has applied the entry too", function()
    local _, _, follower, propose = start()
    assert.same({ payload = "count", result = 1, count = 1 }, (propose(follower, "count")))
    assert.same({ payload = "", count = 2 }, (propose(follower, "")))
    assert.same({ payload = "no", result = false, count = 3 }, (propose(follower, "no")))
    assert.same({ 1, { x = "\0" } }, propose(follower, "list").result)
    local err = propose(follower, "fn").err
    assert.same({ "EMSGSIZE", false }, { err.code, err.definite })
    err = propose(follower, ("x"):rep((16 << 20) + 1)).err
    assert.same({ "EMSGSIZE", true }, { err.code, err.definite })
  end)

  it("waits for capacity, and does not overflow the connection to the leader", function()
    local _, _, follower, propose = start()
    local _, jobs = propose(follower, ("x"):rep(1 << 20), 70)
    for _, job in ipairs(jobs) do
      assert.is_nil(job.err)
    end
  end)

  it("succeeds or fails definitely while the follower is removed", function()
    local world, leader, follower, propose = start()
    local admin = world:get(leader).member.replicated.admin
    world:get(leader).self.state.remove = function()
      admin:change({ kind = "remove", id = follower }, function(refusal) assert(not refusal, refusal) end)
    end
    local job
    repeat
      job = propose(follower, "count")
    until job.err
    assert.same({ "ENOLEADER", true }, { job.err.code, job.err.definite })
    assert.is_true(world.now < 8)
  end)

  it("has an unknown outcome if the leader is lost, and fails definitely if none is elected", function()
    local world, _, follower, propose = start()
    world:partition { isolate = follower }
    local err = propose(follower, "count").err
    assert.same({ "EUNKNOWN", false }, { err.code, err.definite })
    err = propose(follower, "count").err
    assert.same({ "ENOLEADER", true }, { err.code, err.definite })
  end)
end)

describe("a leader that stops gracefully", function()
  local LOAD = [[
local task = require "lunode.task"
return require("lunode.node").define { name = "test", start = function(self)
  local state = self.state
  state.raft = self:replicate { forward = true, state = {}, apply = function() return true end }
  state.successes, state.errors = 0, {}
  for _ = 1, 4 do
    task.spawn(function()
      while true do
        if state.is_loaded then
          local _, err = state.raft:propose "entry"
          state.successes = state.successes + (err and 0 or 1)
          state.errors[#state.errors + 1] = err and err.code .. ": " .. err.message
        end
        task.sleep(0.05 * math.random()) -- the rate of the load
      end
    end)
  end
end }]]

  for name, slow_down in pairs {
    ["if its successor has the fastest disk"] = function(world, leader, follower)
      world:fault { kind = "disk_latency", nodes = { leader, follower }, seconds = 0.03, duration = 10 }
    end,
    ["if a follower learns late of its successor"] = function(world, _, follower)
      world:fault { kind = "latency", nodes = { follower }, latency = 0.04, duration = 10 }
    end,
  } do
    sim_it("fails no forwarded proposal " .. name, { seeds = 2 }, function(world)
      local cluster, leader = world:cluster(tmp.write(tmp.dir() .. "/node.lua", LOAD), 3), nil
      world:eventually("a leader", function()
        leader = cluster:get "n1" and cluster:get("n1").state.raft:status().leader
        return leader
      end)
      world:run(0.5)
      local followers = { leader == "n1" and "n2" or "n1", leader == "n3" and "n2" or "n3" }
      local function proposals_succeed()
        for _, id in ipairs(followers) do
          local state = cluster:get(id).state
          state.is_loaded, state.successes = true, 0
          world:eventually("proposals succeed", function() return state.successes >= 8 end)
          assert.same({}, state.errors)
        end
      end
      slow_down(world, leader, followers[1])
      proposals_succeed()
      cluster:stop(leader)
      proposals_succeed()
    end)
  end
end)

describe("a read on a follower", function()
  it("waits for the next leader", function()
    local world, leader, follower, read = start { forward = false }
    world:crash(leader)
    assert.same({ result = true, count = 0 }, (read(follower)))
  end)

  it("fails definitely if none is elected, and does not name the lost one", function()
    local world, _, follower, read = start()
    world:partition { isolate = follower }
    local began, err = world.now, read(follower).err
    assert.same({ "EREFUSED", "there is no leader", true }, { err.code, err.message, err.definite, err.leader })
    assert.near(5, world.now - began, 0.2)
  end)
end)

describe("the table of self:replicate", function()
  it("takes the driver's options", function()
    local world, leader, follower = start()
    local state = world:get(leader).self.state
    assert.same({ "leader", 2, "follower" }, { state.role, state.raft:format(), world:get(follower).self.state.role })
  end)

  it("refuses the fields that it would ignore, also in a reload", function()
    local world, path = sim.new(), tmp.write(tmp.dir() .. "/node.lua", SCRIPT)
    local cluster = world:cluster(path, 1)
    world:run(2)
    for field, message in pairs {
      ["heartbeat = 30"] = "'heartbeat' would be ignored: the node's own options set it",
      ['log_keep = "all"'] = "log_keep",
      ["on_rome = print"] = "'on_rome' would be ignored: it is not an option; did you mean on_role?",
    } do
      tmp.write(path, (SCRIPT:gsub("format = 2,", "%0 " .. field .. ",")))
      local fresh = sim.new()
      fresh:cluster(path, 1)
      assert.matches(message, select(2, pcall(fresh.run, fresh, 2)), 1, true)
      assert.is_falsy((cluster:reload()))
    end
  end)
end)
