-- What operations of a service may do, what their callers are told, and what `service.define` refuses. On one member.

local rpc = require "lunode.rpc"
local service = require "lunode.service"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local COUNTER = "spec/service/counter.lua"

describe("a service", function()
  local member, counter, address, reported
  local loop = require "lunode.loop"

  before_each(function()
    reported = {}
    loop.on_error(function(text)
      reported[#reported + 1] = text
    end)
    member = assert(service.start(COUNTER, { dir = tmp.dir() .. "/data", listen = "127.0.0.1:0" }))
    address = member:address()
    counter = service.connect { address }
  end)

  after_each(function()
    counter:close()
    member:close()
    loop.on_error(nil)
  end)

  it("does what it is asked, and remembers it", function()
    assert.equal(3, counter:add("a", 3))
    assert.equal(5, counter:add("a", 2))
    assert.equal(5, counter:read "a")
    assert.equal(5, counter:call("read", { "a" }, { stale = true }))
    assert.is_nil(counter:read "b")
  end)

  it("refuses a map in place of the list of arguments, instead of dropping it", function()
    assert.error_matches(function()
      counter:call("echo", { key = "a" })
    end, "client:call: arguments must be a list")
  end)

  it("takes and gives whatever MessagePack carries", function()
    local values = { 1.5, "\0\xff", { a = { 1, 2 } }, true, false, math.mininteger }
    assert.same({ n = 6, table.unpack(values) }, counter:echo(table.unpack(values)))
    local answer = counter:echo(nil, 2, nil)
    assert.equal(3, answer.n)
    assert.equal(2, answer[2])
    local deep = {}
    for _ = 1, 40 do
      deep = { deep }
    end
    assert.has_error(function()
      counter:echo(deep)
    end)
  end)

  it("undoes what an operation has written that fails, and tells why", function()
    local function failure_of(result, err)
      assert.is_nil(result)
      return { err.code, err.message, err.definite }
    end
    assert.same({ "ECLOSED", "not today", true }, failure_of(counter:refuse "a"))
    assert.same({ "EMINE", "mine", true }, failure_of(counter:raise("a", { code = "EMINE", message = "mine" })))
    assert.same({}, reported)
    assert.same({ "EHANDLER", "broken", true }, failure_of(counter:raise("a", "broken")))
    assert.truthy(reported[1]:find("broken\nstack traceback", 1, true))
    assert.is_nil(counter:read "a")
  end)

  it("ends an operation that does not end by itself, and undoes it", function()
    for _, name in ipairs { "spin", "grow" } do
      local result, err = counter:call(name, { "a" }, { timeout = 100 })
      assert.is_nil(result)
      assert.same({ "ELIMIT", true }, { err.code, err.definite })
    end
    assert.same({}, reported)
    assert.is_nil(counter:read "a")
    assert.equal(1, counter:add("a", 1))
  end)

  it("has rows end by themselves", function()
    assert.is_true(counter:keep("a", 1, 0.05))
    assert.is_true(counter:keep("b", 1, 1000))
    assert.is_true(counter:keep("c", 1, 0.05) and counter:keep("c", 2)) -- written anew: stays
    wait.till(function()
      return counter:read "a" == nil
    end, 30, "the row ends")
    assert.same({ { "b", 1 }, { "c", 2 } }, { table.unpack(counter:list "", 1, 2) })
    local _, err = counter:keep("a", 1, -1)
    assert.truthy(err.message:find("must be a positive number of seconds, got -1", 1, true))
  end)

  it("gives its operations clocks and random numbers, ordered pairs, and no new globals", function()
    assert.is_true(math.abs(counter:cheat "time" - loop.time()) < 60)
    assert.equal("float", math.type(counter:cheat "chance"))
    assert.matches("would not be kept", select(2, counter:cheat "global").message)
    assert.same({ 1, 3, "a", "b", "z" }, counter:cheat "order")
  end)

  it("refuses what it does not have, and names the nearest", function()
    local _, err = counter:ad("a", 1)
    assert.same({ "ENOMETHOD", "counter has no operation ad; did you mean add?" }, { err.code, err.message })
    assert.is_true(err.definite)
  end)

  it("lets nothing write but what is to write", function()
    local _, err = counter:smuggle()
    assert.truthy(err.message:find("a `read` operation or the prompt cannot write", 1, true))
    assert.is_nil(counter:read "x")
  end)

  it("gives time, random numbers and increasing ids", function()
    local first, second = counter:draw(), counter:draw()
    assert.is_true(math.abs(first[1] - loop.time()) < 60)
    assert.is_true(first[2] < first[3] and first[3] < second[2])
    assert.is_true(first[4] >= 1 and first[4] <= 1000000)
    assert.same({ { "drawn/" .. first[2], first }, { "drawn/" .. second[2], second } }, counter:list "drawn/")
  end)

  it("runs its timers", function()
    wait.till(function()
      return (counter:read "ticks" or 0) >= 2
    end, 30, "two ticks")
    assert.equal(counter:read "ticks", #counter:list "tick/")
  end)

  it("is a server of MessagePack-RPC for anybody else", function()
    local peer <close> = rpc.peer(address, { plain = true })
    local function code_of(name, params)
      return select(2, peer:call(name, params)).code
    end
    assert.equal(7, peer:call("add", { "a", 7 }))
    assert.equal("ECLOSED", code_of("refuse", { "a" }))
    assert.equal("EHANDLER", code_of("add", { { {} }, 7 }))
    local id = ("i"):rep(16)
    for _, params in ipairs { {}, { "add" }, { "add", 1, id, 0 }, { "add", {}, "id", 0 }, { {}, {}, {}, {} } } do
      assert.equal("EINVAL", code_of("service.call", params))
    end
    assert.equal("ENOMETHOD", code_of("service.call", { "nope", {}, id, 0 }))
  end)

  it("does a request once, however often it comes", function()
    local peer <close> = rpc.peer(address)
    local id = ("i"):rep(16)
    for _ = 1, 2 do -- the first field is the member's position, which other entries advance
      local answer = peer:call("service.call", { "add", { "a", 1 }, id, 0 })
      assert.same({ 1, require("lunode.msgpack").null }, { answer[2], answer[3] })
    end
    assert.equal(1, counter:read "a")
    -- One that has failed, too: it may not succeed behind its caller's back.
    id = ("j"):rep(16)
    for _ = 1, 2 do
      local answer = peer:call("service.call", { "refuse", { "a" }, id, 0 })
      assert.same({ "ECLOSED", "not today" }, { answer[3].code, answer[3].message })
    end
  end)
end)

describe("service.define", function()
  local function noop() end

  it("says what is wrong with a definition", function()
    for text, definition in pairs {
      ["unknown option 'writes'; did you mean write?"] = { name = "x", writes = {} },
      ["name must consist of at most 64 letters, digits, _ and -, got nil"] = {},
      ["spread was removed; rename it to `sharded`"] = { name = "x", spread = false },
      ["sharded must be true or false, got a number"] = { name = "x", sharded = 1 },
      ["version must be an integer from 1 to 255, got 0"] = { name = "x", version = 0 },
      ['version must be an integer from 1 to 255, got the string "2"'] = { name = "x", version = "2" },
      ["write.a must be a function, got a number"] = { name = "x", write = { a = 1 } },
      ["write: an operation name must consist of letters, digits and _, got a.b"] = { name = "x",
        write = { ["a.b"] = noop } },
      ["a is defined in both `write` and `read`"] = { name = "x", write = { a = noop }, read = { a = noop } },
      ["read.close: this name is reserved for a client method; choose another one"] = { name = "x",
        read = { close = noop } },
      ["timers.tik: there is no such operation in `write` or `private`; did you mean tick?"] = {
        name = "x", write = { tick = noop }, timers = { tik = 1 },
      },
      ['timers.tick must be at least 0.01 seconds, or a schedule such as { at = "03:00" }, got 0'] = {
        name = "x", write = { tick = noop }, timers = { tick = 0 },
      },
      ["frees: there is no operation b in `write`"] = { name = "x", write = { a = noop }, frees = { "b" } },
      ["migrate must be a function, got a number"] = { name = "x", migrate = 1 },
      ["write must be a table, got a string"] = { name = "x", write = "a" },
    } do
      local ok, err = pcall(service.define, definition)
      assert.is_false(ok)
      assert.equal("service.define: " .. text, err)
    end
  end)
end)
