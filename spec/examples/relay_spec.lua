-- examples/relay.lua with three subscribers, while its members fail.

local crypto = require "lunode.crypto"
local service = require "lunode.service"

local EVENTS, KEY = 20, "the signing key"

local function subscribers(posts)
  local http, loop, task = require "lunode.http", require "lunode.loop", require "lunode.task"
  assert(http.listen("0.0.0.0:80", {
    ["POST /good"] = function(request)
      local post = { body = request:body(), headers = request.headers, time = loop.now() }
      posts[#posts + 1] = post
      if #posts == 3 then
        post.is_refused = true
        return "busy", 429, { ["Retry-After"] = "2" }
      end
      return "thanks"
    end,
    ["POST /silent"] = function() task.sleep(1e6) end,
    ["POST /broken"] = function() return "no", 500, { ["Retry-After"] = "0" } end,
  }))
end

local function start(world, members, attempts)
  local posts = {}
  local addresses = service.simulate(world, "examples/relay.lua", members, {
    settings = { signing_key = KEY, attempts = attempts },
  })
  world:node("hooks", subscribers, { posts })
  return posts, function(fn)
    return world:spawn(function()
      local relay <close> = service.connect(addresses, { timeout = 120 })
      return fn(relay)
    end):join(300)
  end
end

local function publish(relay)
  for n = 1, EVENTS do
    assert.is_nil(select(2, relay:publish("news", tostring(n))))
  end
end

describe("examples/relay.lua", function()
  sim_it("delivers signed events in order, beside a silent subscriber", { seeds = 1, full = 100 }, function(world)
    local posts, run = start(world, 3, 100)
    run(function(relay)
      relay:subscribe("news", "http://hooks/good")
      relay:subscribe("news", "http://hooks/silent")
      while select(2, relay:call("service.failures")) do end -- until the members have met
    end)
    world:explore { duration = 6, kinds = { "split", "reset", "kill", "crash" }, nodes = { "n1", "n2", "n3" } }
    run(publish)
    assert(world:run_until(function() return posts[1] and posts[#posts].body == tostring(EVENTS) end, 200))
    local ids = {}
    for _, post in ipairs(posts) do
      local id, n = post.headers["webhook-id"], tonumber(post.body)
      assert.equal(crypto.hex(crypto.hmac(KEY, id .. "." .. post.body)), post.headers["webhook-signature"])
      assert.is_true(n <= #ids + 1, "an event has overtaken another")
      assert.equal(ids[n] or id, id)
      ids[n] = not post.is_refused and id or ids[n]
    end
  end)

  sim_it("keeps to the rate and to Retry-After, and purges dead events after a week", { seeds = 1 }, function(world)
    local posts, run = start(world, 1, 2)
    run(function(relay)
      relay:subscribe("news", "http://hooks/good")
      relay:subscribe("news", "http://hooks/broken")
      publish(relay)
    end)
    world:run(15)
    assert.equal(EVENTS + 1, #posts)
    for i = 2, #posts do
      assert.is_true(posts[i].time - posts[i - 1].time > (i == 4 and 2 or 0.15))
    end
    local function dead_after(days)
      world:jump_clock("n1", days * 86400)
      world:run(15)
      return run(function(relay) return relay:dead() end)
    end
    local dead = dead_after(6)
    assert.same({ EVENTS, "HTTP 500" }, { #dead, dead[1].error })
    assert.equal(EVENTS, #dead_after(2)) -- one late run, with the first time that was missed
    assert.equal(0, #dead_after(1))
  end)
end)
