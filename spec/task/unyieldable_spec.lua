-- Waits that Lua cannot suspend: inside of functions that C calls back. They are refused, and leave nothing behind that
-- could reach another task later.

local in_task = require "spec.support.in_task"
local kit = require "spec.rpc.kit"
local loop = require "lunode.loop"
local misuse = require "spec.support.misuse"
local task = require "lunode.task"
local wait = require "lunode.test.wait"

local REFUSED = "cannot wait inside a function called from C"

-- Ways into a function that C has called.
local ways = {
  ["string.gsub"] = function(fn) return (("x"):gsub("x", fn)) end,
  ["table.sort"] = function(fn) table.sort({ 1, 2 }, fn) end,
  ["__tostring"] = function(fn) tostring(setmetatable({}, { __tostring = fn })) end,
  ["an xpcall handler"] = function(fn)
    local ok, err = xpcall(error, function()
      return select(2, pcall(fn))
    end)
    error(ok or err, 0)
  end,
  ["load's reader"] = function(fn) error(select(2, load(fn)), 0) end,
}

describe("a wait inside of a function that C has called", function()
  for way, enter in pairs(ways) do
    it("is refused with the cause and the remedy: " .. way, function()
      in_task(function()
        local ok, err = pcall(enter, function() task.sleep(0) end)
        assert.is_false(ok)
        assert.matches(REFUSED, err, 1, true)
        assert.matches("wait before or after it", err, 1, true)
        assert.matches("unyieldable_spec.lua:%d+: ", err)
      end)
    end)
  end

  it("is refused at the caller's line, whatever waits", function()
    local event, channel, semaphore = task.event(), task.channel(), task.semaphore(1)
    semaphore:acquire()
    in_task(function()
      local other <close> = task.spawn(task.sleep, math.huge)
      local stream_server, port
      stream_server = assert(task.listen("127.0.0.1", 0, {}, function(stream) stream:read() end))
      port = select(2, stream_server:sock())
      local stream <close> = assert(task.connect("127.0.0.1", port))
      local function refused(fn)
        misuse(REFUSED, fn)
      end
      ;("x"):gsub("x", function()
        refused(function() task.sleep(1) end)
        refused(function() task.yield() end)
        refused(function() event:wait() end)
        refused(function() event:wait(1) end)
        refused(function() channel:send(1) end)
        refused(function() channel:receive(1) end)
        refused(function() channel:values()(channel) end)
        refused(function() semaphore:acquire() end)
        refused(function() other:join() end)
        refused(function() task.wait_any({ other, event }, 1) end)
        refused(function() task.wait_all { other, event } end)
        refused(function() task.connect("127.0.0.1", port) end)
        refused(function() stream:read() end)
        refused(function() stream:read_exactly(2) end)
        refused(function() stream:read_line() end)
        refused(function() task.with_timeout(1, event.wait, event) end)
        refused(function() task.shield(1, event.wait, event) end)
      end)
      stream_server:close()
    end)
    assert.equal(0, semaphore:available())
    semaphore:release()
    assert.equal(1, semaphore:available())
    assert.is_nil(channel:try_receive())
    assert.equal("EAGAIN", select(3, channel:try_send(1)))
  end)

  it("leaves nothing behind: what it waited for goes to the next one, and others wake", function()
    local mail, go = task.channel(1), task.event()
    local failed = task.spawn(function()
      ("x"):gsub("x", function() return mail:receive() end)
    end)
    local got
    local other = task.spawn(function()
      go:wait()
      got = mail:receive()
    end)
    assert.error_matches(function() failed:join() end, REFUSED, 1, true)
    assert(mail:try_send "hello")
    wait.turns(2)
    go:resolve()
    assert.is_true(select("#", other:join(20)) == 0)
    assert.equal("hello", got)
  end)

  it("leaves no timer that ends a later wait of the same task", function()
    in_task(function()
      local event = task.event()
      pcall(string.gsub, "x", "x", function() event:wait(0.001) end)
      loop.timer(0.02, function() event:resolve "in time" end)
      assert.equal("in time", event:wait())
      assert.equal("in time", event:wait(5))
    end)
  end)

  it("is no wait where there is nothing to wait for", function()
    in_task(function()
      local channel, event = task.channel(2), task.event()
      event:resolve "done"
      ;("ab"):gsub(".", function(letter) assert(channel:send(letter)) end)
      assert.equal("<a><b>", (("xy"):gsub(".", function() return "<" .. channel:receive() .. ">" end)))
      assert.equal("done", (("x"):gsub("x", function() return event:wait() end)))
    end)
  end)

  it("raises the interrupt that is due, and others go on", function()
    local seen
    local victim
    victim = task.spawn(function()
      victim:cancel "enough"
      local _, err = pcall(string.gsub, "x", "x", function() task.sleep(1) end)
      seen = err
    end)
    victim:join()
    assert.is_true(task.is_interrupt(seen))
    in_task(function() task.sleep(0.001) end)
  end)

  it("sends no call, and the next one gets its own answer", function()
    local calls = 0
    local _, address = kit.serve { count = function() calls = calls + 1 return calls end }
    local peer = kit.peer(address)
    in_task(function()
      assert.equal(1, peer:call "count")
      ;("ab"):gsub(".", function()
        misuse(REFUSED, function() peer:call "count" end)
        misuse(REFUSED, function() peer:open "count" end)
      end)
      for i = 2, 5 do
        assert.equal(i, peer:call "count")
      end
    end)
  end)
end)

-- A hook, as of a budget, can raise at any instruction: also where a wait is prepared and has not begun.
describe("a wait that an error cuts off while it is prepared", function()
  local function each_instruction(cut_off)
    local count = 0
    repeat
      count = count + 1
      local cut = false
      in_task(function()
        local channel = task.channel()
        local fired = task.spawn(cut_off, channel, function()
          debug.sethook(function()
            cut = true
            debug.sethook()
            error "cut off"
          end, "", count)
        end)
        pcall(fired.join, fired, 0.002)
        fired:cancel()
        local sender = task.spawn(channel.send, channel, "value")
        assert.equal("value", channel:receive(20))
        assert.is_true(sender:join(20))
      end)
    until not cut
    assert.is_true(count > 20)
  end

  it("hands nothing to the task that ended", function()
    loop.on_error(function() end)
    each_instruction(function(channel, arm)
      arm()
      channel:receive(0.001)
      debug.sethook()
    end)
  end)

  it("does not disturb the next wait of a task that went on", function()
    each_instruction(function(channel, arm)
      pcall(function()
        arm()
        pcall(channel.receive, channel, 0.001) -- on a busy machine it is cancelled, with the hook still set
        debug.sethook()
      end)
      task.event():wait(0.001)
      task.sleep(math.huge)
    end)
  end)
end)
