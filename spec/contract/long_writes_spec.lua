-- A connection refers to a long string until the end of the iteration, but copies a list. Both must behave alike.

local cleanup = require "lunode.test.cleanup"
local kit = require "spec.contract.kit"

local LONG = 20000

-- Its parts differ, so that a wrong offset shows.
local function text(size, name)
  local parts = {}
  for i = 1, size // 10000 do
    parts[i] = ("%s%9d"):format(name, i):rep(1000)
  end
  return table.concat(parts)
end

-- What can follow a long write in its iteration. Each returns the bytes that it adds to the stream.
local SEQUELS = {
  { "nothing", function() return "" end },
  { "a short write", function(conn) return conn:write "short" ~= nil and "short" end },
  { "a long write", function(conn) return conn:write(text(LONG, "b")) ~= nil and text(LONG, "b") end },
  { "send_now and a long write", function(conn)
    conn:send_now()
    return conn:write(text(LONG, "b")) ~= nil and text(LONG, "b")
  end },
  { "shutdown", function(conn)
    conn:shutdown()
    assert.equal("EPIPE", select(3, conn:write(text(LONG, "b"))))
    return ""
  end },
  { "close", function(conn)
    conn:close()
    return ""
  end },
}

local function contract(world)
  local function connect(has_tls)
    local certificate, got = has_tls and world.certificate "a-spec", kit.log()
    got.callbacks.tls = has_tls and { cert = certificate } or nil
    local conn = kit.pair(world, { tls = has_tls and { verify = false } or nil }, got.callbacks)
    return conn, got
  end

  local function assert_arrives(got, data)
    kit.till(world, function() return got.size >= #data end, "the bytes")
    assert.is_true(got.data == data)
  end

  for _, has_tls in ipairs { false, true } do
    it("arrives although the script drops it" .. (has_tls and ", with TLS" or ""), function()
      for _, sequel in ipairs(SEQUELS) do
        local conn, got = connect(has_tls)
        conn:write(text(LONG, "a"))
        local more = sequel[2](conn)
        collectgarbage()
        assert_arrives(got, text(LONG, "a") .. more)
      end
    end)

    it("arrives if the kernel takes only a part" .. (has_tls and ", with TLS" or ""), function()
      local conn, got = connect(has_tls)
      local size = world.simulated and 1000000 or 8000000
      conn:write(text(size, "a"))
      kit.turns(world, 1)
      assert.is_true(conn:stats().queued > 0)
      collectgarbage()
      assert_arrives(got, text(size, "a"))
    end)
  end

  it("meets the limits of a list", function()
    local function outcome(limits, wrap)
      local conn = connect()
      conn:set(limits)
      return { { conn:write(wrap(text(LONG, "a"))) }, conn:is_full(), conn:is_open() and conn:stats().queued }
    end
    for _, limits in ipairs { {}, { low = 1, high = LONG - 1 }, { low = 1, high = 2, cap = LONG - 1 } } do
      assert.same(outcome(limits, table.pack), outcome(limits, tostring))
    end
  end)

  it("waits for the hooks of its iteration", function()
    local conn, got = connect()
    local written
    local hook = world.loop.before_sleep(function() written = written or conn:stats().bytes_written end)
    cleanup.add(function() hook:close() end)
    conn:write(text(LONG, "a"))
    assert_arrives(got, text(LONG, "a"))
    assert.equal(0, written)
  end)

  it("waits for the barrier, and is overtaken by a heartbeat", function()
    for _, heartbeat in ipairs { "", "beat" } do
      local conn, got = connect()
      local mark = world.barrier.hold()
      cleanup.add(function() world.barrier.release(mark) end)
      conn:write(text(LONG, "a"))
      conn:write_ahead(heartbeat)
      kit.settle(world)
      assert_arrives(got, heartbeat)
      collectgarbage()
      world.barrier.release(mark)
      assert_arrives(got, heartbeat .. text(LONG, "a"))
    end
  end)

  it("is not kept by an idle or a closed connection", function()
    local function kilobytes()
      collectgarbage()
      collectgarbage()
      return collectgarbage "count"
    end
    local function ignore() end
    for _, finish in ipairs { "is_open", "abort" } do
      local conn = kit.pair(world, {}, { on_read = ignore })
      local before = kilobytes()
      conn:write(text(1000000, "a"))
      conn[finish](conn)
      kit.till(world, function() return conn:stats().queued == 0 end, "an empty queue")
      kit.settle(world)
      assert.is_true(kilobytes() < before + 500)
    end
  end)
end

kit.describe("a long write", contract)
