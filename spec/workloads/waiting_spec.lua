-- The work of a write beside clients that wait, for every way of waiting and every kind of deployment. Work is counted
-- in executed lines of Lua, on all nodes, so a busy machine changes nothing.
local cluster_kit = require "spec.kv.cluster.kit"
local kv_kit = require "spec.kv.sim_kit"
local moves_kit = require "spec.kv.groups.moves_kit"
local probe = require "lunode.probe"
local resp = require "lunode.resp"
local service_kit = require "spec.service.kit"
local sorted = require "lunode.sorted"

local FEW, MANY, WRITES = 2, 32, 3
local ONE = { seeds = 1, world = { latency = 0.0001 } }
local HERE, THERE = moves_kit.key(5, ""), moves_kit.key(16000, "") -- tags of the first and the second shard

-- These modules do not know the waiting clients, and their work varies with the seed.
local UNCOUNTED = { sim = true, test = true, raft = true, node = true }

local function is_counted(name)
  local module = name:match ".*lunode/([%w_]+)"
  return module and not UNCOUNTED[module]
end

-- Returns how often each line runs, by "file:line": the minimum or maximum over the calls of `fn` for some numbers.
local function count_lines(choose, fn, first, calls)
  local chosen = {}
  for number = first, first + calls - 1 do
    probe.start_coverage()
    local ok, err = pcall(fn, number)
    local hits, counts = probe.stop_coverage(), {}
    assert(ok, err)
    for name, lines in pairs(hits) do
      for line, count in pairs(is_counted(name) and lines or {}) do
        local place = name .. ":" .. line
        counts[place], chosen[place] = count, chosen[place] or number == first and count or 0
      end
    end
    for place, count in pairs(chosen) do
      chosen[place] = choose(count, counts[place] or 0)
    end
  end
  return chosen
end

-- Describes a line that a write executes about once more for each further client, if there is one. The sum of all
-- lines would not tell that from heartbeats, which add a few executions to each of many lines. The numbers all have
-- three digits, because an index of prefixes makes one lookup for each length.
local function find_cliff(world, name, add_clients, write)
  add_clients(101, 100 + FEW)
  local few = count_lines(math.min, write, 201, WRITES)
  add_clients(101 + FEW, 100 + MANY)
  local many, bound, idle = count_lines(math.min, write, 301, WRITES), 0.9 * (MANY - FEW), nil
  assert(next(many), "no lines were counted")
  for _, place in ipairs(sorted.keys(many)) do
    local growth = many[place] - (few[place] or 0)
    if growth >= bound then -- a fast timer that visits the clients may have fired during every write
      idle = idle or count_lines(math.max, function() world:run(0.03) end, 1, 10)
      if many[place] - (idle[place] or 0) >= bound then
        return ("%s: %s runs %d more times"):format(name, place, growth)
      end
    end
  end
end

-- Commands are separated by ";". "#" is a number, "@" is the tag of a key that shards forward, and "&" of a local one.
local function encode(text, number)
  local bytes = ""
  for one in text:gsub("[#@&]", { ["#"] = number, ["@"] = THERE, ["&"] = HERE }):gmatch "[^;]+" do
    local words = {}
    for word in one:gmatch "%S+" do
      words[#words + 1] = word
    end
    bytes = bytes .. resp.command(table.unpack(words))
  end
  return bytes
end

-- Starts a node with one connection for each number, which sends the commands. Returns what each has received.
local function connect(world, place, text, first, last)
  local received = {}
  world.connected = (world.connected or 0) + 1
  received.node = "clients" .. world.connected
  world:node(received.node, function()
    for number = first, last do
      received[number] = ""
      require("lunode.tcp_client").connect(place.host, place.port, {
        on_connect = function(conn, err)
          assert(not err, err)
          conn:write(encode(text, number))
        end,
        on_read = function(_, data)
          assert(not data:find "%f[^\n\0]%-%u", data)
          received[number] = received[number] .. data
        end,
      })
    end
  end)
  return received
end

local DEPLOYMENTS = {
  { "a standalone node", function(world)
    kv_kit.server(world, "everysec", 1 << 20)
    return { host = kv_kit.ADDRESS, port = kv_kit.PORT }
  end },
  { "a cluster", function(world)
    local cluster = cluster_kit.cluster(world, 3, { is_uncompared = true, overlay = 1 << 20 })
    return { host = cluster:leader() == "n1" and "n2" or "n1", port = cluster.places[1].port }
  end },
  { "shards", function(world)
    return moves_kit.start(world, { g1 = 1, g2 = 1 }, { cross_slot = true, is_uncompared = true, overlay = 1 << 20 })
      .places[1]
  end },
}

local GROUP = "XGROUP CREATE @s g $ MKSTREAM"

-- What each client sends, the write that is measured, and commands that prepare the keys. "!" is the first number that
-- those return.
local UNCONCERNED = {
  { "HELLO 3; CLIENT TRACKING ON; GET @k#", "SET @w #" },
  { "HELLO 3; CLIENT TRACKING ON OPTIN; CLIENT CACHING YES; GET @k#", "SET @w #" },
  { "HELLO 3; CLIENT TRACKING ON OPTOUT NOLOOP; GET @k#", "SET @w #" },
  { "HELLO 3; CLIENT TRACKING ON BCAST PREFIX @k#:", "SET @w #" },
  { "CLIENT TRACKING ON REDIRECT !; GET @k#", "SET @w #", "CLIENT ID" },
  { "HELLO 3; CLIENT TRACKING ON; EVAL_RO return(redis.call('GET',KEYS[1]..'n')) 1 {k#}", "SET @w #" },
  { "WATCH @k#", "SET @w #" },
  { "WATCH @w", "SET @w #" }, -- only the first write concerns them
  { "WATCH @k#", "WATCH @w; MULTI; SET @w #; EXEC; EVAL redis.pcall('LPOP',KEYS[1]) 1 @w" },
  { "BLPOP @w 0", "SET @w #; DEL @w" },
  { "XREAD BLOCK 0 STREAMS @k# $", "XADD @s * f #" },
  { "XREAD BLOCK 0 STREAMS @s $", "XGROUP CREATECONSUMER @s g c#", GROUP },
  { "XREAD BLOCK 0 STREAMS @s #000", "XADD @s # f #" },
  { "XREADGROUP GROUP g c# BLOCK 0 STREAMS @s >", "XGROUP CREATECONSUMER @s g d#", GROUP },
  { "XGROUP CREATE @k# g $ MKSTREAM; XREADGROUP GROUP g c BLOCK 0 STREAMS @k# >", "XADD @s * f #" },
  { "XGROUP CREATE @s g# $; XREADGROUP GROUP g# c BLOCK 0 STREAMS @s >",
    "XREADGROUP GROUP g c COUNT 1 STREAMS @s >; XACK @s g 1", GROUP .. ("; XADD @s * f v"):rep(2 * WRITES) },
  { "SUBSCRIBE c#", "PUBLISH w #" },
  { "SSUBSCRIBE @c#", "SPUBLISH @w #" },
  { "PSUBSCRIBE c#:*", "PUBLISH w #" },
  { "PSUBSCRIBE w*:#", "PUBLISH w #" },
  { "PSUBSCRIBE *:user:*:#:*", "PUBLISH w #" },
  { "PSUBSCRIBE __keyspace*:k#", "SET &w #", "CONFIG SET notify-keyspace-events KA" },
}

for i, pop in ipairs {
  "BLPOP @k# 100", "BRPOP &k# @k# 0", "BLMOVE @k# @w LEFT LEFT 0", "BRPOPLPUSH @k# @w 0", "BLMPOP 0 1 @k# LEFT",
  "BZPOPMIN @k# 0", "BZPOPMAX &k# @k# 0", "BZMPOP 0 1 @k# MIN",
} do
  table.insert(UNCONCERNED, i, { pop, pop:find "^BZ" and "ZADD @w 1 #" or "RPUSH @w #" })
end

-- Each write can serve only one of the clients, which then waits again.
local CONTENDED = {
  { "BLPOP @w 0", "RPUSH @w #" },
  { "BRPOP &w @w 0", "RPUSH @w #" },
  { "BLMOVE @w @to LEFT LEFT 0", "RPUSH @w #" },
  { "BRPOPLPUSH @w @to 0", "RPUSH @w #" },
  { "BLMPOP 0 1 @w LEFT COUNT 10", "RPUSH @w 1 2 3 4 5 6 7 8 9 #" },
  { "BZPOPMIN @w 0", "ZADD @w 1 #" },
  { "BZPOPMAX &w @w 0", "ZADD @w 1 #" },
  { "BLPOP @k# @w 0", "RPUSH @w #" },
  { "BZMPOP 0 1 @w MAX COUNT 5", "ZADD @w 1 a 2 b 3 c 4 d 5 #" },
  { "XREADGROUP GROUP g c# BLOCK 0 STREAMS @s >", "XADD @s * f #", GROUP },
  { "XREADGROUP GROUP g c# COUNT 2 BLOCK 0 STREAMS @s >", "MULTI; XADD @s * f #; XADD @s * f #; EXEC", GROUP },
}

local function measure(world, place, way, times)
  local waits, write, setup, nodes = (way[1] .. ";"):rep(times), way[2], way[3], {}
  local function send(text, first, last, seconds)
    local received = connect(world, place, text, first, last)
    nodes[#nodes + 1] = received.node
    world:run(seconds)
    return received
  end
  local id = send("FLUSHALL;" .. (setup or ""), 0, 0, 0.1)[0]:match ":(%d+)"
  local cliff = find_cliff(world, write .. " beside " .. way[1], function(first, last)
    send(waits:gsub("!", id or ""), first, last, 0.15)
  end, function(number)
    assert(send(write, number, number, 0.02)[number] ~= "", "no reply to " .. write)
  end)
  for _, node in ipairs(nodes) do
    world:kill(node)
  end
  world:run(0.05)
  return cliff
end

for _, deployment in ipairs(DEPLOYMENTS) do
  describe("a write on " .. deployment[1], function()
    local function check(world, ways, times)
      local place, cliffs = deployment[2](world), {}
      world:run(0.5)
      for _, way in ipairs(ways) do
        cliffs[#cliffs + 1] = measure(world, place, way, times)
      end
      assert.same({}, cliffs)
    end

    sim_it("costs the same beside many clients that it does not concern", ONE, function(world)
      check(world, UNCONCERNED, 1)
    end)

    sim_it("costs the same if many clients wait for it, and one can take it", ONE, function(world)
      check(world, CONTENDED, 2 * WRITES + 1)
    end)
  end)
end

local SERVICE = [[
  watch = { "" },
  keys = { peek = 1, put = 1, take = 1 },
  read = { peek = function(ctx, _, row) return ctx.store:get(row) or ctx:wait(row, 200) end },
  write = {
    put = function(ctx, _, row) ctx.store:put(row, "v") end,
    take = function(ctx, _, row)
      if not ctx.store:get(row) then return ctx:wait(row, 200) end
      ctx.store:delete(row)
      return true
    end,
  },
]]

local SERVICE_WAYS = {
  { "watches of other rows", function(client, row, options)
    local watch = assert(client:watch(row, options))
    repeat until not watch:next() -- the first batch is the snapshot
  end },
  { "reads that wait for other rows", function(client, row) client:call("peek", { "k", row }) end },
  { "writes that wait for other rows", function(client, row) client:call("take", { "k", row }) end },
  { "writes that wait for its row", function(client) repeat until not client:call("take", { "k", "w" }) end },
}

for _, deployment in ipairs { { "a standalone node", 1 }, { "a cluster", 3 }, { "shards", { g1 = 1, g2 = 1 } } } do
  local is_sharded = type(deployment[2]) == "table"
  sim_it("a service's write on " .. deployment[1] .. " costs the same beside many waiting clients", ONE, function(world)
    local script = service_kit.script((is_sharded and "sharded = true," or "") .. SERVICE)
    local cluster, cliffs = service_kit.start(world, script, { members = deployment[2] }), {}
    if is_sharded then
      cluster.groups:order("add-group", "g1")
      cluster:wait_for_moves()
      cluster:move("k", "g2")
      cluster:wait_for_moves()
    end
    local leader = not is_sharded and cluster:settle() or "g1-1"
    for i, way in ipairs(SERVICE_WAYS) do
      cliffs[#cliffs + 1] = find_cliff(world, way[1], function(first, last)
        cluster:spawn(function(client)
          local task = require "lunode.task"
          for number = first, last do
            task.spawn(way[2], client, "k" .. i .. number, is_sharded and { key = "k" } or nil)
          end
          task.sleep(100)
        end)
        world:run(0.5)
      end, function()
        assert.is_nil(select(2, cluster:call(leader, "put", "k", i == #SERVICE_WAYS and "w" or "other")))
        world:run(0.02)
      end)
      local waiting = 0
      for _, member in pairs(cluster.members) do
        waiting = waiting + member.waiters.count + member.watchers.count
      end
      assert(waiting >= i * MANY, way[1] .. " do not wait")
    end
    assert.same({}, cliffs)
  end)
end
