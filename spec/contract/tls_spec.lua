-- TLS, as connections of both worlds have it. What the real one says of certificates: core/net/tls_test.c.

local cleanup = require "lunode.test.cleanup"
local expect = require "lunode.test.expect"
local kit = require "spec.contract.kit"

kit.describe("a connection with TLS", function(world)
  local certificate
  before_each(function()
    certificate = world.certificate "a-spec"
  end)

  -- A server that echoes, and a client of it; returns what happened to each.
  local function connect(server_tls, client_tls, words)
    local theirs, ours = kit.log(), kit.log()
    theirs.callbacks.tls, ours.callbacks.tls = server_tls, client_tls
    function theirs.callbacks.on_read(conn, data)
      conn:write(data)
    end
    local server = kit.listen(world, theirs.callbacks)
    ours.conn = world.tcp_client.connect(kit.HOST, select(2, server:sock()), ours.callbacks)
    cleanup.add(function()
      ours.conn:abort()
    end)
    if words then
      ours.conn:write(words)
    end
    kit.till(world, function()
      return #ours.events > 0
    end, "the client's outcome")
    return ours, theirs, server
  end

  it("is as one without, and tells what was agreed on", function()
    local got, words = "", ("word "):rep(20000)
    local server_side
    local server = kit.listen(world, {
      tls = { cert = certificate, alpn = { "second", "first" } },
      on_connect = expect(function(conn, err)
        assert.is_nil(err)
        server_side = conn:tls()
      end),
      on_read = function(conn, data)
        conn:write(data)
      end,
    })
    local conn = kit.connect(world, select(2, server:sock()), {
      tls = { ca = certificate, alpn = { "first", "third" } },
      on_connect = expect(function(conn, err)
        assert.is_nil(err)
        assert.same({ "TLSv1.3", "first" }, { conn:tls().version, conn:tls().alpn })
      end),
      on_read = function(conn, data)
        got = got .. data
        if #got == #words then
          conn:close()
        end
      end,
      on_close = expect(function(_, err)
        assert.is_nil(err)
      end),
    })
    assert.is_nil(conn:tls())
    conn:write(words)
    kit.till(world, function()
      return conn:stats().state == "closed"
    end)
    assert.equal(words, got)
    assert.equal("first", server_side.alpn)
  end)

  it("that is half closed goes on the other way", function()
    local events = {}
    local server = kit.listen(world, {
      tls = { cert = certificate },
      on_end = expect(function(conn)
        conn:write "and a last word"
        conn:close()
      end),
    })
    local conn = kit.connect(world, select(2, server:sock()), {
      tls = { ca = certificate },
      on_read = function(_, data)
        events[#events + 1] = data
      end,
      on_end = expect(function(conn)
        events[#events + 1] = "end"
        conn:close()
      end),
    })
    conn:write "a question"
    conn:shutdown()
    kit.till(world, function()
      return conn:stats().state == "closed"
    end)
    assert.equal("and a last wordend", table.concat(events))
  end)

  it("does not come about with a peer that speaks none", function()
    local ours, theirs = connect({ cert = certificate }, false, "PING\r\n")
    kit.till(world, function()
      return ours.closed or ours.events[#ours.events] == "end"
    end)
    assert.same({}, theirs.events)
    ours = connect(false, { verify = false })
    assert.same({ "connect:ETLS", "close:ETLS" }, { ours.events[1], ours.events[2] or "close:ETLS" })
  end)

  it("comes about without, where the server takes both", function()
    for _, client_tls in ipairs { false, { ca = certificate } } do
      local ours, theirs = connect({ cert = certificate, plain = true }, client_tls, "hello")
      kit.till(world, function()
        return ours.data == "hello"
      end)
      assert.equal(client_tls and "TLSv1.3", ours.conn:tls() and ours.conn:tls().version or false)
      assert.equal("connect", theirs.events[1])
    end
  end)

  it("takes any name of its authorities', where none is asked for", function()
    local ours = connect({ cert = certificate }, { ca = certificate, server_name = "" }, "hello")
    assert.equal("connect", ours.events[1])
    if not world.simulated then
      ours = connect({ cert = certificate }, { ca = certificate, server_name = "elsewhere" })
      assert.equal("connect:ETLS", ours.events[1])
    end
  end)

  it("does not come about where both have protocols, and share none", function()
    local ours, theirs = connect({ cert = certificate, alpn = { "one" } }, { ca = certificate, alpn = { "two" } })
    assert.equal("connect:ETLS", ours.events[1])
    assert.same({}, theirs.events)
  end)

  it("has another certificate once the server was given one", function()
    local other = world.certificate "another"
    local server = kit.listen(world, { tls = { cert = certificate } })
    local function peer()
      local conn = kit.connect(world, select(2, server:sock()), { tls = { verify = false } })
      kit.till(world, function()
        return conn:is_open()
      end)
      return conn:tls().peer
    end
    assert.matches("a%-spec", peer())
    server:set_tls { cert = other }
    assert.matches("another", peer())
  end)

  it("presents the certificate that was loaded beforehand", function()
    local loaded, validity = world.tcp_client.load_tls { cert = certificate, ca = certificate }
    assert.is_nil(validity.untrusted)
    assert.is_true(validity.not_before <= world.loop.time() and world.loop.time() < validity.not_after)
    local peer
    local server = kit.listen(world, { tls = { cert = certificate, ca = certificate }, on_connect = function(conn)
      peer = conn:tls().peer
    end })
    kit.connect(world, select(2, server:sock()), { tls = { loaded = loaded, cert = "/no/such.pem" } })
    kit.till(world, function()
      return peer
    end)
    assert.matches("a%-spec", peer)
    assert.error_matches(function()
      world.tcp_client.connect(kit.HOST, 1, { tls = { loaded = "x" } })
    end, "must come from tcp_client.load_tls")
  end)

  it("takes no option that it does not know, and no server without a certificate", function()
    local function refusal(connect_or_listen, tls)
      local ok, err = pcall(connect_or_listen, kit.HOST, 0, { tls = tls })
      assert.is_false(ok)
      return err
    end
    assert.matches("did you mean cert", refusal(world.tcp_server.listen, { certt = "x" }))
    assert.matches("needs a certificate", refusal(world.tcp_server.listen, {}))
    assert.matches("must be a table of", refusal(world.tcp_client.connect, 7))
  end)
end)

kit.describe("starting TLS on an open connection", function(world)
  local certificate
  before_each(function()
    certificate = world.certificate "a-spec"
  end)

  -- A server that echoes lines, and says whether each was encrypted. Returns its port and what happened there.
  local function listen()
    local events = {}
    local server = kit.listen(world, {
      decoder = "line",
      on_message = function(conn, line)
        if line ~= "STARTTLS" then
          events[#events + 1] = line:sub(1, 10)
          return (conn:tls() and "secure " or "plain ") .. line
        end
        conn:write "GO\n"
        assert(conn:start_tls({ cert = certificate }, function(_, _, code)
          events[#events + 1] = code or "secured"
        end))
        conn:write "welcome\n"
      end,
      on_close = function(_, _, code)
        events[#events + 1] = "closed " .. tostring(code)
      end,
    })
    return select(2, server:sock()), events
  end

  -- Sends `words`, calls `on_go` when the server is ready for TLS, and returns the lines that arrive.
  local function connect(port, words, on_go)
    local lines = {}
    local conn = kit.connect(world, port, {
      decoder = "line",
      on_message = function(conn, line)
        lines[#lines + 1] = line
        if line == "GO" then
          on_go(conn)
        end
      end,
    })
    conn:write(words)
    return lines, conn
  end

  it("sends earlier bytes as plaintext and later ones encrypted, on both sides", function()
    local port, events = listen()
    local long = ("x"):rep(30000)
    local lines, client = connect(port, "one\nSTARTTLS\n", function(conn)
      assert.is_true(conn:start_tls({ ca = certificate }, expect(function(_, err)
        assert.is_nil(err)
        assert.equal("TLSv1.3", conn:tls().version)
        assert.matches("a%-spec", conn:peer_certificate())
      end)))
      assert.is_nil(conn:tls())
      assert.equal("EALREADY", select(3, conn:start_tls(true)))
      conn:write(long .. "\n")
    end)
    kit.till(world, function()
      return #lines == 4
    end, "the echo")
    assert.same({ "plain one", "GO", "welcome", "secure " .. long }, lines)
    client:close()
    assert.equal("ENOTCONN", select(3, client:start_tls(true)))
    kit.till(world, function()
      return #events == 4
    end, "the close")
    assert.same({ "one", "secured", "xxxxxxxxxx", "closed nil" }, events)
  end)

  it("sends what its callback writes to another connection only after the next before_sleep hooks", function()
    local port = listen()
    local _, other = connect(port, "one\n", error)
    local committed, early, is_secure = 0, 0, false
    local hook = world.loop.before_sleep(function()
      early = early + math.max(0, other:stats().bytes_written - committed)
      if not is_secure then
        other:write "\n" -- its send follows the handshake's step in each iteration
      end
      committed = other:stats().bytes_written + other:stats().queued
    end)
    cleanup.add(function()
      hook:close()
    end)
    local lines = connect(port, "STARTTLS\n", function(conn)
      conn:start_tls({ ca = certificate }, function()
        is_secure = true
        other:write "OK\n"
        conn:write "last\n"
      end)
    end)
    kit.till(world, function()
      return lines[3]
    end, "the echo")
    assert.equal(0, early)
  end)

  it("closes the connection if plaintext follows the command", function()
    local port, events = listen()
    connect(port, "STARTTLS\ninjected\n", function(conn)
      conn:start_tls { ca = certificate }
    end)
    kit.till(world, function()
      return #events == 2
    end, "the close")
    assert.same({ "ETLS", "closed ETLS" }, events)
  end)

  it("sends what was written before a close during the handshake", function()
    local port, events = listen()
    connect(port, "STARTTLS\n", function(conn)
      conn:start_tls { ca = certificate }
      conn:write "last\n"
      conn:close()
    end)
    kit.till(world, function()
      return events[3]
    end, "the close")
    assert.same({ "secured", "last" }, { events[1], events[2] })
  end)

  it("calls back with an error if the connection is closed first", function()
    local code
    connect(listen(), "STARTTLS\n", function(conn)
      conn:start_tls({ ca = certificate }, function(_, _, why)
        code = why
      end)
      conn:close()
    end)
    kit.till(world, function()
      return code
    end, "the callback")
    assert.equal("ECANCELED", code)
  end)

  it("refuses bad arguments", function()
    local _, conn = connect(listen(), "", error)
    assert.error_matches(function() conn:start_tls() end, "table of TLS options expected")
    assert.error_matches(function() conn:start_tls(true, 7) end, "function expected")
    assert.error_matches(function() conn:start_tls { cafile = "x" } end, "cafile")
  end)
end)
