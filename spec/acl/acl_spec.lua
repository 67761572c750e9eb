-- Users of a node, beyond single replies (spec/support/commands_acl.lua has those): generated rules beside
-- redis-server, restarts, scripts in the log, members, files.

local kit = require "spec.kv.cluster.process_kit"
local lunode = require "spec.support.lunode"
local prng = require "spec.support.prng"
local process = require "lunode.test.process"
local redis = require "spec.support.redis"
local resp = require "lunode.resp"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local full = os.getenv "LUNODE_FULL" ~= nil

-- ---------------------------------------------------------------- generated rules

local RULES = {
  "+get", "-get", "+set", "-set", "+@read", "-@read", "+@write", "-@write", "+@all", "-@all", "+@string", "-@string",
  "+config", "-config", "+config|get", "-config|get", "-config|set", "+select|1", "-select", "+@fast", "-@dangerous",
  "resetkeys", "~*", "~a*", "%R~b*", "%W~c*", "%RW~d", "&*", "&ch*", "resetchannels", "(~b* +@all)", "(+@read ~z)",
  "clearselectors", "nopass", "on", "+@pubsub", "-@keyspace", "+client", "-client|list",
}
local COMMANDS = {
  "GET a", "GET b", "GET c", "SET a 1", "SET b 1", "SET c 1", "SET d 1", "MSET a 1 c 2", "COPY b c", "COPY c b",
  "GETDEL b", "GETDEL d", "CONFIG GET x", "CONFIG SET x y", "SELECT 1", "SELECT 0", "PUBLISH ch1 x", "PUBLISH x x",
  "PSUBSCRIBE ch*", "SUBSCRIBE ch1", "CLIENT ID", "CLIENT LIST", "DEL a b", "KEYS *", "ZUNIONSTORE a 2 b z", "PING",
  "EVAL x 2 a b", "SINTERCARD 2 a z", "LMOVE a b LEFT LEFT", "AUTH x", "EXISTS z", "XADD a * f v",
  "XREAD STREAMS b 0", "OBJECT ENCODING a",
}

-- A user with some rules, and what both servers say of each command.
local function ask(client, rules)
  local replies = { client:raw { "ACL", "SETUSER", "u", "reset", table.unpack(rules) } }
  for i, line in ipairs(COMMANDS) do
    local words = { "ACL", "DRYRUN", "u" }
    for word in line:gmatch "%S+" do
      words[#words + 1] = word
    end
    replies[i + 1] = line .. ": " .. client:raw(words)
  end
  return table.concat(replies)
end

describe("users with generated rules", function()
  it("may do what they may on redis-server", function()
    local real, node, rng = redis.reference():client(), lunode.kv():client(), prng.new(1)
    for _ = 1, full and 3000 or 100 do
      local rules = {}
      for i = 1, rng:int(1, 6) do
        rules[i] = RULES[rng:int(1, #RULES)]
      end
      assert.equal(ask(real, rules), ask(node, rules), table.concat(rules, " "))
    end
  end)

  it("lose a permitted first argument with its command or its category, as on redis-server", function()
    local real, node = redis.reference():client(), lunode.kv():client()
    for _, rule in ipairs { "-select", "-@fast", "-@read" } do
      assert.equal(ask(real, { "+select|1", rule }), ask(node, { "+select|1", rule }), rule)
    end
  end)

  it("keep that first argument in an entry before keys format 10, as a member of 0.7.0 does", function()
    require "lunode.kv" -- it defines the commands
    local rules = require "lunode.acl.rules"
    for has_format, expected in pairs { [false] = "-@all +select|1", [true] = "-@all -select" } do
      local _ <close> = require("lunode.kv.getkeys").follow_format { revokes_first_arguments = has_format }
      local user = assert(rules.change("u", nil, { "+select|1", "-select" }, require "lunode.kv.acl_check"))
      assert.equal(expected, rules.commands(user.selectors[1]))
    end
  end)
end)

-- ---------------------------------------------------------------- what is kept

local function log_in(server, name, password)
  local client = server:client()
  assert.same({ ok = "OK" }, client:call("AUTH", name, password))
  return client
end

-- Leaves "3" in `a`, and nothing in `b`.
local function try_to_escape_through_once(ann)
  local APPENDS = "redis.pcall('SET', 'b', 1) return redis.call('INCR', 'a')"
  assert.matches("^NOPERM .* 'flushall'", ann:call("ONCE", "1", "FLUSHALL").err)
  assert.matches("BY option of SORT denied", ann:call("ONCE", "2", "SORT", "a1", "BY", "b*", "STORE", "a2").err)
  assert.matches("can't run this command", ann:call("EVAL", "return redis.call('ONCE', '3', 'FLUSHALL')", 0).err)
  assert.equal(1, ann:call("ONCE", "4", "EVAL", APPENDS, 0))
  assert.equal(1, ann:call("ONCE", "4", "EVAL", APPENDS, 0))
  ann:call "MULTI"
  ann:call("ONCE", "5", "EVAL", APPENDS, 0)
  assert.same({ 2 }, ann:call "EXEC")
  assert.equal(3, ann:call("ONCE", "6", "INCR", "a"))
end

describe("users of a node", function()
  for _, sync in ipairs { "always", "everysec" } do
    it("gain nothing by ONCE, with --sync " .. sync, function()
      local node = lunode.kv { "--sync", sync }
      node:client():call("ACL", "SETUSER", "ann", "on", ">pw", "~a*", "+@all", "-flushall")
      try_to_escape_through_once(log_in(node, "ann", "pw"))
      node:kill9()
      node:start()
      assert.same({ "3", resp.null }, node:client():call("MGET", "a", "b"))
    end)
  end

  it("have their scripts counted and logged under the command's name", function()
    local node = lunode.kv { "--slowlog-log-slower-than", "0" }
    local client = node:client()
    client:call("ACL", "SETUSER", "ann", "on", ">pw", "~a*", "+@all")
    local sha = client:call("SCRIPT", "LOAD", "return 1")
    assert.equal(1, log_in(node, "ann", "pw"):call("EVALSHA", sha, 0))
    assert.same({ "EVALSHA", sha, "0" }, client:call("SLOWLOG", "GET", 1)[1][4])
    assert.matches("cmdstat_evalsha:calls=1,", client:call("INFO", "commandstats"))
  end)

  it("are there after kill -9, and what their scripts were refused stays refused", function()
    local node = lunode.kv { "--sync", "always" }
    local client = node:client()
    client:call("ACL", "SETUSER", "ann", "on", ">secret", "~a*", "+@all", "-config")
    local ann = log_in(node, "ann", "secret")
    ann:call("EVAL", "redis.call('SET', 'a', '1') redis.pcall('SET', 'b', '1')", 0)
    local before = client:call("ACL", "LIST")
    node:kill9()
    node:start()
    client = node:client()
    assert.same(before, client:call("ACL", "LIST"))
    assert.same({ "1", resp.null }, { client:call("GET", "a"), client:call("GET", "b") })
    assert.matches("^NOPERM", log_in(node, "ann", "secret"):call("GET", "b").err)
  end)

  it("have no password in the data directory, but its hash", function()
    local node = lunode.kv { "--sync", "always" }
    node:client():call("ACL", "SETUSER", "ann", "on", ">a-password-to-look-for", "~*", "+@all")
    node:kill9()
    local code = process.run { "grep", "-rq", "a-password-to-look-for", node.dir }
    assert.equal(1, code)
  end)

  it("are read from --aclfile, and written to it", function()
    local file = tmp.write(tmp.dir() .. "/users.acl", [[
# who may read
user ann on nopass ~a* +@read
  #user old on nopass
user default on >pw ~* &* +@all
]])
    local node = lunode.kv { "--aclfile", file, password = "pw" }
    local client = node:client()
    assert.equal("OK", client:call("ACL", "SETUSER", "bob", "on").ok)
    assert.equal("OK", client:call("ACL", "SAVE").ok)
    assert.matches("^# who may read\n#user old on nopass\n"
      .. "user ann on nopass ~a%* resetchannels %-@all %+@read\nuser bob on", tmp.read(file))
    tmp.write(file, "user ann on +nope\n")
    assert.matches("users.acl:1: Error in applying operation '%+nope'", client:call("ACL", "LOAD").err)
    tmp.write(file, "user eve on nopass\nuser default on nopass ~* &* +@all\n")
    assert.equal("OK", client:call("ACL", "LOAD").ok)
    assert.same({ "default", "eve" }, client:call("ACL", "USERS"))
    assert.equal(0, node:stop())
  end)

  it("are saved to the target of a link, which keeps its mode", function()
    local dir = tmp.dir()
    local file, link = tmp.write(dir .. "/users.acl", "user default on nopass +@all"), dir .. "/link"
    process.run { "chmod", "640", file }
    process.run { "ln", "-s", file, link }
    assert.equal("OK", lunode.kv({ "--aclfile", link }):client():call("ACL", "SAVE").ok)
    assert.matches("^user default on .*\n$", tmp.read(file))
    assert.equal("640\n", (select(2, process.run { "stat", "-c", "%a", file })))
  end)
end)

describe("--requirepass", function()
  local function restart(node, password)
    assert.equal(0, node:stop())
    return lunode.kv { dir = node.dir, password = password }
  end

  it("replaces the passwords of a default user that was changed, and leaves its rules", function()
    local node = lunode.kv()
    node:client():call("ACL", "SETUSER", "default", "-flushall")
    for _, password in ipairs { "first", "second" } do
      node = restart(node, password)
      local client = redis.connect(node.host, node.port)
      assert.matches("^NOAUTH", client:call("GET", "k").err)
      assert.matches("^WRONGPASS", client:call("AUTH", password == "first" and "second" or "first").err)
      assert.equal("OK", client:call("AUTH", password).ok)
      assert.matches("^NOPERM", client:call("FLUSHALL").err)
      assert.matches(" warn .*%-%-requirepass", node.process:stderr())
    end
    log_in(node, "default", "second"):call("ACL", "SETUSER", "default", ">third")
    log_in(restart(node, "second"), "default", "third") -- it is one of them: all stay
  end)

  it("protects a default user that has no password in --aclfile, also after ACL LOAD", function()
    local file = tmp.write(tmp.dir() .. "/users.acl", "user default on nopass ~* &* +@all\n")
    local node = lunode.kv { "--aclfile", file, password = "pw" }
    assert.matches("^NOAUTH", redis.connect(node.host, node.port):call("GET", "k").err)
    assert.equal("OK", log_in(node, "default", "pw"):call("ACL", "LOAD").ok)
    assert.matches("^NOAUTH", redis.connect(node.host, node.port):call("GET", "k").err)
  end)

  it("is refused if --aclfile has another password", function()
    local file = tmp.write(tmp.dir() .. "/users.acl", "user default on >other ~* &* +@all\n")
    local code, _, err = lunode.run { "kv", "--data", tmp.dir(), "--aclfile", file, "--requirepass", "pw" }
    assert.equal(1, code)
    assert.matches("a password that differs from requirepass", err)
  end)
end)

describe("the console", function()
  it("runs commands and scripts as any of them", function()
    local node = lunode.kv()
    node:client():call("ACL", "SETUSER", "ann", "~a*", "+@all")
    local function attach(code)
      return select(2, lunode.run { "attach", node.dir, "-e", code })
    end
    assert.matches('ok = "OK"', attach 'as "ann"("SET", "a", 1)')
    assert.matches("NOPERM this user has no permissions to access one of the keys", attach 'as "ann"("SET", "b", 1)')
    assert.matches("can't access at least one of the keys",
      attach [[as "ann"("EVAL", "return redis.call('SET', 'b', 1)", 0)]])
    assert.matches("there is no user 'bob'", attach 'as "bob"("GET", "a")')
    assert.matches('"1"', attach 'command("GET", "a")')
  end)
end)

describe("users of a cluster", function()
  it("are the same on all members, also for scripts and transactions", function()
    local c = kit.cluster { members = 3 }
    local follower = c:follower()
    local client = follower:client()
    assert.equal("OK", client:call("ACL", "SETUSER", "ann", "on", ">pw", "~a*", "+@all").ok)
    for _, m in ipairs(c.members) do
      wait.till(function() -- it has heard of her
        return #m:client():call("ACL", "USERS") == 2
      end)
      local ann = log_in(m, "ann", "pw")
      assert.matches("^NOPERM", ann:call("SET", "b", "1").err)
      ann:call("EVAL", "redis.call('APPEND', 'a', 'x') redis.pcall('APPEND', 'b', 'x')", 0)
      ann:call "MULTI"
      ann:call("EVAL", "redis.call('APPEND', 'a', 'y') redis.pcall('APPEND', 'b', 'y')", 0)
      assert.is_nil(ann:call("EXEC").err)
    end
    assert.same({ "xyxyxy", resp.null }, { client:call("GET", "a"), client:call("GET", "b") })
    client:call("DEL", "a")
    client:call("ACL", "SETUSER", "ann", "-flushall")
    local ann = log_in(follower, "ann", "pw")
    try_to_escape_through_once(ann)
    ann:call "MULTI"
    ann:call("EVAL_RO", "return 'only reads, so it must store no script on this member alone'", 0)
    assert.is_nil(ann:call("EXEC").err)
    assert.same({ "3", resp.null }, client:call("MGET", "a", "b"))
    c:agree()
  end)
end)

describe("redis-py", function()
  it("logs in by name, and hears what it may not do", function()
    local node = lunode.kv()
    node:client():call("ACL", "SETUSER", "ann", "on", ">pw", "~a*", "+@all")
    local code, out, err = process.run { "/usr/bin/python3", "-c", ([[
import redis
r = redis.Redis(port=%d, username='ann', password='pw', decode_responses=True)
r.set('a', 'b')
print(r.get('a'), r.acl_whoami())
try:
    r.get('b')
except redis.exceptions.NoPermissionError as e:
    print(e)
]]):format(node.port) }
    if err:find "No module named" then
      return pending "python3-redis is not here"
    end
    assert.equal("b ann\nthis user has no permissions to access one of the keys used as arguments\n", out)
    assert.equal(0, code)
  end)
end)
