-- What a script of a `protocol` can rely on around its watches and in its client object.

local kit = require "spec.service.kit"
local lines = require "spec.support.lines"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

local ONCE = { seeds = 1, world = { latency = 0.005 } }

sim_it("the reply to several watches precedes their pushes, even if a prefix is repeated", ONCE, function(world)
  local cluster = kit.start(world, kit.script [[
    watch = { "news/" },
    write = { put = function(ctx, row) ctx.store:put(row, 1) end },
    settings = { port = 9000 },
    protocol = {
      port = "port", decoder = "line",
      request = function(client, line)
        if line == "put" then
          return client:call("put", { "news/a" })
        end
        for prefix in line:gmatch "%S+" do
          client:watch("news/" .. prefix)
        end
        return "subscribed"
      end,
      push = function(_, key) return key end,
    }]])
  local leader, follower = cluster:settle()
  local reader, writer = lines.connect(world, follower, 9000), lines.connect(world, leader, 9000)
  reader:send "a a b b c c d d e e f f g"
  for _ = 1, 20 do
    writer:send "put"
    world:run(0.01)
  end
  assert.same({ "subscribed", "news/a" }, { table.unpack(reader:receive(2), 1, 2) })
end)

sim_it("a script's own fields of a client do not disturb its queue", ONCE, function(world)
  local cluster = kit.start(world, kit.script [[
    read = { echo = function(_, text) return text end },
    settings = { port = 9000 },
    protocol = {
      port = "port", decoder = "line",
      connect = function(client)
        client.next, client.started, client.answered, client.dropped = "greeting", true, {}, {}
      end,
      request = function(client, line)
        client:call("echo", { line .. " " .. client.next })
      end,
    }]], { members = 1 })
  local client = lines.connect(world, cluster:settle(), 9000)
  assert.same({ "a greeting", "b greeting" }, client:ask("a", "b"))
end)
