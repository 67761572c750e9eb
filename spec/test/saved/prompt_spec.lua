-- `save` in `lunode repl`: the spec passes against the same peers, fails if they change, and has no password.

local cleanup = require "lunode.test.cleanup"
local http = require "lunode.http"
local lunode = require "spec.support.lunode"
local redis = require "spec.support.redis"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"

local function closed_later(server)
  cleanup.add(function()
    server:close()
  end)
  return server
end

local function save(dir, inputs, file)
  local _, out, err = lunode.run { "repl", file, cwd = dir, stdin = inputs .. '\nsave "login_spec.lua"\n' }
  assert.matches("wrote login_spec.lua", out, err)
  return tmp.read(dir .. "/login_spec.lua")
end

local function replay(dir, env)
  return (select(2, lunode.run { "test", "login_spec.lua", cwd = dir, env = env }))
end

describe("a saved session with real peers", function()
  it("takes its password from the environment, and fails if a result changes", function()
    local dir, server = tmp.dir(), redis.server()
    local admin = server:client()
    admin:call("SET", "k", "v")
    admin:call("CONFIG", "SET", "requirepass", "sesame")
    local text = save(dir, ([[
      p = "sesame"
      redis(%d, { password = p })
      r = _
      r:auth "sesame" -- sesame
      r:config("GET", "requirepass")
      p
      r:get "k", r:get "none"
      r:incr "k"]]):format(server.port))
    assert.is_nil(text:find "sesame", text)
    assert.matches("\n1 passed, 0 failed\n", replay(dir, { SECRET_1 = "sesame" }))
    assert.matches("set SECRET_1 to the value of password.*\n0 passed, 1 failed", replay(dir))
    admin:call("SET", "k", "w")
    assert.matches("\n0 passed, 1 failed\n", replay(dir, { SECRET_1 = "sesame" }))
  end)

  it("waits for the connections that a listener had accepted when a person typed the next input", function()
    local dir = tmp.dir()
    save(dir, [[
      l = listen(0) port = select(2, l:sock())
      loop.timer(os.getenv "IS_REPLAY" and 0.05 or 0, function() task.spawn(function() t = tcp(port) end) end)
      if not os.getenv "IS_REPLAY" then l:accept() end
      #l
      l[1]:send "hi"]])
    assert.matches("\n1 passed, 0 failed\n", replay(dir, { IS_REPLAY = "1" }))
  end)

  it("has no password of a forward proxy", function()
    local text = save(tmp.dir(), [[
      c = http.client("https://a.test", { proxy = "http://bob:open/sesame@127.0.0.1:1" })
      p = "sesame two"
      c = http.client("https://a.test", { proxy = "http://bob:" .. http.escape(p) .. "@127.0.0.1:1" })]])
    assert.not_matches("sesame", text)
    assert.matches("bob:.*SECRET_1.*SECRET_2", text)
  end)

  it("waits for a reply that a person has read at once, runs its files, and ignores HTTP's headers", function()
    local dir, count = tmp.dir(), 0
    local web = closed_later(http.listen("127.0.0.1:0", { ["GET /"] = function()
      count = count + 1
      return "page", 200, { ["X-Count"] = tostring(count) }
    end }))
    local raw = closed_later(task.listen("127.0.0.1", 0, {}, function(stream)
      if count > 0 then -- the replay gets the reply in two parts
        stream:write "250-"
        task.sleep(0.05)
      end
      stream:write(count > 0 and "hello\r\n" or "250-hello\r\n")
      stream:read()
    end))
    tmp.write(dir .. "/setup.lua", ("port = %d"):format(select(2, raw:sock())))
    local text = save(dir, ([[
      t = tcp(port)
      t:read()
      http.get "http://%s"
      page = http.get "http://%s"
      timer, own = loop.timer(60, print), task.connect("127.0.0.1", port)
      sleeper = task.spawn(task.sleep, 60)]]):format(web:address(), web:address()), "setup.lua")
    assert.matches('200, _.status.*"page".*_.body.*200, page.status.*"page".*page.body', text)
    assert.matches("\n1 passed, 0 failed\n", replay(dir))
  end)
end)

describe("a saved session of a terminal", function()
  local function record(inputs)
    local s, path = require "spec.support.prompt" { terminal = true }, tmp.dir() .. "/login_spec.lua"
    require("lunode.test.saved.prompt").record(s.session, {})
    cleanup.add(function() require("lunode.util.secrets").on_sent = nil end)
    for _, input in ipairs(inputs) do
      s.eval(input[1])
      s.await(input[2] or "")
    end
    s.eval(("save %q"):format(path))
    return path:match "^(.*)/", tmp.read(path), s.session.note
  end

  it("asserts the replies that were shown, also those that an input has read in part", function()
    local last = "250 done"
    local server = closed_later(task.listen("127.0.0.1", 0, {}, function(stream)
      for line in function() return stream:read_line() end do
        stream:write(line == "EHLO" and "250-hello\r\n250 ready\r\n" or last .. "\r\n")
      end
    end))
    local dir, text, note = record {
      { ("t = tcp(%d)"):format(select(2, server:sock())) }, { [[t:send "EHLO\n"]], "250 ready" }, { "t:line()" },
      { [[t:send "NOOP\n"]], "250 done" }, { "t:close()" },
    }
    assert.is_nil(note)
    assert.matches('"250%-hello".*t:line.*"250 ready\\r\\n".*NOOP.*"250 done', text)
    assert.matches("\n1 passed, 0 failed\n", replay(dir), text)
    last = "554 nope"
    assert.matches("\n0 passed, 1 failed\n", replay(dir))
  end)

  it("asserts datagrams and the messages of a WebSocket", function()
    local suffix = "!"
    local echo = closed_later(require("lunode.udp").bind("127.0.0.1", 0, {
      on_message = function(socket, data, ...) socket:send(data .. "?", ...) end,
    }))
    local web = closed_later(http.listen("127.0.0.1:0", { ["GET /"] = function(request)
      return request:websocket(function(socket)
        for message in function() return socket:receive() end do
          socket:send(message .. suffix)
        end
      end)
    end }))
    local dir, text = record {
      { ('u, w = udp(%d), ws "ws://%s"'):format(select(2, echo:sock()), web:address()) },
      { 'u:send "a"', "a%?" }, { 'u:send "b"', "b%?" }, { "u:read()" }, { 'w:send "c"', "c!" },
    }
    assert.matches('"a%?".*"b%?".*"c!"', text)
    assert.matches("\n1 passed, 0 failed\n", replay(dir), text)
    suffix = "."
    assert.matches("\n0 passed, 1 failed\n", replay(dir))
  end)

  it("says so if it asserts only that it could send, or misses a reply", function()
    local _, _, note = record { { "l = listen(0) t = tcp(select(2, l:sock()))" }, { 't:send "hi"', '"hi"' } }
    assert.matches("does not assert 1 of the messages.*asserts no result", note)
  end)
end)

describe("a saved session", function()
  local PAIR = 'l = listen "0" t = tcp(select(2, l:sock())) c = l:accept()\n'
  -- Each @ becomes another password, which the spec must take from one variable.
  local SENT = {
    [[function go(p) return t:send("AUTH app " .. p .. "\r\n") end go "@"]],
    [[for _, p in ipairs { "@" } do t:send("a1 LOGIN app " .. p .. "\r\n") end]],
    [[t:send 'a2 LOGIN "the app" "@"\r\n']],
    't:send "PASS "\nt:send "@\\r\\n"',
    [[t:send '{"password":"@","op":"get"}\n']],
    [[t:write { "GET /?pwd=", "@", "&x=1\r\n" }]],
    [[t:send("AUTH PLAIN " .. require("lunode.base64").encode "\0app\0@" .. "\r\n")]],
    [[t:send "HELLO 3 AUTH app @ SETNAME x\r\n" -- @]],
    [[t:send "ACL SETUSER bob on >@\r\n"]],
    [[http.get(url, { headers = { Authorization = "Basic " .. require("lunode.base64").encode "app:@" } })]],
    [[http.get(url, { headers = { ["X-Api-Key"] = "@" } })]],
    [[http.request("POST", url, { body = { ["token"] = "@" } })]],
    [[o = { user = "app", password = "@" }]],
  }

  it("has exactly the passwords that were sent replaced", function()
    local web = closed_later(http.listen("127.0.0.1:0", { ["GET /"] = function() return "page" end }))
    local dir, inputs, env = tmp.dir(), {}, {}
    for i, input in ipairs(SENT) do
      env["SECRET_" .. i] = ("hunter%02d"):format(i)
      inputs[i] = input:gsub("@", env["SECRET_" .. i])
    end
    local text = save(dir, ('%surl = "http://%s"\n%s\nc:line():reverse()\nr:atuh("app", "hunter", "password")'):format(
      PAIR, web:address(), table.concat(inputs, "\n")))
    assert.is_nil(text:find "hunter" or text:find("SECRET_" .. #SENT + 1), text)
    assert.matches("\n1 passed, 0 failed\n", replay(dir, env), text)
  end)

  it("does not assert a password that has arrived, and keeps other text", function()
    local dir = tmp.dir()
    local command = require("lunode.base64").encode "*2\r\n$4\r\nAUTH\r\n$3\r\nann\r\n"
    local text = save(dir, ('%st:send(require("lunode.base64").decode "%s")\n%s"banner"'):format(
      PAIR, command, ("c:line()\n"):rep(5)))
    assert.is_nil(text:find '"ann"' or text:find "SECRET", text)
    assert.matches('{ "AUTH" }.*{ "banner" }', text)
  end)

  it("leaves out a quoted password with a space or a quote, and says if it asserts nothing", function()
    local text = save(tmp.dir(), PAIR .. [[t:send 'a LOGIN al "open sesame"\r\nb LOGIN al "Im\\"ap"\r\n']])
    assert.is_nil(text:find "sesame" or text:find "Im", text)
    local _, _, err = lunode.run { "repl", "-e", "x = 1", "-e", 'save "x_spec.lua"', cwd = tmp.dir() }
    assert.matches("the spec asserts no result", err)
  end)

  it("is refused if a password is in pieces", function()
    local dir = tmp.dir()
    local _, _, err = lunode.run { "repl", cwd = dir,
      stdin = PAIR .. 't:send "PASS hun"\nt:send "ter22\\r\\n"\nsave "x_spec.lua"\n' }
    assert.matches("the password of PASS occurs in pieces", err)
    assert.is_nil(io.open(dir .. "/x_spec.lua"))
  end)
end)
