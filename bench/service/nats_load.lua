-- The load of bench/run pubsub: lunode run bench/service/nats_load.lua MODE SUBSCRIBERS MESSAGES DEPTH PORT...
--
-- One client publishes messages of 64 B on two subjects in turn, DEPTH at a time, and each subscriber checks that it
-- gets all of them. Prints messages per second, and the median and p99 of a round in microseconds. The modes are:
--
--   shared   plain subscriptions
--   inboxes  each subscriber is a queue group, for which examples/nats.lua writes a row
--   idle     the subscribers have subjects of their own, and stay
local loop = require "lunode.loop"
local task = require "lunode.task"

local function integer(at) return (assert(math.tointeger(tonumber(arg[at])))) end

local mode, subscribers, messages, depth = arg[1], integer(2), integer(3), integer(4)
local SUBJECT = ("s%08x"):format(loop.random(0, 0xFFFFFFFF)) -- the subscriptions of an earlier run may still exist
local SUBSCRIBE = { shared = "SUB %s.* 1\r\n", inboxes = "SUB %s.* group%d 1\r\n", idle = "SUB %s.idle.%d 1\r\n" }

local function flush(stream, commands)
  assert(stream:write(commands .. "PING\r\n"))
  repeat until assert(stream:read_line()) == "PONG"
  return stream
end

local function connect(number, commands)
  local stream = assert(task.connect("127.0.0.1", integer(5 + number % (#arg - 4)), { connect_timeout = 60 }))
  return flush(stream, 'CONNECT {"verbose":false}\r\n' .. commands)
end

local function receive(stream)
  local count = 0
  while mode == "idle" or count < messages do
    local line = assert(stream:read_line())
    if line == "PING" then
      stream:write "PONG\r\n"
    else
      count = count + 1
      assert(tonumber((stream:read_line())) == count, "a message is missing or out of order")
    end
  end
  stream:close()
end

local function publish(stream)
  local rounds = {}
  for first = 1, messages, depth do
    local began, commands = loop.clock(), {}
    for number = first, math.min(first + depth - 1, messages) do
      commands[#commands + 1] = ("PUB %s.%d 64\r\n%064d\r\n"):format(SUBJECT, number % 2, number)
    end
    flush(stream, table.concat(commands))
    rounds[#rounds + 1] = loop.clock() - began
  end
  table.sort(rounds)
  return rounds
end

task.spawn(function()
  local list = {}
  for number = 1, subscribers do
    list[number] = task.spawn(connect, number, SUBSCRIBE[mode]:format(SUBJECT, number))
  end
  for number, connecting in ipairs(list) do
    list[number] = task.spawn(receive, (connecting:join()))
  end
  if mode == "idle" then
    print "waiting"
    return io.stdout:flush()
  end
  local publisher <close> = connect(0, "")
  local began = loop.clock()
  local rounds = publish(publisher)
  for _, receiving in ipairs(list) do
    receiving:join()
  end
  print(("%.0f\t%.0f\t%.0f"):format(messages / (loop.clock() - began), rounds[#rounds // 2 + 1] * 1e6,
    rounds[math.ceil(#rounds * 0.99)] * 1e6))
end)
