-- A node that is started without the password of its data must not be open, on any kind of node that has users.

local lunode = require "spec.support.lunode"
local nodes = require "spec.net.admission.nodes"
local ports = require "lunode.test.ports"
local redis = require "lunode.redis"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local SECRET = ("s"):rep(32)

local function call(node, password, ...)
  local client <close> = redis.connect("127.0.0.1:" .. (node.ports.kv or node.ports.redis),
    { password = password, timeout = 20 })
  return client:call(...)
end

-- The passwords with which a client is served; "none" if it needs none.
local function accepted(node)
  if call(node, nil, "ACL", "LIST") then
    return "none"
  end
  local list = {}
  for _, password in ipairs { "pw", "new" } do
    list[#list + 1] = call(node, password, "ACL", "LIST") and password or nil
  end
  return table.concat(list, " ")
end

-- Returns once the node has made durable what it has submitted at its start.
local function settled(node, password)
  assert(call(node, password, "ACL", "DELUSER", "nobody"))
  assert(call(node, password, "ACL", "DELUSER", "nobody"))
  return node
end

local function restart(kind, node, given)
  node.process:kill "KILL"
  node.process:wait(60)
  given.dir = node.dir
  return assert(nodes.start(kind, given))
end

for _, kind in ipairs(tier.sample({ table.unpack(nodes.kinds, 1, 4) }, "lunode kv", "service.start")) do
  describe(kind.name, function()
    it("keeps the last password until it is removed explicitly", function()
      local node = settled(assert(nodes.start(kind, { password = "pw" })), "pw")
      assert.same({ "default" }, call(node, "pw", "ACL", "USERS"))
      node = restart(kind, node, {})
      assert.equal("pw", accepted(node))
      assert.matches("ACL SETUSER default nopass", node.process:stderr(), 1, true)
      node = settled(restart(kind, node, { password = "new" }), "new")
      assert.equal("new", accepted(node))
      node = restart(kind, node, {})
      assert.equal("new", accepted(node))
      assert(call(node, "new", "ACL", "SETUSER", "default", "nopass"))
      assert.equal("none", accepted(restart(kind, node, {})))
    end)

    it("keeps the password that it has given to the default user of an ACL file", function()
      local users = "user default on nopass +@all ~* &*"
      local node = settled(assert(nodes.start(kind, { password = "pw", users = users })), "pw")
      node = restart(kind, node, { users = users })
      assert.equal("pw", accepted(node))
      assert(call(node, "pw", "ACL", "SETUSER", "default", "nopass"))
      assert.equal("none", accepted(restart(kind, node, { users = users })))
    end)

    it("keeps the password through ACL LOAD", function()
      local node = settled(assert(nodes.start(kind, { password = "pw", users = "user app on >its +@all ~*" })), "pw")
      assert(call(node, "pw", "ACL", "LOAD"))
      assert.equal("pw", accepted(restart(kind, node, {})))
    end)

    it("does not undo changes of users when it restarts with the same password and ACL file", function()
      local users = "user old on >its +@all ~*"
      local node = settled(assert(nodes.start(kind, { password = "pw", users = users })), "pw")
      assert(call(node, "pw", "ACL", "DELUSER", "old"))
      assert(call(node, "pw", "ACL", "SETUSER", "default", "resetpass", ">new"))
      node = restart(kind, node, { password = "pw", users = users })
      assert.equal("new", accepted(node))
      assert.same({ "default" }, call(node, "new", "ACL", "USERS"))
      assert(call(node, "new", "ACL", "SETUSER", "default", "nopass"))
      node = restart(kind, node, { password = "pw", users = users })
      assert.equal("pw", accepted(node))
    end)

    it("applies only the changed lines of its ACL file", function()
      local users = "user app on >leaked +@all ~*\nuser old on >its +@all ~*\n"
      local node = settled(assert(nodes.start(kind, { password = "pw", users = users })), "pw")
      assert(call(node, "pw", "ACL", "DELUSER", "old"))
      assert(call(node, "pw", "ACL", "SETUSER", "app", "resetpass", ">secret"))
      assert(call(node, "pw", "ACL", "SETUSER", "default", "resetpass", ">new"))
      local function assert_revoked(names)
        wait.till(function() return table.concat(call(node, "new", "ACL", "USERS") or {}, " ") == names end, 60)
        assert.equal("new", accepted(node))
        assert.is_nil((call(node, nil, "AUTH", "app", "leaked")))
      end
      node = restart(kind, node, { password = "pw", users = users .. "user intern" })
      assert_revoked "app default intern"
      if kind.is_command then
        tmp.write(node.dir .. "/users", users .. "user guest")
        node.process:kill "HUP"
        assert_revoked "app default guest"
      end
      node = restart(kind, settled(node, "new"), { password = "pw", users = users:gsub(">its", ">another") })
      assert_revoked "app default old"
    end)

    if kind.is_command then
      it("does not take its own ACL SAVE for an edit, and reloads a changed password file", function()
        local given = {
          "--requirepass-file=password", "--aclfile=acl", kind.name == "lunode kv" and "--load=code.lua" or nil,
          files = { password = "pw", acl = "# no users", ["code.lua"] = "-- code" },
        }
        local node = assert(nodes.start(kind, given))
        assert(call(node, "pw", "ACL", "SETUSER", "old"))
        assert(call(node, "pw", "ACL", "SAVE"))
        assert(call(node, "pw", "ACL", "DELUSER", "old"))
        assert.equal(0, (lunode.run { "reload", node.dir .. "/data" }))
        assert.same({ "default" }, call(settled(node, "pw"), "pw", "ACL", "USERS"))
        given.files = nil
        node = restart(kind, node, given)
        assert.same({ "default" }, call(node, "pw", "ACL", "USERS"))
        tmp.write(node.dir .. "/acl", "# no users") -- the saved one has the old password
        assert(call(node, "pw", "ACL", "LOAD"))
        tmp.write(node.dir .. "/password", "new")
        assert.equal(0, (lunode.run { "reload", node.dir .. "/data" }))
        wait.till(function() return accepted(node) == "new" end, 60)
      end)

      it("takes the password of the cluster that it joins with another", function()
        local first = settled(assert(nodes.start(kind, { password = "pw", cluster = { secret = SECRET } })), "pw")
        local second = assert(nodes.start(kind, {
          "--id=n2", "--cluster-listen=127.0.0.1:" .. ports.free(), "--join", first.members, "--cluster-secret", SECRET,
          password = "new",
        }))
        wait.till(function() return accepted(second) == "pw" end, 60)
        assert.equal("pw", accepted(first))
        if kind.name == "lunode kv" then
          assert(call(second, "pw", "CONFIG", "SET", "requirepass", "new"))
          wait.till(function() return accepted(first) == "new" end, 60)
        end
      end)

      it("has the password when it joins, and when it is restored", function()
        local first = settled(assert(nodes.start(kind, { password = "pw", cluster = { secret = SECRET } })), "pw")
        local second = assert(nodes.start(kind, {
          "--id=n2", "--cluster-listen=127.0.0.1:" .. ports.free(), "--join", first.members, "--cluster-secret", SECRET,
        }))
        wait.till(function() return accepted(second) ~= "" end, 60)
        assert.equal("pw", accepted(second))
        local dir = tmp.dir()
        assert.equal(0, (lunode.run { "backup", first.dir .. "/data", dir .. "/backup" }))
        assert.equal(0, (lunode.run { "restore", dir .. "/backup", dir .. "/data" }))
        assert.equal("pw", accepted(assert(nodes.start(kind, { dir = dir, cluster = {} }))))
        local other = tmp.dir()
        assert.equal(0, (lunode.run { "restore", dir .. "/backup", other .. "/data" }))
        local given = { dir = other, password = "new", cluster = { secret = SECRET } }
        assert.equal("new", accepted(assert(nodes.start(kind, given))))
      end)
    end
  end)
end

for _, kind in ipairs { nodes.kinds[1], nodes.kinds[3] } do
  describe("a member of " .. kind.name .. " whose --requirepass is outdated", function()
    local first, second, own_address

    local function start_second(dir, is_never_ready)
      return assert(nodes.start(kind, {
        "--id=n2", "--cluster-listen", own_address, "--join", first.members, "--cluster-secret", SECRET,
        dir = dir, password = "pw", users = "# no users", is_never_ready = is_never_ready,
      }))
    end

    local function stop(node)
      node.process:kill "TERM"
      node.process:wait(60)
    end

    local function has_user(node, name)
      return table.concat(call(node, "new", "ACL", "USERS") or {}, " "):find(name, 1, true)
    end

    before_each(function()
      own_address = "127.0.0.1:" .. ports.free()
      first = settled(assert(nodes.start(kind, {
        "--requirepass-file=password", files = { password = "pw" }, cluster = { secret = SECRET },
      })), "pw")
      second = start_second()
      wait.till(function() return accepted(second) == "pw" end, 60)
      settled(second, "pw")
      tmp.write(first.dir .. "/password", "new")
      first.process:kill "HUP"
      wait.till(function() return accepted(second) == "new" end, 60)
    end)

    it("gives the last password to the users of its file, at SIGHUP and ACL LOAD", function()
      stop(second)
      second = start_second(second.dir)
      wait.till(function() return accepted(second) == "new" end, 60)
      assert(call(second, "new", "ACL", "LOAD"))
      assert.same({ "new", "new" }, { accepted(settled(first, "new")), accepted(second) })
      for _, text in ipairs { "user default on +@all ~* &*\nuser edited", "user again" } do
        tmp.write(second.dir .. "/users", text)
        second.process:kill "HUP"
        wait.till(function() return has_user(first, text:match "%S+$") and has_user(second, text:match "%S+$") end, 60)
        assert.same({ "new", "new" }, { accepted(first), accepted(second) })
      end
    end)

    it("keeps the last password if the record is deleted, as earlier versions do", function()
      stop(second)
      second = start_second(second.dir)
      wait.till(function() return accepted(second) == "new" end, 60)
      assert.equal(1, call(settled(second, "new"), "new", "ACL", "DELUSER", "lunode:requirepass"))
      assert.equal("new", accepted(second))
    end)

    it("refuses the revoked password without a leader", function()
      settled(second, "new")
      stop(second)
      stop(first)
      second = start_second(second.dir, true)
      local function logs_in(password)
        return call(second, nil, "AUTH", password) ~= nil
      end
      wait.till(function() return logs_in "pw" or logs_in "new" end, 60)
      assert.same({ false, true }, { logs_in "pw", logs_in "new" })
    end)
  end)
end

it("CONFIG SET requirepass outlasts a restart with the unchanged option", function()
  local kind = nodes.kinds[1]
  local node = settled(assert(nodes.start(kind, { password = "pw" })), "pw")
  assert(call(node, "pw", "CONFIG", "SET", "requirepass", "new"))
  assert.equal("new", accepted(restart(kind, settled(node, "new"), { password = "pw" })))
end)

it("CONFIG SET requirepass outlasts a restart, and so does its removal", function()
  local kind = nodes.kinds[1]
  local node = assert(nodes.start(kind, {}))
  assert(call(node, nil, "CONFIG", "SET", "requirepass", "pw"))
  node = restart(kind, node, {})
  assert.equal("pw", accepted(node))
  assert(call(node, "pw", "CONFIG", "SET", "requirepass", ""))
  assert.equal("none", accepted(node))
  assert.equal("none", accepted(restart(kind, node, {})))
end)
