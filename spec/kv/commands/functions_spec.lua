-- FCALL and FUNCTION, on a node whose entries are committed at once: what stays of a library, and what does not. That
-- replies are Redis's, functions_differential_spec.lua says.
local fake_node = require "spec.kv.fake_node"
local resp = require "lunode.resp"

local COUNTER = [[#!lua name=counter
local calls, seen = 0, {}
local function add(keys, args)
  calls = calls + 1
  seen[#seen + 1] = args[1]
  return {redis.call("incrby", keys[1], args[1] or 1), calls, #seen}
end
redis.register_function("add", add)
redis.register_function{function_name = "get", callback = function(keys) return redis.call("get", keys[1]) end,
  flags = {"no-writes"}}
]]

describe("a function", function()
  local node, client

  before_each(function()
    node = fake_node.new()
    client = node:client()
  end)

  after_each(function()
    node:close()
  end)

  it("is there once its library is loaded, after a restart, too", function()
    assert.equal("ERR Function not found", client:err("FCALL", "add", "1", "n"))
    assert.equal("counter", client("FUNCTION", "LOAD", COUNTER))
    assert.equal(5, client("FCALL", "add", "1", "n", "5")[1])
    node:reopen()
    client = node:client()
    assert.equal(6, client("FCALL", "add", "1", "n", "1")[1])
    assert.equal("6", client("FCALL_RO", "get", "1", "n"))
  end)

  it("is there for a replay and on other members, which come to the same", function()
    client("FUNCTION", "LOAD", COUNTER)
    client("FCALL", "add", "1", "n", "5")
    local again = node:replay()
    local other = again:client()
    assert.equal("5", other("GET", "n"))
    assert.equal(7, other("FCALL", "add", "1", "n", "2")[1])
    again:close()
  end)

  it("finds the variables of its library as the text leaves them, whatever calls before have done", function()
    client("FUNCTION", "LOAD", COUNTER)
    for _ = 1, 3 do
      local reply = client("FCALL", "add", "1", "n", "1")
      assert.same({ 1, 1 }, { reply[2], reply[3] })
    end
  end)

  for what, change in pairs {
    ["an upvalue"] = "n = n + 1",
    ["an upvalue, in a nested function"] = "pcall(function() n = nil end)",
    ["an upvalue, in a helper that a table holds"] = "helpers.bump()",
    ["an upvalue, and then raises"] = "n = {} error('no')",
    ["an upvalue, in a coroutine"] = "coroutine.wrap(function() n = 5 coroutine.yield() end)()",
    ["a field"] = "t.inner.x = 2",
    ["a field, by rawset"] = "rawset(t.inner, 'x', 2)",
    ["a list, by the table library"] = "table.insert(t, 1, 'new')",
    ["a list, by sorting it"] = "table.sort(t)",
    ["a metatable"] = "setmetatable(t, { __index = function() return 1 end })",
    ["a table, by raising it"] = "error(t)",
    ["an iterator"] = "letters()",
  } do
    it("leaves no trace in its library when it changes " .. what, function()
      assert.equal("state", client("FUNCTION", "LOAD", ([[#!lua name=state
        local n, t, helpers, letters = 0, { "b", "a", inner = { x = 1 } }, {}, ("abc"):gmatch "."
        function helpers.bump() n = n + 1 end
        redis.register_function("change", function() %s end)
        redis.register_function("show", function()
          return { tostring(n), t[1], t.inner.x, tostring(t.line), letters() }
        end)
      ]]):format(change)))
      for _ = 1, 3 do
        client("FCALL", "change", "0")
        assert.same({ "0", "b", 1, "nil", "a" }, client("FCALL", "show", "0"))
        assert.same({ "0", "b", 1, "nil", "a" }, client("FCALL", "show", "0"))
      end
    end)
  end

  it("does not evaluate its library at each call, unless it writes to one of its tables", function()
    client("FUNCTION", "LOAD", [[#!lua name=kept
      for i = 1, 300 do redis.register_function("f" .. i, function() return i end) end
      local calls, limits = 0, { most = 10 }
      redis.register_function("reads", function() calls = calls + 1 return limits.most + calls end)
      redis.register_function("writes", function() limits.most = limits.most + 1 return limits.most end)
    ]])
    local function count(name)
      local state, evaluations = node.scripts.cache.state, 0
      for _ = 1, 10 do
        local before = state:memory()
        assert.equal(11, client("FCALL", name, "0"))
        evaluations = evaluations + (math.abs(state:memory() - before) > 10000 and 1 or 0) -- 300 closures
      end
      return evaluations
    end
    assert.same({ 1, 9, 1, 10, 0 }, { count "reads", count "writes", count "reads", count "writes", count "reads" })
  end)

  it("has the same steps whether or not its library was kept", function()
    local runner = require "lunode.kv.commands.script_runner"
    client("FUNCTION", "LOAD", [[#!lua name=steps
      for _ = 1, 4321 do end
      redis.register_function("spin", function() for _ = 1, 900 do end end)
    ]])
    local cache = runner.of(node.ctx).cache
    local one = cache:find_function "spin"
    for _ = 1, 2 do
      assert.equal(500, select(3, cache.state:run({ "spin", "0" }, one.id, "spin", 2, 0, 2, 0, 500, false, "spin")))
    end
  end)

  it("is another one when its library is replaced, and none when it is deleted", function()
    client("FUNCTION", "LOAD", COUNTER)
    client("FCALL", "add", "1", "n")
    client("FUNCTION", "LOAD", "REPLACE",
      "#!lua name=counter\nredis.register_function('add', function() return 'new' end)")
    assert.equal("new", client("FCALL", "add", "1", "n"))
    assert.equal("ERR Function not found", client:err("FCALL", "get", "1", "n"))
    client("FUNCTION", "DELETE", "counter")
    assert.equal("ERR Function not found", client:err("FCALL", "add", "1", "n"))
    assert.same({}, client("FUNCTION", "LIST"))
  end)

  it("stays as it was where a library cannot be replaced", function()
    client("FUNCTION", "LOAD", COUNTER)
    client("FUNCTION", "LOAD", "#!lua name=other\nredis.register_function('mine', function() end)")
    assert.equal("ERR Function mine already exists", client:err("FUNCTION", "LOAD", "REPLACE",
      "#!lua name=counter\nredis.register_function('mine', function() end)"))
    assert.equal(1, client("FCALL", "add", "1", "n", "1")[1])
  end)

  it("is ended and undone where it does not end; so is a library", function()
    client("FUNCTION", "LOAD", "#!lua name=long\nredis.register_function('f', function() "
      .. "redis.call('set', 'k', 'v') while true do end end)")
    assert.matches("^ERR the script was ended and undone", client:err("FCALL", "f", "0"))
    assert.equal(resp.null, client("GET", "k"))
    assert.matches("^ERR the script was ended and undone",
      client:err("FUNCTION", "LOAD", "#!lua name=endless\nwhile true do end"))
    assert.equal(1, #client("FUNCTION", "LIST"))
  end)

  it("runs in a new state where others have left too much", function()
    client("FUNCTION", "LOAD", "#!lua name=large\nredis.register_function('f', function(keys) "
      .. "redis.call('incr', keys[1]) local t = {} for i = 1, 1e6 do t[i] = {} end return #t end)")
    client("EVAL", "return 1", "0")
    assert.equal(1000000, client("FCALL", "f", "1", "n"))
    assert.equal("1", client("GET", "n"))
  end)

  it("comes from a dump, or not at all where the dump is damaged", function()
    client("FUNCTION", "LOAD", COUNTER)
    local dump = client("FUNCTION", "DUMP")
    client("FUNCTION", "FLUSH")
    for at = 1, #dump, 7 do
      local damaged = dump:sub(1, at - 1) .. string.char(dump:byte(at) ~ 1) .. dump:sub(at + 1)
      assert.equal("ERR DUMP payload version or checksum are wrong", client:err("FUNCTION", "RESTORE", damaged))
    end
    assert.equal("OK", client("FUNCTION", "RESTORE", dump))
    assert.equal(3, client("FCALL", "add", "1", "n", "3")[1])
  end)
end)
