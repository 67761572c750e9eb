-- A slow disk or a long link delays a few bytes as much as many, so it is no reason to hold calls back or refuse them.

local service = require "lunode.service"
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local SERVICE = [[return require("lunode.service").define { name = "app",
  write = { put = function(ctx, key, value) ctx.store:put(key, value) return true end } }]]

local function count(counts, ok, err)
  local outcome = ok and "ok" or err.code
  counts[outcome] = (counts[outcome] or 0) + 1
end

local function member(world, role)
  for _, node in ipairs(world.nodes) do
    if node:output():match ".*role=(%a+)" == role then return node.name end
  end
end

-- Each client writes `rounds` times. Counts the outcomes from the round `first` on.
local function write(case, role)
  local world, counts, left = sim.new { seed = 1, trace = 0 }, {}, case.clients
  service.simulate(world, tmp.write(tmp.dir() .. "/app.lua", SERVICE), case.members)
  world:run(4)
  local address, nodes = member(world, role) .. ":7000", case.slow and member(world, case.slow)
  world:node("client", function()
    local task = require "lunode.task"
    task.spawn(function()
      local client = require("lunode.service").connect({ address }, { timeout = case.timeout })
      assert(client:put("first", 1))
      task.sleep(1)
      for id = 1, case.clients do
        task.spawn(function()
          task.sleep(case.rounds > 1 and id * case.disk / case.clients or 0)
          for round = 1, case.rounds do
            count(round >= (case.first or 1) and counts or {}, client:put("key" .. id, ("x"):rep(case.bytes)))
          end
          left = left - 1
        end)
      end
    end)
  end)
  world:run(0.9)
  world:fault { kind = "disk_latency", nodes = nodes, seconds = case.disk }
  if case.stall then
    world:run(0.5)
    world:fault { kind = "disk_stall", duration = case.stall }
  end
  if case.cut_off then
    world:run(0.5)
    for _, name in ipairs { "n1", "n2", "n3" } do
      if name ~= member(world, "leader") and name ~= address:match "%w+" then
        world:fault { kind = "isolate", nodes = name, duration = case.cut_off }
        break
      end
    end
  end
  world:run_until(function() return left == 0 end, 200)
  assert.same({ ok = case.clients * (case.rounds + 1 - (case.first or 1)) }, counts)
end

for _, role in ipairs { "leader", "follower" } do
  describe("a service's " .. role .. " answers all writes", function()
    local CASES = {
      ["on slow disks"] = { disk = 0.15, timeout = 1, clients = 20, bytes = 10000, rounds = 8 },
      ["on slow disks, with the default timeout"] = { disk = 2, clients = 20, bytes = 10000, rounds = 8 },
      ["of a burst on slow disks"] = { disk = 0.2, timeout = 1, clients = 30, bytes = 100000, rounds = 1 },
      ["if only the leader's disk is slow"] = {
        disk = 0.15, slow = "leader", timeout = 1, clients = 20, bytes = 10000, rounds = 8,
      },
      ["on slow disks while another follower is cut off"] = {
        disk = 0.15, cut_off = 2, timeout = 1, clients = 20, bytes = 10000, rounds = 12,
      },
      ["soon after slow disks have stalled"] = {
        disk = 0.15, stall = 0.9, timeout = 1, clients = 20, bytes = 10000, rounds = 12, first = 6,
      },
    }
    for name, case in pairs(CASES) do
      it(name, function() write(case, role) end)
    end
  end)
end

it("a standalone service answers all small writes on a slow disk", function()
  write({ members = 1, disk = 0.15, timeout = 1, clients = 200, bytes = 1000, rounds = 4 }, "leader")
end)

for _, method in ipairs { "upload", "download" } do
  it("a long link refuses no burst after steady calls, also once their rate has risen: " .. method, function()
    local world, counts = sim.new { seed = 1, trace = 0, latency = 0.25 }, {}
    world:node("server", function()
      require("lunode.rpc").serve("0.0.0.0:80", {
        upload = function() return true end,
        download = function(_, size) return ("x"):rep(size) end,
      })
    end)
    world:node("client", function()
      local task, peer = require "lunode.task", require("lunode.rpc").peer("server:80", { timeout = 2 })
      local function call(size)
        count(counts, peer:call(method, { method == "upload" and ("x"):rep(size) or size }))
      end
      task.spawn(function()
        task.sleep(8)
        for i = 1, 200 do
          task.spawn(call, i < 100 and 1000 or 4000)
          task.sleep(0.04)
          for _ = 1, i % 90 == 0 and 50 or 0 do task.spawn(call, 16000) end
        end
      end)
    end)
    world:run(20)
    assert.same({ ok = 300 }, counts)
  end)
end
