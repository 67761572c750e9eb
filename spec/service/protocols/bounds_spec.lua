-- What a client may send before and after it has authenticated, and how errors and effects end.

local kit = require "spec.service.kit"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

local LARGE = ("x"):rep(200000)

describe("a member with a password", function()
  local function start(world)
    local cluster = kit.start(world, kit.script "write = { size = function(_, text) return #text end }",
      { members = 1, requirepass = "pw" })
    cluster:settle()
    return cluster
  end

  sim_it("takes a large Redis command only after AUTH, also in the same pipeline", { seeds = 2 }, function(world)
    local cluster = start(world)
    assert.same({ "+OK", #LARGE }, cluster:redis("n1", { "AUTH", "pw" }, { "size", LARGE }))
    assert.matches("command larger than 65536 bytes", cluster:redis("n1", { "size", LARGE })[1])
  end)

  sim_it("does the same over RPC", { seeds = 2 }, function(world)
    local cluster = start(world)
    local function send(...)
      local bytes = table.concat { ... }
      return cluster:run(function()
        local ended, last = require("lunode.task").event(), nil
        local conn = require("lunode.tcp_client").connect("n1", 7000, {
          decoder = "msgpack", on_close = function() ended:resolve() end,
          on_message = function(own, message)
            last = message[2] == 2 and message or last
            return last and own:close() and nil
          end,
        })
        conn:write(bytes)
        ended:wait()
        return last and last[4] or "closed"
      end)
    end
    local encode = require("lunode.msgpack").encode
    local call = encode { 0, 2, "size", { LARGE } }
    assert.equal(#LARGE, send(encode { 0, 1, "service.auth", { "pw" } }, call))
    assert.equal("closed", send(call))
  end)

  sim_it("refuses a large HTTP body before it has arrived", { seeds = 1 }, function(world)
    assert.matches("^HTTP/1.1 401", start(world):run(function()
      local answered = require("lunode.task").event()
      local conn = require("lunode.tcp_client").connect("n1", 80, {
        on_read = function(_, data) answered:resolve(data) end,
      })
      conn:write "POST /size HTTP/1.1\r\nHost: n1\r\nContent-Length: 8000000\r\n\r\n"
      return answered:wait()
    end))
  end)

  sim_it("ends a request that never does, on each protocol", { seeds = 1 }, function(world)
    local cluster = start(world)
    for _, case in ipairs {
      { 7000, "\xdd\0\1\x86\xa0" .. ("\xa1x"):rep(50000) }, { 6379, "*100000\r\n" .. ("$1\r\nx\r\n"):rep(20000) },
      { 6379, LARGE }, { 80, "POST /size HTTP/1.1\r\nX: " .. LARGE },
      { 80, "POST /size HTTP/1.1\r\nHost: n1\r\nTransfer-Encoding: chunked\r\n\r\n100000\r\n" .. LARGE },
    } do
      local began = world.now
      assert.truthy(cluster:run(function()
        local ended, was_open = require("lunode.task").event(), false
        local conn = require("lunode.tcp_client").connect("n1", case[1], {
          on_connect = function() was_open = true end,
          on_read = function(own) own:close() end, on_close = function() ended:resolve() end,
        })
        conn:write(case[2])
        ended:wait()
        return was_open
      end))
      assert(world.now - began < 3, "only a timeout has ended it")
    end
  end)
end)

describe("an effect", function()
  local function start(world)
    local cluster = kit.start(world, kit.script([[
      write = {
        go = function(ctx, count, err, options)
          for i = 1, count do ctx:effect("post", { i, err }, options) end
        end,
        refuse = function() return nil, { code = "ECARD" } end,
      },
      read = { started = function() return started end },
      effects = { post = function(_, i, err) started[#started + 1] = i return nil, err end }]], "local started = {}"),
      { members = 1 })
    cluster:settle()
    return cluster
  end

  sim_it("of a queue with a rate starts in order, also after a stall", { seeds = 2 }, function(world)
    local cluster, expected = start(world), {}
    cluster:call("n1", "go", 100, nil, { queue = "q", concurrency = 10, rate = 40 })
    for i = 1, 100 do
      expected[i] = i
    end
    world:run(0.5)
    world:get("n1"):pause()
    world:run(0.13)
    world:get("n1"):resume()
    world:run(2.5)
    assert.same(expected, cluster:call("n1", "started"))
  end)

  sim_it("backs off if it is asked to retry at once", { seeds = 1 }, function(world)
    local cluster = start(world)
    cluster:call("n1", "go", 1, { retry_after = "0" })
    world:run(0.9) -- the first retry is immediate, and the second comes after at least a second
    assert.equal(2, #cluster:call("n1", "started"))
  end)

  sim_it("waits until the date of a Retry-After header", { seeds = 1 }, function(world)
    local cluster = start(world)
    local now = world:get("n1"):require("lunode.loop").time()
    cluster:call("n1", "go", 1, { retry_after = require("lunode.http").date(now + 20) })
    world:run(18)
    assert.equal(1, #cluster:call("n1", "started"))
    world:run(2.5)
    assert.is_true(#cluster:call("n1", "started") > 1)
  end)

  sim_it("can fail permanently, keeps its code, and is listed whatever its bytes", { seeds = 1 }, function(world)
    local cluster = start(world)
    cluster:call("n1", "go", 1, { code = "EGONE", permanent = true, raw = "\xFF", [7] = 1 / 0 })
    cluster:call("n1", "go", 1, { message = "x" .. ("é"):rep(3000), permanent = true })
    world:run(5)
    local list = cluster:http("n1", "/service.failures", { "LIST" })
    assert.same({ "EGONE: it failed", "\\xff" }, { list[1].error, list[1].args[2].raw })
    assert.equal("x" .. ("é"):rep(2047), list[2].error)
    assert.equal(2, #cluster:call("n1", "started"))
    assert.equal("ECARD", select(2, cluster:call("n1", "refuse")).code)
  end)
end)
