-- cases_tarantool.lua CASE: the cases of cases_lunode.lua that Tarantool has too.

local fiber = require "fiber"
local log = require "log"
local msgpack = require "msgpack"

local function time(count, operation)
  local began = os.clock()
  for i = 1, count do
    operation(i)
  end
  return (os.clock() - began) / count
end

local cases = {}

function cases.floats()
  local list = {}
  for i = 1, 1000 do
    list[i] = i / 7
  end
  local text = msgpack.encode(list)
  return time(3000, function() assert(msgpack.decode(text)) end)
end

function cases.channel()
  local channel, count = fiber.channel(1), 100000
  fiber.create(function()
    for i = 1, count do
      channel:put(i)
    end
  end)
  return 100 * time(count, function() channel:get() end)
end

function cases.pingpong()
  local there, back, count = fiber.channel(), fiber.channel(), 100000
  fiber.create(function()
    for _ = 1, count do
      back:put((there:get()))
    end
  end)
  return 100 * time(count, function(i)
    there:put(i)
    back:get()
  end)
end

function cases.timed_channel()
  local channel, count = fiber.channel(), 100000
  fiber.create(function()
    for i = 1, count do
      channel:put(i, 10)
    end
  end)
  return 100 * time(count, function() channel:get(10) end)
end

function cases.spawn()
  local function body() end
  return 100 * time(50000, function()
    local child = fiber.new(body)
    child:set_joinable(true)
    child:join()
  end)
end

function cases.log()
  return time(20000, function(i) log.info("request %d of %s for /orders/17 took %d ms", i, "10.0.0.1", 12) end)
end

print(cases[arg[1]]())
os.exit(0)
