-- A listener that cannot accept logs that once, and goes on when it can.

local lunode = require "spec.support.lunode"
local tcp_client = require "lunode.tcp_client"
local tmp = require "lunode.test.tmp"

local SCRIPT = [[
local loop, logger = require "lunode.loop", require "lunode.logger"
local files = {}
local server = assert(require("lunode.tcp_server").listen("127.0.0.1", 0, { on_connect = function()
  print(#files == 0 and "accepted" or "too early")
  os.exit(0)
end }))
repeat
  local file = io.open "/dev/null"
  files[#files + 1] = file
until not file
function logger.sink(level, text)
  print(level, text)
  loop.timer(0.35, function() -- after some more attempts
    while files[1] do
      table.remove(files):close()
    end
  end)
end
print(("listening on %s:%d"):format(server:sock()))
io.stdout:flush()
]]

it("a listener logs once that the process has no descriptors, and accepts again later", function()
  local file = tmp.write(tmp.dir() .. "/s.lua", SCRIPT)
  local script = lunode.start { "run", file, wrapper = { "sh", "-c", 'ulimit -n 64; exec "$@"', "sh" } }
  local port = lunode.port_of(script)
  local _ <close> = tcp_client.connect("127.0.0.1", port, {})
  assert.equal(0, script:wait())
  local warning = ("warn\tcannot accept connections on 127.0.0.1:%d: [^\n]*open files[^\n]*ulimit[^\n]*"):format(port)
  assert.matches("^listening[^\n]*\n" .. warning .. "\naccepted\n$", script:stdout())
end)

it("a listener at max_connections keeps the loop alive, although its paused client has left", function()
  local script = tmp.write(tmp.dir() .. "/full.lua", [[
    local loop, has_left = require "lunode.loop", false
    assert(require("lunode.tcp_server").listen(arg[1], nil, {
      max_connections = 1, on_read = print, on_connect = function(conn) conn:pause() end,
    }))
    require("lunode.tcp_client").connect(arg[1], nil, {
      on_connect = function(conn) conn:write "job" conn:abort() end,
      on_close = function() has_left = true end,
    })
    repeat loop.step(1) until has_left
    loop.step()
    print(loop.step())
    os.exit(0)]])
  assert.same({ 0, "true\n", "" }, { lunode.run { "run", script, "unix:" .. tmp.dir() .. "/s" } })
end)
