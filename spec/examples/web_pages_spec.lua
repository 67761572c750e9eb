-- The servers with a line protocol, from which users start their own, run no line of a web page's POST.

local task = require "lunode.task"
local tmp = require "lunode.test.tmp"

-- The commands come after more lines than a batch has.
local BODY = ("\n"):rep(1000) .. "SET page x\nPUB page x\n"
local POST = ("POST / HTTP/1.1\r\nHost: server\r\nContent-Length: %d\r\n\r\n%s"):format(#BODY, BODY)

local function post()
  local stream <close> = assert(task.connect "server:7000")
  stream:write(POST)
  assert.is_nil((stream:read()))
  task.sleep(1)
end

local function ask(stream, line)
  stream:write(line .. "\n")
  return (stream:read_line())
end

local function assert_no_write(world)
  world:run(1)
  world:call(function()
    post()
    local stream <close> = assert(task.connect "server:7000")
    assert.equal("NONE", ask(stream, "GET page"))
  end)
end

sim_it("a web page cannot write to the server template", { seeds = 1 }, function(world)
  local script = tmp.write(tmp.dir() .. "/notes.lua", require("lunode.cli.new_server")["NAME.lua"])
  world:node("server", script, { "data", "0.0.0.0:7000" })
  assert_no_write(world)
end)

sim_it("a web page cannot write to line_store.lua", { seeds = 1 }, function(world)
  world:node("server", "examples/line_store.lua", { "data", "0.0.0.0:7000" })
  world:node("backup", "examples/line_store.lua", { "data", "0.0.0.0:7000", "server:7000" })
  assert_no_write(world)
end)

sim_it("a web page cannot publish through pubsub_broker.lua", { seeds = 1 }, function(world)
  world:node("server", "examples/pubsub_broker.lua", { "0.0.0.0:7000" })
  world:run(1)
  world:call(function()
    local stream <close> = assert(task.connect "server:7000")
    assert.equal("OK", ask(stream, "SUB page"))
    post()
    assert.equal("OK", ask(stream, "UNSUB page"))
  end)
end)
