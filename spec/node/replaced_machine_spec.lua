-- Reads of a handler that outlives the reload of a machine with `snapshot` and `restore`.
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local SCRIPT = [[
return require("lunode.node").define { name = "test", start = function(self)
  local data = %s
  data.sum = data.sum or 0
  local raft = self:replicate {
    forward = true,
    apply = function(entry) data.sum = data.sum + tonumber(entry.payload) end,
    snapshot = function() return tostring(data.sum) end,
    restore = function(pieces) data.sum = tonumber(pieces()) end,
  }
  self:serve {
    add = function(_, n) return raft:propose(tostring(n)) end,
    watch = function()
      local seen = {}
      for i = 1, 4 do
        require("lunode.task").sleep(2)
        local done = require("lunode.task").event()
        local function note(ok, err) done:resolve(ok and data.sum or err.definite and err.code) end
        if i %% 2 == 0 then raft:read(note) else note(raft:read()) end
        seen[i] = done:wait()
      end
      return seen
    end,
    get = function() return raft:read() and data.sum end,
    race = function() -- the leader reads while a command is on its way to the followers
      if not raft:is_leader() then return end
      require("lunode.task").sleep(1)
      raft:propose("1", function() end)
      require("lunode.task").sleep(0.02)
      local ok, err = raft:read()
      return ok and data.sum or err.code
    end,
  }
end }]]

-- The old handler reads after the reload, after a command without effect, and twice after one with an effect.
local function watch(place, script, refused)
  local world, path, seen, sum = sim.new { seed = 1, compare = false }, tmp.dir() .. "/node.lua", nil, nil
  tmp.write(path, script or SCRIPT:format(place))
  local cluster = world:cluster(path, 3)
  world:run(4)
  world:node("client", function()
    local task, peer = require "lunode.task", require("lunode.rpc").peer("n1:7000", { timeout = 20 })
    task.spawn(function()
      peer:call("add", { 1 })
      task.spawn(function() seen = peer:call "watch" end)
      for _, step in ipairs { { 3, 0 }, { 2, 5 } } do
        task.sleep(step[1])
        peer:call("add", { step[2] })
      end
      sum = peer:call "get"
    end)
  end)
  world:run(1)
  tmp.write(path, refused or tmp.read(path))
  assert.equal(not refused, cluster:reload() or false)
  assert(world:run_until(function() return seen end, 20))
  assert.equal(6, sum)
  return seen
end

describe("a read of replaced code", function()
  it("fails definitely once the machine's variables are out of date", function()
    assert.same({ 1, 1, "ECANCELED", "ECANCELED" }, watch "{}")
  end)

  it("succeeds if both machines keep their data in self.state", function()
    assert.same({ 1, 1, 6, 6 }, watch "self.state")
  end)

  describe("whose `start` has put its table into self.state", function()
    local script = SCRIPT:format "{} self.state.data = data"
    local through_state = script:gsub("ok and data", "ok and self.state.data")

    it("succeeds through self.state and through the variable, also after a refused reload", function()
      assert.same({ 1, 1, 6, 6 }, watch(nil, script))
      assert.same({ 1, 1, 6, 6 }, watch(nil, through_state))
      assert.same({ 1, 1, 6, 6 }, watch(nil, through_state, (script:gsub("self:serve", "error 'a typo' %0"))))
    end)

    it("fails if the machine has other data too", function()
      local mixed = SCRIPT:format "{} local unit = { 1 } self.state.unit = unit"
      mixed = mixed:gsub("tostring%(data", "tostring(unit[1] * data")
      assert.same({ 1, 1, "ECANCELED", "ECANCELED" }, watch(nil, mixed))
    end)
  end)

  it("succeeds if it was in flight at the reload, and the variables lack only later commands", function()
    local world, path, sums = sim.new { seed = 1 }, tmp.dir() .. "/node.lua", {}
    tmp.write(path, SCRIPT:format "{}")
    local cluster = world:cluster(path, 3)
    world:run(4)
    world:node("client", function()
      for i = 1, 3 do
        local peer = require("lunode.rpc").peer(("n%d:7000"):format(i))
        require("lunode.task").spawn(function() table.insert(sums, (peer:call "race")) end)
      end
    end)
    world:run(0.5)
    world:fault { kind = "latency", nodes = { "n1", "n2", "n3" }, latency = 0.1, duration = 5 }
    world:run(0.58)
    assert(cluster:reload())
    world:run(2)
    assert.same({ 0 }, sums)
  end)
end)
