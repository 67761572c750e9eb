-- What CONFIG SET has changed outlives the node once CONFIG REWRITE has put it into the config file.

local lunode = require "spec.support.lunode"
local rewrite = require "lunode.kv.node.rewrite"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"
local wait_ready = require("spec.support.redis").wait_ready

describe("CONFIG REWRITE", function()
  it("keeps what was set over a restart, and the rest of the file as it is", function()
    local file = tmp.write(tmp.dir() .. "/node.lua", [[
-- our node
maxclients = 50 + 50
sync = "no" -- it is a cache
slowlog_max_len = "7"
]])
    local node = lunode.kv { "--config", file }
    local client = node:client()
    assert.same({ "slowlog-max-len", "7" }, client:call("CONFIG", "GET", "slowlog-max-len"))
    assert.equal("OK", client:call("CONFIG", "SET", "appendfsync", "always", "maxclients", "70", "slowlog-max-len", "9",
      "maxmemory-policy", "allkeys-lru", "masterauth", 'a "quoted" \\ secret').ok)
    assert.equal("OK", client:call("CONFIG", "REWRITE").ok)
    assert.equal([[
-- our node
maxclients = 50 + 50
sync = "always" -- it is a cache
slowlog_max_len = "9"
masterauth = "a \"quoted\" \\ secret"
maxclients = "70"
maxmemory_policy = "allkeys-lru"
]], tmp.read(file))
    node:kill9()
    node:start()
    client = node:client()
    for name, value in pairs {
      appendfsync = "always", maxclients = "70", ["slowlog-max-len"] = "9", ["maxmemory-policy"] = "allkeys-lru",
      masterauth = 'a "quoted" \\ secret',
    } do
      assert.same({ name, value }, client:call("CONFIG", "GET", name))
    end
    assert.equal("OK", client:call("CONFIG", "REWRITE").ok) -- nothing has changed since
    node:stop()
  end)

  it("removes the password so that the node starts again, and can set one later", function()
    local node = lunode.kv { "--config", tmp.write(tmp.dir() .. "/node.lua", 'requirepass = "old"'), patient = false }
    for _, change in ipairs { { from = "old" }, { to = "new" }, { from = "new" }, {} } do
      wait_ready(node.host, node.port, node.process, change.from)
      local client = node:client()
      assert.equal(change.from and "OK", client:call("AUTH", change.from or "old").ok)
      assert.equal("OK", client:call("CONFIG", "SET", "requirepass", change.to or "").ok)
      assert.equal("OK", client:call("CONFIG", "REWRITE").ok)
      node:stop()
      node:start()
    end
    wait_ready(node.host, node.port, node.process)
    node:stop()
  end)

  it("does not report a password as removed that the file would set again", function()
    for _, text in ipairs {
      'requirepass = "o" .. "ld"', 'timeout = 1; requirepass = "a"', 'return { requirepass = "a" }',
    } do
      assert.matches("remove it from the file yourself", (select(2, rewrite.apply(text, { requirepass = "" }))))
    end
  end)

  it("leaves a file alone that would be none any more", function()
    local file = tmp.write(tmp.dir() .. "/node.lua", 'return { ["log-level"] = "warn" }\n')
    local node = lunode.kv { "--config", file, env = { LUNODE_TIMEOUT = "77" } }
    local client = node:client()
    assert.same({ "timeout", "77" }, client:call("CONFIG", "GET", "timeout"))
    client:call("CONFIG", "SET", "timeout", "5")
    assert.equal("ERR Rewriting config file: settings cannot be appended after its `return`: set values without "
      .. "`return`",
      client:call("CONFIG", "REWRITE").err)
    assert.equal('return { ["log-level"] = "warn" }\n', tmp.read(file))
    node:stop()
  end)

  it("changes the line that counts, and no other", function()
    local function apply(text)
      return (rewrite.apply(text, { timeout = "5" }))
    end
    assert.equal('timeout = "5"\n', apply "")
    assert.equal('timeout = 1\ntimeout = "5"; -- so\n', apply "timeout = 1\ntimeout = 2; -- so")
    assert.equal('timeout = 1\ntimeout = 3 - 1\ntimeout = "5"\n', apply "timeout = 1\ntimeout = 3 - 1\n")
    assert.equal('  timeout="5"\nmy_timeout = 3\n', apply "  timeout='x'\nmy_timeout = 3\n")
  end)
end)

describe("a redis.conf as --config", function()
  local debian = [[
# as Debian has it
bind 127.0.0.1 -::1
protected-mode yes
port 7000
daemonize yes
loglevel notice
dir %s
databases 16
appendonly no
appendfsync everysec
slowlog-max-len 7
notify-keyspace-events ""
client-output-buffer-limit normal 0 0 0
client-output-buffer-limit pubsub 32mb 8mb 60
rename-command FLUSHALL ""
user default on >main ~* &* +@all
user ann on >pw ~a* +@all
]]

  it("sets what it says, with its users, and CONFIG REWRITE keeps both", function()
    local dir = tmp.dir()
    local file = tmp.write(dir .. "/redis.conf", debian:format(dir .. "/data"))
    local node = lunode.kv { "--config", file, "--log-level", "warn", password = "main" }
    local client = node:client()
    assert.same({ "slowlog-max-len", "7" }, client:call("CONFIG", "GET", "slowlog-max-len"))
    assert.matches("unknown command 'FLUSHALL'", client:call "FLUSHALL".err)
    assert.same({ "ann", "default" }, client:call("ACL", "USERS"))
    client:call("CONFIG", "SET", "slowlog-max-len", "9", "masterauth", 'a "b"', "client-output-buffer-limit",
      "pubsub 64mb 8mb 60")
    client:call("ACL", "SETUSER", "bob", "on", "nopass", "+get")
    client:call("ACL", "DELUSER", "ann")
    assert.equal("OK", client:call("CONFIG", "REWRITE").ok)
    local text = tmp.read(file)
    assert.matches("^# as Debian has it\nbind 127.0.0.1 %-::1\n.*\nslowlog%-max%-len 9\nnotify", text)
    assert.matches("\nclient%-output%-buffer%-limit normal 0 0 0 slave [%d ]+ pubsub 67108864 8388608 60\nrename", text)
    assert.matches("\nuser bob on nopass resetchannels %-@all %+get\nuser default on #%x+ ~%* &%* %+@all\n", text)
    assert.matches('\nmasterauth "a \\"b\\""\n$', text)
    node:stop()
    node:start()
    client = node:client()
    assert.same({ "bob", "default" }, client:call("ACL", "USERS"))
    assert.same({ "masterauth", 'a "b"' }, client:call("CONFIG", "GET", "masterauth"))
    node:stop()
  end)

  it("may be hardened, with Redis's quoting and its keywords in any case", function()
    local long = ("aB3/+="):rep(20)
    local node = lunode.kv { password = "main", "--config", tmp.write(tmp.dir() .. "/redis.conf", ([[
appendfsync ALWAYS
protected-mode YES
cluster-enabled NO
maxmemory-policy AllKeys-LRU
enable-debug-command no
rename-command DEBUG ""
rename-command slaveof ''
rename-command BLPOP wait/pop==
rename-command DBSIZE %s
USER default on >main ~* &* +@all
user ann on ">two words" >"\x41b" '>back\slash' "~a\"b" +@all
]]):format(long)) }
    local client, waiter = node:client(), node:client()
    assert.same({ 0, "always" }, { client:call(long), client:call("CONFIG", "GET", "appendfsync")[2] })
    assert.equal(require("lunode.resp").null, waiter:call("WAIT/POP==", "list", "0.01"))
    waiter:send "wait/pop== list 0\r\n"
    require("lunode.test.wait").till(function()
      return client:call("INFO", "clients"):find "blocked_clients:1"
    end)
    client:call("RPUSH", "list", "a")
    assert.same({ "list", "a" }, waiter:reply())
    assert.equal("OK", client:call("CONFIG", "REWRITE").ok)
    node:stop()
    node:start()
    client = node:client()
    for _, password in ipairs { "two words", "Ab", "back\\slash" } do
      assert.equal("OK", client:call("AUTH", "ann", password).ok)
    end
    assert.equal(0, client:call("EXISTS", 'a"b'))
  end)

  it("is read as Redis reads it, or refused", function()
    local function password_of(text)
      local entries, err = require("lunode.options.config").load(tmp.write(tmp.dir() .. "/redis.conf", text),
        require "lunode.command.redis_config")
      for _, entry in ipairs(entries or {}) do
        err = entry.key == "requirepass" and entry.value or err
      end
      return err
    end
    for line, password in pairs {
      ['"a word"'] = "a word", ["'a\\'b\\\\c'"] = "a'b\\\\c", ['a"b c"'] = "ab c", ["a#b"] = "a#b",
    } do
      assert.equal(password, password_of("dir \"d\"\nrequirepass " .. line .. "\n"))
    end
    assert.matches(":1: requirepass has too many arguments", password_of "requirepass abc # note\n")
    assert.matches(":1: rename%-command has too many", password_of 'rename-command KEYS "" # slow\n')
    assert.matches(":2: unbalanced quotes", password_of 'port 1\nrequirepass "a"b\n')
    assert.is_nil(password_of "# only a comment\n")
    assert.equal("=a/b", password_of "port 1\nrequirepass =a/b\n")
  end)

  it("may have unsupported values that are harmless: the node starts, names them, and shows what it does", function()
    local ignored = {
      databases = "32", ["tls-replication"] = "yes", ["proto-max-bulk-len"] = "1gb", ["slave-priority"] = "0",
      ["client-query-buffer-limit"] = "2gb", ["tls-protocols"] = "TLSv1.2", ["acl-pubsub-default"] = "allchannels",
    }
    local text = ""
    for name, value in pairs(ignored) do
      text = ("%s%s %s\n"):format(text, name, value)
    end
    local node = lunode.kv { "--config", tmp.write(tmp.dir() .. "/redis.conf", text) }
    local client, plain = node:client(), lunode.kv():client()
    for name in pairs(ignored) do
      assert.same(plain:call("CONFIG", "GET", name), client:call("CONFIG", "GET", name))
      assert.matches("warn " .. name:gsub("%-", "%%-") .. "[ %d]+is ignored", node.process:stderr())
    end
  end)

  it("may be a stock file of any version, and one warning lists what is ignored", function()
    local dir = tmp.dir()
    tmp.write(dir .. "/redis.log", "Redis's")
    local stock = [[
bind 127.0.0.1 ::1
daemonize yes
save 3600 1
appendonly no
lua-time-limit 4000
hash-max-ziplist-entries 100
server_cpulist 0
locale-collate ""
hide-user-data-from-log yes
log-format legacy
array-slice-size 4096
loadmodule /usr/lib/redis/modules/rejson.so
tls-auth-clients-user off
dir %s/
]]
    local node = lunode.kv { "--config", tmp.write(dir .. "/redis.conf", stock:format(dir)), dir = dir .. "/other" }
    local warnings = {}
    for line in node.process:stderr():gmatch " warn ([^\n]*)" do
      warnings[#warnings + 1] = line:match "ignored: ([^;]*)" or line
    end
    assert.same({ "bind ::1, appendonly, array-slice-size, daemonize, hide-user-data-from-log, loadmodule, "
      .. "locale-collate, save, server_cpulist, tls-auth-clients-user" }, warnings)
    assert.same({ "lua-time-limit", "4000" }, node:client():call("CONFIG", "GET", "lua-time-limit"))

    local own = lunode.start { "kv", "--config", dir .. "/redis.conf", "--listen", "127.0.0.1:0" }
    wait.till(function()
      return own:stdout():find "listens" or not own:is_alive()
    end)
    assert.matches("data in " .. dir .. "/lunode-data,", own:stdout() .. own:stderr(), 1, true)
  end)

  it("syncs as Redis would with it, unless an option says otherwise", function()
    for expected, case in pairs {
      everysec = { "maxclients 50\n" }, no = { "appendfsync no\n" }, always = { "maxclients 50\n", "--sync=always" },
    } do
      local node = lunode.kv { "--config", tmp.write(tmp.dir() .. "/redis.conf", case[1]), case[2] }
      assert.same({ "appendfsync", expected }, node:client():call("CONFIG", "GET", "appendfsync"))
    end
  end)

  it("is refused with its line where it would be another node, or a user is wrong", function()
    for text, fault in pairs {
      ["port 1\nreplicaof a 1\n"] = "redis.conf:2: replicaof is not supported: give %-%-id",
      ["port 1\nloadmodule /opt/auth.so\n"] = "redis.conf:2: loadmodule is not supported",
      ["port 1\ntls-auth-clients-user CN\n"] = "redis.conf:2: tls%-auth%-clients%-user is not supported",
      ["bind 127.0.0.1 10.0.0.1\n"] = "redis.conf:1: bind: a node listens on one address",
      ["port 1\ntls-protocols TLSv1.3\n"] = "redis.conf:2: tls_protocols: not supported: .*MinProtocol",
      ["port 1\nproto-max-bulk-len 1mb\n"] = "redis.conf:2: proto_max_bulk_len: not supported",
      ["id n1\ncluster-listen 127.0.0.1:1\ntls-replication yes\n"] = "tls%-replication is not supported: use %-%-tls",
      ["id n1\ncluster-listen 127.0.0.1:1\nslave-priority 0\n"] = "slave%-priority is not supported: .*demote",
      ['port 1\nrequirepass "x\n'] = "redis.conf:2: unbalanced quotes",
      ["port 1\nslowlog-max-le 1\n"] = "redis.conf:2: unknown key slowlog_max_le",
      ["port 1\nuser ann +nope\n"] = "redis.conf:2: Error in applying operation '%+nope'",
    } do
      local dir = tmp.dir()
      local _, _, err = lunode.run { "kv", "--data", dir .. "/data", "--config", tmp.write(dir .. "/redis.conf", text) }
      assert.matches(fault, err)
    end
  end)
end)
