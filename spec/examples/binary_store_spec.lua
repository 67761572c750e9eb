local protocol = dofile "examples/binary_protocol.lua"
local task = require "lunode.task"

local function ask(address, request)
  local stream <close>, err = task.connect(address, { decoder = protocol, connect_timeout = 1, read_timeout = 1 })
  if not stream then return nil, { message = err, definite = true } end
  stream:send(request)
  local reply, why = stream:receive()
  return reply, not reply and (why or "closed") or nil
end

local function call(address, operation, key, value)
  local reply, err = ask(address, { type = operation == "write" and "put" or "get", key = key, value = value })
  return reply and reply.value, err
end

describe("examples/binary_store.lua", function()
  sim_it("answers, and its messages are in the transcript", { seeds = 1 }, function(world)
    world:cluster("examples/binary_store.lua", 1)
    world:run(1)
    assert.same({ type = "missing" }, (world:call(ask, "n1:7000", { type = "get", key = "a" })))
    assert.same({ type = "stored" }, (world:call(ask, "n1:7000", { type = "put", key = "a", value = "\0\1" })))
    assert.same({ type = "value", value = "\0\1" }, (world:call(ask, "n1:7000", { type = "get", key = "a" })))
    assert.matches('get {key="a"}', world:trace(), 1, true)
  end)

  sim_it("refuses a frame with a wrong checksum", { seeds = 1 }, function(world)
    world:cluster("examples/binary_store.lua", 1)
    world:run(1)
    assert.is_nil((world:call(function()
      local stream <close> = assert(task.connect "n1:7000")
      stream:write((">s2"):pack "\0\0\0\0\4")
      return stream:read()
    end)))
    assert.matches("not decoded: wrong checksum", world:trace())
  end)

  sim_it("is linearizable under faults", { seeds = 3 }, function(world)
    local cluster = world:cluster("examples/binary_store.lua", 1)
    local workload = cluster:workload("register", { protocol = call })
    world:explore { duration = 3 }
    workload:check()
  end)
end)
