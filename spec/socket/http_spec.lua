-- LuaSocket's own socket.http, unmodified, on top of lunode.socket.

local lunode = require "spec.support.lunode"
local sim = require "lunode.sim"

local SCRIPT = "spec/socket/http_client.lua"
local EXPECTED = [[
length	hello	200
chunked	123	200
redirect	hello	200
post	300000	200
auth	Basic YW5uOnNlY3JldA==	200
concurrent	5
timeout	nil	timeout
deadline	nil	timed out
refused	nil	connection refused
select	lunode.socket does not provide socket.select; use one task per connection
]]

describe("socket.http", function()
  it("runs in the same process as its server", function()
    assert.same({ 0, EXPECTED, "" }, { lunode.run { "run", SCRIPT } })
  end)

  it("runs in the simulator, deterministically", function()
    local hashes = {}
    for i = 1, 2 do
      local world = sim.new { seed = 1 }
      local node = world:node("client", SCRIPT, {}, { pure = { "mime.core" } })
      world:run(30)
      assert.same({ 0, EXPECTED }, { node.exit_code, node:output() })
      hashes[i] = world:trace_hash()
    end
    assert.equal(hashes[1], hashes[2])
  end)

  it("times out across a simulated partition, and works after it heals", function()
    local world = sim.new { seed = 1 }
    world:node("server", function()
      assert(require("lunode.http").listen("0.0.0.0:80", { ["GET /"] = function() return "up" end }))
    end)
    local client = world:node("client", function()
      require("lunode.socket").install()
      local http, socket = require "socket.http", require "socket"
      require("lunode.task").spawn(function()
        for _ = 1, 2 do
          local start = socket.gettime()
          local body, status = http.request "http://server/"
          print(body, status, math.floor(socket.gettime() - start + 0.5))
          socket.sleep(10)
        end
      end)
    end, {}, { pure = { "mime.core" } })
    world:partition { isolate = "server", duration = 65 }
    world:run(100)
    assert.equal("nil\ttimeout\t60\nup\t200\t0\n", client:output())
  end)
end)
