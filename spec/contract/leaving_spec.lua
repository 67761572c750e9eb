-- What a server learns of a client that has left while the server was busy with it.

local kit = require "spec.contract.kit"

local function contract(world)
  local task = world.task

  it("has no room after a reset once its queue is full, and still delivers the remaining messages", function()
    local messages, writable, results, is_closed = {}, 0, {}, false
    local client, server = kit.pair(world, {}, {
      decoder = "line", high = 10, low = 5,
      on_message = function(conn, line)
        messages[#messages + 1] = line
        if line == "a" then
          return conn:pause()
        end
        results[#results + 1] = conn:write "x"
        return "a reply above the high watermark"
      end,
      on_writable = function() writable = writable + 1 end,
      on_hangup = function(conn) conn:resume() end,
      on_close = function() is_closed = true end,
    })
    client:write "a\nb\nc\n"
    kit.till(world, function() return messages[1] and server:stats().bytes_read == 6 end)
    client:reset()
    kit.till(world, function() return is_closed end)
    assert.same({ { "a", "b", "c" }, { true, false }, 0 }, { messages, results, writable })
  end)

  it("closes a connection that waits for room after a reset, also with on_hangup", function()
    local is_closed = false
    local function fill(conn)
      assert.is_false(conn:write(("x"):rep(100)))
    end
    local client, server = kit.pair(world, {}, {
      high = 50, low = 5,
      on_read = function(conn) conn:pause() end,
      on_hangup = fill,
      on_writable = fill,
      on_close = function() is_closed = true end,
    })
    client:write "a"
    kit.till(world, function() return server:stats().bytes_read == 1 end)
    client:shutdown()
    kit.settle(world)
    client:reset()
    server:write "provokes the reset"
    kit.till(world, function() return is_closed end)
  end)

  it("reports each discarded queue after a reset, also one that on_writable has filled", function()
    local messages, replies, is_closed = {}, 0, false
    local function reply_or_resume(conn)
      if replies == 3 then
        return conn:resume()
      end
      replies = replies + 1
      assert.is_false(conn:write(("x"):rep(100)))
    end
    local client, server = kit.pair(world, {}, {
      decoder = "line", high = 50, low = 5,
      on_message = function(conn, line)
        messages[#messages + 1] = line
        if line == "a" then
          conn:pause()
        end
      end,
      on_hangup = function(conn)
        conn:report_discard()
        reply_or_resume(conn)
      end,
      on_writable = reply_or_resume,
      on_close = function() is_closed = true end,
    })
    client:write "a\nb\n"
    kit.till(world, function() return messages[1] and server:stats().bytes_read == 4 end)
    client:reset()
    kit.till(world, function() return is_closed end)
    assert.same({ { "a", "b" }, 3 }, { messages, replies })
  end)

  for _, how in ipairs { "close", "shutdown", "reset" } do
    it("tells a stream's task of a " .. how, function()
      local calls, line = 0, nil
      local server <close> = assert(task.listen(kit.HOST, 0, {}, function(stream)
        local left = task.event()
        line = stream:read_line()
        stream:on_hangup(function()
          calls = calls + 1
          left:resolve()
        end)
        left:wait()
      end))
      local client = kit.connect(world, select(2, server:sock()), {})
      client:write "pop\n"
      kit.till(world, function() return line end)
      client[how](client)
      kit.till(world, function() return server:connections() == 0 end)
      assert.equal(1, calls)
    end)
  end
end

local real, simulated = kit.both()
describe("a client that has left:", function() contract(real) end)
describe("a client that has left, simulated:", function() contract(simulated) end)
