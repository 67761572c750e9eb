-- examples/elastic_cache.lua in the simulator. elastic_cache_real_spec.lua runs it with a name server.

local KEYS = 20

sim_it("the elastic cache keeps two copies of each entry while members come and go", { seeds = 2 }, function(world)
  local cluster = world:cluster("examples/elastic_cache.lua", 3, { settings = { seed = "cache.test:7001" } })
  world.net:name("cache.test", cluster.ids)
  local function settle()
    world:eventually("each key has two copies", function()
      local copies = 0
      for _, id in ipairs(cluster.ids) do
        local member = cluster:get(id)
        if not member or #member.members ~= #cluster.ids then
          return false, id .. " has other members"
        end
        for _ in pairs(member.state.entries) do
          copies = copies + 1
        end
      end
      return copies == 2 * KEYS, copies .. " copies"
    end)
  end
  local function each_key(fn)
    world:call(function()
      local peer <close> = require("lunode.rpc").peer(cluster.addresses[1])
      for i = 1, KEYS do
        fn(peer, "key " .. i, i)
      end
    end)
  end

  world:run(1)
  each_key(function(peer, key, value) assert(peer:call("set", { key, value })) end)
  cluster:add()
  cluster:add()
  world:explore { duration = 6, nodes = cluster.ids, kinds = { "split", "one_way", "pause", "reset", "reload" } }
  settle()
  for _, id in ipairs { "n1", "n2", "n3" } do
    cluster:remove(id)
    world.net:name("cache.test", cluster.ids)
    settle()
  end
  each_key(function(peer, key, value) assert.equal(value, peer:call("get", { key })) end)
end)
