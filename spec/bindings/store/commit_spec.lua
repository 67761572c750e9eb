-- What a script and its clients see of writes that were not committed.

local lunode = require "spec.support.lunode"
local sim = require "lunode.sim"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"
local process = require "lunode.test.process"
local wait = require "lunode.test.wait"

describe("a before_sleep hook that raises", function()
  local SERVER = [[
    local loop = require "lunode.loop"
    local db, hook, late = assert(require("lunode.store").open("data", { group_commit = false })), nil, nil
    loop.on_error(function() end)
    loop.before_sleep(function()
      local fn = hook
      hook = nil
      if fn then fn() end
    end)
    loop.before_sleep(function()
      if late then late:write "OK\n" end
      late = nil
    end)
    local function commit() db:commit(true) end
    local requests = {
      reply = function() hook = commit return "OK" end,
      close = function(conn) hook = commit conn:close() end,
      later_hook = function(conn) hook, late = commit, conn end,
      earlier_commit = function() pcall(db.commit, db, true) hook = error return "OK" end,
      handled = function() hook = function() pcall(db.commit, db, true) end return "OK" end,
      unrelated = function() hook = error return "OK" end,
    }
    local server = assert(require("lunode.tcp_server").listen(arg[1], arg[2], { decoder = "line",
      on_message = function(conn, name)
        pcall(db.put, db, "key", ("x"):rep(300000)) -- it raises once a commit has failed
        return requests[name](conn)
      end,
    }))
    print((select(2, server:sock())))]]
  local EXPECTED = {
    reply = "ECONNRESET", close = "ECONNRESET", later_hook = "ECONNRESET", earlier_commit = "ECONNRESET",
    handled = "OK", unrelated = "OK",
  }

  -- All connections are open from the start, so the idle ones must survive the failures of the others.
  local function ask(connect, host, port, names, outcomes)
    local streams = {}
    for i in ipairs(names) do
      streams[i] = assert(connect(host, port))
    end
    for i, name in ipairs(names) do
      local stream <close> = streams[i]
      stream:write(name .. "\n")
      local line, _, code = stream:read_line()
      outcomes[name] = line or code
    end
  end

  it("drops the output of only the iteration in which a commit has failed, in the simulator", function()
    local world, outcomes = sim.new(), {}
    world:node("server", tmp.write(tmp.dir() .. "/server.lua", SERVER), { "0.0.0.0", 7000 })
    world:run(1)
    world:fault { kind = "disk_eio", nodes = { "server" } }
    local client = world:node("client"):require "lunode.task"
    client.spawn(ask, client.connect, "server", 7000,
      { "reply", "close", "later_hook", "earlier_commit", "handled", "unrelated" }, outcomes)
    world:run(5)
    assert.same(EXPECTED, outcomes)
  end)

  for name, expected in pairs(EXPECTED) do
    it(("gives a real client %s in the case '%s'"):format(expected, name), function()
      local dir, outcomes = tmp.dir(), {}
      tmp.write(dir .. "/server.lua", SERVER)
      local server = process.start {
        "sh", "-c", 'trap "" XFSZ; ulimit -f 200; exec "$0" run server.lua 127.0.0.1 0', lunode.bin, cwd = dir,
      }
      ask(task.connect, "127.0.0.1", wait.till(function() return tonumber(server:stdout()) end), { name }, outcomes)
      assert.equal(expected, outcomes[name])
    end)
  end
end)

describe_both("a group commit", function(world)
  it("precedes what on_writable writes to another connection", function()
    local conns, marks, early = {}, {}, 0
    local hook = world.loop.before_sleep(function()
      for conn, size in pairs(marks) do
        early = early + math.max(0, conn:stats().bytes_written - size)
      end
      marks = {}
    end)
    local function write(conn)
      marks[conn] = marks[conn] or conn:stats().bytes_written + conn:stats().queued
      conn:write "OK"
    end
    local server = assert(world.tcp_server.listen(world.address, 0, { high = 1, low = 1,
      on_connect = function(conn) table.insert(conns, conn) end,
      on_writable = function(conn)
        if conn == conns[1] then write(conns[2]) end
      end,
    }))
    local _, port = server:sock()
    local received, clients = 0, {}
    for i = 1, 2 do
      clients[i] = world.tcp_client.connect(world.address, port, {
        on_read = function(_, data) received = received + #data end,
      })
    end
    world:till(function() return conns[2] end)
    world.loop.defer(function()
      write(conns[1])
      write(conns[2])
    end)
    world:till(function() return received == 6 end)
    for _, object in ipairs { hook, server, clients[1], clients[2], conns[1], conns[2] } do
      object:close()
    end
    assert.equal(0, early)
  end)
end)

describe("uncommitted writes", function()
  local function script(ending, options)
    local text = 'local db = assert(require("lunode.store").open("data", %s)) db:put("a", "1")\n%s'
    return tmp.write(tmp.dir() .. "/put.lua", text:format(options or "{ group_commit = false }", ending))
  end

  local function log_of(...)
    local code, _, err = lunode.run { "run", script(...), cwd = tmp.dir() }
    assert.equal(0, code, err)
    return err
  end

  for _, ending in ipairs { "db:close()", "local _ <close> = db" } do
    it("raise an error with the script's line at " .. ending, function()
      local code, _, err = lunode.run { "run", script(ending), cwd = tmp.dir() }
      assert.matches("^1 [^\n]*put.lua:2: store:close: [^\n]*commit or rollback", code .. " " .. err)
    end)
  end

  it("leave the store closed after that error", function()
    assert.equal("", log_of [[assert(not pcall(db.close, db)) db:close()
      assert(not assert(require("lunode.store").open "data"):get "a")]])
  end)

  it("do not replace another error that closes the store", function()
    assert.matches("^[^\n]*store:close: [^\n]*call commit first\n$",
      log_of [[assert(select(2, pcall(function() local _ <close> = db error("first", 0) end)) == "first")]])
  end)

  it("get only a warning in stored code of an earlier version", function()
    assert.matches("^[^\n]*put.lua:2: store:close: [^\n]*\n$",
      log_of 'require("lunode.migrations.retired").follow(function() return true end) db:close()')
  end)

  for _, ending in ipairs { "return", "os.exit(0)", "os.exit(0, true)", "db = nil collectgarbage()" } do
    it("get one warning at " .. ending, function()
      assert.matches("^[^\n]*call commit first\n$", log_of(ending))
    end)
  end

  it("get none after a commit or a rollback, under a log, or in memory", function()
    assert.equal("", log_of "db:commit()")
    assert.equal("", log_of "db:rollback() db:close()")
    assert.equal("", log_of 'db:commit() db:begin() db:put("a", "2") db:delete "b" db:rollback() db:close()')
    assert.equal("", log_of "db:advance(1) db:close()")
    assert.equal("", log_of("db:close()", '{ engine = "memory", group_commit = false }'))
  end)

  it("get none while the rows of a committed range deletion are being removed", function()
    assert.equal("", log_of [[for i = 1, 20000 do db:put("k" .. i, "") end
      db:commit() db:delete_range("k", "l") db:commit() db:close()]])
  end)

  it("raise the error of close in the simulator too", function()
    local world = sim.new()
    local node = world:node("n", script 'print(pcall(function() db:close() end))')
    world:run(1)
    assert.matches("false.*put.lua:2: store:close: ", node:output())
  end)
end)
