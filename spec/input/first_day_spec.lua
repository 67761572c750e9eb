-- The mistakes of a first day. For each, the user sees the line of the script, the cause and a remedy.

local lunode = require "spec.support.lunode"
local redis = require "spec.support.redis"
local test = require "lunode.test"
local tmp = require "lunode.test.tmp"

-- Each way to run a source returns the process. The source is in the first line of its file.

local MODULES = 'local loop, store, tcp_client, tcp_server = require "lunode.loop", require "lunode.store", '
  .. 'require "lunode.tcp_client", require "lunode.tcp_server"; '

local function output(process)
  return process:stdout() .. process:stderr()
end

local function start(source, words, file)
  words.cwd = tmp.dir()
  tmp.write(words.cwd .. "/" .. (file or "user.lua"), source)
  return lunode.start(words)
end

local function script(source)
  return start(MODULES .. source, { "run", "user.lua" })
end

-- The source has the options of a server, to which a client sends a line.
local function server(source)
  return script(("local server = assert(tcp_server.listen('127.0.0.1', 0, { %s }))\n"):format(source) .. [[
    local host, port = server:sock()
    tcp_client.connect(host, port, {}):write "hello\n"]])
end

local function node_of(source, address)
  return start(source, { "run", "user.lua", "--data", "data", "--listen", address or "127.0.0.1:0" })
end

-- The source is a handler, which a client calls with one argument.
local function handler(source)
  local address = "127.0.0.1:" .. test.port()
  local process = node_of(([[return require("lunode.node").define { name = "n", start = function(self) ]]
    .. "self.peers:serve { put = print }; self:serve { ask = %s }\nend }"):format(source), address)
  test.till(function() return output(process):find(address, 1, true) or not process:is_alive() end, 60)
  lunode.run { "repl", "-e", ('peer("%s", { timeout = 60 }):ask "k"'):format(address) }
  return process
end

-- The source is the definition of a custom command, which a client calls with one key.
local function command(source)
  local port = test.port()
  local process = start(('require("lunode.kv").command("MINE", %s)'):format(source),
    { "kv", "--load", "user.lua", "--data", "data", "--listen", "127.0.0.1:" .. port })
  test.till(function() return output(process):find "redis%-cli" or not process:is_alive() end, 60)
  if process:is_alive() then
    return process, redis.connect("127.0.0.1", port):call("MINE", "k")
  end
  return process
end

local function spec(source)
  return start(source, { "test", "user_spec.lua" }, "user_spec.lua")
end

local function simulation(source)
  return spec(('sim_it("t", { seeds = 1 }, function(world) %s\nend)'):format(source))
end

local function run_spec(source)
  return start(source, { "run", "user_spec.lua" }, "user_spec.lua")
end

local function running(body)
  return ("{ arity = 2, keys = { 1, 1, 1 }, run = function(ctx, key) %s end }"):format(body)
end

local function connect(arguments)
  return ('tcp_client.connect("127.0.0.1", %d, %s)'):format(test.port(), arguments)
end

local DB = 'local db = store.open "data"; '

-- The name, the way to run it, the source, and the cause and the remedy in the output. `place` is the text that names
-- the script, where that is not its line.
local MISTAKES = {
  { "on_writeable", server, "on_writeable = print", "unknown option", "did you mean on_writable" },
  { "on_read with a decoder", server, 'decoder = "line", on_read = print', "not called", "use on_message" },
  { "writing a map", server, "on_read = function(conn) conn:write { a = 1 } end", "no list", "encode it" },
  { "writing a map as a line", server, 'decoder = "line", on_message = function(conn) conn:write { a = 1 } end',
    "no list", "encode it" },
  { "write(a, b)", server, 'on_read = function(conn, data) conn:write("a", data) end', "extra argument", "as a list" },
  { "sleep in a callback", server, 'on_read = function() require("lunode.task").sleep(1) end',
    "outside of a task", "task.spawn" },
  { "a port in use", script, 'local _, port = tcp_server.listen("127.0.0.1", 0, {}):sock(); '
    .. 'assert(tcp_server.listen("127.0.0.1", port, {}))', "already in use", "choose another port" },
  { "no return before node.define", node_of, 'require("lunode.node").define { name = "n", start = print }',
    "returns no node", "end it with `return node.define", place = "user.lua" },
  { "an unknown member", handler, 'function() self.peers:call("n9", "put", {}) end', "no member n9", "the ids are n1" },
  { "kv.command with only a function", command, "function() end", "command MINE", "needs a table of options" },
  { "the spec's module in a simulated node", simulation,
    'local loop = require "lunode.loop"; world:node("a", function() loop.timer(1, print) end); world:run(2)',
    "from outside the simulation", "require the module inside" },
  { "lunode run of a spec", run_spec, 'it("t", print)', "is a spec", "lunode test user_spec.lua" },
  { "conn.write with a dot", server, "on_read = function(conn, data) conn.write(data) end",
    "lunode.conn expected", "with a colon: conn:write(data)" },
  { "on_read without conn", server, "on_read = function(data) print(data:upper()) end",
    "gets the connection first", "function(conn, data)" },
  { "on_data", server, "on_data = print", "unknown option", "did you mean on_read" },
  { "conn.data never set", server, "on_read = function(conn, data) conn.data.buffer = data end",
    "conn.data is nil", "conn.data = {} in on_connect" },
  { "a timer's arguments swapped", script, "loop.timer(print, 1)", "number expected", "loop.timer(delay, fn" },
  { "timer:cancel", script, "loop.timer(1, print):cancel()", "no method 'cancel'", "did you mean close" },
  { "assert(db:put())", script, DB .. 'assert(db:put("a", "b"))', "has no result", "remove the assert" },
  { "put of a table", script, DB .. 'db:put("a", { 1 })', "string expected", "encode a table with" },
  { "a store opened twice", script, DB .. 'assert(store.open "data")', "which is this one", "share the open store" },
  { "peers:broadcast", handler, 'function() self.peers:broadcast("put", {}) end',
    "no method 'broadcast'", "did you mean all" },
  { "redis.call in a command", command, running 'return redis.call("GET", key)', "only scripts of EVAL", "ctx:call" },
  { "a handler without ctx", handler, "function(key) return self.store:get(key) end",
    "one parameter too few", "the first must be ctx" },
  { "peers:call without a list", handler, 'function(_, key) return self.peers:call(self.id, "put", key) end',
    "got a string", "must be a list, such as" },
  { 'a command without the flag "write"', command, running 'return ctx:call("SET", key, "v")',
    "a command that writes", 'needs the flag "write"' },
  { "put without commit", script, 'store.open("data", { group_commit = false }):put("a", "b")', "writes are discarded",
    "call commit" },
  { "begin under group commit", script, DB .. "db:begin()", "commits by itself", "use store:transaction" },
  { "a reply returned from on_read", server, "on_read = function(_, data) return data end",
    "is not sent", "call conn:write" },
  { "a refused connect with only on_read", script, connect "{ on_read = function() end }",
    "Connection refused", "add on_connect or on_close" },
  { "options as a fourth argument of connect", script, connect "{}, { tls = true }",
    "extra argument", "in the table of the callbacks" },
  { "ipairs(self.peers)", handler, "function() for _, peer in ipairs(self.peers) do print(peer) end end",
    "not a list", "self.members" },
  { "a command that returns a record", command, running 'return { name = "ann" }', "not sent", "resp.map" },

  { "an assertion in a callback that nothing waits for", spec,
    'it("t", function() require("lunode.loop").timer(60, function() assert.equal(1, 2) end) end)',
    "the test left this active", "wait for its callback with test.till" },
  { "busted's old done", spec, 'it("t", function(done) done() end)', "nil value (local 'done')", "in place of `done`" },
  { "a simulated server on 127.0.0.1", simulation,
    'world:node("a", function() require("lunode.tcp_server").listen("127.0.0.1", 7000, {}) end); world:node("b", '
    .. 'function() require("lunode.tcp_client").connect("a", 7000, { on_connect = function(_, err) assert(not err, '
    .. "err) end }) end); world:run(2)", "Connection refused", "a listens only on 127.0.0.1; listen on 0.0.0.0" },
  { "a world that never runs", simulation, 'world:node("a", function() assert.equal(1, 2) end)', "node a never ran",
    "call world:run" },
}

-- More mistakes with the same causes.
local SIBLINGS = {
  { "a wrong module", script, 'require "lunode.leveldb"', 'did you mean "lunode.store"' },
  { "a module that is not required", script, "json.encode {}", 'require "lunode.json"' },
  { "a function of another module", script, "loop.sleep(1)", "task.sleep(" },
  { "a misspelt method in a task", script, DB .. 'require("lunode.task").spawn(function() db:comit() end)',
    "did you mean commit" },
  { "a table in place of a number", script,
    'require("lunode.task").run(function() require("lunode.task").sleep {} end)', "got table" },
  { "a task that raises a table", script, 'require("lunode.task").spawn(function() error { message = "full" } end)',
    "lunode: full\n" },
  { "a wrong method in start", node_of,
    'return require("lunode.node").define { name = "n", start = function(self) self.store:set("a", 1) end }',
    "did you mean put" },
  { "a wrong module in start", node_of,
    'return require("lunode.node").define { name = "n", start = function() require "lunode.server" end }',
    'did you mean "lunode.tcp_server"' },
  { "a wrong method in a simulated node", simulation,
    'world:node("a", function() require("lunode.loop").timer(1, print):cancel() end); world:run(2)',
    "did you mean close" },
  { "a wrong method in a simulated callback", simulation,
    'world:node("a", function() require("lunode.loop").timer(1, function(t) t:cancel() end) end); world:run(2)',
    "did you mean close" },
  { "a wrong function in a simulated task", simulation,
    'world:node("a", function() require("lunode.task").spawn(function() require("lunode.task").slep(1) end) end); '
    .. "world:run(2)", "task.sleep(" },
  { "an option of http.get", script, 'require("lunode.http").get("http://127.0.0.1/", { redirect = 3 })',
    "did you mean redirects" },
  { "a port in use by UDP", script, 'local udp = require "lunode.udp"; local _, port = udp.bind("127.0.0.1", 0, {})'
    .. ':sock(); assert(udp.bind("127.0.0.1", port, {}))', "choose another port" },
  { "a world in a plain it", spec, 'it("t", function(world) world:run(1) end)', "use sim_it" },
  { "a simulated client of 127.0.0.1", simulation,
    'world:node("a", function() require("lunode.tcp_server").listen("0.0.0.0", 7000, {}) end); world:node("b", '
    .. 'function() require("lunode.tcp_client").connect("127.0.0.1", 7000, { on_connect = function(_, err) assert(not '
    .. "err, err) end }) end); world:run(2)", 'to reach a, connect to "a"' },
  { "a wrong method of the world", simulation, 'world:partiton { isolate = "a" }', "did you mean partition" },
  { "the workload of a simulated service", simulation,
    'require("lunode.service").simulate(world, require("lunode.test.tmp").write("s.lua", '
    .. '"return require(\'lunode.service\').define { name = \'s\' }")):workload "register"', "world:workload(" },
}

for _, list in ipairs { MISTAKES, SIBLINGS } do
  for _, mistake in ipairs(list) do
    it("explains " .. mistake[1], function()
      local process = mistake[2](mistake[3])
      local function missing()
        local text = output(process)
        for i = 4, #mistake do
          if not text:find(mistake[i], 1, true) then
            return mistake[i]
          end
        end
        return not text:find(mistake.place or "user[_%a]*%.lua:1%f[%D]") and "the place" or nil
      end
      pcall(test.till, function() return not (process:is_alive() and missing()) end, 20)
      assert.is_nil(missing(), output(process))
      assert.is_nil(output(process):match "table: 0x")
    end)
  end
end

it("names the prompt's line after a tail call", function()
  local _, _, err = lunode.run { "repl", "-e", 'require("lunode.loop").timer(print, 1)' }
  assert.matches("^prompt:1: bad argument #1 to 'timer'.*\nhint: the call is loop.timer", err)
end)

sim_it("names the handler in a simulated node too", { seeds = 1 }, function(world)
  local reported
  world:node("a", function()
    require("lunode.loop").on_error(function(text) reported = text end)
    require("lunode.rpc").serve("0.0.0.0:7000", { ask = function(key) return key:upper() end })
    require("lunode.task").spawn(function() require("lunode.rpc").peer("a:7000"):call("ask", { "k" }) end)
  end)
  world:run(1)
  assert.matches("in the handler of 'ask' at .*first_day_spec.lua:%d+; it has one parameter too few", reported)
end)

it("searches only once for the hint to an error that repeats", function()
  local suggest, tracebacks = require "lunode.errors.suggest", require "lunode.errors.traceback"
  local json, meant = require "lunode.json", spy.on(suggest, "meant")
  finally(function() meant:revert() end)
  for _ = 1, 3 do
    assert.matches("hint: lunode has json.encode", select(2, xpcall(function() json.encod() end, tracebacks.add)))
  end
  assert.spy(meant).was_called(1)
end)

it("leaves a correct script alone", function()
  local process = script([[
    local server = tcp_server.listen("127.0.0.1", 0, { on_read = function(conn, data)
      conn:write(data)
      return data
    end })
    local host, port = server:sock()
    local conn = tcp_client.connect(host, port, { on_read = function(conn)
      server:close()
      return conn:close()
    end })
    conn:write "hello"
    tcp_client.connect(host, port, { on_read = function() end }):abort()
    assert(conn.transmit == nil)
    assert(select(2, pcall(function() conn:transmit() end)):find "%(method 'transmit'%)$")
    assert(not package.loaded["lunode.errors.advice"])
  ]] .. connect "{ on_read = function() end, on_close = function() end }")
  assert.equal(0, process:wait(60))
  assert.equal("", output(process))
end)

it("leaves a correct command alone, and fails a wrong one", function()
  local process, reply = command(running 'return { table.pack(key), {}, ctx:call("MGET", key) }, "unused", 3')
  assert.equal("k", reply[1][1])
  assert.is_nil(process:stderr():match "warn")
  assert.matches("^ERR", select(2, command(running 'return { name = "ann" }')).err)
end)
