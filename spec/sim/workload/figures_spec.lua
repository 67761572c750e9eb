-- Compares each figure of workload:stats() with a node whose true values are known.
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local LATENCY = 0.01

-- n1 orders the writes. The others apply each one a second later, and every tenth write is refused.
local NODE = [[
local loop = require "lunode.loop"
return require("lunode.node").define { name = "late", settings = { sums = false }, start = function(self)
  local rows, apply, count = {}, {}, 0
  local function list(key)
    rows[key] = rows[key] or {}
    return rows[key]
  end
  function apply.add(key, element) table.insert(list(key), element) end
  function apply.broadcast(element) table.insert(list "", element) end
  function apply.send(key, message)
    table.insert(list(key), { #list(key), message })
    return #list(key) - 1
  end
  function apply.commit(key, offset) rows["commit " .. key] = offset end
  function apply.transaction(steps)
    local results = {}
    for i, step in ipairs(steps) do
      if step[1] == "read" then
        results[i] = rows[step[2] ]
      elseif step[1] == "write" then
        rows[step[2] ] = step[3]
      else
        rows[step[2] ] = { table.unpack(list(step[2])) }
        table.insert(rows[step[2] ], step[3])
      end
    end
    return results
  end
  self.peers:listen { on_read = function(_, copy)
    loop.timer(1, function() apply[copy.name](table.unpack(copy.args)) end)
  end }
  self:serve {
    write = function(_, name, ...)
      count = count + 1
      if count % 10 == 0 or #self.peers:connected() < 2 then
        self.state.refused = (self.state.refused or 0) + 1
        return nil, "refused"
      end
      self.peers:write("n2", { type = "copy", name = name, args = { ... } })
      self.peers:write("n3", { type = "copy", name = name, args = { ... } })
      self.state.copies = (self.state.copies or 0) + 2
      return apply[name](...)
    end,
    transaction = function(_, steps) return apply.transaction(steps) end,
    poll = function(_, key, offset) return { table.unpack(list(key), offset + 1) } end,
    committed = function(_, key) return rows["commit " .. key] end,
    read = function(_, key)
      local sum = 0
      for _, amount in ipairs(self.settings.sums and list(key) or {}) do
        sum = sum + amount
      end
      return self.settings.sums and sum or list(key or "")
    end,
  }
end }]]

local function protocol(address, name, key, value)
  local args = key and { key, value } or { value }
  local is_write = name == "add" or name == "broadcast" or name == "send" or name == "commit"
  for _, step in ipairs(name == "transaction" and value or {}) do
    is_write = is_write or step[1] ~= "read"
  end
  if is_write then
    address, name, args = "n1:7000", "write", { name, table.unpack(args) }
  end
  local peers = package.loaded.peers or {} -- of this client
  package.loaded.peers = peers
  peers[address] = peers[address] or require("lunode.rpc").peer(address)
  return peers[address]:call(name, args)
end

for _, model in ipairs { "broadcast", "eventual_set", "pn_counter", "log", "read_committed", "snapshot_isolation" } do
  for rate, seconds in pairs { [20] = 20, [100] = 4, [1000] = 1 } do
    it(("the figures of %s are true at %d calls per second"):format(model, rate), function()
      local world, path = sim.new { latency = LATENCY }, tmp.write(tmp.dir() .. "/late.lua", NODE)
      local cluster = world:cluster(path, 3, { settings = { sums = model == "pn_counter" } })
      world:run(1)
      local options = { rate = rate, protocol = protocol, lists = model == "snapshot_isolation" }
      local workload = cluster:workload(model, options)
      world:run(seconds)
      workload:stop()
      local refused, copies = cluster:get("n1").state.refused, cluster:get("n1").state.copies
      workload:check()
      local stats = workload:stats()
      assert.near(rate * seconds, stats.operations, rate * seconds / 10)
      assert.equal(refused, stats.failed)
      assert.near(copies / stats.operations, stats.messages, 0.02)
      assert.same({ copy = stats.messages }, stats.by_kind)
      assert.near(2 * LATENCY, stats.latency.p50, 0.001)
      assert.near(4 * LATENCY, stats.latency.max, 0.002) -- a first call connects
      for _, percentile in ipairs { "p50", "p95", "p99", "max" } do
        assert.near(1 + LATENCY, stats.visibility[percentile], 0.1, percentile)
      end
    end)
  end
end

it("a broadcast that is ten times as long reads at most 15 times as much, and has the same figures", function()
  local function run(seconds)
    local world, elements = sim.new(), 0
    local workload = world:cluster("examples/glomers/broadcast.lua", 3):workload("broadcast", { rate = 20 })
    world:run(seconds)
    workload:check()
    for _, op in ipairs(workload.history.operations) do
      elements = elements + #(op.result or {})
    end
    return elements, workload:stats()
  end
  local short, short_stats = run(10)
  local long, long_stats = run(100)
  assert.is_true(long < 15 * short, long / short)
  assert.near(short_stats.messages, long_stats.messages, 0.15)
  assert.near(0.25, long_stats.visibility.p50, 0.07) -- it sends a batch every half second
  assert.near(0.5, long_stats.visibility.max, 0.05)
end)
