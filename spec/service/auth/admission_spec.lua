-- No client is admitted before a member knows the users, and the users follow --requirepass and --aclfile.

local kit = require "spec.service.kit"
local lunode = require "spec.support.lunode"
local mutation = require "spec.support.mutation"
local ports = require "lunode.test.ports"
local rpc = require "lunode.rpc"
local service = require "lunode.service"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local FIELDS = [[
  write = { put = function(ctx, key, value) ctx.store:put(key, value) return true end },
  read = { get = function(ctx, key) return ctx.store:get(key) or "nothing" end }]]

-- A member that was down when the password was set. Clients without one ask it on each protocol, from its start on.
local function returning_member(world)
  local cluster = kit.start(world, kit.script(FIELDS))
  local leader, away = cluster:settle()
  world:crash(away)
  assert(cluster:call(leader, "service.acl", "SETUSER", "default", "resetpass", ">pw") == "OK")
  world:fault { kind = "disk_latency", nodes = { away }, seconds = 0.1 }
  world:restart(away)
  cluster:till("its servers", function()
    return cluster.members[away].started >= world.now - 0.001
  end)
  local outcomes = {
    cluster:spawn(function()
      local redis = kit.redis(away)
      redis.send "READONLY"
      redis.send("get", "k")
      local reply = redis.receive(2)[2]
      redis.conn:close()
      return reply:find "^-NOAUTH"
    end),
    cluster:spawn(function()
      return select(2, kit.http(away, "/get/k?stale")) == 401
    end),
    cluster:spawn(function(client)
      local _, err = client:call("get", { "k" }, { stale = true })
      return err and err.code == "ENOAUTH"
    end, { away .. ":7000" }),
  }
  for _, outcome in ipairs(outcomes) do
    assert(cluster:wait(outcome), "a client without the password was admitted")
  end
end

mutation.describe("a simulated member of a service", { {
  name = "admits nobody before it has caught up with the users", scenario = returning_member, seeds = 3,
  violation = "^a client without the password was admitted", module = "lunode.service.auth.gate",
  from = "is_open = false", to = "is_open = true",
} })

describe("the users of a service", function()
  local dir, script

  before_each(function()
    dir, script = tmp.dir(), kit.script(FIELDS)
  end)

  local function start(name, ...)
    local node = { address = "127.0.0.1:" .. ports.free() }
    node.process = lunode.start { "run", script, "--data", dir .. "/" .. name, "--listen", node.address, ... }
    function node.stop(signal)
      node.process:kill(signal)
      node.process:wait(30)
    end
    return node
  end

  -- The result of a call, or the code of its error.
  local function call(node, user, password, name, ...)
    local client <close> = service.connect({ node.address }, { user = user, password = password, timeout = 60 })
    local result, err = client:call(name, { ... })
    return err and err.code or result
  end

  -- The first answer that a client without a password gets, which tries from before the member listens.
  local function first_answer(node)
    while true do
      local peer <close> = rpc.peer(node.address)
      local result, err = peer:call("service.call", { "get", { "k" }, ("i"):rep(16), 0, true }, { timeout = 60 })
      if not err or err.code == "ENOAUTH" then
        return err and err.code or result
      end
      assert(node.process:is_alive(), node.process:stderr())
      require("lunode.task").sleep(0.002)
    end
  end

  it("are known before the first client after kill -9, a restore and a join", function()
    local address, secret = "127.0.0.1:" .. ports.free(), "a secret of all the members"
    local member = { "--id", "n1", "--cluster-listen", address, "--cluster-init", "n1=" .. address,
      "--cluster-secret", secret }
    local node = start("n1", table.unpack(member))
    assert.equal("OK", call(node, nil, nil, "service.acl", "SETUSER", "default", "resetpass", ">pw"))
    node.stop "KILL"
    node = start("n1", table.unpack(member))
    assert.equal("ENOAUTH", first_answer(node))
    assert.equal(0, (lunode.run { "backup", dir .. "/n1", dir .. "/copy" }))
    assert.equal("ENOAUTH", first_answer(start "copy"))
    assert.equal("ENOAUTH", first_answer(start("n2", "--id", "n2", "--cluster-listen", "127.0.0.1:" .. ports.free(),
      "--join", address, "--cluster-secret", secret)))
  end)

  it("follow --requirepass at the start and at SIGHUP, also where the default user was changed", function()
    local file = tmp.write(dir .. "/password", "first")
    local node = start("data", "--requirepass-file", file)
    assert.equal("OK", call(node, nil, "first", "service.acl", "SETUSER", "default", "-put"))
    node.stop "KILL"
    tmp.write(file, "second")
    node = start("data", "--requirepass-file", file)
    assert.same({ "EAUTH", "nothing", "EPERM" }, {
      call(node, nil, "first", "get", "k"), call(node, nil, "second", "get", "k"),
      call(node, nil, "second", "put", "k"),
    })
    tmp.write(file, "third")
    node.process:kill "HUP"
    wait.till(function()
      return call(node, nil, "third", "get", "k") == "nothing"
    end, 30, "the new password")
    assert.equal("EAUTH", call(node, nil, "second", "get", "k"))
  end)

  it("follow --aclfile at the start and at SIGHUP, also on open connections", function()
    local function write_users(rules)
      return tmp.write(dir .. "/users", "user default off\nuser ann on ~* " .. rules .. "\n")
    end
    local node = start("data", "--aclfile", write_users ">first +@all")
    assert.equal("ENOAUTH", first_answer(node))
    assert.equal("OK", call(node, "ann", "first", "service.acl", "SETUSER", "bob", "on", ">his", "+@all", "~*"))
    node.stop "KILL"
    node = start("data", "--aclfile", write_users ">second +@all")
    assert.same({ "EAUTH", "EAUTH" }, { call(node, "bob", "his", "get", "k"), call(node, "ann", "first", "get", "k") })
    local peer <close> = rpc.peer(node.address)
    assert(peer:call("service.auth", { "second", "ann" }) and peer:call("put", { "k", 1 }))
    write_users ">second +get"
    node.process:kill "HUP"
    wait.till(function()
      return call(node, "ann", "second", "put", "k", 1) == "EPERM"
    end, 30, "the new rules")
    assert.equal("EPERM", select(2, peer:call("put", { "k", 2 })).code)
    assert.equal(1, peer:call("get", { "k" }))
  end)

  it("give each call of a client with a wrong password a definite error", function()
    local node = start("data", "--requirepass", "right")
    local client <close> = service.connect({ node.address }, { password = "wrong", timeout = 60 })
    for _ = 1, 2 do
      local _, err = client:put("k", 1)
      assert.same({ "EAUTH", true }, { err.code, err.definite })
    end
    assert.equal("nothing", call(node, nil, "right", "get", "k"))
  end)
end)
