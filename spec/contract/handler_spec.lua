-- task.handler: an on_message that waits, and still replies in order.

local kit = require "spec.contract.kit"

local function contract(world)
  local task = world.task

  -- A server with this handler, and a client: (the client, what it gets, what the server has seen).
  local function serve(fn, options)
    local got, seen = kit.log(), {}
    options = options or {}
    options.decoder, options.on_message = options.decoder or "line", task.handler(fn)
    function options.on_connect(conn) seen.conn = conn end
    function options.on_close(_, _, code) seen.code = code or "closed" end
    local _, port = kit.listen(world, options):sock()
    return kit.connect(world, port, got.callbacks), got, seen
  end

  local function gets(got, data)
    kit.till(world, function() return #got.data >= #data end, data)
    assert.equal(data, got.data)
  end

  local function echo(_, line)
    for _ = 1, tonumber(line) or 0 do task.yield() end
    if line == "raise" then
      task.yield()
      error("wrong", 0)
    elseif line ~= "silent" then
      return line == "table" and {} or line
    end
  end

  it("replies in the order of the messages, whether they wait or not", function()
    local client, got = serve(echo)
    client:write "5\n0\nsilent\n1\n0\n3"
    gets(got, "5\n0\n1\n0\n")
    client:write "\n"
    gets(got, "5\n0\n1\n0\n3\n")
  end)

  it("replies to a client that has shut down its side, and then closes", function()
    local client, got, seen = serve(echo)
    client:write "2\n50\n"
    client:shutdown()
    kit.till(world, function() return seen.code end, "the end")
    gets(got, "2\n50\n")
  end)

  it("encodes nil as its decoder does", function()
    local client, got = serve(function()
      task.yield()
      return nil
    end, { decoder = "resp" })
    client:write "GET a\r\nGET b\r\n"
    gets(got, "$-1\r\n$-1\r\n")
  end)

  it("stops reading while it waits, and while its replies are not read", function()
    local go, count, reply = task.event(), 0, ("r"):rep(1 << 20)
    local client, _, seen = serve(function()
      count = count + 1
      go:wait()
      task.yield()
      return reply
    end)
    client:pause()
    client:write((("x"):rep(9999) .. "\n"):rep(100))
    kit.till(world, function() return count == 1 end, "a message")
    kit.settle(world)
    assert.is_true(seen.conn:stats().bytes_read < 200000)
    go:resolve()
    for _ = 1, 250 do world.loop.step(0) end
    assert.is_true(count < 50, count)
  end)

  it("suspends the read timeout while it waits, and starts it again with the reply", function()
    local client, got, seen = serve(function(conn, line)
      conn:set { read_timeout = 0.03 }
      task.sleep(0.1)
      return line
    end)
    client:write "late\n"
    kit.till(world, function() return seen.code end, "the end")
    assert.equal("ETIMEDOUT", seen.code)
    gets(got, "late\n")
  end)

  it("continues when a full queue has drained", function()
    local client, got = serve(echo, { high = 1, low = 1 })
    client:write "1\n0\n2\n"
    gets(got, "1\n0\n2\n")
  end)

  it("answers its errors, and results that cannot be encoded, with on_error", function()
    local client, got = serve(echo, { on_error = function(_, err) return err:match "wrong" or "bad" end })
    client:write "raise\n1\ntable\n0\n"
    gets(got, "wrong\n1\nbad\n0\n")
  end)

  it("closes the connection and reports an error without on_error", function()
    local reported
    local previous = world.loop.on_error(function(err) reported = err end)
    local client, got, seen = serve(echo)
    client:write "raise\n0\n"
    kit.till(world, function() return seen.code end, "the end")
    world.loop.on_error(previous)
    assert.same({ "ECALLBACK", "wrong", "" }, { seen.code, reported:match "wrong", got.data })
  end)

  it("finishes after its connection has closed", function()
    local go, state = task.event(), nil
    local client, _, seen = serve(function()
      state = "waiting"
      go:wait()
      state = "done"
      return "late"
    end)
    client:write "a\n"
    kit.till(world, function() return state end, "a message")
    seen.conn:abort()
    kit.till(world, function() return seen.code end, "the end")
    go:resolve()
    kit.till(world, function() return state == "done" end, "the handler's end")
  end)
end

kit.describe("a handler that waits", contract)
