-- The load of bench/run protocol: lunode run bench/service/beanstalkd_load.lua CLIENTS DEPTH JOBS PORT...
--
-- Each client puts, reserves and deletes jobs of 64 B on a tube of its own, with DEPTH commands in a pipeline. Prints
-- jobs per second, and the median and p99 of a round in microseconds. With DEPTH 0 the clients are idle workers.
local loop = require "lunode.loop"
local task = require "lunode.task"

local function integer(at) return (assert(math.tointeger(tonumber(arg[at])))) end

local clients, depth, jobs = integer(1), integer(2), integer(3)
local PUT, rounds = "put 0 0 60 64\r\n" .. ("x"):rep(64) .. "\r\n", {}

local function exchange(stream, commands, pattern)
  local found = {}
  assert(stream:write(commands))
  for i = 1, depth do
    local line = assert(stream:read_line())
    found[i] = assert(line:match(pattern), line)
    assert(not line:find "^RESERVED" or stream:read_line())
  end
  return found
end

local function run(number)
  local stream <close> = assert(task.connect("127.0.0.1", integer(4 + number % (#arg - 3)), { connect_timeout = 60 }))
  local tube = (depth > 0 and "busy" or "idle") .. number
  stream:write(("use %s\r\nwatch %s\r\n%s\r\n"):format(tube, tube, depth > 0 and "ignore default" or "watch spare"))
  assert(stream:read_line() and stream:read_line() and stream:read_line())
  if depth == 0 then
    stream:write "reserve\r\n"
    rounds[#rounds + 1] = 0
    if #rounds == clients then
      print "waiting"
      io.stdout:flush()
    end
    return stream:read_line()
  end
  for _ = 1, jobs // (clients * depth) do
    local began = loop.clock()
    exchange(stream, PUT:rep(depth), "^INSERTED")
    local ids = exchange(stream, ("reserve\r\n"):rep(depth), "^RESERVED (%d+)")
    exchange(stream, "delete " .. table.concat(ids, "\r\ndelete ") .. "\r\n", "^DELETED")
    rounds[#rounds + 1] = loop.clock() - began
  end
end

task.spawn(function()
  local began, list = loop.clock(), {}
  for number = 1, clients do
    list[number] = task.spawn(run, number)
  end
  for _, one in ipairs(list) do
    one:join()
  end
  table.sort(rounds)
  print(("%.0f\t%.0f\t%.0f"):format(jobs / (loop.clock() - began), rounds[#rounds // 2 + 1] * 1e6,
    rounds[math.ceil(#rounds * 0.99)] * 1e6))
end)
