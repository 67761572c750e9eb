-- A client with a cache writes through a node of a sharded store. It must have the invalidation as soon as it has the
-- reply, or it would read its old value from the cache.
local kit = require "spec.kv.groups.moves_kit"
local resp = require "lunode.resp"

local HERE, THERE, SLOW = kit.key(5), kit.key(8000), kit.key(16000) -- in g1, g2 and g3
local PONG = "+PONG\r\n"

-- Each case has a list that the client caches, and commands. The reply to the write is the last, or number `reply`.
local CASES = {
  ["another shard"] = { THERE, { { "RPUSH", THERE, "x" } } },
  ["its own shard"] = { HERE, { { "RPUSH", HERE, "x" } } },
  ["a derived key"] = { THERE .. "s", { { "EVAL", "return redis.call('RPUSH', KEYS[1] .. 's', 'x')", "1", THERE } } },
  ["several shards"] = { THERE, { { "DEL", HERE, THERE } } },
  ["a transaction"] = { THERE, { { "MULTI" }, { "DEL", THERE }, { "EXEC" } } },
  ["a blocking pop"] = { THERE, { { "BLPOP", THERE, "1" } } },
  ["a pop over shards"] = { THERE, { { "BLPOP", THERE, HERE, "1" } }, needs_cross_slot = true },
  ["a pipeline"] = { THERE, { { "DEL", THERE }, { "INCR", SLOW } }, reply = 1 },
  ["a pipeline that begins here"] = { HERE, { { "DEL", HERE }, { "INCR", SLOW } }, reply = 1 },
}

-- Notes when the server writes each reply and invalidation: the network may deliver one write in several parts.
local function observe(world, node, seen)
  local session = next(node.tracking.sessions)
  local write, push = session.write, node.channels.push
  function session:write(bytes)
    seen.replies[#seen.replies + 1] = world.now
    return write(self, bytes)
  end
  function node.channels:push(target, bytes)
    local keys = resp.decode(bytes)[2]
    local key = keys == resp.null and "all" or keys[1]
    seen.keys[key] = seen.keys[key] or world.now
    return push(self, target, bytes)
  end
end

for _, cross_slot in ipairs { false, true } do
  sim_it("a shard invalidates no later than it answers the client's write; cross-slot " .. tostring(cross_slot),
    { seeds = 1 }, function(world)
      local moving, outbox, seen = kit.start(world, { g1 = 3, g2 = 1, g3 = 1 }, { cross_slot = cross_slot }), {}, {}
      local host = moving.groups.g1:leader() == "g1-1" and "g1-2" or "g1-1"
      world:fault { kind = "disk_latency", nodes = { "g3-1" }, seconds = 0.02 }
      world:fault { kind = "disk_latency", nodes = { host }, seconds = 0.005 } -- it applies after its leader answers
      world:node("cache", function()
        local connection = require("lunode.tcp_client").connect(host, 6380, { on_read = function() end })
        require("lunode.loop").timer(0.01, function()
          connection:write(table.concat(outbox))
          outbox = {}
        end, 0.01)
      end)
      local function send(commands)
        seen.replies, seen.keys = {}, {}
        for i, words in ipairs(commands) do
          outbox[i] = resp.command(table.unpack(words))
        end
        moving:run(0.15)
      end
      send { { "HELLO", "3" }, { "CLIENT", "TRACKING", "ON" } }
      moving:run(0.5)
      observe(world, moving.groups.g1:is_up(host), seen)
      for _, name in ipairs(require("lunode.sorted").keys(CASES)) do
        local case = CASES[name]
        for _ = 1, (cross_slot or not case.needs_cross_slot) and 3 or 0 do
          send { { "RPUSH", case[1], "x" } }
          send { { "LLEN", case[1] } }
          send(case[2])
          assert(seen.keys[case[1]] <= seen.replies[case.reply or #seen.replies], name)
        end
      end

      -- With two PINGs in flight, one PONG releases the first write, and only that.
      local node = moving.groups.g1:is_up(host)
      local link = node.router.feeds.feeds[node.groups:address_of "g2"].link
      local on_told, pongs = link.on_told, 0
      function link.on_told(bytes)
        pongs = pongs + (bytes == PONG and 1 or 0)
        if bytes ~= PONG or pongs == 2 then
          on_told(bytes)
        end
      end
      send { { "RPUSH", THERE, "x" }, { "RPUSH", THERE, "y" } }
      assert.same({ 2, 1 }, { pongs, #seen.replies })
      moving:run(1)

      for _, feed in pairs(node.router.feeds.feeds) do
        feed.link.say = function() end -- as on a stalled connection, no PING is answered
      end
      send { { "DEL", THERE } }
      moving:run(1)
      assert(seen.keys.all <= seen.replies[1])
    end)
end
