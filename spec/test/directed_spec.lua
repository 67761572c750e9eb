-- What a failed seed leaves for the user: a directed test, and a page that opens at the violation.

local directed = require "lunode.test.directed"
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
    return directed.spec({ seed = 1, keep = { 1 }, world = { schedule = { entry } } }, {}, fails)
  end

  it("does not wait for the end of a connection that its own fault causes", function()
    kit.has('message = "save"', printed(0))
    kit.has("world:at(0.5", printed(0.5))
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
