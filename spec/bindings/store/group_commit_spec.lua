-- The group commit of a script's store. The same server runs in the simulator and in a process.

local cleanup = require "lunode.test.cleanup"
local kit = require "spec.contract.kit"
local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local sim = require "lunode.sim"
local store = require "lunode.store"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

-- Each request writes a large row, and is answered with OK.
local SERVER = [[
  local loop = require "lunode.loop"
  local db, late = assert(require("lunode.store").open("data")), nil
  loop.on_error(function() end)
  local function put(conn)
    db:put("key", ("x"):rep(300000))
    conn:write "OK\n"
  end
  loop.before_sleep(function()
    if late then put(late) end
    late = nil
  end)
  local requests = {
    handler = put,
    later_hook = function(conn) late = conn end,
    timer = function(conn) loop.timer(0, function() put(conn) end) end,
    unsynced_commit = function(conn) put(conn) db:commit() end,
    snapshot = function(conn) put(conn) db:snapshot():close() end,
    close = function(conn) put(conn) db:close() end,
  }
  local server = assert(require("lunode.tcp_server").listen(arg[1], arg[2], { decoder = "line",
    on_message = function(conn, name)
      if name == "get" then return db:get "key" and "stored" or "lost" end
      requests[name](conn)
    end,
  }))
  print((select(2, server:sock())))]]
local REQUESTS = { "handler", "later_hook", "timer", "unsynced_commit", "snapshot", "close" }

local function ask(connect, host, port, request)
  local stream <close> = assert(connect(host, port))
  stream:write(request .. "\n")
  return (stream:read_line())
end

for _, request in ipairs(REQUESTS) do
  describe(("the write of the case '%s'"):format(request), function()
    local function simulate(seed)
      local world = sim.new { seed = seed }
      world:node("server", tmp.write(tmp.dir() .. "/server.lua", SERVER), { "0.0.0.0", 7000 })
      world:run(1)
      local client = world:node("client"):require "lunode.task"
      return world, function(name)
        local reply, is_done
        client.spawn(function()
          reply, is_done = ask(client.connect, "server", 7000, name), true
        end)
        world:run_until(function() return is_done end)
        return reply
      end
    end

    it("survives a power cut just after its reply", function()
      for seed = 1, 4 do
        local world, call = simulate(seed)
        assert.equal("OK", call(request))
        world:crash "server"
        world:restart "server"
        world:run(1)
        assert.equal("stored", call "get")
      end
    end)

    it("gets no reply from a simulated node whose disk fails, which exits", function()
      local world, call = simulate(1)
      world:fault { kind = "disk_eio", nodes = { "server" } }
      assert.is_nil(call(request))
      assert.matches("group commit has failed: .*Input/output error", world:get("server"):output "stderr")
    end)

    it("gets no reply from a process that cannot store it, which exits", function()
      local dir = tmp.dir()
      tmp.write(dir .. "/server.lua", SERVER)
      local server = process.start {
        "sh", "-c", 'ulimit -f 200; exec "$0" run server.lua 127.0.0.1 0', lunode.bin, cwd = dir,
      }
      assert.is_nil(ask(task.connect, "127.0.0.1", wait.till(function() return tonumber(server:stdout()) end), request))
      assert.equal(1, server:wait())
      assert.matches("^lunode: exiting, because a group commit has failed: [^\n]*File too large[^\n]*\n$",
        server:stderr())
    end)
  end)
end

kit.describe("a store that commits in groups", function(world)
  local function open()
    local db = assert(world.store.open(world.directory()))
    cleanup.add(function() db:close() end)
    return db
  end

  it("stores the writes of an iteration in one batch, and none in an idle one", function()
    local db, is_later = open(), false
    local before = db:stats().batches
    world.loop.defer(function() db:put("a", "1") end)
    world.loop.defer(function() db:delete "b" end)
    world.loop.timer(0.01, function() is_later = true end)
    kit.till(world, function() return is_later end)
    assert.same({ 0, 1 }, { db:pending(), db:stats().batches - before })
  end)

  it("refuses the methods that would undo or divide a batch, and names the remedy", function()
    local db = open()
    assert.error_matches(function() db:begin() end, "use store:transaction")
    assert.error_matches(function() db:rollback() end, "use store:transaction")
    assert.error_matches(function() db:advance(1) end, "group_commit = false")
  end)

  it("reads, but does not write, a directory that was written under a log", function()
    local dir = world.directory()
    local logged = assert(world.store.open(dir, { group_commit = false }))
    logged:put("a", "1")
    logged:advance(1)
    logged:sync()
    logged:close()
    local db <close> = assert(world.store.open(dir))
    assert.equal("1", db:get "a")
    assert.error_matches(function() db:put("a", "2") end, "group_commit = false")
  end)

  it("gives earlier code no rollback past the end of a batch", function()
    local retired = require "lunode.migrations.retired"
    local db <close> = assert(retired.open_store(world.store.open, world.directory(), { group_commit = true }))
    db:begin()
    db:put("a", "undone")
    db:rollback()
    db:put("b", "kept")
    kit.till(world, function() return db:pending() == 0 end)
    assert.error_matches(function() db:rollback() end, "use store:transaction")
    assert.same({ "b", "kept" }, db:collect())
  end)

  it("commits the writes of new code to a store that earlier code has opened, unless that chose otherwise", function()
    local retired = require "lunode.migrations.retired"
    local function open_earlier(options)
      return assert(retired.open_store(world.store.open, world.directory(), options))
    end
    local default <close> = open_earlier()
    local manual <close> = open_earlier { group_commit = false }
    local logged <close> = open_earlier()
    logged:advance(1)
    for _, db in ipairs { manual, logged, default } do
      db:put("a", "1")
    end
    kit.till(world, function() return default:pending() == 0 end)
    assert.is_true(manual:pending() > 0)
    manual:commit()
    logged:advance(2)
  end)

  it("commits what on_close writes, although nothing else happens", function()
    local db, is_written = open(), false
    local server = kit.listen(world, {})
    local conn = kit.connect(world, select(2, server:sock()), { on_close = function()
      db:delete_range("a", "b")
      is_written = true
    end })
    conn:close()
    server:close()
    kit.till(world, function() return is_written and db:stats().batches > 0 end)
  end)
end)

describe("a script that ends after a write", function()
  local function stored(ending)
    local dir = tmp.dir()
    local text = 'db = require("lunode.store").open "data" db:put("a", "1") ' .. ending
    local _, _, err = lunode.run { "run", tmp.write(dir .. "/put.lua", text), cwd = dir }
    local db <close> = assert(store.open(dir .. "/data"))
    return db:get "a", err
  end

  it("commits it, even if it has dropped the store", function()
    assert.same({ "1", "" }, { stored "" })
    assert.same({ "1", "" }, { stored "db = nil collectgarbage()" })
  end)

  it("commits it at a successful os.exit", function()
    for _, ending in ipairs { "os.exit()", "os.exit(0)", "os.exit(true, true)" } do
      assert.same({ "1", "" }, { stored(ending) })
    end
  end)

  it("discards it with a warning at a failure, because the iteration is incomplete", function()
    for _, ending in ipairs { "error 'stop'", "os.exit(3)", "os.exit(false, true)" } do
      local value, err = stored(ending)
      assert.is_nil(value)
      assert.matches("its last writes are discarded", err)
    end
  end)

  it("fails with the cause if the exit cannot store it", function()
    local dir = tmp.dir()
    tmp.write(dir .. "/put.lua", 'db = require("lunode.store").open "data" db:put("a", ("x"):rep(300000)) os.exit()')
    local code, _, err = process.run { "sh", "-c", 'ulimit -f 200; exec "$0" run put.lua', lunode.bin, cwd = dir }
    assert.equal(1, code)
    assert.matches("the last writes cannot be stored: .*File too large", err)
  end)

  it("fails in the simulator too", function()
    local world = sim.new()
    local node = world:node("n", function()
      local db = assert(require("lunode.store").open "data")
      require("lunode.loop").timer(2, function() db:put("a", "1") os.exit(0) end)
    end)
    world:run(1)
    world:fault { kind = "disk_eio" }
    world:run(2)
    assert.equal(1, node.exit_code)
    assert.matches("the last writes cannot be stored: .*Input/output error", node:output "stderr")
  end)
end)
