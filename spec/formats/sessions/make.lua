-- Makes the sample of a format of sessions, with a build that writes this format:
--
--   FORMAT=1 lunode test spec/formats/sessions/make.lua
--
-- The archive has wire.lua and the data of a member that was killed with two sessions, after a third had ended.
-- Existing archives are never made again. spec/service/protocols/sessions_spec.lua opens them.

local data = require "spec.support.data"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local FORMAT = assert(os.getenv "FORMAT", "FORMAT names the format")

it("makes the sample", function()
  local archive = ("spec/formats/sessions/format-%s/wire.tar.gz"):format(FORMAT)
  assert(not tmp.read(archive), "the sample exists")
  local dir, port, streams = tmp.dir(), ports.free(), {}
  local script = tmp.write(dir .. "/wire.lua", tmp.read "spec/service/wire.lua")
  local node = lunode.start { "run", script, "--data", dir .. "/data", "--listen", "127.0.0.1:0", "--port=" .. port }
  for i = 1, 3 do
    streams[i] = wait.till(function() return task.connect("127.0.0.1", port) end)
    assert(streams[i]:write "hold\nfail row\n" and streams[i]:read_line() and streams[i]:read_line())
  end
  streams[3]:close()
  wait.till(function() return streams[1]:write "count left/\n" and streams[1]:read_line() == "1" end)
  node:kill "KILL"
  node:wait()
  streams[1]:close()
  streams[2]:close()
  data.sh("mkdir -p %s && tar -czSf %s --owner=0 --group=0 --exclude=console.sock -C %s data wire.lua",
    archive:match "^(.*)/", archive, dir)
end)
