-- A table machine through edits, joins, large states and mistakes, in the simulator.
local sim = require "lunode.sim"
local sim_kit = require "spec.sim.kit"
local tmp = require "lunode.test.tmp"

-- A command is Lua code.
local SCRIPT = [[
local FREE = { price = 0 }
return require("lunode.node").define { name = "test", start = function(self)
  local data = %s
  self.state.first = self.state.first or data
  self.state.data, self.state.raft = data, self:replicate {
    forward = true, state = data, %s
    apply = function(state, command, entry)
      %s
      return load("local state, id, FREE = ... " .. command)(state, self.id, FREE)
    end,
  }
  require("lunode.loop").timer(0, function()
    local job = self.state.job
    self.state.job = nil
    return job and require("lunode.task").spawn(job, self.state.raft)
  end, 0.25)
end }]]
local FILL = "for i = 1, %d do state[i] = { i } end"

local world, cluster, path

local function write(state, options, line)
  return tmp.write(path, SCRIPT:format(state, options or "", line or ""))
end

local function start(state, options)
  world, path = sim.new { compare = false }, tmp.dir() .. "/node.lua"
  cluster = world:cluster(write(state, options), 3)
  world:run(4)
end

local function seen(id)
  return cluster:get(id).state
end

local function within(id, fn)
  local results
  seen(id).job = function(raft) results = table.pack(fn(raft)) end
  world:eventually("the job ends", function() return results end)
  world:run(0.5)
  return table.unpack(results, 1, results.n)
end

local function propose(command, id)
  return within(id or "n1", function(raft) return raft:propose(command) end)
end

local function status(id)
  return within(id, function(raft) return raft:status() end)
end

local function restart(id)
  world:crash(id)
  world:restart(id)
  world:run(4)
end

describe("the table in the script", function()
  it("does not count for a member that restarts or joins", function()
    start "{ price = 10, sum = 0 }"
    propose "state.sum = 100 * state.price"
    write "{ price = 12, sum = 0 }"
    for _, id in ipairs(cluster.ids) do
      restart(id)
    end
    assert.matches("state.price is changed in `state`", world:get("n2"):output())
    assert(cluster:reload(nil, { id = "n2", members = { "n1", "n2", "n3", "n4" } }))
    world:run(5)
    assert.same({ 1000, 1000 }, { seen("n2").data.sum, seen("n4").data.sum })
  end)

  it("is named where an edit has no effect, with lines that have it", function()
    start "{ limits = { max = 1 }, sum = 0, gone = 1 }"
    propose "state.sum, state.gone = 5, nil"
    assert(cluster:reload(write "{ limits = { max = 2 }, sum = 0, gone = 1, history = {} }"))
    local lines = {}
    for line in world:get("n1"):output():gmatch "begin `apply` with: ([^\n]*)" do
      lines[#lines + 1] = line
    end
    assert.equal(2, #lines)
    write("{ limits = { max = 1 }, sum = 0, gone = 1 }", "version = 2,", table.concat(lines, " "))
    assert(cluster:reload())
    world:run(1)
    propose "state.history[1] = 'a' state.limits.max = state.limits.max + 1"
    assert.same({ 3, "a" }, (propose "return { state.limits.max, state.history[1] }"))
    assert.equal(2, select(2, world:get("n1"):output():gsub("has no effect", "")))
  end)

  it("encodes as the current state after several reloads", function()
    start "{}"
    assert(cluster:reload() and cluster:reload())
    propose "state[1] = 'a'"
    for _, name in ipairs { "json", "msgpack", "resp" } do
      local encode = require("lunode." .. name).encode
      assert.equal(encode { { "a" }, "b" }, encode { seen("n1").first, "b" })
    end
  end)
end)

it("the code of a refusal reaches the proposer on every member", function()
  start "{}"
  for _, id in ipairs(cluster.ids) do
    assert.same({ nil, "no", "ENO", n = 3 }, table.pack(propose("return nil, 'no', 'ENO'", id)))
    assert.equal(2, select("#", propose("return nil, 'no'", id)))
  end
end)

describe("a snapshot", function()
  it("has none of the entries that arrive between its slices", function()
    start("{}", "snapshot_bytes = 1,")
    propose(FILL:format(5000))
    within("n1", function(raft)
      for _ = 1, 5 do
        raft:propose("state[5000][1] = state[5000][1] + 1", type)
      end
    end)
    restart "n2"
    assert.equal(5005, seen("n2").data[5000][1])
  end)

  for name, options in pairs { ["fails"] = "snapshot_bytes = 1,", ["would fail"] = "compare = false," } do
    it("that " .. name .. " is reported until the state is corrected", function()
      start("{}", options)
      propose "state.job = { run = print }"
      world:run(12)
      assert.matches('state["job"]["run"] is a function', status("n2").warning, 1, true)
      restart "n2"
      assert.equal(1, propose("state.job.run = nil return 1", "n2"))
      world:run(12)
      assert.is_nil(status("n2").warning)
    end)
  end

  it("that would fail is a warning of the simulator, which fails a strict spec", function()
    world, path = sim.new(), tmp.dir() .. "/node.lua"
    cluster = world:cluster(write "{ text = ('x'):rep(100000) }", 1)
    world:run(4)
    propose ""
    propose "state.job = setmetatable({}, {})"
    world.checks.replicas:finish()
    assert.matches("has a metatable", sim_kit.warnings(world).snapshot)
  end)

  it("or a reload that takes a third of the election timeout is reported once", function()
    start "{}"
    assert(cluster:reload())
    assert.not_matches("too large", world:get("n1"):output())
    for _, id in ipairs(cluster.ids) do
      local loop = world:get(id):require "lunode.loop"
      local clock, extra = loop.clock, 0
      function loop.clock()
        extra = extra + 0.4
        return clock() + extra
      end
    end
    propose ""
    within("n1", function(raft) raft:make_snapshot() end)
    assert(cluster:reload())
    assert.matches("a snapshot of `state` has taken.*Moving from snapshots to a store", world:get("n1"):output())
    assert.not_matches("a reload of", world:get("n1"):output())
    assert.matches("a reload of `state` has taken", world:get("n2"):output())
  end)
end)

describe("the members", function()
  it("rebuild the one that differs, but not for the tables that they share", function()
    start "{}"
    propose "state.a = FREE"
    cluster:stop "n2"
    world:restart "n2"
    world:run(4)
    propose "state.b = FREE"
    world:run(15)
    assert.not_matches("diverged", world:get("n2"):output())
    propose "state.odd = id == 'n3'"
    world:run(30)
    assert.matches("the data of n3 have diverged", world:get("n3"):output())
    assert.same({ false, "ok" }, { seen("n3").data.odd, status("n3").state })
  end)

  it("do not read an unchanged state again, even while one of them is down", function()
    start "{}"
    world:crash "n3"
    world:run(4)
    local equality, count = world:get("n1"):require "lunode.util.equality", 0
    local digest = equality.digest
    function equality.digest(...)
      count = count + 1
      return digest(...)
    end
    world:run(45)
    assert.equal(1, count)
  end)

  it("say when a large state was last compared", function()
    start "{}"
    propose "local text = ('x'):rep(1 << 20) for i = 1, 300 do state[i] = text end"
    world:run(12)
    local admin, report = getmetatable(seen("n1").raft).driver.admin, nil
    within("n1", function() report = admin.repair.integrity:last_comparison() end)
    assert.equal("0 min ago, at entry 3", report)
  end)
end)
