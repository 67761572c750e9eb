-- A script that does not end, on a real process with the default limits. lasting_spec.lua has the details.
local lunode = require "spec.support.lunode"
local redis = require "spec.support.redis"
local resp = require "lunode.resp"
local wait = require "lunode.test.wait"

describe("a node whose script does not end", function()
  -- What two clients are told while one's script runs that does not end, and the other has it killed.
  local function told(server, text)
    local one, two = server:client(), server:client()
    two:call("SET", "k", "before")
    two:call("CONFIG", "SET", "busy-reply-threshold", "1")
    return wait.till(function() -- on a machine that stands still it may come to its limit first: then it is sent again
      local replies = { two:raw { "SCRIPT", "KILL" } }
      one:send(resp.encode { "EVAL", text, "1", "k" })
      wait.till(function()
        replies[2] = two:raw { "GET", "k" }
        return replies[2]:find "^%-" or one:bytes() ~= ""
      end)
      for _, words in ipairs { { "FUNCTION", "KILL" }, { "SCRIPT", "KILL" } } do
        replies[#replies + 1] = one:bytes() == "" and two:raw(words) or nil
      end
      replies[#replies + 1] = one:reply().err
      replies[#replies + 1] = two:raw { "GET", "k" }
      return replies[5] and replies[5]:find "killed" and replies
    end)
  end

  it("tells what redis-server tells", function()
    local text = "while true do redis.call('get', KEYS[1]) end"
    assert.same(told(redis.reference {}, text), told(lunode.kv {}, text))
  end)

  it("undoes what it has written, which redis-server cannot", function()
    assert.equal("$6\r\nbefore\r\n", told(lunode.kv {}, "while true do redis.call('set', KEYS[1], 'script') end")[6])
  end)

  it("ends all the same when it is told to", function()
    local process = lunode.kv {}
    local one, two = process:client(), process:client()
    two:call("SET", "k", "before")
    two:call("CONFIG", "SET", "busy-reply-threshold", "1")
    one:send(resp.encode { "EVAL", "while true do redis.call('set', KEYS[1], 'script') end", "1", "k" })
    wait.till(function()
      return two:call("GET", "k").err or one:bytes() ~= ""
    end)
    assert.equal(0, process:stop())
    process:start()
    assert.equal("before", process:client():call("GET", "k"))
  end)
end)
