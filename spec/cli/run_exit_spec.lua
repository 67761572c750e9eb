-- A failure of a plain script's background work makes it exit with 1. An error in serving a client does not.
local lunode = require "spec.support.lunode"
local tmp = require "lunode.test.tmp"

local PRELUDE = [[
  local loop, task = require "lunode.loop", require "lunode.task"
  local tcp_client, tcp_server = require "lunode.tcp_client", require "lunode.tcp_server"
  local function boom() error "boom" end
  local function port_of(server) return (select(2, server:sock())) end
  -- A client that sends a line, and closes the server when it has been disconnected.
  local function visit(server)
    local conn = tcp_client.connect("127.0.0.1", port_of(server), {
      on_read = function() end, on_close = function() server:close() end,
    })
    conn:write "hello\r\n"
  end
  local function greeter()
    local server
    server = assert(tcp_server.listen("127.0.0.1", 0, { on_connect = function(conn)
      conn:write "hello\r\n"
      conn:close()
      server:close()
    end }))
    return port_of(server)
  end
]]

describe("a plain script", function()
  local dir

  before_each(function()
    dir = tmp.dir()
  end)

  local function run(text)
    return lunode.run { "run", tmp.write(dir .. "/script.lua", PRELUDE .. text), cwd = dir, seconds = 8 }
  end

  local function check(expected, text)
    local code, out, err = run(text .. '\nloop.timer(0, function() io.write "went on" end)')
    assert.same({ expected, "went on" }, { code, out }, err)
    assert.matches("boom", err)
  end

  for name, text in pairs {
    ["a task"] = "task.spawn(boom)",
    ["a timer"] = "loop.timer(0, boom)",
    ["a task that a timer has started"] = "loop.timer(0, function() task.spawn(boom) end)",
    ["a deferred function"] = "loop.defer(boom)",
    ["a call of loop.report"] = 'loop.report "boom"',
    ["a handler of loop.on_error"] = "loop.on_error(boom) loop.defer(error)",
    ["a client's on_connect"] = 'tcp_client.connect("127.0.0.1", greeter(), { on_connect = boom })',
    ["a client's on_message"] = 'tcp_client.connect("127.0.0.1", greeter(), { decoder = "line", on_message = boom })',
    ["a client's task.handler"] = [[tcp_client.connect("127.0.0.1", greeter(),
      { decoder = "line", on_message = task.handler(boom) })]],
    ["one task, although another failed one is joined twice"] = [[local other = task.spawn(boom) task.spawn(boom)
      task.spawn(function() task.yield() pcall(other.join, other) pcall(other.join, other) end)]],
  } do
    it("goes on, and exits with 1, after an error in " .. name, function()
      check(1, text)
    end)
  end

  local function listening(options)
    return ('visit(assert(tcp_server.listen("127.0.0.1", 0, { %s })))'):format(options)
  end

  for name, text in pairs {
    ["a server's on_connect"] = listening "on_connect = boom",
    ["a server's on_read"] = listening "on_read = boom",
    ["a server's on_message"] = listening 'decoder = "line", on_message = boom',
    ["a server's on_error"] = listening 'decoder = "line", on_message = boom, on_error = boom',
    ["a server's task.handler"] = listening 'decoder = "line", on_message = task.handler(boom)',
    ["a handler of task.listen"] = 'visit(assert(task.listen("127.0.0.1", 0, nil, boom)))',
    ["a handler of datagrams"] = [[local socket = assert(require("lunode.udp").bind("127.0.0.1", 0,
      { on_message = function(own) own:close() boom() end }))
      socket:send("hello", socket:sock())]],
    ["an HTTP handler"] = [[local http = require "lunode.http"
      local server = assert(http.listen("127.0.0.1:0", { ["GET /"] = boom }))
      task.spawn(function()
        assert(http.get("http://" .. server:address()).status == 500)
        server:close(0)
      end)]],
    ["an RPC handler"] = [[local rpc = require "lunode.rpc"
      local server = assert(rpc.serve("127.0.0.1:0", { boom = boom }))
      task.spawn(function()
        local peer <close> = rpc.peer(server:address())
        assert(not peer:call "boom")
        server:close()
      end)]],
    ["a task that a server's callback has started"] = listening "on_read = function(c) task.spawn(boom) c:close() end",
    ["a timer that a handler has set"] = 'visit(assert(task.listen("127.0.0.1", 0, nil, function() '
      .. "loop.timer(0, function() loop.defer(boom) end) end)))",
    ["supervised work"] = [[local runs = 0
      task.supervise(function()
        runs = runs + 1
        if runs == 1 then loop.timer(0, boom) task.sleep(60) elseif runs == 2 then boom() end
      end)]],
    ["a task that is joined later"] = [[local failing = task.spawn(boom)
      task.spawn(function() task.yield() assert(not pcall(failing.join, failing)) end)]],
  } do
    it("exits with 0 after an error in " .. name, function()
      check(0, text)
    end)
  end

  it("exits with 0 if loop.on_error has taken the error, and with the code that it gives to os.exit", function()
    assert.same({ 0, "", "" }, { run "loop.on_error(function() end) task.spawn(boom) loop.timer(0, boom)" })
    assert.equal(0, (run "loop.defer(boom) loop.defer(function() os.exit(0) end)"))
  end)

  it("keeps an earlier failure when it stops at SIGTERM", function()
    local STOP = [[loop.signal("TERM", loop.stop) loop.timer(60, print) os.execute("kill " .. loop.process().pid)]]
    assert.equal(0, (run(STOP)))
    assert.equal(1, (run('loop.report "boom" ' .. STOP)))
  end)

  it("stores its last writes after a failed timer", function()
    local OPEN = 'local db = assert(require("lunode.store").open "data") '
    local code, _, err = run(OPEN .. 'loop.timer(0, boom) loop.run() db:put("a", "1")')
    assert.equal(1, code)
    assert.not_matches("discarded", err)
    assert.same({ 0, "1\n", "" }, { run(OPEN .. 'print((db:get "a"))') })
  end)
end)
