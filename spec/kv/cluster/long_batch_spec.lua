-- A member that applies many slow commands lets its event loop run between them.

local cluster_kit = require "spec.kv.cluster.kit"
local kit = require "spec.kv.sim_kit"

local COUNT = 100

-- Simulated commands take no time, so SLOW and its short form BRIEF advance the clock within their turn themselves.
local function prepare(state)
  local command, loop = require "lunode.kv.command", require "lunode.loop"
  local clock, in_turn = loop.clock, 0
  state.most = 0
  function loop.clock()
    return clock() + in_turn * 0.03
  end
  loop.before_sleep(function()
    in_turn = 0
  end)
  local function slow(ctx, key)
    in_turn = in_turn + 1
    state.most = math.max(state.most, in_turn)
    return ctx.db:add(key, 1)
  end
  command.command("SLOW", { arity = 2, variadic = true, flags = { "write" }, keys = { 1, 1, 1 },
    listed = false, run = function(ctx, args)
      return slow(ctx, args[1])
    end })
  command.command("SLOWREAD", { arity = 2, variadic = true, flags = { "readonly" }, keys = { 1, 1, 1 },
    listed = false, run = function(ctx, args)
      slow(ctx, args[1]) -- adds nothing, because the command only reads
      return ctx.db:get(args[1])
    end })
  command.command("BRIEF", { arity = 2, flags = { "write" }, keys = { 1, 1, 1 }, run = slow, views = true })
end

local function repeated(name)
  local commands, replies = {}, {}
  for i = 1, COUNT do
    commands[i], replies[i] = { name, "n" }, i
  end
  return commands, replies
end

local function assert_most(cluster, limit)
  cluster:agree()
  for _, name in ipairs(cluster.names) do
    local most = cluster.states[name].most
    assert.is_true(most > 0 and most <= limit, ("%s ran %d commands in one turn"):format(name, most))
  end
end

describe("a long batch", function()
  for name, limit in pairs { SLOW = 4, BRIEF = 20 } do
    sim_it("is applied over several turns: " .. name, { seeds = 1, full = 20 }, function(world)
      local cluster = cluster_kit.cluster(world, 3, { prepare = prepare })
      cluster:leader()
      local commands, replies = repeated(name)
      table.insert(commands, COUNT // 2 + 1, { "GET", "n" })
      table.insert(replies, COUNT // 2 + 1, tostring(COUNT // 2))
      assert.same(replies, kit.ask_at(world, cluster.places[1], table.unpack(commands)))
      assert_most(cluster, limit)
    end)
  end

  sim_it("of reads runs over several turns, before the write that follows it", { seeds = 1 }, function(world)
    local cluster = cluster_kit.cluster(world, 3, { prepare = prepare })
    cluster:leader()
    local commands, replies = repeated "SLOWREAD", {}
    for i = 1, COUNT do
      replies[i] = "old"
    end
    for i, place in ipairs(cluster.places) do
      kit.ask_at(world, place, { "SET", "n", "old" })
      assert.same(replies, kit.ask_at(world, place, table.unpack(commands)), i)
    end
    assert_most(cluster, 4)
    commands[COUNT + 1], replies[COUNT + 1] = { "GETSET", "n", "new" }, "old"
    assert.same(replies, kit.ask_at(world, cluster.places[1], table.unpack(commands)))
  end)

  sim_it("in a transaction stays invisible until it has ended", { seeds = 1, full = 20 }, function(world)
    local cluster, seen = cluster_kit.cluster(world, 3, { prepare = prepare }), {}
    cluster:leader()
    for i, name in ipairs(cluster.names) do
      world:node("reader" .. i, function()
        local redis, task = require "lunode.redis", require "lunode.task"
        task.spawn(function()
          local r <close> = redis.connect(name .. ":6380")
          repeat
            local value, err = r:call("INCRBY", "n", 0)
            seen[tostring(value or err)], seen[tostring(r:get "n")] = true, true
          until value == COUNT
        end)
      end)
    end
    world:run(0.05)
    local commands, replies = repeated "SLOW"
    table.insert(commands, 1, { "MULTI" })
    table.insert(commands, { "EXEC" })
    assert.same(replies, kit.ask_at(world, cluster.places[1], table.unpack(commands))[COUNT + 2])
    world:run(1)
    assert.same({ ["0"] = true, [tostring(COUNT)] = true }, seen)
    assert_most(cluster, 4)
  end)
end)
