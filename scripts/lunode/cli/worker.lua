-- The main function of a worker process, which lunode.workers.io starts. It blocks on its pipe between calls, and runs
-- the event loop only during a call.

local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local program = require "lunode.program"

local M = {}

local MAX_SLEEP = 60 -- seconds

---Does not return.
function M.main()
  local input, output = program.become_worker()
  output:setvbuf "no"
  io.stdout:setvbuf "line"

  local function send(bytes)
    output:write(string.pack("s4", bytes))
  end

  local function receive()
    local head = input:read(4)
    local size = head and string.unpack("I4", head) or 0
    if size == 0 then
      os.exit(0, true)
    end
    return input:read(size)
  end

  local parent = {}
  local reply ---@type string?
  function parent.find(name, templates)
    send(msgpack.encode { "find", name, templates })
    local found = msgpack.decode(receive())
    return found.text, found.path
  end
  function parent.log(level, text)
    send(msgpack.encode { "log", level, text })
  end
  function parent.reply(bytes)
    reply = bytes
    loop.stop()
  end

  local runtime, setup = table.unpack((msgpack.decode(receive())))
  local serve = require(runtime).open(setup, parent)
  loop.timer(MAX_SLEEP, function() end, MAX_SLEEP) -- so that a call that waits for nothing sleeps until its timeout
  while true do
    loop.step(0) -- a whole iteration precedes each reply, so that the stores have committed the writes before it
    send(reply)
    local request = receive()
    for _ = 1, 2 do -- a kept connection may have a last message, and then its end
      loop.step(0)
    end
    reply = nil
    loop.defer(function() serve(request) end)
    while not reply do
      loop.run()
    end
  end
end

return M
