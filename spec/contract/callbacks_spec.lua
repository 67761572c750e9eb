-- The I/O modules take callable tables, such as luassert's spies, as callbacks.

local kit = require "spec.contract.kit"

describe_both("a spy", function(world)
  local function called(count, give)
    local callback = spy.new(function() end)
    local handle = give(callback)
    world:till(function() return #callback.calls >= count end)
    return callback, handle
  end

  it("is a callback of the loop", function()
    called(1, function(fn) world.loop.timer(0.001, fn) end)
    called(1, world.loop.defer)
    world.loop.timer(0, function() end)
    select(2, called(1, world.loop.before_sleep)):close()
    assert.error_matches(function() world.loop.timer(1, {}) end, "function expected, got table")
  end)

  it("is a callback of a connection, and gets its arguments", function()
    local conn
    local on_read, server = called(1, function(fn)
      local server = assert(world.tcp_server.listen(kit.HOST, 0, { on_read = fn }))
      conn = world.tcp_client.connect(kit.HOST, select(2, server:sock()), {})
      conn:write "x"
      return server
    end)
    assert.equal("x", on_read.calls[1].refs[2])
    on_read.calls[1].refs[1]:close()
    conn:close()
    server:close()
  end)

  it("is a callback of a UDP socket", function()
    select(2, called(1, function(fn)
      local socket = assert(world.udp.bind(kit.HOST, 0, { on_message = fn }))
      socket:send("x", socket:sock())
      return socket
    end)):close()
  end)

  it("is a callback of a call", function()
    local rpc = world:require "lunode.rpc"
    local on_connect = spy.new(function() end)
    local server = assert(rpc.serve(kit.HOST .. ":0", { one = function() return 1 end }, { on_connect = on_connect }))
    local peer = rpc.peer(server:address())
    local callback = called(1, function(fn) peer:call("one", {}, { callback = fn }) end)
    assert.equal(1, callback.calls[1].refs[1])
    assert.spy(on_connect).was.called(1)
    peer:close()
    server:close()
  end)

  it("is a callback of the log", function()
    local log = assert(world.log.open(world.sim and "log" or require("lunode.test").dir()))
    called(1, function(fn) log:sync(fn) end)
    log:close()
  end)

  it("is a callback of the store", function()
    local on_flushed = spy.new(function() end)
    local dir = world.sim and "db" or require("lunode.test").dir()
    local db = assert(world.store.open(dir, { on_flushed = on_flushed, group_commit = false }))
    db:put("k", "v")
    db:advance(1)
    called(1, function(fn) db:flush(fn) end)
    world:till(function() return on_flushed.calls[1] end)
    db:close()
  end)
end)

describe_both("server:set_callback", function(world)
  it("replaces the callback of a connection that is open", function()
    local got, accepted = {}, nil
    local server = assert(world.tcp_server.listen(kit.HOST, 0, { on_read = function(conn, data)
      accepted, got[#got + 1] = conn, "old " .. data
    end }))
    local conn = world.tcp_client.connect(kit.HOST, select(2, server:sock()), {})
    conn:write "a"
    world:till(function() return got[1] end)
    assert.error_matches(function() server:set_callback("on_raed", print) end, "no callback 'on_raed'")
    assert.error_matches(function() server:set_callback "on_read" end, "must be a function")
    server:set_callback("on_read", function(_, data) got[#got + 1] = "new " .. data end)
    conn:write "b"
    world:till(function() return got[2] end)
    assert.same({ "old a", "new b" }, got)
    accepted:close()
    conn:close()
    server:close()
  end)
end)
