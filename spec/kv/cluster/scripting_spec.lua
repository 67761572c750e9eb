-- Scripts on three processes: what one member was given, the others can run, also after its death.
local kit = require "spec.kv.cluster.process_kit"
local resp = require "lunode.resp"
local script = require "lunode.script"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local FULL = os.getenv "LUNODE_FULL" == "1"

local TAKE = [[
  if redis.call("get", KEYS[1]) then return 0 end
  redis.call("set", KEYS[1], ARGV[1], "px", 100000)
  redis.call("sadd", "owners", ARGV[1] .. " " .. math.random(1000000) .. " " .. redis.call("time")[1])
  return 1
]]

-- A slow member may still run a script whose outcome its client has got from the leader.
local function get_when_idle(member, key)
  return wait.till(function()
    local reply = member:ask("GET", key)
    return not (type(reply) == "table" and reply.err and reply.err:find "^BUSY") and reply
  end, 100, member.id .. " to end the script")
end

describe("a script in a cluster", function()
  it("that was loaded by one member runs on the others, also once the leader is killed", function()
    local c = kit.cluster { members = 3 }
    local sha = c:follower():ask("SCRIPT", "LOAD", TAKE)
    assert.equal(script.sha1(TAKE), sha)
    c:leader():kill9()
    for _, m in ipairs(c.members) do
      if m.up then
        wait.till(function()
          local taken = m:ask("EVALSHA", sha, "1", "lock:" .. m.id, m.id)
          return taken == 1 or taken == 0
        end, 20, m.id .. " to run it")
        assert.equal(0, m:ask("EVALSHA", sha, "1", "lock:" .. m.id, "another"))
      end
    end
    for _, m in ipairs(c.members) do
      if not m.up then
        m:start()
      end
    end
    c:agree()
    for _, m in ipairs(c.members) do
      wait.till(function()
        return m:ask("EVALSHA", sha, "1", "lock:" .. c.members[1].id, "another") ~= nil
      end, 20, m.id .. " to know it")
    end
  end)

  it("that is a function of a library runs on all members, also once the leader is killed", function()
    local c = kit.cluster { members = 3 }
    assert.equal("locks", c:follower():ask("FUNCTION", "LOAD", "#!lua name=locks\nlocal TAKE = function(KEYS, ARGV)"
      .. TAKE .. "end redis.register_function('take', TAKE)"))
    c:leader():kill9()
    for _, m in ipairs(c.members) do
      if m.up then
        wait.till(function()
          local taken = m:ask("FCALL", "take", "1", "lock:" .. m.id, m.id)
          return taken == 1 or taken == 0
        end, 20, m.id .. " to run it")
        assert.equal(0, m:ask("FCALL", "take", "1", "lock:" .. m.id, "another"))
      end
    end
  end)

  it("that does not end is undone by all, and they go on", function()
    local limits = tmp.write(tmp.dir() .. "/limits.lua", FULL and "" or [[
      local runner = require "lunode.kv.commands.script_runner"
      runner.STEPS, runner.FIRST_STEPS = 3000000, 300000
    ]])
    local c = kit.cluster { members = 3, words = { "--load", limits } }
    c:leader():ask("SET", "k", "before")
    local reply = c:follower():ask("EVAL", "redis.call('set', 'k', 'x') while true do redis.call('incr', 'n') end", "0")
    assert.matches("ended and undone", reply.err)
    assert.equal("before", get_when_idle(c:follower(), "k"))
    c:agree()
  end)

  it("that lasts is killed by all, whoever is asked, while all say that they are busy", function()
    local unlimited = tmp.dir() .. "/unlimited.lua" -- otherwise the kill races against the limit of steps
    tmp.write(unlimited, 'require("lunode.kv.commands.script_runner").STEPS = 1 << 50')
    local c = kit.cluster { members = 3, words = { "--load", unlimited } }
    local asked = c:follower()
    c:leader():ask("SET", "k", "before")
    for _, m in ipairs(c.members) do
      m:ask("CONFIG", "SET", "busy-reply-threshold", "1")
    end
    local client = c:leader():client(100)
    client:send(resp.encode { "EVAL", "while true do redis.call('set', KEYS[1], 'script') end", "1", "k" })
    for _, m in ipairs(c.members) do
      wait.till(function()
        local reply = m:ask("PING")
        return reply.err and reply.err:find "^BUSY"
      end, 100, m.id .. " to be busy")
    end
    assert.same({ ok = "OK" }, asked:ask("SCRIPT", "KILL"))
    assert.matches("Script killed by user", client:reply().err)
    for _, m in ipairs(c.members) do
      assert.equal("before", get_when_idle(m, "k"))
    end
    c:agree()
  end)
end)
