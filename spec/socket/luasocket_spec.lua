-- lunode.socket against LuaSocket itself: each scenario runs on both TCP objects and must return the same values.

local luasocket = require "socket"
local socket = require "lunode.socket"
local task = require "lunode.task"

-- The peer is a blocking LuaSocket object, so the loop has to send what is queued before the peer reads.
local function flush()
  task.yield()
  task.yield()
end

local function transcript(create, scenario)
  local server, results = assert(luasocket.bind("127.0.0.1", 0)), {}
  local client, host, port = create(), server:getsockname()
  local function note(...)
    results[#results + 1] = table.pack(...)
  end
  client:settimeout(30)
  note(client:connect(host, port))
  local peer = assert(server:accept())
  peer:settimeout(30)
  server:close()
  scenario(client, peer, note)
  note(client:close())
  peer:close()
  return results
end

local function same(name, scenario)
  it(name, function()
    assert.same(transcript(luasocket.tcp, scenario), transcript(socket.tcp, scenario))
  end)
end

describe("lunode.socket behaves as LuaSocket when it", function()
  same("receives lines, counts and the rest, with and without a prefix", function(client, peer, note)
    peer:send "one\r\n\nt\rwo\n0123456789rest\r\n"
    peer:close()
    note(client:receive())
    note(client:dirty())
    note(client:receive "*l")
    note(client:receive("*line", "\r>"))
    note(client:receive(0))
    note(client:receive "3")
    note(client:receive(5, "ab"))
    note(client:receive(1, "longer"))
    note(client:receive(4.0))
    note(client:receive("*a", ">"))
    note(client:dirty())
    note(client:receive "*a")
    note(client:receive("*a", ">"))
    note(client:receive())
  end)

  same("receives random patterns until the peer closes", function(client, peer, note)
    local rng, bytes = require("lunode.sim.random").new(1, "patterns"), {}
    for i = 1, 20000 do bytes[i] = rng:pick { "a", "b", "c", "\0", "\r", "\n" } end
    peer:send(table.concat(bytes))
    peer:close()
    repeat
      local data, err, partial = client:receive(rng:pick { "*l", rng:integer(0, 99) }, rng:pick { "", "prefix" })
      note(data, err, partial)
    until not data
  end)

  same("times out with the partial result, and continues", function(client, peer, note)
    peer:send "first\npart"
    note(client:receive())
    for _, seconds in ipairs { 0, 0.01 } do
      note(client:settimeout(seconds))
      note(client:receive("*l", ">"))
    end
    client:settimeout(nil)
    client:settimeout(0.01, "t")
    note(client:gettimeout())
    note(client:receive "*a")
    client:settimeout(30, "t")
    peer:send "ial\n"
    note(client:receive("*l", "part"))
  end)

  same("sends ranges of a string", function(client, peer, note)
    for _, range in ipairs { {}, { 3 }, { 2, 4 }, { -2 }, { 1, -3 }, { 0, 99 }, { -99, 1 }, { 4, 2 }, { 9 } } do
      note(client:send("abcdef", table.unpack(range)))
    end
    note(client:send "")
    note(client:send(42))
    note(client:shutdown "send")
    flush()
    note(peer:receive "*a")
    note(client:send "late")
    peer:send "reply\n"
    note(client:receive())
  end)

  same("is reset by the peer", function(client, peer, note)
    peer:setoption("linger", { on = true, timeout = 0 })
    peer:close()
    note(client:receive "*a")
    note(client:send "x")
  end)

  same("is used after close", function(client, peer, note)
    client:send "last words"
    client:close()
    flush()
    note(peer:receive "*a")
    note(client:receive("*l", ">"))
    note(client:send "x")
  end)

  same("reports its addresses and takes options", function(client, peer, note)
    local host, port, family = client:getpeername()
    note(host, family, port == tonumber((select(2, peer:getsockname()))))
    host, port, family = client:getsockname()
    note(host, family, tonumber(port) == select(2, peer:getpeername()))
    for _, enabled in ipairs { true, false } do
      note(client:setoption("tcp-nodelay", enabled))
      note(client:setoption("keepalive", enabled))
    end
    note((pcall(client.setoption, client, "nonsense", true)))
    note((pcall(client.receive, client, "line")))
    note((pcall(client.receive, client, -1)))
  end)

  it("is refused a connection", function()
    local bound = luasocket.tcp() -- holds a port on which nothing listens
    assert(bound:bind("127.0.0.1", 0))
    local host, port = bound:getsockname()
    assert.same({ luasocket.tcp():connect(host, port) }, { socket.tcp():connect(host, port) })
    bound:close()
  end)
end)

describe("lunode.socket.install", function()
  it("replaces socket.unix with objects that let the loop run, also in a node", function()
    local tmp = require "lunode.test.tmp"
    local SCRIPT = [[require("lunode.socket").install()
      local unix, task = require "socket.unix", require "lunode.task"
      local function main()
        local server <close> = assert(task.listen("unix:db.sock", 0, {}, function(stream) stream:write "hello\n" end))
        for _, client in ipairs { unix(), unix.stream(), unix.tcp() } do
          assert(not client:connect "missing.sock" and client:connect "db.sock")
          io.write(client:receive(), " ")
          client:close()
        end
        print(select(2, pcall(unix.dgram)):match "does not provide")
        os.exit(0)
      end
    ]]
    local NODE = 'return require("lunode.node").define { name = "n", start = function() task.spawn(main) end }'
    for _, case in ipairs { { "task.run(main)" }, { NODE, "--listen=127.0.0.1:0" } } do
      local dir = tmp.dir()
      tmp.write(dir .. "/main.lua", SCRIPT .. case[1])
      local code, out, err = require("spec.support.lunode").run { "run", "main.lua", case[2], cwd = dir }
      assert.equal(0, code, err)
      assert.matches("hello hello hello does not provide\n$", out)
    end
  end)

  it("refuses to replace a LuaSocket that is already loaded", function()
    assert.error_matches(socket.install, "LuaSocket is already loaded")
  end)
end)
