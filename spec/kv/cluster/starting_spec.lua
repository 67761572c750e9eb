-- Commands that reach a member which does not know its users yet.

local cluster_kit = require "spec.kv.cluster.kit"
local kit = require "spec.kv.sim_kit"
local resp = require "lunode.resp"

describe("a transaction that reaches a member while it starts", function()
  sim_it("takes effect as a whole, or not at all", { seeds = 1 }, function(world)
    local cluster, replies, send = cluster_kit.cluster(world, 3), {}, nil
    cluster:leader()
    kit.ask_at(world, cluster.places[1], { "ACL", "SETUSER", "ann", "on" })
    world:partition { { "n1" }, { "n2", "n3" } }
    world:kill "n1"
    world:restart "n1" -- with a change of users in its log that it cannot apply without a leader
    world:run(0.2)
    world:node("client", function()
      local function ask(words)
        send(words, function(reply)
          replies[#replies + 1] = reply
        end)
      end
      kit.connect(function(own)
        send = own
        ask { "MULTI" }
      end, function() end, cluster.places[1])
      local _ <close> = require("lunode.loop").timer(8, function()
        ask { "SET", "a", "1" }
        ask { "DISCARD" }
      end)
      require("lunode.loop").run()
    end)
    world:run(4)
    world:heal()
    world:run(6)
    assert.same({ "OK", "QUEUED", "OK" }, { replies[1].ok, replies[2].ok, replies[3].ok })
    assert.same({ resp.null }, kit.ask_at(world, cluster.places[1], { "GET", "a" }))
  end)
end)
