-- tls_load.lua HOST:PORT BLOCKS: sends blocks of 64 KiB over one connection with TLS, and reads them back. Prints the
-- seconds that it took.
local loop = require "lunode.loop"
local task = require "lunode.task"

local BLOCK = ("0123456789abcdef"):rep(4096)
local host, port = arg[1]:match "^(.+):(%d+)$"
local count = math.tointeger(arg[2])

task.spawn(function()
  local stream = assert(task.connect(host, math.tointeger(port), { tls = { verify = false } }))
  local before = loop.time()
  task.spawn(function()
    for _ = 1, count do
      assert(stream:write(BLOCK))
    end
  end)
  for _ = 1, count do
    assert(stream:read_exactly(#BLOCK))
  end
  print(loop.time() - before)
  stream:close()
end)
