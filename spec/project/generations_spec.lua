-- The tuned interpreter collects the same work as often beside clients as without them. It collects several times less
-- often if they switch its generations off.

local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

-- The text of a kind of client returns a function that opens one. Both ends are in this process.
local PROGRAM = [[
  local http, loop, task = require "lunode.http", require "lunode.loop", require "lunode.task"
  local TEXT, CLIENTS = ("x"):rep(4000), 270
  local ballast, clients = {}, {}
  for i = 1, 20000 do ballast[i] = { i } end

  local function count_collections(each_megabyte)
    local weak, count = setmetatable({}, { __mode = "v" }), 0
    for i = 1, 40000 do
      local _ = TEXT .. "."
      if not weak[1] then weak[1], count = {}, count + 1 end
      if i %% 250 == 0 then each_megabyte() end
    end
    return count
  end

  local function listen(options)
    return assert(task.listen("127.0.0.1", 0, options, function(stream) stream:read_all() end)):sock()
  end

  task.run(function()
    local open = (function() %s end)()
    local alone = count_collections(task.yield)
    for i = 1, CLIENTS do clients[i] = assert(open()) end
    local idle = count_collections(task.yield)
    local changing = count_collections(function()
      table.remove(clients, 1):close()
      clients[CLIENTS] = assert(open())
    end)
    print(alone, idle, changing)
    os.exit(0)
  end)
]]

local KINDS = {
  { "timers", [[return function() return loop.timer(3600, print) end]] },
  { "UDP sockets", [[
    return function() return require("lunode.udp").bind("127.0.0.1", 0, { on_message = print }) end
  ]] },
  { "streams with a decoder", [[
    local host, port = listen {}
    return function() return task.connect(host, port, { decoder = "line" }) end
  ]] },
  { "HTTP clients", [[
    local server = assert(http.listen("127.0.0.1:0", { ["GET /"] = function() return "hello" end }))
    return function()
      local client = http.client("http://" .. server:address())
      return client:get "/" and client
    end
  ]] },
  { "WebSockets", [[
    local function wait(socket) socket:receive() end
    local server = assert(http.listen("127.0.0.1:0", { ["GET /"] = function(r) return r:websocket(wait) end }))
    return function() return http.websocket("ws://" .. server:address() .. "/") end
  ]] },
  { "RPC peers", [[
    local rpc = require "lunode.rpc"
    local server = assert(rpc.serve("127.0.0.1:0", { ping = function() return true end }))
    return function()
      local peer = rpc.peer(server:address())
      return peer:call("ping", {}) and peer
    end
  ]] },
}

describe("the young generation", function()
  local _, version = process.run { lunode.bin, "--version" }
  if not version:find "%f[%a]tuned interpreter" then
    return pending "this build has none"
  end

  for _, kind in ipairs(KINDS) do
    it("stays on beside " .. kind[1] .. ", idle or changing", function()
      local path = tmp.write(tmp.dir() .. "/script.lua", PROGRAM:format(kind[2]))
      local code, out, err = process.run { lunode.bin, "run", path }
      assert.equal(0, code, out .. err)
      local alone, idle, changing = out:match "^(%d+)\t(%d+)\t(%d+)\n$"
      assert.is_true(tonumber(alone) >= 80, out) -- one for each 2 MiB, the largest nursery
      assert.is_true(tonumber(idle) >= 60 and tonumber(changing) >= 60, out)
    end)
  end
end)
