-- Places in sorted sets. The differential specs compare every option with redis-server.
local fake_node = require "spec.kv.fake_node"

describe("places", function()
  local node, client

  before_each(function()
    node = fake_node.new()
    client = node:client()
    client("GEOADD", "sicily", "13.361389", "38.115556", "Palermo", "15.087269", "37.502669", "Catania")
  end)

  after_each(function()
    node:close()
  end)

  it("are members of a sorted set, with their distance, geohash and position", function()
    assert.equal("zset", client("TYPE", "sicily"))
    assert.equal("166.2742", client("GEODIST", "sicily", "Palermo", "Catania", "km"))
    assert.same({ "sqc8b49rny0", "sqdtr74hyu0" }, client("GEOHASH", "sicily", "Palermo", "Catania"))
    assert.same({ { "13.36138933897018433", "38.11555639549629859" } }, client("GEOPOS", "sicily", "Palermo"))
  end)

  it("are found around a place, the nearest one first", function()
    assert.same({ { "Catania", "56.4413" }, { "Palermo", "190.4424" } },
      client("GEOSEARCH", "sicily", "FROMLONLAT", "15", "37", "BYRADIUS", "200", "km", "ASC", "WITHDIST"))
    assert.same({ "Catania" }, client("GEOSEARCH", "sicily", "FROMLONLAT", "15", "37", "BYBOX", "200", "200", "km"))
    assert.same({ "Catania" }, client("GEORADIUS", "sicily", "15", "37", "200", "km", "COUNT", "1"))
  end)

  it("are found in a set of many thousands", function()
    for i = 0, 49 do
      local command = { "GEOADD", "grid" }
      for k = 0, 99 do
        table.move({ ("%.3f"):format(i / 1000), ("%.3f"):format(k / 1000), i .. ":" .. k }, 1, 3, #command + 1, command)
      end
      client(table.unpack(command))
    end
    local box = { "FROMMEMBER", "0:0", "BYBOX", "100", "100", "km" }
    assert.equal(5000, #client("GEOSEARCH", "grid", table.unpack(box)))
    assert.equal(1500, #client("GEOSEARCH", "grid", "COUNT", "1500", "ANY", table.unpack(box)))
    assert.equal(5000, client("GEOSEARCHSTORE", "found", "grid", table.unpack(box)))
    assert.same({ "49:99" }, client("GEOSEARCH", "found", "FROMMEMBER", "49:99", "BYRADIUS", "50", "m"))
  end)

  it("keep distances on a member of a cluster that are the same on each machine", function()
    local function store()
      client("GEORADIUS", "sicily", "15", "37", "200", "km", "STOREDIST", "near")
      return client("ZSCORE", "near", "Palermo"), client("ZSCORE", "near", "Catania")
    end
    local alone = { store() }
    node.writes.is_replicated = true
    local together = { store() }
    node.writes.is_replicated = false
    for i, text in ipairs(alone) do
      assert.near(tonumber(text), tonumber(together[i]), 1e-12)
    end
    assert.same({ "190.44242984775784", "56.4412578701582" }, together)
  end)
end)
