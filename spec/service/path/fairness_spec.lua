local fairness = require "lunode.service.path.fairness"
local queues = require "spec.overload.queues"
local sim = require "lunode.sim"

describe("interleave", function()
  local CONNECTIONS = { a = {}, b = {}, c = { has_left = true }, d = { has_ended = true } }

  -- A letter is a connection, h an HTTP request, s one that must stay behind the others, and i an internal job.
  local function add(queue, names)
    for name, letter in names:gmatch "((%a)%d)" do
      queue[#queue + 1] = {
        name = name, request = letter ~= "i" or nil, conn = CONNECTIONS[letter],
        invoked_at = letter == "h" or letter == "s" or nil, stays_behind = letter == "s" or nil,
      }
    end
    return queue
  end

  for arrived, expected in pairs {
    ["a1 a2 a3 b1 b2"] = "a1 b1 a2 b2 a3",
    ["a1 a2 h1 h2"] = "a1 h1 h2 a2",
    ["a1 a2 i1 b1"] = "a1 b1 a2 i1",
    ["a1 a2 a3 c1 c2 b1"] = "a1 c1 a2 c2 b1 a3",
    ["d1 d2 b1"] = "d1 d2 b1",
    ["a1 a2 a3 s1 h1"] = "a1 a2 a3 s1 h1",
  } do
    it(arrived, function()
      local queue = add({}, arrived)
      fairness.interleave(queue, 1, {})
      assert.same(add({}, expected), queue)
    end)
  end

  it("does not let new connections postpone a call for ever", function()
    local queue, rounds = add({}, "a1 a2 a3"), {}
    for head = 1, 20 do
      rounds = fairness.interleave(add(queue, "h1 h2"), head, rounds)
      if queue[head].name == "a3" then
        return
      end
    end
    error "a3 has not run"
  end)
end)

local SERVICE = [[return require("lunode.service").define { name = "app",
  write = { write = function(ctx, seconds)
    compute(seconds)
    ctx.store:put("count", (ctx.store:get "count" or 0) + 1)
    return ctx.store:get "count"
  end },
  read = { read = function(_, seconds) compute(seconds) return 0 end } }]]

-- Runs `fn(connect, task)` on a client.
local function run(fn, on_load)
  local world, addresses, is_done = sim.new { seed = 1, trace = 0 }, {}, false
  world:on_load(on_load or function() end)
  queues.computing_service(world, SERVICE, 3)
  world:run(1.5)
  for _, id in ipairs { "n1", "n2", "n3" } do
    addresses[world:get(id):output():find "role=leader" and "leader" or "follower"] = id .. ":7000"
  end
  world:node("client", function()
    require("lunode.task").spawn(function()
      fn(function(role) return require("lunode.rpc").peer(addresses[role]) end, require "lunode.task")
      is_done = true
    end)
  end)
  assert(world:run_until(function() return is_done end, 10))
end

for _, case in ipairs {
  { "write", "leader", "leader" }, { "write", "follower", "follower" }, { "write", "leader", "follower" },
  { "read", "follower", "follower" },
} do
  local method, busy, other = table.unpack(case)
  it(("a batch of %ss at a %s keeps its order, and lets a client of a %s pass"):format(method, busy, other), function()
    run(function(connect, task)
      local batch, tasks, last = connect(busy), {}, 0
      for i = 1, 100 do
        tasks[i] = task.spawn(batch.call, batch, method, { 0.02 })
      end
      task.sleep(0.3)
      assert(connect(other):call(method, { 0 }, { timeout = 0.5 }))
      for _, each in ipairs(tasks) do
        local count = assert(each:join())
        assert(count >= last)
        last = count
      end
    end)
  end)
end

it("the turns continue after the member was descheduled while it sorted its queue", function()
  local pauses = 0
  local function pause_once(node, name, module)
    if name == "lunode.service.path.fairness" then
      local interleave = module.interleave
      function module.interleave(...)
        node.loop.lag, pauses, module.interleave = node.loop.lag + 0.05, pauses + 1, interleave
        return interleave(...)
      end
    end
  end
  run(function(connect, task)
    local batch = connect "leader"
    for _ = 1, 100 do
      task.spawn(batch.call, batch, "write", { 0.02 })
    end
    task.sleep(0.4)
    assert.equal(1, pauses)
    assert(connect("leader"):call("write", { 0 }, { timeout = 0.5 }))
  end, pause_once)
end)

for _, case in ipairs { { "leader", "new" }, { "follower", "new" }, { "leader", "used" }, { "follower", "used" } } do
  local role, which = table.unpack(case)
  it(("a client that closes without waiting finds its order on a %s connection to a %s"):format(which, role), function()
    run(function(connect, task)
      local peer, other = connect(role), connect(role)
      assert(peer:call("write", { 0 }))
      local first = assert((which == "used" and other or peer):call("write", { 0 }))
      for _ = 1, 50 do
        assert(peer:notify("write", { 0.02 }))
      end
      task.sleep(0.01)
      peer:close()
      task.sleep(0.01)
      assert.equal(first + 51, (other:call("write", { 0 })))
    end)
  end)
end
