-- Requests that outlive a change of their user, on a standalone node. spec/kv/cluster/whole_server_spec.lua has
-- clusters.

local lunode = require "spec.support.lunode"
local resp = require "lunode.resp"
local wait = require "lunode.test.wait"

describe("a client whose user changes", function()
  local admin, client

  before_each(function()
    local node = lunode.kv()
    admin, client = node:client(), node:client()
    admin:call("ACL", "SETUSER", "u", "on", ">word", "+@all", "~*", "&*")
    client:call("AUTH", "u", "word")
  end)

  it("is refused what it is blocked on, which INFO counts", function()
    client:send "BRPOPLPUSH jobs done 0\r\n"
    wait.till(function()
      return admin:call("INFO", "clients"):find "total_blocking_keys:1\r\ntotal_blocking_keys_on_nokey:0"
    end)
    admin:pipeline { { "ACL", "SETUSER", "u", "resetkeys", "~jobs" }, { "RPUSH", "jobs", "a" }, { "AUTH", "u", "no" } }
    assert.matches("^NOPERM", client:reply().err)
    assert.equal(1, admin:call("LLEN", "jobs"))
    assert.matches("denied_auth:1\r\nacl_access_denied_cmd:0\r\nacl_access_denied_key:1\r\n", admin:call "INFO")
  end)

  for rule, words in pairs {
    ["-monitor"] = { "MONITOR" }, ["-@pubsub"] = { "SUBSCRIBE", "a" }, resetchannels = { "PSUBSCRIBE", "a*" },
    ["-client|tracking"] = { "CLIENT", "TRACKING", "on" },
  } do
    it(("is disconnected after %s by %s, but not by another rule"):format(words[1], rule), function()
      client:call(table.unpack(words))
      admin:call("ACL", "SETUSER", "u", "-get")
      assert.matches("user=u ", admin:call("CLIENT", "LIST"))
      admin:call("ACL", "SETUSER", "u", rule)
      wait.till(function()
        return not admin:call("CLIENT", "LIST"):find "user=u "
      end)
    end)
  end

  it("drops its cache, and hears only of keys that it may read", function()
    client:call("HELLO", "3")
    client:call("CLIENT", "TRACKING", "on", "BCAST")
    admin:call("ACL", "SETUSER", "u", "resetkeys", "~own")
    assert.equal(resp.null, client:reply()[2])
    admin:call("MSET", "secret", "1", "own", "1")
    assert.same({ "own" }, client:reply()[2])
  end)

  it("cannot run the transaction that it has queued", function()
    client:pipeline { { "MULTI" }, { "SET", "a", "1" } }
    admin:call("ACL", "SETUSER", "u", "resetkeys")
    assert.matches("^EXECABORT", client:call("EXEC").err)
  end)

  it("runs its transaction after a change that permits all of it", function()
    admin:call("ACL", "SETUSER", "u", "resetkeys", "~a", "-info")
    for i, rule in ipairs { ">other", "+info", "~b", "-hset" } do
      client:pipeline { { "MULTI" }, { "INCR", "a" }, { "ACL", "DELUSER", "nobody" }, { "EVAL", "return 7", "0" } }
      admin:call("ACL", "SETUSER", "u", rule)
      assert.same({ i, 0, 7 }, client:call "EXEC")
    end
    client:pipeline { { "MULTI" }, { "ACL", "DELUSER", "nobody" } }
    admin:call("ACL", "SETUSER", "u", "-acl|deluser")
    assert.matches("^EXECABORT", client:call("EXEC").err)
  end)

  it("runs a queued script under the new rules", function()
    for _, rule in ipairs { "-get", "+get", "-get", "+@all" } do
      client:pipeline { { "MULTI" }, { "EVAL", "redis.call('GET', 'a') return 1", "0" } }
      admin:call("ACL", "SETUSER", "u", rule)
      local reply = client:call("EXEC")[1]
      assert.equal(rule:find "^%+" ~= nil, reply == 1, rule)
    end
  end)

  it("keeps its rules for a queued ONCE", function()
    admin:call("ACL", "SETUSER", "u", "-set")
    client:pipeline { { "MULTI" }, { "ONCE", "1", "EVAL", "return redis.call('SET', 'a', 'v')", "0" } }
    admin:call("ACL", "SETUSER", "u", ">other")
    assert.matches("can't run", client:call("EXEC")[1].err)
    client:pipeline { { "MULTI" }, { "ONCE", "2", "EVAL", "return 1", "0" } }
    admin:call("ACL", "SETUSER", "u", "-eval")
    assert.matches("^EXECABORT", client:call("EXEC").err)
  end)

  it("is refused each key outside its patterns, wherever the command has it", function()
    admin:call("ACL", "SETUSER", "u", "resetkeys", "~a*", "%R~r*", "(+@all ~b*)")
    for text, is_permitted in pairs {
      ["GET a"] = true, ["GET r"] = true, ["GET x"] = false, ["INCR r"] = false, ["MGET a r a2 a3"] = true,
      ["MGET a r a2 x"] = false, ["MGET a b"] = false, ["MGET b b2"] = true, ["MSET a x a2 x"] = true,
      ["MSET a a x a"] = false, ["DEL a x"] = false, ["RENAME a x"] = false, ["SORT_RO a BY x*"] = false,
      ["EVAL return(1) 1 a x"] = true, ["EVAL return(1) 2 a x"] = false, ["EVAL return(1) 1 r"] = false,
      ["EVAL redis.call('GET','x') 0"] = false, ["EVAL redis.call('GET','r') 0"] = true,
    } do
      local words = {}
      for word in text:gmatch "%S+" do
        words[#words + 1] = word
      end
      local reply = client:raw(words)
      assert.equal(not is_permitted, (reply:find "permissions" or reply:find "can't access") ~= nil, text)
    end
  end)
end)
