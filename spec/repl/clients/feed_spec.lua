-- What the prompt's clients show to a person at a terminal, and to nobody else.

local certificate = require "spec.support.certificate"
local certificates = require "lunode.repl.clients.certificate"
local cleanup = require "lunode.test.cleanup"
local http = require "lunode.http"
local lunode = require "spec.support.lunode"
local open = require "spec.support.prompt"
local process = require "lunode.test.process"
local redis = require "spec.support.redis"
local task = require "lunode.task"
local terminal = require "spec.support.terminal"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local TERMINAL = { terminal = true }
local PAIR = "l = listen(0) t = tcp(select(2, l:sock())) c = l:accept()"

local function serve(routes, options)
  local server = assert(http.listen("127.0.0.1:0", routes, options))
  cleanup.add(function()
    server:close()
  end)
  return server:address()
end

local function serve_websocket(fn)
  return "ws://" .. serve { ["GET /"] = function(request) return request:websocket(fn) end }
end

describe("arrivals on a terminal", function()
  it("appear as text or hex without control characters, and can still be read", function()
    local s = open(TERMINAL)
    s.eval(PAIR .. [[ c:send "one\r\n\27[2J\u{9b}two"]])
    s.await 'tcp t: "one\\r\\n"\ntcp t: "\\x1b%[2J\\u{9b}two"\n'
    s.eval [[t:send "\0\1A"]]
    s.await "tcp c: 0000  00 01 41 +%.%.A\n"
    s.eval "c:close()"
    s.await "tcp t: closed by the peer\n"
    assert.equal('"one"', s.eval "t:line()")
    assert.equal("\27[2J\u{9b}two", s.env.t:read())
  end)

  it("appear once, unless a read has returned them", function()
    local s = open(TERMINAL)
    s.eval "l = listen(0) t = tcp(select(2, l:sock()), { decoder = 'line' }) c = l:accept()"
    assert.equal('"one"', s.eval [[c:send "one\ntwo\n" return t:read()]])
    s.await '"two\\n"\n'
    s.eval [[c:send "three\n"]]
    s.await '"three\\n"\n'
    assert.matches('^tcp l%[1%]: connected from [%d.:]+\ntcp t: "two\\n"\ntcp t: "three\\n"\n$', s.printed())
    assert.equal('"two", "three"', s.eval "t:read(), t:read()")
  end)

  it("appear for UDP and WebSocket", function()
    local s = open(TERMINAL)
    s.eval [[u = udp(9) u:send("hi", "127.0.0.1", (select(2, u:sock())))]]
    s.await 'udp u: "hi"\n'
    s.eval(("w = ws '%s'"):format(serve_websocket(function(socket)
      socket:send "text"
      socket:send("AB", "binary")
      socket:close(4000, "by\27e")
    end)))
    s.await 'ws w: "text"\nws w: 0000  41 42 +AB\nws w: closed with code 4000: by\\x1be\n'
    assert.equal('"hi", "text", "AB", "binary"', s.eval "u:read(), w:read(), w:read()")
  end)

  it("do not appear without a terminal", function()
    local s = open()
    s.eval(PAIR .. [[ c:send "x" c:close()]])
    wait.till(function() return tostring(s.env.t):find "closed" end)
    assert.error_matches(function() s.eval "t:talk()" end, "needs a terminal")
    assert.equal('"x"', s.eval "t:read()")
    assert.equal("", s.printed())
  end)

  it("are whole for an ordinary reply of many lines, or of a long one", function()
    local s, server = open(TERMINAL), redis.server()
    s.eval(("t = tcp(%d) t:send 'INFO everything\\r\\nCONFIG GET *\\r\\nECHO last\\r\\n'"):format(server.port))
    s.await 'tcp t: "last\\r\\n"\n'
    s.eval(PAIR .. " c:send(('x'):rep(30000) .. 'y\\n')")
    s.await 'y\\n"\n'
    s.eval(("r = redis(%d) r:subscribe 'news'"):format(server.port))
    server:client():call("PUBLISH", "news", ("x"):rep(5000) .. "z")
    s.await 'xz"'
    assert.not_matches("more bytes", s.printed())
  end)

  it("are whole again when a flood has ended, or has become a trickle", function()
    for _, after in ipairs { "", "task.spawn(function() while c:send 'drop\\n' do task.sleep(0.02) end end)" } do
      local s = open(TERMINAL)
      s.eval(PAIR .. " c:send(('flood\\n'):rep(9000)) " .. after)
      s.await "… and %d+ more bytes\n"
      s.eval "c:send(('reply\\n'):rep(500) .. 'last\\n')"
      s.await '"last\\n"\n'
      assert.equal(500, select(2, s.printed():gsub("reply", "")))
    end
  end)

  it("are summarized in a flood of pushes or of WebSocket messages", function()
    local s, server = open(TERMINAL), redis.server()
    s.eval(("r = redis(%d) r:subscribe 'news'"):format(server.port))
    server:client():call("EVAL", "for i = 1, 5000 do redis.call('PUBLISH', 'news', i) end", 0)
    s.await "redis r: … and %d+ more messages\n"
    s.eval(("w = ws '%s'"):format(serve_websocket(function(socket)
      for i = 1, 2000 do
        socket:send((" "):rep(1000) .. i)
      end
      socket:receive()
    end)))
    s.await "ws w: … and %d+ more bytes\nws w: 1 MiB of messages is unread"
    assert.is_true(select(2, s.printed():gsub("\n", "")) < 5000)
    assert.equal("true", s.eval "for i = 1, 2000 do assert(tonumber((w:read())) == i) end return true")
  end)
end)

describe("line mode", function()
  local function typing(s, ...)
    local lines = { ... }
    function s.session.read_line()
      return table.remove(lines, 1)
    end
  end

  it("sends each line of a paste as a datagram", function()
    local s = open(TERMINAL)
    typing(s, "a\nb")
    s.eval "u = udp(9) udp(select(2, u:sock())):talk()"
    assert.equal('"a\\r\\n", "b\\r\\n"', s.eval "u:read(), u:read()")
  end)

  it("waits for a listener's first client", function()
    local s = open(TERMINAL)
    typing(s, "hello")
    s.eval "l = listen(0) client = task.spawn(function() return tcp(select(2, l:sock())):line() end) l:talk()"
    assert.equal('"hello"', s.eval "client:join()")
  end)

  it("frees the port of a listener that has no name, when it is asked for again", function()
    local s, port = open(TERMINAL), require("lunode.test.ports").free()
    typing(s)
    for _ = 1, 2 do
      s.eval(("task.spawn(tcp, %d) listen(%d):talk()"):format(port, port))
    end
  end)

  it("takes a flood of WebSocket messages in slices, between which the loop reads the keyboard", function()
    local s, has_typed, count, largest = open(TERMINAL), false, 0, 0
    s.eval(("w = ws '%s'"):format(serve_websocket(function(socket)
      socket:receive()
      for _ = 1, 20000 do
        socket:send "x"
      end
      socket:receive()
    end)))
    function s.session.read_line()
      if not has_typed then
        has_typed = true
        return "go"
      end
      local state = s.env.w._client["(state)"]
      local show = state.on_unread
      function state.on_unread(...)
        count = count + 1
        show(...)
      end
      while count < 20000 do
        local before = count
        task.yield()
        largest = math.max(largest, count - before)
      end
    end
    s.eval "w:talk()"
    assert.is_true(largest < 3000, largest)
  end)
end)

describe("a listener at the prompt", function()
  it("keeps ended connections until many others have ended", function()
    local s = open()
    s.eval "l = listen(0) port = select(2, l:sock())"
    for i = 1, 70 do
      s.eval(("t = tcp(port) t:send '%d' t:close()"):format(i))
      assert.equal(('"%d"'):format(i), s.eval "l:accept():read()")
    end
    assert.equal('nil, "tcp"', s.eval "l[1], tostring(l[70]):sub(1, 3)")
    s.eval "peers()"
    assert.matches("\nl +listen [^\n]* listening .*\nl%[70%] +tcp ", s.printed())
    assert.equal('nil, "timed out", "ETIMEDOUT"', s.eval "l:accept(0)")
    assert.error_matches(function() s.eval "listen(port)" end, "already in use")
    assert.error_matches(function() s.eval "l[70]:connect()" end, "only its peer")
  end)
end)

describe("an HTTP response", function()
  it("prints as its status, headers and body, only on a terminal", function()
    local address = serve {
      ["GET /"] = function() return "a\27[2J\r\nb\n", 404, { ["Set-Cookie"] = { "a=1", "b=2" } } end,
      ["GET /binary"] = function() return "\0\255" end,
    }
    local s, get = open(TERMINAL), "http.get 'http://" .. address
    assert.matches("^404 Not Found\n.*set%-cookie: a=1\nset%-cookie: b=2\n\na\\x1b%[2J\nb$", s.eval(get .. "'"))
    assert.matches("\n\n0000  00 ff ", s.eval(get .. "/binary'"))
    assert.matches("^lunode.http.response {", open().eval(get .. "'"))
  end)
end)

describe("a certificate", function()
  local function openssl(pem, ...)
    return (select(2, process.run { "openssl", "x509", "-in", pem, ... }))
  end

  it("has the subject, issuer, names and dates that OpenSSL shows", function()
    local _, issue = certificate.authority()
    for pem, head in pairs {
      [certificate.make("own", 20000)] = "certificate CN=own\n  issuer CN=own\n  names  localhost, 127.0.0.1",
      [issue "leaf"] = "certificate CN=leaf\n  issuer CN=authority\n  names  none",
    } do
      local from, to = openssl(pem, "-noout", "-dates", "-dateopt", "iso_8601"):match "=(.-)Z.*=(.-)Z"
      local der = openssl(pem, "-outform", "DER")
      assert.equal(("%s\n  valid  %s to %s UTC"):format(head, from, to), table.concat(certificates.lines(der), "\n"))
      assert.same({ "the certificate cannot be decoded" }, certificates.lines(der:sub(1, 50)))
    end
  end)

  it("appears when a client of any kind connects with TLS", function()
    local s, pem, port = open(TERMINAL), certificate.make "own", require("lunode.test.ports").free()
    local tls = { cert = pem }
    redis.server { "--tls-port", tostring(port), "--tls-cert-file", pem, "--tls-key-file", pem,
      "--tls-auth-clients", "no" }
    local web = serve({ ["GET /"] = function(request) return request:websocket(function() end) end }, { tls = tls })
    local node <close> = assert(require("lunode.rpc").serve("127.0.0.1:0", {}, { tls = tls }))
    for kind, address in pairs { redis = port, tcp = web, ws = "wss://" .. web, peer = node:address() } do
      s.eval(("c = %s(%q, { tls = { ca = %q } })"):format(kind, address, pem))
      s.await(("%s c: certificate CN=own\n%s c:   issuer"):format(kind, kind))
      s.await(kind .. " c: TLSv1.3, TLS_[%w_]+, ALPN none")
    end
    s.eval(("l = listen(0, { tls = { cert = %q, alpn = { 'h2' } } })"):format(pem))
    s.eval(("t = tcp(select(2, l:sock()), { tls = { ca = %q, alpn = { 'h3', 'h2' } } })"):format(pem))
    s.await "tcp t: TLSv1.3, [%w_]+, ALPN h2"
    s.await "tcp l%[1%]: TLSv1.3, [%w_]+, ALPN h2"
    local shown = s.eval(("http.get('https://%s', { tls = { ca = %q } })"):format(web, pem))
    assert.matches("UTC\nTLSv1.3, [^\n]*\n426 ", shown)
  end)
end)

describe("the prompt in tmux", function()
  local FLOOD = [[
    local task = require "lunode.task"
    local chunk = ("0123456789abcde\n"):rep(4096)
    local server = task.listen("127.0.0.1", 0, {}, function(stream)
      task.spawn(function()
        print(stream:read_line())
        io.flush()
        stream:abort()
      end)
      while stream:write(chunk) do end
    end)
    print(("listening on %s:%d"):format(server:sock()))
    io.flush()]]

  local function peak_kib(t)
    return tonumber(tmp.read(("/proc/%d/status"):format(t.pid)):match "VmHWM:%s*(%d+)")
  end

  it("takes what is typed beside a peer that sends as fast as it can, in bounded memory", function()
    local peer = lunode.start { "run", tmp.write(tmp.dir() .. "/flood.lua", FLOOD) }
    local t = terminal.start { lunode.bin, "repl" }
    t:run(("t = tcp(%d)"):format(lunode.port_of(peer)))
    t:wait "more arrive after a read"
    t:run "6 * 7, t:line()"
    t:wait '42, "0123456789abcde"\n'
    local before = peak_kib(t)
    t:run "t:talk()"
    t:wait "line mode"
    t:type "half a "
    t:wait(function(screen) -- line mode never pauses the peer
      local bytes = 0
      for count in screen:gmatch "and (%d+) more bytes" do
        bytes = bytes + count
      end
      return bytes > 64 << 20 and screen:find "\n> half a\n$"
    end, 60)
    t:run "line"
    wait.till(function() return peer:stdout():find "\nhalf a line\n" end)
    t:wait "\nlunode>\n"
    assert.is_true(peak_kib(t) - before < 32 << 10, peak_kib(t) - before)
  end)

  it("has line mode and arrivals when it is attached, and shows the duration of a slow input", function()
    local dir = tmp.dir()
    local node = lunode.start { "run", tmp.write(dir .. "/n.lua", 'require("lunode.repl").listen "c.sock" print "up" '
      .. "io.flush()"), cwd = dir }
    wait.till(function() return node:stdout() == "up\n" end)
    local t = terminal.start { lunode.bin, "attach", dir .. "/c.sock", durations = true }
    t:run(PAIR .. " task.sleep(0.5)")
    t:wait "\n(took "
    t:run "t:talk()"
    t:wait "ends it\n>"
    t:run "hunter2"
    t:wait 'tcp c: "hunter2\\r\\n"\n>\n'
    t:key "C-d"
    t:wait "\nnode>\n"
    t:run "task.spawn(function() c:line() c:line() c:close() end) t:talk()"
    t:wait(function(screen) return screen:find "ends it\n>\n$" end)
    t:run "bye"
    t:wait "tcp t: closed by the peer\nnode>\n"
    t:run "t = tcp(select(2, l:sock())) c = l:accept() task.spawn(function() c:line() c:close() end) t:talk()"
    t:wait(function(screen) return screen:find "ends it\n>\n$" end)
    t:type "bye\rPASS " -- the peer closes in the middle of a line
    t:wait "press Enter)"
    t:run "hunter2"
    t:wait "hunter2\nnode>\n"
    assert.is_nil((tmp.read(t.dir .. "/.lunode_history") .. node:stderr()):find "hunter2")
  end)
end)
