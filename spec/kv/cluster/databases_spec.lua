-- The numbered databases in a cluster. The kit compares the members' rows after each entry.
require "lunode.kv"
local command = require "lunode.kv.command"
local commands = require "spec.support.commands"
local groups_kit = require "spec.kv.groups.kit"
local kit = require "spec.kv.cluster.kit"
local kv_kit = require "spec.kv.sim_kit"
local resp = require "lunode.resp"

local OK = { ok = "OK" }

local function start(world)
  local cluster = kit.cluster(world, 3)
  cluster:leader()
  world:run(1)
  return cluster, function(i, ...)
    return kv_kit.ask_at(world, cluster.places[i], ...)
  end
end

describe("the databases of a cluster", function()
  sim_it("are separate on each member, in a pipeline, a transaction and a script", { seeds = 1 }, function(world)
    local cluster, ask = start(world)
    for i = 1, 3 do
      ask(i, { "FLUSHALL" }, { "SELECT", 9 }, { "GET", "only read here" })
      assert.same({ OK, OK, OK, "one", OK, 1, OK, "zero" }, ask(i, { "SET", "a", "zero" }, { "SELECT", 1 },
        { "SET", "a", "one" }, { "GET", "a" }, { "SET", "b", 1 }, { "MOVE", "b", 2 }, { "SELECT", 0 }, { "GET", "a" }))
      local replies = ask(i, { "MULTI" }, { "SELECT", 2 }, { "INCR", "b" }, { "EXEC" }, { "INCR", "b" },
        { "EVAL", "redis.call('SELECT', 1) return redis.call('COPY', 'a', 'c', 'DB', 2)", 0 }, { "ROLL", "rolled" },
        { "SWAPDB", 2, 3 })
      assert.same({ { OK, 2 }, 3, 1 }, { replies[4], replies[5], replies[6] })
      assert.same({ OK, OK, 0, OK, { "3", "one", replies[7] }, OK, 1 }, ask(i % 3 + 1, { "SELECT", 1 }, { "FLUSHDB" },
        { "DBSIZE" }, { "SELECT", 3 }, { "MGET", "b", "c", "rolled" }, { "SELECT", 0 }, { "DBSIZE" }))
    end
    cluster:agree()
  end)

  sim_it("keep a WATCH that follows a write to another database in its entry", { seeds = 1 }, function(world)
    local cluster, ask = start(world)
    for i, write in ipairs { { "MOVE", "a", 1 }, { "COPY", "a", "b", "DB", 1 }, { "SWAPDB", 1, 2 } } do
      local replies = ask(i, { "SET", "a", "1" }, write, { "WATCH", "w" }, { "SET", "w", "1" }, { "WATCH", "other" },
        { "MULTI" }, { "SET", "committed", "1" }, { "EXEC" }, { "EXISTS", "committed" })
      assert.equal(0, replies[9], write[1])
    end
    cluster:agree()
  end)

  sim_it("have their own watched keys, and their keys expire", { seeds = 1 }, function(world)
    local cluster, ask = start(world)
    local function commits_after(...)
      local list = { { "SELECT", 1 }, { "SET", "w", "1" }, { "WATCH", "w" }, ... }
      table.move({ { "MULTI" }, { "SET", "x", "1" }, { "EXEC" } }, 1, 3, #list + 1, list)
      return type(ask(2, table.unpack(list))[#list]) == "table"
    end
    assert.is_true(commits_after({ "SELECT", 0 }, { "SET", "w", "2" }, { "FLUSHDB" }, { "SWAPDB", 4, 5 }))
    assert.is_false(commits_after({ "SET", "w", "2" }, { "SELECT", 0 }))
    assert.is_false(commits_after { "FLUSHDB" })
    assert.is_false(commits_after { "SWAPDB", 1, 2 })
    for i, swap in ipairs { { "SWAPDB", 1, 8 }, { "SWAPDB", 8, 1 } } do -- a watched key appears
      ask(1, { "SELECT", 8 }, { "SET", "new" .. i, "1" })
      assert.is_false(commits_after({ "UNWATCH" }, { "WATCH", "new" .. i }, swap))
    end
    ask(1, { "SELECT", 7 }, { "SET", "short", "1", "PX", 100 })
    world:run(1)
    assert.same({ OK, 0, resp.null }, ask(3, { "SELECT", 7 }, { "DBSIZE" }, { "GET", "short" }))
    cluster:agree()
  end)

  sim_it("stay the same on all members through generated commands and restarts", { seeds = 1, full = 20 },
    function(world)
      local cluster, ask = start(world)
      for round = 1, 9 do
        local list = { { "SELECT", round % 4 } }
        for _, step in ipairs(commands.sequence(world.seed * 100 + round)) do
          for _, words in ipairs(step) do
            local entry = command.find(words[1])
            list[#list + 1] = entry and (entry.write or entry.reads) and not entry.blocks and words or nil
          end
          if #list % 7 == 0 then
            table.move({ { "MOVE", list[#list][2] or "a", 5 }, { "SWAPDB", 5, round } }, 1, 2, #list + 1, list)
          end
        end
        assert.equal(#list, #ask(round % 3 + 1, table.unpack(list)))
        if round % 3 == 0 then
          world:kill(cluster.names[round // 3])
          world:restart(cluster.names[round // 3])
          cluster:leader()
          cluster:run(1)
        end
      end
      cluster:agree()
    end)

  sim_it("are one in a shard", { seeds = 1 }, function(world)
    local groups = groups_kit.groups(world, { g1 = 1 })
    groups_kit.wait(world, groups)
    local replies = kv_kit.ask_at(world, groups.g1.places[1], { "SET", "a", "1" }, { "SELECT", 1 }, { "MOVE", "a", 1 },
      { "SWAPDB", 0, 1 }, { "COPY", "a", "a", "DB", 1 }, { "EVAL", "return redis.pcall('SELECT', 1)", 1, "a" },
      { "CONFIG", "GET", "databases" })
    for i = 2, 6 do
      assert.matches("not allowed in cluster mode", replies[i].err)
    end
    assert.same({ "databases", "1" }, replies[7])
  end)
end)
