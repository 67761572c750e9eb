-- What a failed seed leaves for the user: a directed test, and a page that opens at the violation.

local directed = require "lunode.test.seeds.directed"
local kit = require "spec.test.kit"
local sim = require "lunode.sim"

describe("a directed test", function()
  -- The schedule kills a node `delay` seconds after its only message.
  local function printed(delay)
    local entry = { id = 1 }
    local function fails(keep, attach)
      local world = sim.new()
      attach(world)
      world:node("b", function() require("lunode.tcp_server").listen("0.0.0.0", 1, { on_read = type }) end)
      world:node("a", function()
        local peer = require("lunode.rpc").peer "b:1"
        require("lunode.task").spawn(peer.call, peer, "save", {})
      end)
      world:when({ kind = "send", message = "save" }, function()
        entry.at = world.now + delay
        return keep[1] and world:at(entry.at, world.fault, world, { kind = "kill", nodes = { "a" }, id = 1 })
      end)
      world:run(1)
      return world:get("a").state ~= "up"
    end
    return directed.spec({ seed = 1, keep = { 1 }, world = { schedule = { entry } } }, {}, fails,
      function() return true end)
  end

  it("does not wait for the end of a connection that its own fault causes", function()
    kit.has('message = "save"', printed(0))
    kit.has("world:at(0.5", printed(0.5))
  end)

  -- `is_bad` decides from the world whether a run with the fault that `inject` makes has failed.
  local function printed_for(inject, is_bad)
    local function fails(keep, attach)
      local world = sim.new()
      attach(world)
      world:node("a", function() require("lunode.loop").timer(9, print) end)
      world:node("b", function() require("lunode.loop").timer(9, print) end)
      world:at(1, keep[1] and inject or type, world)
      world:run(3)
      return is_bad(world, keep)
    end
    return directed.spec({ seed = 1, keep = { 1 }, world = { schedule = { { id = 1, at = 1 } } } }, {}, fails,
      function() return true end)
  end

  it("has any number of steps", function()
    local spec = printed_for(function(world)
      for _ = 1, 15 do world:fault { kind = "clock_jump", nodes = { "a" }, id = 1 } end
    end, function(world) return world.counts.faults == 15 end)
    assert.equal(15, select(2, spec:gsub("world:fault", "")))
  end)

  it("restarts a node as early as the seed did", function()
    kit.has('world:fault { kind = "kill", duration = 0.5, nodes = { "b" } }', printed_for(function(world)
      world:fault { kind = "kill", nodes = { "a", "b" }, duration = 5, id = 1 }
      world:at(1.5, world.restart, world, "b")
    end, function(world) return world:get("b").boot == 2 end))
  end)

  it("is left out if the time runs out before any steps have failed", function()
    local runs = 0
    local function fails(keep, attach)
      runs = runs + 1
      local world = require("lunode.sim").new()
      world:node("a", function() end)
      attach(world)
      world:fault { kind = "clock_jump", nodes = { "a" }, id = 1 }
      return keep[1] == 1
    end
    local failure = { seed = 1, keep = { 1 }, world = { schedule = { { id = 1, at = 1 } } } }
    assert.is_nil(directed.spec(failure, {}, fails, function() return runs < 2 end))
    assert.equal(2, runs)
  end)

  it("names the seed's faults if no steps fail in the same way", function()
    kit.has("keep = { 1 }", printed_for(function(world)
      world:fault { kind = "pause", nodes = { "a" }, id = 1 }
    end, function(_, keep) return keep[1] ~= nil end))
  end)
end)

it("the page of a trace selects the violation among simultaneous events", function()
  local world = sim.new()
  local h = require("lunode.sim.history").new { world = world }
  h:ok(h:invoke("ann", "read", "x"), 1)
  h:invoke("ann", "read", "y")
  h:ok(h:invoke("bob", "read", "y"))
  assert.is_nil((h:check "register"))
  kit.has('"violation":1,', require("lunode.sim.html").page(world))
end)
