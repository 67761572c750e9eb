-- The contract of lunode.udp, on the kernel and in the simulator. Faults between hosts are in
-- spec/sim/net/udp_spec.lua.

local cleanup = require "lunode.test.cleanup"
local kit = require "spec.contract.kit"

local HOST = kit.HOST

local function contract(world)
  -- Returns a socket, its port, and the list of what it receives: { data, host, port }.
  local function bind(host, port, on_message)
    local got = {}
    local socket = assert(world.udp.bind(host or HOST, port or 0, {
      on_message = function(own, data, ...)
        got[#got + 1] = { data, ... }
        if on_message then on_message(own, data, ...) end
      end,
    }))
    cleanup.add(function() socket:close() end)
    return socket, select(2, socket:sock()), got
  end

  local function await(got, count)
    kit.till(world, function() return #got >= count end, count .. " datagrams")
  end

  local function fails(code, pattern, result, err, actual)
    assert.same({ nil, code }, { result, actual })
    assert.matches(pattern, err)
  end

  it("delivers whole datagrams with their source, never inside send", function()
    local a, a_port = bind()
    local b, b_port, got = bind()
    for i, data in ipairs { "hello", "", "\0\255", ("x"):rep(65507) } do
      assert.is_true(a:send(data, HOST, b_port))
      assert.equal(i - 1, #got)
      await(got, i)
      assert.same({ data, HOST, a_port }, got[i])
    end
    assert.same({ sent = 4, send_errors = 0, received = 0, dropped = 0 }, a:stats())
    assert.same({ sent = 0, send_errors = 0, received = 4, dropped = 0 }, b:stats())
  end)

  it("replies from a callback, and stays open without a reference", function()
    local port = select(2, assert(world.udp.bind(HOST, 0, {
      on_message = function(socket, data, host, from)
        assert(socket:send(data:upper(), host, from))
        socket:close()
      end,
    })):sock())
    collectgarbage()
    local client, _, got = bind "0.0.0.0"
    client:send("hello", "localhost", port)
    await(got, 1)
    assert.same({ { "HELLO", HOST, port } }, got)
  end)

  it("keeps IPv4 and IPv6 apart", function()
    local probe, err = world.udp.bind("::1", 0, {})
    if not probe then return pending("no IPv6: " .. err) end
    probe:close()
    local four, port, got_four = bind()
    local six, _, got_six = bind("::", port)
    assert.is_true(six:send("six", "localhost", port))
    assert.is_true(four:send("four", "localhost", port))
    await(got_six, 1)
    await(got_four, 1)
    assert.same({ { "six", "::1", port } }, got_six)
    assert.same({ { "four", HOST, port } }, got_four)
    fails("EAFNOSUPPORT", "either IPv4 or IPv6", six:send("x", HOST, port))
    fails("EAFNOSUPPORT", "either IPv4 or IPv6", four:send("x", "::1", port))
  end)

  it("refuses a port in use and an address that is not numeric", function()
    local _, port = bind()
    fails("EADDRINUSE", "^cannot bind 127.0.0.1 port %d+: Address already in use$", world.udp.bind(HOST, port, {}))
    fails("EADDRINUSE", "in use", world.udp.bind("0.0.0.0", port, {}))
    for _, host in ipairs { "node.test", "", "1.2.3", "unix:@udp" } do
      fails("ENOTFOUND", "does not resolve names", world.udp.bind(host, 0, {}))
    end
  end)

  it("returns and counts each failed send, and remains usable", function()
    local socket, port, got = bind()
    fails("EMSGSIZE", "^cannot send to 127.0.0.1 port %d+: a datagram holds at most 65507 bytes$",
      socket:send(("x"):rep(65508), HOST, port))
    fails("ENOTFOUND", "does not resolve names", socket:send("x", "node.test", port))
    fails("EINVAL", "Invalid argument", socket:send("x", HOST, 0))
    assert.is_true(socket:send("x", HOST, port))
    await(got, 1)
    assert.same({ sent = 1, send_errors = 3, received = 1, dropped = 0 }, socket:stats())
  end)

  it("reports no error if nothing receives on the destination port", function()
    local socket, port, got = bind()
    for _ = 1, 2 do
      assert.is_true(socket:send("lost", "127.0.0.3", port))
      kit.settle(world)
    end
    assert.same({}, got)
  end)

  it("drops and counts what exceeds the receive buffer", function()
    local a = bind()
    local b, port, got = bind()
    local data, sent = ("x"):rep(60000), 0
    repeat -- the default buffer overflows in the first round
      for _ = 1, 8 + sent do
        sent = sent + (a:send(data, HOST, port) and 1 or 0)
      end
      kit.till(world, function() return #got + b:stats().dropped == sent end, "each datagram to be counted")
    until b:stats().dropped > 0 or sent > 2000
    assert.is_true(#got > 0 and #got < sent)
  end)

  it("receives at most 64 datagrams per loop iteration", function()
    local socket, port, got = bind()
    for _ = 1, 100 do socket:send("x", HOST, port) end
    local seen, largest = 0, 0
    local hook = world.loop.before_sleep(function()
      seen, largest = #got, math.max(largest, #got - seen)
    end)
    await(got, 100)
    hook:close()
    assert.is_true(largest > 0 and largest <= 64)
  end)

  it("reports an error in the callback and receives the next datagram", function()
    local errors = kit.collect_errors(world)
    local socket, port, got = bind(HOST, 0, function(_, data) assert(data ~= "bad", "boom") end)
    socket:send("bad", HOST, port)
    socket:send("good", HOST, port)
    await(got, 2)
    assert.equal(1, #errors)
    assert.matches("boom", errors[1])
  end)

  it("calls nothing after close, releases the port at once, and keeps its counters", function()
    local sender = bind()
    local socket, port, got = bind(HOST, 0, function(own) own:close() end)
    sender:send("one", HOST, port)
    sender:send("two", HOST, port)
    await(got, 1)
    kit.settle(world)
    assert.equal(1, #got)
    local _, _, next_got = bind(HOST, port)
    socket:close() -- must not affect the port's new owner
    sender:send("three", HOST, port)
    await(next_got, 1)
    assert.equal("three", next_got[1][1])
    fails("ENOTCONN", "the socket is closed", socket:send("x", HOST, port))
    fails("ENOTCONN", "not connected", socket:sock())
    assert.same({ sent = 0, send_errors = 1, received = 1, dropped = 0 }, socket:stats())
  end)

  it("is an active handle until its block ends", function()
    local function count()
      local found = 0
      for _, handle in ipairs(world.loop.handles()) do
        found = found + (getmetatable(handle).__name == "lunode.udp_socket" and 1 or 0)
      end
      return found
    end
    do
      local _ <close> = assert(world.udp.bind(HOST, 0, {}))
      assert.equal(1, count())
    end
    assert.equal(0, count())
  end)

  it("raises on misuse, at the caller's line", function()
    local udp, socket = world.udp, bind()
    for message, misuse in pairs {
      ["unknown option 'on_mesage'; did you mean on_message?"] = function() udp.bind(HOST, 0, { on_mesage = 1 }) end,
      ["option 'on_message' must be a function"] = function() udp.bind(HOST, 0, { on_message = 1 }) end,
      ["bad argument #3 to 'bind' (table expected, got no value)"] = function() udp.bind(HOST, 0) end,
      ["bad argument #2 to 'bind' (port must be from 0 to 65535)"] = function() udp.bind(HOST, -1, {}) end,
      ["bad argument #1 to 'send' (string expected, got table)"] = function() socket:send({}, HOST, 1) end,
      ["bad argument #2 to 'send' (string expected, got no value)"] = function() socket:send "x" end,
      ["bad argument #3 to 'send' (port must be from 0 to 65535)"] = function() socket:send("x", HOST, 65536) end,
      ["bad argument #1 to 'close' (lunode.udp_socket expected, got no value)"] = function() socket.close() end,
    } do
      assert.equal(message, select(2, pcall(misuse)):match "udp_spec.lua:%d+: (.*)")
    end
  end)
end

kit.describe("a UDP socket", contract)
