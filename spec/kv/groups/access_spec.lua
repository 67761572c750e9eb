-- Who may do what where commands are passed on between groups, and who can read along.

local certificate = require "spec.support.certificate"
local cleanup = require "lunode.test.cleanup"
local groups = require "spec.support.groups"
local ports = require "lunode.test.ports"
local redis = require "spec.support.redis"
local tcp_client, tcp_server = require "lunode.tcp_client", require "lunode.tcp_server"

local HERE, THERE = "b", "a" -- keys of the first group, and of the second one

-- A port that leads to another one, and a list of what passes.
local function tap(heard)
  return function(target)
    local port = ports.free()
    local both = {
      on_read = function(conn, data)
        heard[#heard + 1] = data
        conn.data:write(data)
      end,
      on_close = function(conn)
        conn.data:close()
      end,
    }
    local server = assert(tcp_server.listen("127.0.0.1", port, {
      on_connect = function(conn)
        conn.data = tcp_client.connect("127.0.0.1", target, both)
        conn.data.data = conn
      end,
      on_read = both.on_read, on_close = both.on_close,
    }))
    cleanup.add(function()
      server:close()
    end)
    return port
  end
end

describe("groups with TLS and a secret", function()
  local two, heard
  setup(function()
    heard = {}
    local ca, issue = certificate.authority()
    two = groups.start(2, {
      reach = tap(heard), secret = ("secret"):rep(8), tls = { cert = issue "node", ca = ca },
    })
    for _, node in ipairs(two.nodes) do -- they connect to each other
      redis.connect(node.host, node.port):call "DBSIZE"
    end
  end)

  it("pass on what clients send, and nobody else can read it", function()
    local client = redis.connect(two.nodes[1].host, two.nodes[1].port)
    assert.same({ ok = "OK" }, client:call("SET", THERE, "the-value-of-it"))
    assert.equal("the-value-of-it", client:call("GET", THERE))
    local bytes = table.concat(heard)
    assert.is_true(#bytes > 1000)
    assert.is_nil(bytes:find("value", 1, true) or bytes:find("secret", 1, true) or bytes:find("CLUSTER", 1, true))
  end)

  it("hold a user to its rules wherever keys are, in transactions and scripts, too", function()
    local admin = redis.connect(two.nodes[1].host, two.nodes[1].port)
    local writable = "{" .. THERE .. "}writable"
    admin:call("ACL", "SETUSER", "app", "on", ">pw", "~" .. HERE, "%R~" .. THERE, "~" .. writable, "+@all", "-flushall",
      "-publish")
    admin:call("MSET", HERE, "1", THERE, "2")
    for _, node in ipairs(two.nodes) do -- both know the user
      local client = redis.connect(node.host, node.port)
      assert.same({ ok = "OK" }, client:call("AUTH", "app", "pw"))
      assert.same({ "1", "2" }, client:call("MGET", HERE, THERE))
      local script = "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))"
      assert.equal("2", client:call("EVAL_RO", script, 1, THERE, "GET"))
      for _, words in ipairs {
        { "SET", THERE, "3" }, { "MSET", HERE, "3", THERE, "3" }, { "DEL", HERE, THERE }, { "GET", "other" },
        { "FLUSHALL" }, { "BLPOP", THERE, "0" }, { "EVAL", script, 1, THERE, "SET", "3" },
        { "PUBLISH", "news", "x" }, { "EVAL", script, 1, writable, "PUBLISH", "x" },
        { "EVAL", "return redis.call('SET', ARGV[1], 3)", 1, writable, THERE },
      } do
        local reply = client:call(table.unpack(words))
        assert.is_truthy(reply.err:find "NOPERM" or reply.err:find "The user executing the script", reply.err)
      end
      local replies = client:pipeline { { "MULTI" }, { "GET", THERE }, { "SET", THERE, "3" }, { "EXEC" } }
      assert.matches("^NOPERM", replies[3].err)
      assert.matches("^EXECABORT", replies[4].err)
    end
    assert.same({ "1", "2" }, admin:call("MGET", HERE, THERE))
    admin:call("ACL", "DELUSER", "app")
  end)
end)
