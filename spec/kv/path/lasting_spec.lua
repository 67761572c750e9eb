-- Scripts that last: they are killed, and undone whatever they have written; others wait, then they are refused. What a
-- script does amid that does not depend on time, as it goes on only where the spec lets the loop turn.
local fake_node = require "spec.kv.fake_node"
local resp = require "lunode.resp"
local script_runner = require "lunode.kv.commands.script_runner"
local wait = require "lunode.test.wait"

local BUSY = "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."
local NOT_BUSY = "NOTBUSY No scripts in execution right now."
local ENDLESS = "redis.call('set', KEYS[1], 'script') while true do redis.call('rpush', 'l', 1) end"

describe("a script that lasts", function()
  local node, client, other
  local first, slice = script_runner.FIRST_STEPS, script_runner.SLICE

  before_each(function()
    script_runner.FIRST_STEPS, script_runner.SLICE = 100000, 10000
    node = fake_node.new()
    client, other = node:client(), node:client()
    client("SET", "k", "before")
    node:finish_turn()
  end)

  after_each(function()
    script_runner.FIRST_STEPS, script_runner.SLICE = first, slice
    if node.lasting then
      node.lasting.killed = true
      wait.till(function()
        return not node.lasting
      end)
    end
    node:close()
  end)

  local function begin(...)
    client:send(...)
    wait.turns(3)
    assert.is_truthy(node.lasting)
    assert.is_nil(client:reply())
  end

  local function become_late()
    node.settings["busy-reply-threshold"] = 1
    wait.till(function()
      return node.lasting:is_late()
    end)
  end

  local function await_end()
    wait.till(function()
      return not node.lasting
    end)
    node:finish_turn()
  end

  it("is killed if a restricted user runs it", function()
    assert.equal("OK", other("ACL", "SETUSER", "ann", "on", "nopass", "+@all", "~k", "~l"))
    assert.equal("OK", client("AUTH", "ann", "any"))
    begin("EVAL", ENDLESS, "1", "k")
    assert.equal("OK", other("SCRIPT", "KILL"))
    await_end()
    assert.matches("^ERR Script killed", client:reply().err)
    assert.equal("before", other("GET", "k"))
    assert.equal("OK", other("EVAL", "return redis.call('set', 'not hers', 1)", "0"))
  end)

  it("keeps a restricted user's rules from one slice to the next", function()
    assert.equal("OK", other("ACL", "SETUSER", "ann", "on", "nopass", "+@all", "~k"))
    assert.equal("OK", client("AUTH", "ann", "any"))
    begin("EVAL", "for i = 1, 300000 do end return redis.call('set', 'not hers', 1)", "0")
    await_end()
    assert.matches("can't access at least one of the keys", client:reply().err)
    assert.equal(0, other("EXISTS", "not hers"))
  end)

  it("is killed, and undone whatever it has written", function()
    begin("EVAL", "pcall(function() " .. ENDLESS .. " end)", "1", "k")
    assert.equal("OK", other("SCRIPT", "KILL"))
    await_end()
    assert.matches("^ERR Script killed by user with SCRIPT KILL%.%.%. script: %x+, on @user_script:1%.$",
      client:reply().err)
    assert.equal("before", other("GET", "k"))
    assert.equal(0, other("EXISTS", "l"))
    assert.equal(NOT_BUSY, other:err("SCRIPT", "KILL"))
    node:finish_turn()
    assert.equal(1, #node.replica.entries)
  end)

  it("starts once the disk has caught up, if the log had no room for it", function()
    other("SET", "k", "same turn")
    node.replica.full = { "the flush is behind", "EAGAIN" }
    begin("EVAL", "for _ = 1, 200000 do end return redis.call('append', KEYS[1], '!')", "1", "k")
    node.replica.full = nil
    node.writes:resume()
    await_end()
    assert.equal(10, client:reply())
    local replayed = node:replay()
    assert.equal("same turn!", replayed:client()("GET", "k"))
    replayed:close()
  end)

  it("is a function, which is killed as one", function()
    client("FUNCTION", "LOAD", "#!lua name=long\nredis.register_function('f', function(KEYS) " .. ENDLESS .. " end)")
    begin("FCALL", "f", "1", "k")
    assert.equal((BUSY:gsub("SCRIPT", "FUNCTION")), other:err("SCRIPT", "KILL"))
    local told = other("FUNCTION", "STATS")
    assert.same({ "name", "f", "command", { "fcall", "f", "1", "k" } }, { table.unpack(told[2], 1, 4) })
    assert.equal("OK", other("FUNCTION", "KILL"))
    await_end()
    assert.matches("^ERR Script killed by user with SCRIPT KILL%.%.%. script: f, on @user_function:2%.$",
      client:reply().err)
    assert.equal("before", other("GET", "k"))
  end)

  it("lets others wait, and refuses them after busy-reply-threshold", function()
    local third = node:client()
    begin("EVAL", ENDLESS, "1", "k")
    other:send("GET", "k")
    wait.turns(2)
    assert.is_nil(other:reply())
    become_late()
    wait.turns(2)
    assert.equal(BUSY, other:reply().err)
    assert.equal(BUSY, third:err("PING"))
    assert.equal(BUSY, third:err "SHUTDOWN")
    assert.equal("OK", third "MULTI")
    assert.equal(BUSY, third:err("GET", "k"))
    assert.equal("EXECABORT Transaction discarded because of: " .. BUSY, third:err "EXEC")
    assert.equal("OK", third("SCRIPT", "KILL"))
    await_end()
    assert.equal("before", third("GET", "k"))
  end)

  it("has all it has written, and is one command of the log, where it comes to its end", function()
    begin("EVAL", [[
      for i = 1, 1300 do redis.call('set', KEYS[1], i) end
      redis.call('set', 'chance', math.random() .. ' ' .. redis.call('time')[1])
      return {redis.call('get', KEYS[1]), redis.pcall('incr', 'l', 1, 2).err}
    ]], "1", "k")
    other:send("APPEND", "k", "!")
    client:send("APPEND", "k", "?")
    await_end()
    assert.same({ "1300", "ERR Wrong number of args calling Redis command from script" }, client:reply())
    local written = { other:reply(), client:reply() }
    table.sort(written)
    assert.same({ 5, 6 }, written)
    local again = node:replay()
    local reader = again:client()
    for _, key in ipairs { "k", "chance" } do
      assert.equal(other("GET", key), reader("GET", key))
    end
    again:close()
  end)

  it("publishes once", function()
    other("SUBSCRIBE", "c")
    begin("EVAL", "redis.call('publish', 'c', 'once') " .. "for i = 1, 1300 do redis.call('get', 'k') end", "0")
    await_end()
    assert.equal(resp.null, client:reply())
    assert.same({ "message", "c", "once" }, other:reply())
    assert.is_nil(other:reply())
  end)

  it("goes on where its client has left", function()
    begin("EVAL", "for i = 1, 1300 do redis.call('set', KEYS[1], i) end", "1", "k")
    client.session:end_()
    client.conn:close()
    await_end()
    assert.equal("1300", other("GET", "k"))
  end)
end)
