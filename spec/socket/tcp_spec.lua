-- What lunode.socket adds to LuaSocket's behaviour: yielding, cancellation and bounds.

local certificate = require "spec.support.certificate"
local cleanup = require "lunode.test.cleanup"
local repeated = require "spec.support.repeated"

describe_both("a lunode.socket TCP object", function(world)
  local function test(name, body)
    it(name, function()
      world:await(body, world:require "lunode.socket", world.task)
    end)
  end

  -- Returns a connected client and the server's stream.
  local function pair(options, server_options)
    local accepted, done = world.task.event(), world.task.event()
    local server <close> = assert(world.task.listen("127.0.0.1", 0, server_options, function(stream)
      accepted:resolve(stream)
      done:wait()
      stream:abort()
    end))
    local client = world:require("lunode.socket").tcp(options)
    cleanup.add(function()
      client:close()
      done:resolve()
    end)
    assert.equal(1, client:connect("localhost", (select(2, server:sock()))))
    return client, accepted:wait()
  end

  test("lets one task send while another receives, and transfers more than its buffers hold", function(_, task)
    local client, stream = pair()
    local data = ("0123456789"):rep(300000)
    task.spawn(function()
      for bytes in function() return stream:read() end do stream:write(bytes) end
      stream:close()
    end)
    local receiver = task.spawn(client.receive, client, "*a")
    assert.equal(#data, client:send(data))
    client:shutdown "send"
    assert.is_true(data == receiver:join())
  end)

  test("times out on a peer that does not read, and resumes from the index that it returned", function(_, task)
    local client, stream = pair()
    local data = repeated("0123456789", 2000000)
    client:settimeout(0)
    local sent, err, last = client:send(data)
    assert.same({ nil, "timeout" }, { sent, err })
    assert.is_true(last > 0 and last < #data)
    client:settimeout(nil)
    local reader = task.spawn(stream.read_exactly, stream, last + 5)
    assert.equal(last + 5, client:send(data, last + 1, last + 5))
    assert.is_true(data:sub(1, last + 5) == reader:join())
  end)

  test("stops reading while nobody receives", function(_, task)
    local _, stream = pair()
    local block = repeated("x", 1 << 20)
    assert.equal("ETIMEDOUT", select(3, task.with_timeout(0.3, function()
      for _ = 1, 64 do assert(stream:write(block)) end
    end)))
  end)

  test("closes if a result exceeds max_receive", function()
    local client, stream = pair { max_receive = 5 }
    stream:write "12345\n123456"
    assert.equal("12345", client:receive())
    assert.same({ nil, "received more than 5 bytes; raise the option max_receive", "123456" }, { client:receive() })
    assert.is_nil(stream:read())
  end)

  test("aborts the connection if a deadline interrupts a call", function(_, task)
    local client, stream = pair()
    assert.equal("ETIMEDOUT", select(3, task.with_timeout(0.01, client.receive, client)))
    assert.is_nil(stream:read())
    assert.same({ nil, "closed", 0 }, { client:send "x" })
  end)

  test("refuses a second receiver, and wakes the first one on close", function(_, task)
    local client = pair()
    local receiver = task.spawn(client.receive, client)
    task.yield()
    assert.error_matches(function() client:receive() end, "another task is already in this call")
    client:close()
    assert.same({ nil, "closed", "" }, { receiver:join() })
  end)

  test("can connect again after a failure, but not twice", function(socket, task)
    local server <close> = assert(task.listen("127.0.0.1", 0, nil, function(stream) stream:write "hello\n" end))
    local client <close> = socket.tcp()
    for _, host in ipairs { "no-such-host.invalid", "unix:@lunode-socket-spec" } do
      assert.same({ nil, "host or service not provided, or not known" }, { client:connect(host, 80) })
    end
    assert.equal(1, client:connect(server:sock()))
    assert.same({ nil, "already connected" }, { client:connect(server:sock()) })
    assert.equal("hello", client:receive())
  end)

  it("speaks TLS", function()
    local pem = world.simulated and "unread.pem" or certificate.make "server"
    world:await(function()
      local trusted = { ca = pem, server_name = "127.0.0.1" }
      local client, stream = pair({ tls = trusted }, { tls = { cert = pem, key = pem } })
      stream:write "secret\n"
      assert.equal("secret", client:receive())
      assert.is_table(stream.conn:tls())
    end)
  end)

  it("raises outside of a task, and on an unknown option", function()
    local socket, err = world:require "lunode.socket", nil
    world.loop.defer(function()
      err = select(2, pcall(socket.tcp().connect, socket.tcp(), "127.0.0.1", 1))
    end)
    world:till(function() return err end)
    assert.matches("tcp:connect outside of a task", err)
    assert.error_matches(function() socket.tcp { tsl = true } end, "unknown option 'tsl'")
  end)
end)
