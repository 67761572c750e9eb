-- describe_both: the same tests, on real sockets and in the simulator.

local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local tmp = require "lunode.test.tmp"

describe_both("a world", function(world)
  -- A port that is free on the real world is so in a simulated one.
  local port

  before_each(function()
    port = ports.free()
  end)

  local function echo(words)
    local got, closed
    world.tcp_client.connect("127.1.0.1", port, {
      on_connect = function(conn, err)
        if not err then
          conn:write(words)
        end
      end,
      on_read = function(conn, data)
        got = data
        conn:close()
      end,
      on_close = function(_, err)
        closed = err or "in good order"
      end,
    })
    world:till(function()
      return closed
    end)
    return got
  end

  local function start()
    local server = world:node("server", "examples/echo_server.lua", { "127.1.0.1:" .. port })
    world:till(function()
      return server:output():find("listening", 1, true)
    end)
    return server
  end

  it("runs a script as a node", function()
    assert.equal("127.1.0.1", start().address)
    assert.equal("hello", echo "hello")
  end)

  it("takes logger.traceback for a script's own handler of errors", function()
    local node = world:node("n", tmp.write(tmp.dir() .. "/logs.lua", [[
      local loop = require "lunode.loop"
      loop.on_error(require("lunode.logger").traceback)
      loop.timer(0, function()
        loop.timer(0, function() print "still serving" end)
        error "a bad request"
      end)]]))
    world:till(function() return node:output():find "still serving" end)
  end)

  it("has a node print a line in one step, so that no kill can cut it", function()
    local node = world:node("n", tmp.write(tmp.dir() .. "/prints.lua", [[
      local value = setmetatable({}, { __tostring = function() print "first" return "value" end })
      print("second", value, nil)]]))
    world:till(function() return node:output():find "nil" end)
    assert.equal("first\nsecond\tvalue\tnil\n", node:output())
  end)

  it("lets a node print in its own wrappers of the standard library", function()
    local node = world:node("n", tmp.write(tmp.dir() .. "/traces.lua", [[
      for _, name in ipairs { "pack", "concat" } do
        local original = table[name]
        table[name] = function(...) print(name) return original(...) end
      end
      print(table.concat { "do", "ne" })]]))
    world:till(function() return node:output():find "done" end)
    assert.matches("^concat\ndone\n", node:output())
  end)

  it("runs a function as a node", function()
    world:node("server", function(at)
      local server = require("lunode.tcp_server").listen("127.1.0.1", at, {
        on_read = function(conn, data)
          conn:write(data:upper())
        end,
        on_close = function()
          require("lunode.loop").stop()
        end,
      })
      require("lunode.loop").timer(0.5, function()
        server:close()
      end)
    end, { port })
    world:run(0.1)
    assert.equal("HELLO", echo "hello")
    world:run(0.6)
  end)

  it("kills a node, and starts it anew", function()
    local server = start()
    world:kill(server)
    assert.is_nil(echo "x")
    world:restart(server)
    world:till(function()
      return select(2, server:output():gsub("listening", "")) == 2
    end)
    assert.equal("y", echo "y")
  end)

  it("pauses a node, and lets it go on", function()
    local server = start()
    world:pause(server)
    local got
    local conn = world.tcp_client.connect("127.1.0.1", port, {
      on_connect = function(conn)
        conn:write "x"
      end,
      on_read = function(_, data)
        got = data
      end,
    })
    assert.is_nil((world:run_until(function()
      return got
    end, 0.2)))
    world:resume(server)
    assert.equal("x", world:till(function()
      return got
    end))
    conn:close()
  end)

  it("has a clock that begins with the test", function()
    local before = world.now
    assert.is_true(before < 5)
    world:run(0.05)
    assert.is_true(world.now >= before + 0.049)
  end)

  it("has an address for the test itself, counted with the nodes'", function()
    assert.equal("127.1.0.1", world.address)
    assert.is_truthy(world.loop)
    assert.equal("127.1.0.2", world:node("two", function() end).address)
  end)

  it("waits as a task does", function()
    local begun = world.now
    assert.same(
      { 1, nil, 3, n = 3 },
      table.pack(world:await(function(...)
        world.task.sleep(0.05)
        return ...
      end, 1, nil, 3))
    )
    assert.is_true(world.now >= begun + 0.049)
    assert.has_error(function()
      world:await(function()
        world.task.yield()
        error("raised", 0)
      end)
    end, "raised")
  end)

  it("does not take the timeout of a wait in a condition for its own", function()
    assert.error_matches(function()
      world:run_until(function() error("timed out after 1 s waiting for the condition", 0) end)
    end, "timed out after 1 s")
  end)

  it("tells what was waited for in vain", function()
    local ok, err = pcall(function()
      world:till(function() end, 0.02, "Godot")
    end)
    assert.is_false(ok)
    assert.is_truthy(err:find("waiting for Godot", 1, true), err)
  end)
end)

describe("describe_both", function()
  local function run_project(files)
    local dir = tmp.dir()
    for name, text in pairs(files) do
      tmp.write(dir .. "/" .. name, text)
    end
    local _, out = lunode.run { "test", "x_spec.lua", cwd = dir, env = { LUNODE_TEST_TIMES = dir .. "/times" } }
    return out
  end

  it("lets a running script load a file that the spec has just written", function()
    assert.matches("\n2 passed, 0 failed", run_project {
      ["host.lua"] = [[
        print "up"
        require("lunode.loop").timer(0, function() pcall(dofile, "plugin.lua") end, 0.01)]],
      ["x_spec.lua"] = [[
        describe_both("a host", function(world)
          it("loads a plugin", function()
            os.remove "plugin.lua"
            local node = world:node("n", "host.lua")
            world:till(function() return node:output():find "up" end)
            require("lunode.test.tmp").write("plugin.lua", 'print "plugged"')
            world:till(function() return node:output():find "plugged" end)
          end)
        end)]],
    })
  end)

  it("fails for an error that a real member only logs", function()
    assert.matches("FAILED x_spec.lua: a member %(real%) raises\n%s*node n: [^\n]*in a timer", run_project {
      ["member.lua"] = [[return require("lunode.node").define { name = "m", start = function()
        require("lunode.loop").timer(0, function() error "in a timer" end)
      end }]],
      ["x_spec.lua"] = [[
        describe_both("a member", function(world)
          it("raises", function()
            if not world.simulated then
              world:node("n", "member.lua", { "--listen", "127.0.0.1:0" })
              world:till(function() end)
            end
          end)
        end)]],
    })
  end)

  it("keeps a spec's mocks from a real script", function()
    assert.matches("\n2 passed, 0 failed", run_project {
      ["app.lua"] = 'print((require "db"))',
      ["db.lua"] = 'return "real"',
      ["mock_db.lua"] = 'return "mock"',
      ["x_spec.lua"] = [[
        package.path = "mock_?.lua;" .. package.path
        describe_both("an application", function(world)
          it("has a database", function()
            local node = world:node("n", "app.lua")
            local name = world:till(function() return node:output():match "(%a+)\n" end)
            assert.equal(world.simulated and "mock" or "real", name)
          end)
        end)]],
    })
  end)

  it("runs a block twice, and names the world", function()
    local dir = tmp.dir()
    local path = tmp.write(
      dir .. "/x_spec.lua",
      [[
        describe_both("a block", function(world)
          assert(not pcall(function() return world.now end))
          it("runs", function() error(("simulated: %s"):format(world.simulated), 0) end)
          it("leaves something", function() world.loop.timer(1e6, print) end)
        end)
        it("refuses nonsense", function()
          assert.has_error(function() describe_both("x") end)
          assert.has_error(function() describe_both(print) end)
        end)
      ]]
    )
    local code, out = lunode.run { "test", path, env = { LUNODE_TEST_TIMES = dir .. "/times" } }
    assert.equal(1, code)
    assert.is_truthy(out:find("a block (real) runs", 1, true), out)
    assert.is_truthy(out:find("simulated: false", 1, true), out)
    assert.is_truthy(out:find("a block (simulated) runs", 1, true), out)
    assert.is_truthy(out:find("a block (real) leaves something", 1, true), out)
    assert.is_truthy(out:find("the test left this active in the simulated world: 1 timer (", 1, true), out)
    assert.is_truthy(out:find("\n1 passed, 4 failed\n", 1, true), out)
  end)
end)
