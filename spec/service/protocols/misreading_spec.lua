-- Requests and results that a protocol of a service could take for something else.

local kit = require "spec.service.kit"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

local FIELDS = [[
  watch = { "doc/" },
  write = {
    put = function(ctx, value) ctx.store:put("k", value) return true end,
    refuse = function(_, form)
      local err = { code = "ENOJOB", message = "no such job" }
      if form == "raised" then error(err) elseif form == "table" then return nil, err end
      return nil, err.message, err.code
    end,
  },
  read = {
    get = function(ctx) return ctx.store:get "k" end,
    echo = function(_, ...) return { ... } end,
    quote = function(_, text) return { "<" .. text .. ">" } end,
    pair = function(_, a, b) return { a or "none", b or "none" } end,
    seats = function(_, ...)
      local seats = {}
      for _, number in ipairs { ... } do seats[tonumber(number)] = "x" end
      return seats
    end,
  }]]

local function start(world, members)
  local cluster = kit.start(world, kit.script(FIELDS), { members = members or 1 })
  return cluster, cluster:settle()
end

describe("a service over HTTP", function()
  sim_it("reads stale data only if that is asked for, and keeps an EventSource trying", { seeds = 1 }, function(world)
    local cluster, leader, follower = start(world, 3)
    cluster:call(leader, "put", "old")
    cluster:settle()
    cluster:isolate(follower)
    cluster:call(leader, "put", "new")
    for _, query in ipairs { "stale", "stale=1", "stale=true", "stale=True" } do
      assert.equal("old", (cluster:http(follower, "/get?" .. query)))
    end
    for _, query in ipairs { "stale=false", "stale=False", "stale=0", "stale=undefined" } do
      assert.equal(503, select(2, cluster:http(follower, "/get?" .. query)))
    end
    local function watch(headers)
      return cluster:run(function()
        return require("lunode.http").get(("http://%s/service.watch?prefix=doc/"):format(follower),
          { headers = headers })
      end)
    end
    assert.equal(503, watch().status)
    local response = watch { Accept = "text/event-stream" }
    assert.same({ 200, "text/event-stream" }, { response.status, response.headers["content-type"] })
    assert.matches('^retry: 1000\nevent: failure\ndata: {"code":"ENOLEADER"', response.body)
  end)

  sim_it("passes empty segments of a path as empty strings", { seeds = 1 }, function(world)
    local cluster, name = start(world)
    for path, args in pairs { [""] = {}, ["/"] = { "" }, ["//b"] = { "", "b" }, ["/a//c/"] = { "a", "", "c", "" } } do
      assert.same(args, (cluster:http(name, "/echo" .. path)))
    end
    for path, args in pairs { ["/"] = { "none", "none" }, ["/a/"] = { "a", "none" }, ["/a//"] = { "a", "" } } do
      assert.same(args, (cluster:http(name, "/pair" .. path)))
    end
    world:get(name):require("lunode.loop").on_error(function() end)
    assert.same({ "<>" }, (cluster:http(name, "/quote/")))
  end)

  sim_it("takes a token only for its own watch, and for a day", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script(FIELDS), { members = 1, requirepass = "secret" })
    local name = cluster:settle()
    assert.equal(401, select(2, cluster:http(name, "/service.watch_token?prefix=doc/a")))
    local issued = cluster:http(name, "/service.watch_token?prefix=doc/a", nil, { Authorization = "Bearer secret" })
    local function status(path, token)
      return cluster:run(function()
        return require("lunode.http").request("HEAD", "http://" .. name .. path, { query = { token = token } }).status
      end)
    end
    local watch = "/service.watch?prefix=doc/a"
    assert.equal(200, status(watch, issued.token))
    for _, path in ipairs { "/service.watch?prefix=doc/", watch .. "&key=k", "/get", "/service.watch_token?prefix" } do
      assert.equal(401, status(path, issued.token), path)
    end
    for _, token in ipairs { "", "1.x.y", "9" .. issued.token, issued.token:sub(1, -2), ("9"):rep(30) .. ".a.b" } do
      assert.equal(401, status(watch, token), token)
    end
    world:jump_clock(name, 24 * 3600)
    world:run(1)
    assert.equal(401, status(watch, issued.token))
  end)

  sim_it("allows a watch only if one key pattern covers every row under its prefix", { seeds = 1 }, function(world)
    local cluster, name = start(world)
    for pattern, status in pairs {
      ["doc/*"] = 200, ["d?c/[n-q]*"] = 200, ["doc/*?"] = 200, ["doc/p"] = 403, ["doc/*[^!]"] = 403,
      ["doc/*[p*]"] = 403, ["doc/*[p*"] = 403, ["doc/p\\*"] = 403, ["doc/p?*"] = 403, ["*[p-]*"] = 403,
    } do
      assert(cluster:call(name, "service.acl", "SETUSER", "default", "resetkeys", "~" .. pattern))
      assert.equal(status, cluster:run(function()
        return require("lunode.http").request("HEAD", ("http://%s/service.watch?prefix=doc/p"):format(name)).status
      end), pattern)
    end
  end)
end)

describe("a service over the Redis protocol", function()
  sim_it("sends every value of a table with integer keys", { seeds = 1 }, function(world)
    local cluster, name = start(world)
    for last = 5, 9 do
      assert.same({ { 1, "x", 2, "x", 4, "x", last, "x" } }, cluster:redis(name, { "seats", 1, 2, 4, last }))
    end
    assert.same({ { 0, "x", 1, "x", 2, "x", 4, "x" }, { "x", "x" } },
      cluster:redis(name, { "seats", 1, 2, 4, 0 }, { "seats", 2, 1 }))
  end)

  sim_it("keeps each form of an operation's error inside MULTI", { seeds = 1 }, function(world)
    local cluster, name = start(world)
    for _, form in ipairs { "raised", "table", "values" } do
      local replies = cluster:redis(name, { "MULTI" }, { "refuse", form }, { "EXEC" })
      assert.matches("^%-EXECABORT .*: ENOJOB no such job$", replies[3])
    end
  end)

  sim_it("refuses the modes that it does not have", { seeds = 1 }, function(world)
    local cluster, name = start(world)
    for words, reply in pairs {
      [{ "CLIENT", "setname", "a" }] = "^%+OK", [{ "CLIENT", "SETINFO", "LIB-NAME", "a" }] = "^%+OK",
      [{ "CLIENT", "TRACKING", "off" }] = "^%+OK", [{ "CLIENT", "TRACKING", "ON" }] = "^%-ERR .*use a watch",
      [{ "CLIENT", "REPLY", "OFF" }] = "^%-ERR", [{ "CLIENT", "KILL", "ID", "1" }] = "^%-ERR",
      [{ "CLIENT" }] = "^%-ERR",
      [{ "HELLO", "2", "SETNAME", "a", "AUTH", "nobody", "x" }] = "^%-WRONGPASS", [{ "HELLO", "2", "X" }] = "^%-ERR",
    } do
      assert.matches(reply, cluster:redis(name, words)[1])
    end
  end)
end)
