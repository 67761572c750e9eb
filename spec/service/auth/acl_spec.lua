-- Users of a service: the rules of Redis about its operations and their keys, whatever protocol a client speaks.

local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local redis = require "spec.support.redis"
local service = require "lunode.service"
local services = require "spec.support.services"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local SCRIPT = [[
return require("lunode.service").define {
  name = "jobs",
  keys = { enqueue = 1, stats = 1, move = { 1, 2 } },
  write = {
    enqueue = function(ctx, queue, job) ctx.store:put(queue, job) return "queued" end,
    move = function(ctx, from, to) return from .. to end,
  },
  read = { stats = function(ctx, queue) return ctx.store:get(queue) end, about = function() return "jobs" end },
}]]

describe("users of a service", function()
  local cluster, port, http, data
  setup(function()
    local file = tmp.write(tmp.dir() .. "/jobs.lua", SCRIPT)
    port, http = ports.free(), "127.0.0.1:" .. ports.free()
    cluster = services.start(file, 1, "--redis-listen", "127.0.0.1:" .. port, "--http-listen", http)
    data = cluster.data(1)
  end)

  local function admin(...)
    redis.wait_ready("127.0.0.1", port, cluster.nodes[1])
    local client = redis.connect("127.0.0.1", port)
    local reply = client:call("ACL", ...)
    client:close()
    return type(reply) == "table" and (reply.err or reply.ok) or reply
  end

  local function admin_at_console(...)
    local code = ('acl("%s")'):format(table.concat({ ... }, '", "'))
    return (select(2, lunode.run { "attach", data, "-e", code }):match "%w+")
  end

  it("may call what their rules say, with the keys that these name, over each protocol", function()
    assert.equal("OK", admin("SETUSER", "ann", "on", ">pw", "+jobs.enqueue", "+@read", "~mail*"))

    local client = redis.connect("127.0.0.1", port)
    assert.same({ ok = "OK" }, client:call("AUTH", "ann", "pw"))
    assert.equal("queued", client:call("enqueue", "mail", "1"))
    assert.same({ err = "NOPERM ann may not use sms in enqueue" }, client:call("ENQUEUE", "sms", "1"))
    assert.same({ err = "NOPERM ann may not call move" }, client:call("move", "mail", "mail2"))
    assert.equal("ann", client:call("ACL", "WHOAMI"))
    assert.matches("^NOPERM", client:call("ACL", "LIST").err)
    assert.matches("^WRONGPASS", client:call("AUTH", "ann", "no").err)

    local jobs <close> = service.connect(cluster.addresses, { user = "ann", password = "pw" })
    assert.equal("1", jobs:stats "mail") -- the connection is the default user's, who may do everything
    assert.equal("OK", admin("SETUSER", "default", "off"))
    assert.equal("1", jobs:stats "mail")
    local _, err = jobs:stats "sms"
    assert.same({ "EPERM", true }, { err.code, err.definite })
    assert.matches("ann may not call about: .* add the rule %+about", select(2, jobs:about()).message)
    for _, rules in ipairs { { "+about", "+@read" }, { "-@all", "+jobs.enqueue", "+@read", "%R~*" } } do
      assert.equal("OK", admin_at_console("SETUSER", "ann", table.unpack(rules)))
      assert.equal("jobs", jobs:about())
    end

    local function ask(...)
      local env = { LUNODE_NODE = cluster.addresses[1], LUNODE_USER = "ann", LUNODE_REQUIREPASS = "pw" }
      local _, out, complaint = lunode.run { "cluster", env = env, ... }
      return out .. complaint
    end
    assert.matches("n1 leads", ask "status")
    assert.equal("lunode: ann may not call service.raft\n", ask("demote", "n1"))

    local function post(user, operation, body)
      local _, out = process.run {
        "curl", "-s", "-w", " %{http_code}", "-u", user, "-d", body, ("http://%s/%s"):format(http, operation),
      }
      return out
    end
    assert.equal('"queued" 200', post("ann:pw", "enqueue", '["mail", 2]'))
    assert.matches('"EPERM".* 403$', post("ann:pw", "enqueue", '["sms", 2]'))
    assert.equal('"ann" 200', post("ann:pw", "service.acl", '["WHOAMI"]'))
    assert.matches('"EAUTH".* 401$', post("ann:px", "enqueue", '["mail", 2]'))
  end)

  it("are seen and changed at the console, where one can be any of them", function()
    local function attach(code)
      local _, out, err = lunode.run { "attach", data, "-e", code }
      return out .. err
    end
    assert.equal('"OK"\n', attach 'acl("SETUSER", "default", "on")')
    assert.equal('"OK"\n', attach 'acl("SETUSER", "bob", "on", ">pw", "+about")')
    assert.equal('"jobs"\n', attach 'as("bob"):about()')
    assert.matches("bob may not call stats", attach 'as("bob"):stats("mail")')
    assert.equal('"1"\n', (attach 'jobs:stats "mail"'):gsub("2", '"1"'))
    assert.matches("user bob on #%x+ resetchannels %-@all %+about", table.concat(admin "LIST", "\n"))
    assert.matches("did you mean about", admin("SETUSER", "bob", "+abou"))
    assert.equal("This user has no permissions to run the 'stats' command", admin("DRYRUN", "bob", "stats", "x"))
    assert.matches("bob", (require("lunode.repl.inspect").inspect(admin("LOG", "1"))))
    assert.equal('"-@all +about"\n', attach 'acl("GETUSER", "bob").commands')
    assert.equal('"stats"\n', attach 'acl("LOG", 1)[1].object')
    assert.matches("there is no user carl", admin("GETUSER", "carl"))
    assert.matches("'default' user cannot be removed", admin("DELUSER", "default"))
    assert.matches("has no %-%-aclfile", admin "SAVE")
  end)

  it("are those of --aclfile, which ACL LOAD and SAVE read and write", function()
    local dir, at = tmp.dir(), "127.0.0.1:" .. ports.free()
    local file = tmp.write(dir .. "/users.acl", "user default off\nuser ann on >pw +@read +service.acl ~*\n")
    local words = {
      "run", tmp.write(dir .. "/jobs.lua", SCRIPT), "--data", dir .. "/data", "--listen", at, "--aclfile", file,
    }
    local node = lunode.start(words)
    local ann <close> = service.connect({ at }, { user = "ann", password = "pw", timeout = 30 })
    local nobody <close> = service.connect { at }
    assert.equal("jobs", ann:about())
    assert.same("ENOAUTH", select(2, nobody:about()).code)
    assert.same("EPERM", select(2, ann:enqueue("a", "b")).code)
    assert.equal("OK", ann:call("service.acl", { "SETUSER", "ann", "+@write" }))
    assert.equal("OK", ann:call("service.acl", { "SAVE" }))
    assert.matches("user ann on #%x+ ~%* resetchannels %-@all %+@read %+service.acl %+@write", tmp.read(file))
    tmp.write(file, "user default on nopass +about\n")
    assert.equal("OK", ann:call("service.acl", { "LOAD" }))
    assert.equal("jobs", nobody:about())
    node:kill "TERM"
    assert.equal(0, node:wait(20))
    tmp.write(file, "user ann +@nothing\n")
    local code, _, err = lunode.run(words)
    assert.equal(1, code)
    assert.matches("users.acl:1: Error in applying operation '%+@nothing'", err)
  end)

  it("are there after kill -9, and in a backup", function()
    local before = table.concat(admin "LIST", "\n")
    cluster.kill(1)
    wait.till(function()
      return pcall(admin, "LIST")
    end, 20, "the member")
    assert.equal(before, table.concat(admin "LIST", "\n"))
    local copy = tmp.dir() .. "/copy"
    assert.equal(0, (lunode.run { "backup", data, copy }))
    local _, out = lunode.run { "dump", copy }
    assert.truthy(out:find("user bob on #", 1, true), out)
    assert.equal(0, (lunode.run { "check", copy }))
    cluster.nodes[1]:kill "TERM"
    assert.equal(0, cluster.nodes[1]:wait(20))
  end)
end)
