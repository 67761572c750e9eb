-- CONFIG beside a redis-server: tools that set a server up before they use it must not break off.

local lunode = require "spec.support.lunode"
local redis = require "spec.support.redis"

-- What follows from how a server was built or started, or is changed on the way in.
local OWN = {
  bind = true, dir = true, port = true, ["tls-port"] = true, replicaof = true, slaveof = true, appendfsync = true,
  ["client-output-buffer-limit"] = true, requirepass = true, maxclients = true, pidfile = true, timeout = true,
  activedefrag = true, ["tls-cluster"] = true, ["tls-replication"] = true, ["set-proc-title"] = true, databases = true,
  ["proc-title-template"] = true, hz = true, ["repl-backlog-size"] = true,
}

-- Redis acts on these and the node does not, so it refuses most values.
local RESTRICTED = {
  ["acl-pubsub-default"] = "allchannels", ["aof-load-truncated"] = "no", ["bind-source-addr"] = "127.0.0.1",
  ["client-query-buffer-limit"] = "2mb", ["cluster-link-sendbuf-limit"] = "1mb", ["min-replicas-to-write"] = "1",
  ["min-slaves-to-write"] = "1", ["cluster-replica-no-failover"] = "yes", ["cluster-slave-no-failover"] = "yes",
  ["proto-max-bulk-len"] = "1mb", ["replica-priority"] = "0", ["slave-priority"] = "0",
  ["replica-serve-stale-data"] = "no", ["slave-serve-stale-data"] = "no", ["tls-auth-clients"] = "no",
  ["tls-ca-cert-dir"] = "x", ["tls-ca-cert-file"] = "x", ["tls-cert-file"] = "x", ["tls-ciphers"] = "x",
  ["tls-ciphersuites"] = "x", ["tls-client-cert-file"] = "x", ["tls-client-key-file"] = "x",
  ["tls-client-key-file-pass"] = "x", ["tls-cluster"] = "yes", ["tls-dh-params-file"] = "x", ["tls-key-file"] = "x",
  ["tls-key-file-pass"] = "x", ["tls-port"] = "1", ["tls-protocols"] = "TLSv1.3", ["tls-replication"] = "yes",
  ["tls-session-cache-timeout"] = "1", ["tls-session-caching"] = "no",
}

-- What Redis's tests, and people's tools, give.
local VALUES = {
  "yes", "NO", "maybe", "0", "1", "10", "64mb", "99999999999", "", "allkeys-lru", "900 1",
  "900 1 x", "optional",
}

describe("CONFIG", function()
  local real, node
  setup(function()
    real, node = redis.reference():client(), lunode.kv():client()
  end)

  -- name → value, of all parameters.
  local function values(client)
    local list, by_name = client:call("CONFIG", "GET", "*"), {}
    for i = 1, #list, 2 do
      by_name[list[i]] = list[i + 1]
    end
    return by_name
  end

  it("shows each parameter that Redis has, and one of its own", function()
    local theirs, ours, missing, more = values(real), values(node), {}, {}
    for name in pairs(theirs) do
      missing[#missing + 1] = not ours[name] and name or nil
    end
    for name in pairs(ours) do
      more[#more + 1] = not theirs[name] and name or nil
    end
    assert.same({ {}, { "sentinel-master-name" } }, { missing, more })
  end)

  it("takes and refuses what Redis takes and refuses, and shows what it took as Redis does", function()
    local names = {}
    for name in pairs(values(real)) do
      names[#names + 1] = not OWN[name] and name or nil
    end
    table.sort(names)
    assert.is_true(#names > 150)
    local differences = {}
    local function compare(...)
      local expected, got = real:raw { "CONFIG", ... }, node:raw { "CONFIG", ... }
      if RESTRICTED[select(2, ...)] and got:find "not supported: " then
        return false
      elseif expected ~= got then
        local line = ("CONFIG %s: %s; Redis: %s"):format(table.concat({ ... }, " "), got, expected):gsub("\r\n", " ")
        differences[#differences + 1] = line
      end
      return expected:sub(1, 1) ~= "-"
    end
    for _, name in ipairs(names) do
      for _, value in ipairs(VALUES) do
        if compare("SET", name, value) then
          compare("GET", name)
        end
      end
    end
    assert.same({}, differences)
  end)

  it("refuses a security, durability or limit setting that would have no effect, and takes its default", function()
    local client = lunode.kv():client()
    local before = values(client)
    for name, value in pairs(RESTRICTED) do
      assert.matches("not supported: %S", client:call("CONFIG", "SET", "timeout", "9", name, value).err, name)
      assert.same({ ok = "OK" }, client:call("CONFIG", "SET", name, before[name]), name)
    end
    assert.same(before, values(client))
    local code, _, err = lunode.run { "kv", "--min-replicas-to-write", "1" }
    assert.equal(2, code)
    assert.matches("min%-replicas%-to%-write: not supported: a standalone node has no replicas", err)
  end)

  it("limits ACL LOG and the table of tracked keys", function()
    local node_of_limits = lunode.kv()
    local client = node_of_limits:client()
    client:call("CONFIG", "SET", "acllog-max-len", "2", "tracking-table-max-keys", "3")
    local listener = node_of_limits:client()
    local id = listener:call("CLIENT", "ID")
    listener:call("SUBSCRIBE", "__redis__:invalidate")
    client:call("CLIENT", "TRACKING", "ON", "REDIRECT", id)
    for i = 1, 10 do
      client:call("AUTH", "user" .. i, "x")
      client:call("GET", "key" .. i)
    end
    assert.equal(2, #client:call("ACL", "LOG"))
    assert.equal("message", listener:call("PING")[1]) -- the invalidation comes before the reply
  end)

  it("moves the borders between the encodings that OBJECT tells of", function()
    real, node = redis.reference():client(), lunode.kv():client()
    for _, client in ipairs { real, node } do
      for _, words in ipairs {
        { "HSET", "h", "a", "1", "b", "2" }, { "SADD", "s", "1", "2" }, { "ZADD", "z", "1", "a", "2", "bb" },
      } do
        assert.equal(2, client:call(table.unpack(words)))
      end
    end
    for i, setting in ipairs {
      { "hash-max-ziplist-entries", "1" }, { "set-max-intset-entries", "1" }, { "zset-max-listpack-value", "1" },
    } do
      for _, client in ipairs { real, node } do
        client:call("CONFIG", "SET", table.unpack(setting))
        client:call("HSET", "h", "new" .. i, "1") -- Redis looks at the borders when something is added
        client:call("SADD", "s", 10 + i)
        client:call("ZADD", "z", "3", "new" .. i)
      end
      for _, key in ipairs { "h", "s", "z" } do
        assert.same(real:call("OBJECT", "ENCODING", key), node:call("OBJECT", "ENCODING", key), setting[1] .. key)
      end
    end
  end)
end)
