-- Keys that go where `maxmemory` and `maxmemory-policy` say so.

local cluster_kit = require "spec.kv.cluster.kit"
local session = require "spec.kv.sim_session"

local TEXT = ("x"):rep(100)

-- Runs `story(call)` in a node of its own, which it can ask.
local function with_node(world, story)
  local told = {}
  world:node("server", function()
    local kv, task = require "lunode.kv", require "lunode.task"
    local node = assert(kv.start { dir = "data" })
    task.spawn(function()
      story(function(...)
        return node:call(...)
      end, task)
      told.done = true
      node:close()
    end)
  end)
  assert(world:run_until(function() return told.done end, 600))
end

local function limit(call, bytes, policy)
  assert.same({ ok = "OK" }, call("CONFIG", "SET", "maxmemory", bytes, "maxmemory-policy", policy))
end

local function fill(call, name, count, ...)
  for i = 1, count do
    call("SET", name .. i, TEXT, ...)
  end
end

describe("keys that share a {tag}", function()
  sim_it("are evicted by their use, whichever tag is in use", { seeds = 1 }, function(world)
    with_node(world, function(call, task)
      limit(call, "400kb", "allkeys-lru")
      fill(call, "{cold}", 1500)
      fill(call, "{hot}", 1000)
      for round = 1, 4 do
        task.sleep(0.3)
        local hits = 0
        for i = 1, 1000 do
          hits = hits + (call("GET", "{hot}" .. i) == TEXT and 1 or 0)
        end
        assert.is_true(hits > 950, hits)
        fill(call, "{cold}" .. round .. ":", 300)
      end
      assert.is_true(call "DBSIZE" < 3600)
    end)
  end)

  sim_it("count with their own size beside many small keys", { seeds = 1 }, function(world)
    with_node(world, function(call, task)
      limit(call, "1mb", "allkeys-random")
      for i = 1, 3000 do
        call("SET", "small" .. i, "1")
      end
      for i = 1, 3000 do
        call("SET", "{app}" .. i, TEXT:rep(10))
      end
      task.sleep(3)
      local count = #call("KEYS", "{app}*")
      assert.is_true(count > 500 and count < 1400, count)
    end)
  end)

  sim_it("have their share of RANDOMKEY", { seeds = 1 }, function(world)
    with_node(world, function(call)
      fill(call, "{app}", 1000)
      local script = "redis.call('DEL', 'none') return redis.call('RANDOMKEY')"
      for _, words in ipairs { { "RANDOMKEY" }, { "EVAL", script, "0" } } do
        local seen = {}
        for _ = 1, 200 do
          seen[call(table.unpack(words))] = true
        end
        assert.is_true(#require("lunode.sorted").keys(seen) > 150)
      end
      fill(call, "{big}", 3000)
      fill(call, "plain", 2000)
      local counts = { ["{app}"] = 0, ["{big}"] = 0, plain = 0 }
      for _ = 1, 1200 do
        local prefix = call "RANDOMKEY":sub(1, 5)
        counts[prefix] = counts[prefix] + 1
      end
      assert.near(200, counts["{app}"], 70)
      assert.near(600, counts["{big}"], 100)
    end)
  end)
end)

describe("the keys of several databases", function()
  for policy, rank in pairs { ["allkeys-lru"] = "use", ["volatile-ttl"] = "expiry" } do
    sim_it("are evicted by their " .. rank .. ", whichever database has them", { seeds = 1 }, function(world)
      world:node("server", function()
        assert(require("lunode.kv").start { dir = "data", host = "0.0.0.0", port = 6380, protected = false })
      end)
      world:run(1)
      local client = session.open(world, { host = "server", port = 6380, patience = 20 })
      local function in_database(number, count, words_of)
        local commands = { { "SELECT", tostring(number) } }
        for i = 1, count do
          commands[i + 1] = words_of(i)
        end
        client:call(table.unpack(commands))
      end
      client:call { "CONFIG", "SET", "maxmemory", "200kb", "maxmemory-policy", policy }
      in_database(3, 200, function(i) return { "SET", "hot" .. i, TEXT, "PXAT", tostring(math.maxinteger - i) } end)
      for round = 1, 20 do
        world:run(0.3)
        in_database(3, 200, function(i) return { "GET", "hot" .. i } end)
        in_database(round % 2, 300, function(i) return { "SET", round .. ":" .. i, TEXT, "EX", "1000" } end)
      end
      assert.is_true(client:call({ "SELECT", "0" }, { "DBSIZE" }) < 1000)
      assert.is_true(client:call({ "SELECT", "1" }, { "DBSIZE" }) < 1000)
      assert.is_true(client:call({ "SELECT", "3" }, { "DBSIZE" }) >= 195)
    end)
  end
end)

describe("a node with maxmemory", function()
  sim_it("keeps about as many bytes of keys as it says", { seeds = 1 }, function(world)
    with_node(world, function(call)
      limit(call, "50kb", "allkeys-random")
      fill(call, "key:", 1000)
      local count = call "DBSIZE"
      assert.is_true(count > 250 and count < 500, count)
      assert.matches(("evicted_keys:%d\r\n"):format(1000 - count), call("INFO", "stats"))
    end)
  end)

  sim_it("goes on when the keys that it samples have all expired", { seeds = 1 }, function(world)
    with_node(world, function(call, task)
      limit(call, "1mb", "allkeys-lru")
      for database = 1, 3 do
        call("EVAL", "redis.call('select', ARGV[1]) redis.call('set', 'k', 'v', 'px', 1)", 0, database)
      end
      fill(call, "short", 20, "PX", 1)
      task.sleep(0.3)
      assert.equal(0, call "DBSIZE")
    end)
  end)

  sim_it("counts the elements of collections", { seeds = 1 }, function(world)
    with_node(world, function(call)
      limit(call, "100kb", "allkeys-lru")
      for i = 1, 20 do
        for element = 1, 100 do
          call("RPUSH", "list:" .. i, TEXT:rep(2) .. element)
        end
      end
      local count = call "DBSIZE"
      assert.is_true(count >= 1 and count < 8, count)
    end)
  end)

  sim_it("lets go what was not used for longest", { seeds = 1 }, function(world)
    with_node(world, function(call, task)
      limit(call, "50kb", "allkeys-lru")
      fill(call, "used:", 50)
      for round = 1, 20 do
        for i = 1, 50 do
          assert.equal(TEXT, call("GET", "used:" .. i))
        end
        fill(call, "new:" .. round .. ":", 50)
        task.sleep(1)
      end
    end)
  end)

  sim_it("counts a few large keys once, and notices when they come and go", { seeds = 1 }, function(world)
    with_node(world, function(call, task)
      local function evicted()
        task.sleep(3)
        return tonumber(call("INFO", "stats"):match "evicted_keys:(%d+)")
      end
      for i = 1, 6000, 3 do
        call("MSET", "a" .. i, "x", "b" .. i, "x", "c" .. i, "x")
      end
      call("SET", "old", ("x"):rep(400000))
      call("RPUSH", "uneven", ("x"):rep(100000), TEXT:byte(1, -1))
      limit(call, "1mb", "allkeys-lru")
      call("SET", "new", ("x"):rep(300000))
      assert.equal(0, evicted())
      call("DEL", "old")
      call("SET", "newer", ("x"):rep(400000))
      assert.equal(0, evicted())
      call("APPEND", "newer", ("x"):rep(200000))
      assert.is_true(evicted() > 0)
    end)
  end)

  sim_it("keeps a large collection that is only read", { seeds = 1 }, function(world)
    with_node(world, function(call, task)
      limit(call, "50kb", "allkeys-lru")
      for i = 1, 200 do
        call("HSET", "hot", i, "v")
      end
      for round = 1, 10 do
        task.sleep(1)
        assert.equal("v", call("HGET", "hot", "1"))
        task.sleep(0.2)
        fill(call, "new:" .. round .. ":", 80)
      end
    end)
  end)

  sim_it("lets go those first that expire first, and others not at all", { seeds = 1 }, function(world)
    with_node(world, function(call)
      limit(call, "50kb", "volatile-ttl")
      fill(call, "stays:", 100)
      fill(call, "late:", 100, "EX", "10000")
      fill(call, "soon:", 1000, "EX", "1000")
      for i = 1, 100 do
        assert.equal(2, call("EXISTS", "stays:" .. i, "late:" .. i))
      end
      fill(call, "more:", 1000)
      assert.equal(1100, call "DBSIZE")
    end)
  end)

  sim_it("lets nothing go with noeviction, or without a limit", { seeds = 1 }, function(world)
    with_node(world, function(call)
      limit(call, "1kb", "noeviction")
      fill(call, "key:", 50)
      limit(call, "0", "allkeys-lru")
      fill(call, "other:", 50)
      assert.equal(100, call "DBSIZE")
    end)
  end)
end)

describe("the members of a cluster with maxmemory", function()
  sim_it("keep the keys that are read on a follower, also a slow one", { seeds = 1, full = 20 }, function(world)
    local cluster, told = cluster_kit.cluster(world, 3), {}
    local leader = cluster:leader()
    world:fault { kind = "latency", nodes = { leader, leader == "n1" and "n2" or "n1" }, latency = 0.08 }
    world:node("client", function()
      local redis, task = require "lunode.redis", require "lunode.task"
      task.spawn(function()
        for i = 1, 3 do
          local r <close> = redis.connect("n" .. i .. ":6380")
          assert(r:config("SET", "maxmemory", "20kb", "maxmemory-policy", "allkeys-lru"))
        end
        local writer <close> = redis.connect(leader .. ":6380")
        local reader <close> = redis.connect((leader == "n1" and "n2" or "n1") .. ":6380")
        local hot = {}
        for round = 0, 10 do
          local words = {}
          for i = 1, 30 do
            hot[i] = "0:" .. i
            table.move({ round .. ":" .. i, TEXT }, 1, 2, #words + 1, words)
          end
          assert(writer:mset(table.unpack(words)))
          task.sleep(0.5)
          told.kept = 0
          for _, value in ipairs(assert(reader:mget(table.unpack(hot)))) do
            told.kept = told.kept + (value == TEXT and 1 or 0)
          end
        end
        told.count = writer:dbsize()
      end)
    end)
    assert(world:run_until(function() return told.count end, 600))
    assert.is_true(told.count < 200, told.count)
    assert.equal(30, told.kept)
  end)

  sim_it("let the same keys go, whoever leads", { seeds = 1, full = 50 }, function(world)
    local cluster = cluster_kit.cluster(world, 3)
    local told = {}
    cluster:leader()
    world:node("client", function()
      local redis, task = require "lunode.redis", require "lunode.task"
      task.spawn(function()
        for i = 1, 3 do
          local r <close> = redis.connect("n" .. i .. ":6380")
          assert(r:config("SET", "maxmemory", "10kb", "maxmemory-policy", "allkeys-lru"))
        end
        local r <close> = redis.connect("n1:6380", { timeout = 60 })
        for i = 1, 200 do
          r:set("key:" .. i, TEXT)
        end
        told.count = r:dbsize()
      end)
    end)
    world:run(0.2)
    local leader = cluster:leader()
    world:kill(leader)
    cluster:run(5)
    world:restart(leader)
    assert(world:run_until(function() return told.count end, 600))
    assert.is_true(told.count > 40 and told.count < 120, told.count)
    cluster:agree()
  end)
end)
