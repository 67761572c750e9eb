-- The scheduler's C code where it reuses its objects, or where a script reaches past the interface.

local loop = require "lunode.loop"
local task = require "lunode.task"

describe("a waiting task", function()
  local WAITS = {
    { "receive", function(channel) return channel:receive() end },
    { "join", function(channel) return task.spawn(channel.receive, channel):join() end },
    { "yield", function(channel)
      task.yield()
      return channel:receive()
    end },
  }

  for _, case in ipairs(WAITS) do
    local function start(channel)
      local thread
      local waiter = task.spawn(function()
        thread = coroutine.running()
        return case[2](channel)
      end)
      task.spawn(type, 1):join()
      return waiter, thread
    end

    it("keeps waiting in " .. case[1] .. " if a script resumes its coroutine", function()
      local channel = task.channel()
      local waiter, thread = start(channel)
      assert.same({ true }, { coroutine.resume(thread, "forged", "values") })
      channel:send "value"
      assert.equal("value", waiter:join())
    end)

    it("fails after " .. case[1] .. " if a script has closed its coroutine", function()
      local channel = task.channel(1)
      local previous = loop.on_error(function() end)
      finally(function() loop.on_error(previous) end)
      local waiter, thread = start(channel)
      coroutine.close(thread)
      channel:send "value"
      assert.error_matches(function() waiter:join() end, "dead coroutine")
    end)
  end

  it("is collected with its channel if nothing else refers to them", function()
    local weak = setmetatable({}, { __mode = "v" })
    for i = 1, 3 do
      weak.channel = weak.channel or task.channel()
      weak[i] = task.spawn(weak.channel.send, weak.channel, {})
    end
    task.yield()
    collectgarbage()
    assert.same({}, weak)
  end)

  it("survives collections in the middle of a queue, which it leaves at its time limit", function()
    local channel, received = task.channel(), {}
    for i = 1, 600 do -- more than the scheduler keeps for reuse
      task.spawn(function()
        local value = channel:receive(i % 3 == 0 and 0 or nil)
        received[#received + 1] = value and i
      end)
    end
    task.yield()
    task.sleep(0)
    for i = 1, 400 do
      collectgarbage(i % 100 == 1 and "collect" or "step")
      assert.is_true(channel:try_send(i))
    end
    task.yield()
    assert.same({ 400, 1, 2, 4, 599 }, { #received, received[1], received[2], received[3], received[400] })
  end)
end)

describe("a task", function()
  it("takes and returns more values than a C function has stack slots", function()
    local values = { ("x"):rep(5000):byte(1, -1) }
    local echo = task.spawn(function(...) return ... end, table.unpack(values))
    assert.same(values, { echo:join() })
  end)

  it("that returns nothing does not return an error that it has caught", function()
    local worker = task.spawn(function() pcall(task.with_timeout, 1, error, "caught") end)
    assert.equal(0, select("#", worker:join()))
  end)

  it("whose results find no memory does not stop the others", function()
    local script = require("lunode.test.tmp").write(require("lunode.test.tmp").dir() .. "/script.lua", [[
      local scheduler, task = require "lunode.task.scheduler", require "lunode.task"
      local COUNT, runner = 100000, nil -- the stack with these values fits into the limit, but not also their table
      runner = require("lunode.runner").new(function()
        print((runner:call(scheduler.start, table.unpack, {}, 1, COUNT)))
      end, function() return 0 end)
      runner:limit(1000000, COUNT * 16 * 3 // 2, 1000)
      assert(runner:resume())
      task.spawn(print, "another")]])
    assert.equal("false\nanother\n", (select(2, require("spec.support.lunode").run { "run", script })))
  end)

  it("whose cleanup raises does not stop the others", function()
    local reported = task.event()
    local previous = loop.on_error(function(text) reported:resolve(text) end)
    finally(function() loop.on_error(previous) end)
    local worker = task.spawn(type, 1)
    require("lunode.task.scheduler").add_cleanup(worker, { close = function() error "in a cleanup" end })
    assert.matches("in a cleanup", reported:wait())
    local has_run = task.event()
    loop.defer(function() task.spawn(has_run.resolve, has_run, true) end)
    assert.is_true(has_run:wait(60))
  end)
end)

describe("a channel", function()
  it("refuses another object as its self", function()
    local send = task.channel().send
    for _, other in ipairs { {}, { state = io.stdout }, task.current(), io.stdout, "text" } do
      assert.error_matches(function() send(other, 1) end, "lunode.task.channel expected", 1, true)
    end
  end)

  it("keeps its order while its buffer wraps around, whatever its capacity", function()
    for _, capacity in ipairs { 3, math.maxinteger } do
      local channel = task.channel(capacity)
      channel:send(1)
      channel:send(2)
      for i = 3, 20 do
        channel:send(i)
        assert.equal(i - 2, channel:receive())
      end
    end
  end)

  it("takes a script's fields, and has an order as a key in the simulator", function()
    local names = require("lunode.sim").new { seed = 1 }:call(function()
      local set, list = {}, {}
      for _, name in ipairs { "a", "b", "c" } do
        local channel = require("lunode.task").channel()
        channel.name, set[channel] = name, true
      end
      for channel in pairs(set) do
        list[#list + 1] = channel.name
      end
      table.sort(list)
      return table.concat(list)
    end)
    assert.equal("abc", names)
  end)
end)
