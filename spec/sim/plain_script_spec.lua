-- What `lunode run` gives a plain script, in the simulator and in a real process.

local real = require "spec.support.real"
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local SCRIPT = [[
local logger = require "lunode.logger"
assert(require("lunode.store").open "data")
local console = assert(require("lunode.repl").listen("data/console.sock", {}))
require("lunode.loop").signal("TERM", function() console:close() end)
logger.debug "a detail"
logger.warn("%d alarms", 2)
print "begun"
]]

local function runs(world)
  local node = world:node("n1", tmp.write(tmp.dir() .. "/app.lua", SCRIPT))
  for life = 1, 2 do -- a killed process leaves the socket's file behind
    world:eventually("the start", function() return node:output() == ("begun\n"):rep(life) end)
    if life == 1 then
      world:kill "n1"
      world:restart "n1"
    end
  end
  world:eventually("the log", function() return node:output("log"):find "warn:? 2 alarms\n" end)
  assert.not_matches("a detail", node:output "log")
  assert.is_true(node:is_running())
  node:signal "TERM"
  world:eventually("the exit", function() return not node:is_running() end)
  assert.equal(0, node.exit_code)
end

describe("a plain script with a console and a log", function()
  sim_it("runs in the simulator", { seeds = 1 }, runs)
  sim_it("has nothing on its simulated standard error", { seeds = 1 }, function(world)
    runs(world)
    assert.equal("", world:get("n1"):output "stderr")
    assert.not_matches("alarms", world:trace()) -- golden files have that
    local _, lines = world:trace():gsub("\n", "")
    assert.matches(("^… %d earlier"):format(lines - 1), world:trace { last = 1 })
    assert.matches("log warn: 2 alarms", world:trace { kinds = { "log" } })
  end)
  real.it("runs in a real process", runs)
end)

describe("the log of a plain script", function()
  local function run(logs, limit)
    local world = sim.new { seed = 1, trace = limit }
    world:node("n1", function()
      for i = 1, 4 do
        print(i)
        if logs then
          require("lunode.logger").warn("after %d", i)
        end
      end
      require("lunode.loop").timer(60, print) -- so that the last record is not the exit
    end)
    world:run(1)
    return world
  end

  it("changes no record and no transcript, however few records are kept", function()
    for limit = 0, 7 do
      local quiet, logging = run(false, limit), run(true, limit)
      assert.same({ quiet:records(), quiet:trace() }, { logging:records(), logging:trace() })
    end
  end)

  it("does not set off world:when", function()
    local world, texts = sim.new { seed = 1 }, {}
    world:when({ text = "saved" }, function(record) texts[#texts + 1] = record.text end)
    world:node("n1", function()
      require("lunode.logger").warn "not saved yet"
      print "saved"
    end)
    world:run(1)
    assert.same({ "saved" }, texts)
  end)

  it("keeps its place among the records that remain", function()
    local text = run(true, 3):trace { kinds = { "print", "log" } }:gsub(" *[%d.]+  n1  ", "")
    assert.equal("print 2\nlog warn: after 2\nprint 3\nlog warn: after 3\nprint 4\nlog warn: after 4\n",
      text:match "earlier records\n(.*)")
  end)
end)
