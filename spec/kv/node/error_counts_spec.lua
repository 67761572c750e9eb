-- Each error is counted once in INFO, wherever it comes from.
local fake_node = require "spec.kv.fake_node"

describe("INFO's counts", function()
  local node, client

  before_each(function()
    node = fake_node.new { sync = "no" }
    client = node:client()
    client("SET", "text", "x")
    client("CONFIG", "RESETSTAT")
  end)

  after_each(function()
    node:close()
  end)

  local function counts(name, code)
    local info = client("INFO", "commandstats", "errorstats")
    local calls, failed = info:match("cmdstat_" .. name .. ":calls=(%d+),[^\r]*failed_calls=(%d+)")
    return { tonumber(calls), tonumber(failed), tonumber(info:match("errorstat_" .. code .. ":count=(%d+)")) }
  end

  for _, script in ipairs {
    "return redis.pcall('LPUSH', 'text', 1)", "return redis.call('LLEN', 'text')",
    "redis.call('SET', 'other', 1) redis.call('HGET', 'text', 'f')", "return redis.error_reply('WRONGTYPE of ours')",
  } do
    it("have one error for each call of: " .. script, function()
      for _ = 1, 3 do
        client:err("EVAL", script, "0")
      end
      assert.same({ 3, 3, 3 }, counts("eval", "WRONGTYPE"))
    end)
  end

  it("have an error that a script has caught under its command", function()
    client("EVAL", "redis.pcall('STRLEN') redis.pcall('SCARD', 'text') return 1", "0")
    assert.same({ 1, 1, 1 }, counts("scard", "WRONGTYPE"))
    assert.same({ 1, 0, 1 }, counts("eval", "ERR"))
  end)

  it("have one call of a blocked client, and its error", function()
    local blocked = node:client()
    local id = tostring(blocked("CLIENT", "ID"))
    for _, words in ipairs { { "CLIENT", "UNBLOCK", id, "ERROR" }, { "RPUSH", "list", "a" } } do
      blocked:send("BLPOP", "list", "0")
      client(table.unpack(words))
      node:finish_turn()
    end
    assert.same({ 2, 1, 1 }, counts("blpop", "UNBLOCKED"))
  end)

  it("have the error of a group's reader whose stream is deleted, even behind other waiters", function()
    node:client():send("BZPOPMIN", "log", "0")
    client("XGROUP", "CREATE", "log", "g", "$", "MKSTREAM")
    node:client():send("XREADGROUP", "GROUP", "g", "c", "BLOCK", "0", "STREAMS", "log", ">")
    client("DEL", "log")
    node:finish_turn()
    assert.same({ 1, 1, 1 }, counts("xreadgroup", "NOGROUP"))
  end)
end)
