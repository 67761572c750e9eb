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
  on_message = function(_, line) return execute(line) end,
  on_error = function(_, err)
    if not err.code then error(err, 0) end -- a bug, which is logged and closes the connection
    return "ERR " .. err.message -- the disk is full or damaged
  end,
}))
print("listening on " .. address)
]]

M["NAME_spec.lua"] = [[
sim_it("NAME answers each request", function(world)
  local replies = {}
  world:node("server", "NAME.lua", { "data", "0.0.0.0:7000" })
  world:node("client", function()
    local task = require "lunode.task"
    task.spawn(function()
      local stream
      repeat -- until the server has started
        task.sleep(0.1)
        stream = task.connect("server", 7000)
      until stream
      stream:write "SET fruit red apple\nGET fruit\n"
      replies[1] = stream:read_line()
      replies[2] = stream:read_line()
      stream:write "DEL fruit\nGET fruit\n"
      replies[3] = stream:read_line()
      replies[4] = stream:read_line()
      stream:close()
    end)
  end)
  world:eventually("all replies arrive", function() return replies[4] ~= nil end)
  assert.same({ "OK", "VALUE red apple", "OK", "NONE" }, replies)
end)

-- One call of the workload. It returns the value that it has read, or nil and an error.
local function call(address, operation, key, value)
  local host, port = address:match "^(.+):(%d+)$"
  local stream <close>, err = require("lunode.task").connect(host, port, { connect_timeout = 1, read_timeout = 1 })
  if not stream then return nil, { message = err, definite = true } end
  stream:write(operation == "write" and ("SET %s %s\n"):format(key, value) or ("GET %s\n"):format(key))
  local reply, why = stream:read_line()
  if not reply then return nil, why or "closed" end
  assert.not_matches("^ERR expected", reply)
  if reply:find "^ERR" then return nil, reply end -- a disk error
  return reply:match "^VALUE (.*)"
end

sim_it("NAME is linearizable, whatever fails", function(world)
  world:node("server", "NAME.lua", { "data", "0.0.0.0:7000" })
  local workload = world:workload({ "server:7000" }, "register", { protocol = call })
  world:explore { duration = 5 }
  workload:check()
end)

-- Sends a request from a new node, and returns the reply.
local function ask(world, name, request)
  local reply
  world:node(name, function()
    local task = require "lunode.task"
    task.spawn(function()
      local stream <close> = assert(task.connect("server", 7000))
      stream:write(request .. "\n")
      reply = stream:read_line()
    end)
  end)
  return world:eventually("the reply to " .. name, function() return reply end)
end

sim_it("NAME serves others while a client does not read", { seeds = 1 }, function(world)
  world:node("server", "NAME.lua", { "data", "0.0.0.0:7000" })
  world:run(1)
  assert.equal("OK", ask(world, "writer", "SET big " .. ("x"):rep(4000)))
  world:node("stuck", function()
    local conn = require("lunode.tcp_client").connect("server", 7000, { on_connect = function(conn) conn:pause() end })
    conn:write(("GET big\n"):rep(3000)) -- the replies fill all buffers
  end)
  world:run(1)
  assert.equal("NONE", ask(world, "reader", "GET small"))
end)

sim_it("NAME ignores a step of the wall clock", { seeds = 1 }, function(world)
  world:node("server", "NAME.lua", { "data", "0.0.0.0:7000" })
  world:run(1)
  local reply
  world:node("client", function()
    local task = require "lunode.task"
    task.spawn(function()
      local stream <close> = assert(task.connect("server", 7000))
      stream:write "SET fruit apple\n"
      stream:read_line()
      task.sleep(4) -- a timeout that uses the wall clock ends the connection now
      stream:write "GET fruit\n"
      reply = stream:read_line() or "no reply"
    end)
  end)
  for _, seconds in ipairs { 86400, -2 * 86400 } do
    world:run(1.5)
    world:jump_clock("server", seconds)
  end
  assert.equal("VALUE apple", world:eventually("a reply", function() return reply end))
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
