-- Commands whose work grows with the data cause no election. Only --full runs them on processes, at a million elements.

local body = require "lunode.test.body"
local cluster_kit = require "spec.kv.cluster.kit"
local kit = require "spec.kv.sim_kit"
local resp = require "lunode.resp"
local tier = require "spec.support.tier"
local topologies = require "spec.support.topologies"
local wait = require "lunode.test.wait"

local BATCH = 100 -- elements that a script adds within the simulated limit on its steps

-- The arguments with which a script adds the element i, by command.
local ELEMENTS = {
  SET = "'key:' .. i, 'v'", SADD = "'set', i", HSET = "'hash', i, i", ZADD = "'zset', i, i",
  RPUSH = "'list', i * 7919 % 1000003", XADD = "'stream', i .. '-1', 'f', 'v'",
  GEOADD = "'places', i % 1000 / 1000, i / 1e6, i",
}

-- By the command that fills the key. "$" stands for the number of elements.
local COMMANDS = {
  { "SET", "KEYS nothing*", "KEYS *", "SCAN 0 COUNT $", "EVAL_RO return#redis.call('KEYS','nothing*') 0" },
  {
    "SADD", "SMEMBERS set", "SSCAN set 0 COUNT $", "SRANDMEMBER set $", "SRANDMEMBER set -$", "SINTERCARD 2 set set",
    "SDIFF set absent", "SORT set LIMIT 0 1", "DUMP set", "SUNIONSTORE copy set absent", "COPY set copy REPLACE",
  },
  { "HSET", "HGETALL hash", "HVALS hash", "HRANDFIELD hash $ WITHVALUES" },
  {
    "ZADD", "ZRANGE zset 0 -1 WITHSCORES", "ZRANGEBYSCORE zset -inf +inf", "ZUNION 2 zset absent",
    "ZRANGESTORE copy zset 0 -1", "ZINTERSTORE common 2 zset zset", "ZPOPMIN zset $",
  },
  {
    "RPUSH", "LRANGE list 0 -1", "LPOS list absent", "LINSERT list BEFORE absent x", "LREM list 0 absent",
    "SORT list ALPHA STORE copy", "LPOP list $",
  },
  {
    "XADD", "XRANGE stream - +", "XINFO STREAM stream FULL COUNT 0", "XREADGROUP GROUP g c STREAMS stream >",
    "XPENDING stream g - + $", "XGROUP DELCONSUMER stream g c",
  },
  { "GEOADD", "GEOSEARCH places FROMLONLAT 0 0 BYRADIUS 500 km ASC COUNT 1" },
}

local function fill_commands(name, count)
  local list = { { "XGROUP", "CREATE", "stream", "g", "0", "MKSTREAM" } }
  local script = ("for i = ARGV[1] + 0, ARGV[2] + 0 do redis.call('%s', %s) end"):format(name, ELEMENTS[name])
  for first = 1, count, BATCH do
    list[#list + 1] = { "EVAL", script, "0", tostring(first), tostring(first + BATCH - 1) }
  end
  return list
end

local function words_of(text, count)
  local words = {}
  for word in text:gsub("%$", count):gmatch "%S+" do
    words[#words + 1] = word
  end
  return words
end

describe("a simulated leader with a long command", function()
  local COUNT, TIMEOUT = 7000, 0.05

  local function start(world)
    local cluster = cluster_kit.cluster(world, 3, {
      election_timeout = TIMEOUT, is_uncompared = true, overlay = 8 << 20,
    })
    return cluster, { host = cluster:leader(), port = 6380, patience = 5 }
  end

  -- Simulated code takes no time, so the member is paused after the command, for longer than any election timeout.
  -- That works only for a read: a write is followed by a commit notice, which ends the followers' wait.
  local function assert_keeps_term(world, cluster, place, words)
    local node = cluster:is_up(place.host)
    world:run(TIMEOUT)
    local term, applied, before = node.cluster:term(), node.cluster.applied, node.writes.long_commands.sent_at
    world:node("client" .. #world.nodes, function()
      kit.connect(function(send)
        send(words, function() end)
      end, function() end, place)
    end)
    assert(world:run_until(function()
      return node.writes.long_commands.sent_at > before
    end, 1), words[1] .. " has sent no heartbeat")
    if node.cluster.applied == applied then
      world:pause(place.host)
      world:run(2.5 * TIMEOUT)
      world:resume(place.host)
    end
    world:run(TIMEOUT)
    assert.equal(term, node.cluster:term(), words[1])
  end

  for _, row in ipairs(COMMANDS) do
    sim_it("keeps its term in the commands on the data of " .. row[1], { seeds = 1 }, function(world)
      local cluster, place = start(world)
      kit.ask_at(world, place, table.unpack(fill_commands(row[1], COUNT)))
      for i = 2, #row do
        assert_keeps_term(world, cluster, place, words_of(row[i], COUNT))
      end
    end)
  end

  sim_it("keeps its term in LCS, which reads little", { seeds = 1 }, function(world)
    local cluster, place = start(world)
    kit.ask_at(world, place, { "SET", "text", ("x"):rep(3000) })
    assert_keeps_term(world, cluster, place, { "LCS", "text", "text", "LEN" })
  end)

  sim_it("keeps its term if the command blocks the only follower", { seeds = 1 }, function(world)
    local cluster, place = start(world)
    kit.ask_at(world, place, { "SET", "text", ("x"):rep(3000) })
    local followers = {}
    for _, name in ipairs(cluster.names) do
      followers[#followers + 1] = name ~= place.host and name or nil
    end
    world:kill(followers[1])
    place.host = followers[2]
    assert_keeps_term(world, cluster, place, { "LCS", "text", "text", "LEN" })
  end)

  -- Its later heartbeats need them, if the command returns to the store after a long sort.
  sim_it("keeps its connections for the time that it has asked for, and no longer", { seeds = 1 }, function(world)
    local cluster, place = start(world)
    local long_commands, name = cluster:is_up(place.host).writes.long_commands, place.host
    local follower = cluster:is_up(cluster.names[cluster.names[1] == name and 2 or 1]).cluster.peers.transport
    kit.ask_at(world, place, { "SET", "text", ("x"):rep(6000) })
    world:node("client", function()
      kit.connect(function(send)
        send({ "LCS", "text", "text", "LEN" }, function() end)
      end, function() end, place)
    end)
    assert(world:run_until(function()
      return long_commands.announced > 0
    end, 1))
    local id, asked = long_commands.driver.peers.control.id, long_commands.announced
    assert.is_true(asked > 1, asked)
    world:pause(name)
    world:run(2.5) -- connections time out after 2 s
    assert.is_true(follower:is_ready(id) and follower.incoming[id] ~= nil)
    world:run(asked)
    assert.is_false(follower:is_ready(id) or follower.incoming[id] ~= nil)
  end)

  sim_it("is replaced as soon as ever if it fails after the command", { seeds = 1 }, function(world)
    local cluster, place = start(world)
    kit.ask_at(world, place, { "SET", "text", ("x"):rep(6000) }, { "LCS", "text", "text", "LEN" })
    world:run(TIMEOUT)
    world:kill(place.host)
    assert.not_equal(place.host, cluster:leader(6 * TIMEOUT))
  end)

  sim_it("is replaced as soon as ever if its process ends in the command", { seeds = 3 }, function(world)
    local cluster, place = start(world)
    local long_commands = cluster:is_up(place.host).writes.long_commands
    kit.ask_at(world, place, { "SET", "text", ("x"):rep(6000) })
    world:node("client", function()
      kit.connect(function(send)
        send({ "LCS", "text", "text", "LEN" }, function() end)
      end, function() end, place)
    end)
    assert(world:run_until(function()
      return long_commands.announced > 1
    end, 1))
    world:pause(place.host)
    world:run(TIMEOUT / 2) -- what it has sent arrives
    world:kill(place.host)
    assert.not_equal(place.host, cluster:leader(10 * TIMEOUT))
  end)

  sim_it("is replaced as soon as ever if it fails in a pipeline of short commands", { seeds = 1 }, function(world)
    local cluster, place = start(world)
    kit.ask_at(world, place, table.unpack(fill_commands("RPUSH", 600)))
    local executor = cluster:is_up(place.host).executor
    local before = executor.begun
    world:node("pipeline", function()
      kit.connect(function(send)
        for _ = 1, 400 do
          send({ "LPOS", "list", "absent" }, function() end)
        end
      end, function() end, place)
    end)
    assert(world:run_until(function()
      return executor.begun > before + 100
    end, 1))
    world:pause(place.host)
    world:run(TIMEOUT / 2) -- what it has sent arrives
    world:kill(place.host)
    assert.not_equal(place.host, cluster:leader(6 * TIMEOUT))
  end)
end)

if not tier.is_full then
  return
end

describe("a cluster with a million elements", function()
  local COUNT = 1000000
  local PATIENCE = 600 -- seconds; a write waits until the millions of rows of the previous one are flushed

  local function run(deployment, words)
    body.extend()
    local term = deployment:term()
    local client = deployment:client "leader"
    client.seconds = PATIENCE
    client:send(resp.command(table.unpack(words)))
    local start = client:receive(1) -- decoding a million elements would take longer than the command
    assert(start:sub(1, 1) ~= "-", start)
    client:close()
    for _, node in ipairs(deployment.nodes) do -- a follower answers once it has applied the command
      local reader = node:client()
      reader.seconds = PATIENCE
      wait.till(function()
        return reader:call("EXISTS", "absent") == 0
      end, PATIENCE)
    end
    assert.equal(term, deployment:term(), table.concat(words, " ") .. "\n" .. deployment:logs())
  end

  for _, row in ipairs(COMMANDS) do
    it("keeps its leader in the commands on the data of " .. row[1], function()
      local deployment = topologies.start("cluster", nil, { election_timeout = "300" }) -- the default
      deployment:term()
      local client = deployment:client "leader"
      for _, words in ipairs(fill_commands(row[1], COUNT)) do
        body.extend()
        wait.till(function() -- a busy machine can cause an election
          local err = client:raw(words):match "^%-(%u+)"
          return err ~= "CLUSTERDOWN" and err ~= "UNKNOWN"
        end)
      end
      for i = 2, #row do
        run(deployment, words_of(row[i], COUNT))
      end
    end)
  end
end)
