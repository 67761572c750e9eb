-- Messages that are larger than the other side takes: they are not sent, the error says how large is too large, and the
-- other calls on the connection go on.

local kit = require "spec.rpc.kit"
local msgpack = require "lunode.msgpack"
local patience = require "lunode.test.patience"
local task = require "lunode.task"

local METHODS = {
  size = function(_, text) return #text end,
  fill = function(_, bytes) return ("x"):rep(bytes) end,
  slow = function() task.sleep(0.05) return "slow" end,
}

local function check(err, size, limit)
  assert.equal("EMSGSIZE", err.code)
  assert.matches(tostring(size), err.message, 1, true)
  assert.matches(tostring(limit), err.message, 1, true)
end

describe("a message with over a million values", function()
  it("is refused by a client before it is sent, and accepted from a server", function()
    local list = { ("x"):rep(600000):byte(1, -1) }
    local _, address = kit.serve { size = METHODS.size, lists = function() return { list, list } end }
    local peer = kit.peer(address)
    for _ = 1, 2 do -- before and after the greeting
      local _, err = peer:call("size", { list, list })
      assert.same({ "EMSGSIZE", true }, { err.code, err.definite })
      assert.matches("more than 1048576 values", err.message)
    end
    assert.equal("EMSGSIZE", select(2, peer:notify("size", { list, list })).code)
    assert.equal(2 << 20, peer:call("size", { ("x"):rep(2 << 20) }))
    assert.equal(#list, #assert(peer:call "lists")[2])
  end)
end)

it("a reply with millions of tiny tables closes its connection before it is decoded", function()
  local count = (1 << 22) + 1
  local server <close> = assert(require("lunode.tcp_server").listen("127.0.0.1", 0, {
    decoder = "msgpack",
    on_message = function(conn, request)
      conn:write { "\x94\x01", msgpack.encode(request[2]), "\xc0\xdd", (">I4"):pack(count), ("\x90"):rep(count) }
    end,
  }))
  local _, err = kit.peer("127.0.0.1:" .. select(2, server:sock()), { plain = true }):call "list"
  assert.matches("too many arrays and maps", err.message)
end)

describe("a message above the other side's limit", function()
  for _, first in ipairs { true, false } do
    it("fails its own call only, " .. (first and "also the first one" or "later"), function()
      local server, address = kit.serve(METHODS, { max_message = 10000 })
      local peer = kit.peer(address)
      if not first then
        assert.equal(1, peer:call("size", { "x" }))
      end
      local other = task.spawn(function() return peer:call "slow" end)
      local result, err = peer:call("size", { ("x"):rep(11000) })
      assert.is_nil(result)
      assert.is_true(err.definite)
      check(err, 11012, 10000)
      err = select(2, peer:call("size", { ("x"):rep(11000) }, { timeout = 7 }))
      check(err, 11012, 10000)
      err = select(2, peer:notify("size", { ("x"):rep(11000) }))
      check(err, 11011, 10000)
      assert.equal(9000, peer:call("size", { ("x"):rep(9000) }))
      assert.equal("slow", other:join())
      assert.same({ 0, 1 }, { server:stats().bad, server:stats().connections })
    end)
  end

  it("is refused as a result, too; that the handler ran is said", function()
    kit.errors()
    local _, address = kit.serve(METHODS)
    local peer = kit.peer(address, { max_message = 5000 })
    local other = task.spawn(function() return peer:call "slow" end)
    local _, err = peer:call("fill", { 6000 })
    check(err, 6007, 5000)
    assert.is_false(err.definite)
    assert.equal("slow", other:join())
    assert.equal("connected", peer:state())
  end)

  it("does not change the order of what is sent before the limit is known", function()
    local got = {}
    local _, address = kit.serve {
      note = function(_, text) got[#got + 1] = #text end,
      done = function() return #got end,
    }
    local peer = kit.peer(address)
    for _, size in ipairs { 1, 100000, 2, 50000, 3 } do
      assert(peer:notify("note", { ("x"):rep(size) }))
    end
    assert.equal(5, peer:call "done")
    assert.same({ 1, 100000, 2, 50000, 3 }, got)
  end)

  it("is sent to a peer that never tells a limit, after a moment", function()
    local address = kit.raw_server(function(_, message)
      if message[3] == "size" then
        return msgpack.array { 1, message[2], msgpack.null, #message[4][1] }
      end
    end)
    local peer = kit.peer(address)
    local start = patience.now()
    assert.equal(100000, peer:call("size", { ("x"):rep(100000) }))
    assert.is_true(patience.now() - start < 5)
  end)
end)

-- A lunode that was released before limits were told.
describe("a peer that tells no limit", function()
  it("is called as before", function()
    local address = kit.raw_server(function(_, message)
      local answer = message[3] == "$/hello" and { lunode = 1, timeout = 5 } or "answer"
      return msgpack.array { 1, message[2], msgpack.null, answer }
    end)
    assert.equal("answer", kit.peer(address):call("x", { ("x"):rep(100000) }))
  end)

  it("is answered as before", function()
    local server = kit.serve(METHODS)
    local raw = kit.raw(server:address())
    raw.send(msgpack.array { 0, 1, "$/hello", { { lunode = 1, timeout = 5 } } })
    assert.equal(1, raw.response(1)[4].lunode)
    raw.send(msgpack.array { 0, 2, "fill", { 100000 } })
    assert.equal(100000, #raw.response(2)[4])
  end)
end)
