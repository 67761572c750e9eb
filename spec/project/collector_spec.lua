-- What a program can observe of the collector. The tuned binary collects a small heap by generations, and the others
-- do not; all of them must pass.

local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

-- Each script begins with enough garbage for the generations to start.
local PRELUDE = [[
  local TEXT = ("x"):rep(4000)
  local function litter(kilobytes)
    for _ = 1, kilobytes // 4 do local _ = TEXT .. "." end
  end
  litter(40000)
]]

local function run(script, ...)
  local command = { ... }
  local path = tmp.write(tmp.dir() .. "/script.lua", PRELUDE .. script)
  table.move({ lunode.bin, "run", path }, 1, 3, #command + 1, command)
  local code, out, err = process.run(command)
  assert.equal(0, code, out .. err)
  return out
end

describe("collectgarbage", function()
  it("reports the incremental mode, and keeps the mode that a script has chosen", function()
    assert.equal("incremental\tgenerational\tincremental\n", run [[
      local first = collectgarbage "generational"
      litter(200000)
      local second = collectgarbage "incremental"
      litter(100000)
      print(first, second, collectgarbage "incremental")
    ]])
  end)

  it("ends a cycle after some steps, and has then finalized an old object", function()
    assert.equal("true\n", run [[
      local is_finalized = false
      local holder = { setmetatable({}, { __gc = function() is_finalized = true end }) }
      litter(10000)
      holder[1] = nil
      local cycles = 0
      for _ = 1, 100000 do
        if collectgarbage "step" then cycles = cycles + 1 end
        if cycles == 2 then break end
      end
      print(cycles == 2 and is_finalized)
    ]])
  end)

  it("shrinks the stack of a deep recursion", function()
    assert.equal("true\n", run [[
      local function descend(depth) return depth > 0 and 1 + descend(depth - 1) or 0 end
      local before = collectgarbage "count"
      descend(20000)
      for _ = 1, 10 do collectgarbage() end
      print(collectgarbage "count" < before + 100)
    ]])
  end)

  it("collects nothing while it is stopped", function()
    assert.equal("true\ttrue\n", run [[
      collectgarbage "stop"
      litter(30000)
      local peak = collectgarbage "count"
      collectgarbage "restart"
      litter(100000)
      print(peak > 29000, collectgarbage "count" < 20000)
    ]])
  end)
end)

describe("an unreachable object that has been in use for long", function()
  it("is finalized without a request", function()
    assert.equal("true\n", run [[
      local is_finalized = false
      local holder = { setmetatable({}, { __gc = function() is_finalized = true end }) }
      litter(10000)
      holder[1] = nil
      litter(90000)
      print(is_finalized)
    ]])
  end)

  it("does not use up the descriptors if it is a file", function()
    assert.equal("done\n", run([[
      local recent = {}
      for i = 1, 2000 do
        recent[i % 40 + 1] = assert(io.open "/dev/null")
        litter(100)
      end
      print "done"
    ]], "prlimit", "--nofile=300"))
  end)

  it("does not use up the descriptors if it is one of many files that are dropped together", function()
    assert.equal("done\n", run([[
      for _ = 1, 6 do
        local files = {}
        for i = 1, 600 do files[i] = assert(io.open "/dev/null") end
        litter(30000)
        files = nil
        litter(10000)
      end
      print "done"
    ]], "prlimit", "--nofile=1024"))
  end)

  it("is soon finalized if a program replaces it again and again", function()
    local peak = run [[
      local holder, pending, peak = {}, 0, 0
      local metatable = { __gc = function() pending = pending - 1 end }
      for _ = 1, 100 do
        holder[1], pending = setmetatable({}, metatable), pending + 1
        litter(4000)
        peak = math.max(peak, pending)
      end
      print(peak)
    ]]
    assert.is_true(tonumber(peak) < 10, peak)
  end)

  it("does not accumulate if it is a decoder, whose input is outside of the heap", function()
    local peak = run [[
      local decoders, input = require "lunode.decoder", ("x"):rep(200000)
      local recent, alive, peak = {}, setmetatable({}, { __mode = "k" }), 0
      for i = 1, 3000 do
        local decoder, count = decoders.new { decoder = "line" }, 0
        decoder:feed(input)
        recent[i % 100 + 1], alive[decoder] = decoder, true
        litter(20)
        for _ in pairs(alive) do count = count + 1 end
        peak = math.max(peak, count)
      end
      print(peak)
    ]]
    assert.is_true(tonumber(peak) < 1000, peak)
  end)

  it("does not accumulate", function()
    local peak = run [[
      local recent, peak = {}, 0
      for i = 1, 50000 do
        recent[i % 500 + 1] = TEXT .. i
        peak = math.max(peak, collectgarbage "count")
      end
      print(peak)
    ]]
    assert.is_true(tonumber(peak) < 16000, peak)
  end)
end)
