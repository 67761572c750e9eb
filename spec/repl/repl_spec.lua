-- `lunode repl` for scripts: code on the command line, in files, on the standard input.

local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local redis = require "spec.support.redis"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local function run(...)
  local words = { "repl", ... }
  words.env = { HOME = tmp.dir() }
  return lunode.run(words)
end

local function typed(input, ...)
  return lunode.run { "repl", stdin = input, env = { HOME = tmp.dir() }, ... }
end

describe("lunode repl", function()
  it("refuses an argument that a client would not send", function()
    local _, _, err = lunode.run { "repl", stdin = [[
      l = listen(0) t = tcp(select(2, l:sock()))
      t:send("head", "body")
      t:write("head", "body")
      udp(select(2, l:sock())):send("head", "body")]] }
    assert.matches("tcp:send: an extra argument.*tcp:write: an extra argument.*udp:send: an extra argument", err)
  end)

  it("evaluates -e and -f in their order, and prints the results", function()
    local file = tmp.write(tmp.dir() .. "/code.lua", "local a = x\nreturn a + 1, { a }\n")
    assert.same({ 0, "1\n2, { 1 }\n3\n", "" }, { run("-e", "x = 1 return x", "-f", file, "-e", "x + 2") })
    assert.same({ 0, "7\n", "" }, { typed("3 + 4", "-f", "-") })
    assert.same({ 0, "", "" }, { run("-e", "") })
  end)

  it("stops at the first that fails", function()
    local code, out, err = run("-e", "1", "-e", "error 'here'", "-e", "3")
    assert.same({ 1, "1\n", "prompt:1: here\n" }, { code, out, err })
  end)

  it("speaks JSON to programs", function()
    local code, out, err = run("--format=json", "-e", "{ a = { 1, 2 }, s = 'x\\0' }, nil", "-e", "nothing()")
    assert.same({ 1, '{"a":[1,2],"s":"x\\u0000"}\nnull\n' }, { code, out })
    assert.equal('{"error":"prompt:1: variable \'nothing\' is not defined","status":"error"}\n', err)
  end)

  it("runs files before, whose globals are at hand", function()
    local file = tmp.write(tmp.dir() .. "/setup.lua", "answer = 42; print 'set up'")
    assert.same({ 0, "set up\n42\n", "" }, { run("-e", "answer", file) })
    local code, _, err = run("-e", "1", file .. ".none")
    assert.equal(1, code)
    assert.matches("No such file", err)
    code, _, err = run("-e", "1", tmp.write(tmp.dir() .. "/bad.lua", "x = = 1"))
    assert.equal(1, code)
    assert.matches("bad.lua:1: ", err)
    assert.equal(1, (run("-e", "1", tmp.write(tmp.dir() .. "/raises.lua", "error 'no'"))))
  end)

  it("reads lines where there is no terminal, and goes on after errors", function()
    local code, out, err = typed("x = 1\nfor i = 1, 2 do\n  print(i)\nend\nx.y.z\nx + 1\n'no end of line'")
    assert.same({ 1, '1\n2\n2\n"no end of line"\n' }, { code, out })
    assert.equal("prompt:1: attempt to index a number value (global 'x')\n", err)
    assert.same({ 0, "", "" }, { typed "" })
    assert.same({ 0, "", "" }, { typed "\n\n   \n" })
    code, out = typed "for i = 1, 2 do"
    assert.same({ 1, "" }, { code, out })
  end)

  it("survives binary and huge input in bounded memory", function()
    local code, out = typed("\0\1\2\n\27[2J\255\254\n\xc3\n1 + 1\n")
    assert.same({ 1, "2\n" }, { code, out })
    local err
    code, out, err = typed(("("):rep(100000) .. "\n1 + 1\n")
    assert.same({ 1, "2\n" }, { code, out })
    assert.is_true(#err > 0 and #err < 1000, err)
    code, out, err = typed(("x"):rep(8 << 20) .. "\n1 + 1\n")
    assert.same({ 1, "2\n" }, { code, out })
    assert.equal("a line longer than 1048576 bytes was ignored\n", err)
    code, out, err = typed("x = [[" .. ("\n"):rep(1001)) -- a piece of code without end
    assert.same({ 1, "" }, { code, out })
    assert.matches("^the input is still incomplete after 1000 lines or 65536 bytes; ", err)
  end)

  it("ends when nobody reads what it prints, and lets go of what it has started", function()
    assert.equal(0, process.run {
      "sh", "-c", [["$1" repl -e 'for i = 1, 10000 do print(i) end' | true]], "sh", lunode.bin,
    })
    assert.equal(0, (run("-e", "loop.timer(1000, print); task.spawn(task.sleep, 1000); nothing = 1")))
  end)

  it("ends at the first output that nobody reads, also if the script watches SIGTERM", function()
    for _, setup in ipairs { "nothing = 1", 'loop.signal("TERM", function() os.exit(0) end)' } do
      local _, _, err = process.run {
        "sh", "-c", [[{ "$1" repl -e "$2" -e 'repeat print(1) task.sleep(0.001) until false'; echo $? >&2; } |
          head -1]], "sh", lunode.bin, setup,
      }
      assert.equal("141\n", err)
    end
  end)

  it("differs in that from a node, which keeps running", function()
    local dir = tmp.dir()
    tmp.write(dir .. "/app.lua", [[
      local task = require "lunode.task"
      return require("lunode.node").define { name = "app", start = function()
        task.spawn(function()
          repeat task.sleep(0.001) until not (io.stdout:write "a line\n" and io.stdout:flush())
          task.sleep(0.001)
          os.exit(7)
        end)
      end }]])
    local _, _, err = process.run {
      "sh", "-c", [[{ "$1" run app.lua --data data; echo "status $?" >&2; } | head -1]], "sh", lunode.bin, cwd = dir,
    }
    assert.matches("status 7\n$", err)
    assert.is_nil(err:find "SIGTERM")
  end)

  it("fails if its output cannot be written", function()
    local code, _, err = process.run { "sh", "-c", '"$1" repl -e "print(1)" >/dev/full', "sh", lunode.bin }
    assert.same({ 1, "lunode: cannot write all of the output\n" }, { code, err })
  end)

  it("reads an undefined name as nil only in a file", function()
    assert.same({ 0, "nil\n", "" }, { run("-f", require("lunode.test.tmp").write(
      require("lunode.test.tmp").dir() .. "/f.lua", "return jit")) })
    assert.equal(1, (run("-e", "jit")))
  end)

  it("stops with exit code 1 at a call that returns nil and an error, unless its results are assigned", function()
    local silent <close> = assert(require("lunode.tcp_server").listen("127.0.0.1", 0, { on_read = function() end }))
    local open = ('t = tcp "%d"'):format(select(2, silent:sock()))
    local code, out = run("-e", open, "-e", "t:line(0.01)", "-e", '"healthy"')
    assert.same({ 1, 'nil, "timed out", "ETIMEDOUT"' }, { code, out:match "([^\n]*)\n$" })
    assert.equal(0, (run("-e", open, "-e", "line = t:line(0.01)", "-e", "nil, 2", "-e", "pcall(error, 'x')")))
  end)

  it("is interrupted by SIGINT with exit code 130", function()
    for _, code in ipairs { "print 'on'; task.sleep(1000)", "print 'on'; while true do end" } do
      local p = lunode.start { "repl", "-e", "io.stdout:setvbuf 'no'", "-e", code, env = { HOME = tmp.dir() } }
      wait.till(function()
        return p:stdout():find "on\n"
      end)
      p:kill "INT"
      assert.equal(130, p:wait())
    end
  end)

  it("refuses wrong usage with exit code 2", function()
    for _, words in ipairs { { "--nope" }, { "-e" }, { "--format", "xml" }, { "-f" }, { "--timeout", "1" } } do
      local code, out, err = run(table.unpack(words))
      assert.same({ 2, "" }, { code, out })
      assert.matches("^lunode: [^\n]* %(see `lunode help repl`%)\n$", err)
    end
    local code, _, err = lunode.run { "run", "--repl", "-" }
    assert.equal(2, code)
    assert.matches("needs a script file", err)
  end)

  it("pokes a real server from a script", function()
    local server = redis.server()
    local script = tmp.write(tmp.dir() .. "/script.lua", ([[
      local r = redis "127.0.0.1:%d"
      for i = 1, 3 do r:rpush("list", i) end
      return r:lrange("list", 0, -1)
    ]]):format(server.port))
    assert.same({ 0, '["1","2","3"]\n', "" }, { run("--format", "json", "-f", script) })
  end)
end)
