-- The files of `lunode new server`: the one-node form of examples/line_store.lua.

local M = {}

M["NAME.lua"] = [[
-- A key-value server. A request is a line, and so is its reply:
--   SET key value → OK      GET key → VALUE value, or NONE      DEL key → OK
local repl = require "lunode.repl"
local store = require "lunode.store"
local tcp_server = require "lunode.tcp_server"

local MAX_LINE = 4096 -- bytes
local dir, address = arg[1] or "data", arg[2] or "127.0.0.1:7000"
local host, port = address:match "^(.+):(%d+)$"
assert(host and not dir:find "^%-", "usage: lunode run NAME.lua DIR ADDRESS; an address must be HOST:PORT")

local db = assert(store.open(dir)) -- a reply is sent once the writes before it are on disk
assert(repl.listen(dir .. "/console.sock")) -- for `lunode attach` and `lunode backup`

local handlers = {}

function handlers.GET(key)
  local value = db:get(key)
  return value and "VALUE " .. value or "NONE"
end

function handlers.SET(key, value)
  db:put(key, value)
  return "OK"
end

function handlers.DEL(key)
  db:delete(key)
  return "OK"
end

local function execute(line)
  local command, key, value_start = line:match "^([^ ]+) ([^ ]+) ?()"
  if not handlers[command] then return "ERR expected a command and a key" end
  return handlers[command](key, line:sub(value_start))
end

assert(tcp_server.listen(host, tonumber(port), {
  decoder = "line", max_line = MAX_LINE,
  on_message = function(conn, line)
    if line:find "^POST /" then return conn:close() end -- any web page can send one, with commands in its body
    return execute(line)
  end,
  on_error = function(_, err)
    if not err.code then error(err, 0) end -- a bug, which is logged and closes the connection
    return "ERR " .. err.message -- the disk is full or damaged
  end,
}))
print("listening on " .. address)
]]

M["NAME_spec.lua"] = [[
local task = require "lunode.task"

local function start(world)
  world:node("server", "NAME.lua", { "data", "0.0.0.0:7000" })
  world:run(1)
end

-- One operation of a client. It returns the value that it has read, or nil and an error.
local function call(address, operation, key, value)
  local stream <close>, err = task.connect(address, { connect_timeout = 1, read_timeout = 1 })
  if not stream then return nil, { message = err, definite = true } end
  stream:write(operation == "write" and ("SET %s %s\n"):format(key, value) or ("GET %s\n"):format(key))
  local reply, why = stream:read_line()
  if not reply then return nil, why or "closed" end
  assert.not_matches("^ERR expected", reply)
  if reply:find "^ERR" then return nil, reply end -- a disk error
  return reply:match "^VALUE (.*)"
end

sim_it("NAME answers each request", function(world)
  start(world)
  world:call(function() -- runs as a client, in the simulated network
    local stream <close> = assert(task.connect "server:7000")
    stream:write "SET fruit red apple\nGET fruit\n"
    assert.same({ "OK", "VALUE red apple" }, { stream:read_line(), stream:read_line() })
    stream:write "DEL fruit\nGET fruit\n"
    assert.same({ "OK", "NONE" }, { stream:read_line(), stream:read_line() })
  end)
end)

sim_it("NAME is linearizable, whatever fails", function(world)
  start(world)
  local workload = world:workload({ "server:7000" }, "register", { protocol = call })
  world:explore { duration = 5 }
  workload:check()
end)

sim_it("NAME serves others while a client does not read", { seeds = 1 }, function(world)
  start(world)
  world:call(call, "server:7000", "write", "big", ("x"):rep(4000))
  world:call(function()
    local stuck = assert(task.connect "server:7000")
    stuck:write(("GET big\n"):rep(3000)) -- the replies fill all buffers
    task.sleep(1)
    assert.equal(4000, #assert(call("server:7000", "read", "big")))
  end)
end)

sim_it("NAME ignores a step of the wall clock", { seeds = 1 }, function(world)
  start(world)
  world:spawn(function() -- the test waits for it at its end
    local stream <close> = assert(task.connect "server:7000")
    task.sleep(4) -- a timeout that uses the wall clock ends the connection now
    stream:write "GET fruit\n"
    assert.equal("NONE", (stream:read_line()))
  end)
  for _, seconds in ipairs { 86400, -2 * 86400 } do
    world:run(1.5)
    world:jump_clock("server", seconds)
  end
end)
]]

M["README.md"] = [[
# NAME

```sh
lunode test            # simulate the server with injected faults, and with split, merged and cut streams
lunode test --for 60s  # search more seeds for a minute
lunode test --real     # run the spec on real processes
busted                 # run the spec with busted's own command
lunode run NAME.lua    # listen on 127.0.0.1:7000, with the data in ./data
lunode repl            # then: tcp("7000"):talk(), and type SET a 1
lunode attach data     # a prompt inside the running server; try rows()
lunode backup data OUT # copy the store, also while the server runs
```

See docs/guide/tutorial-server.md in lunode's documentation for more.
]]

return M
