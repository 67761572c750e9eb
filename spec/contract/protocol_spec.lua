-- decoder = { frame, decode, encode }, on connections, on streams and without a socket.

local adder = require "spec.support.adder"
local decoders = require "lunode.decoder"
local kit = require "spec.contract.kit"

local function frame(a, b)
  return (">s2"):pack((">s1i4i4"):pack("add", a, b))
end

local function sum(n)
  return (">s2"):pack((">i4"):pack(n))
end

local function add(_, request)
  return { sum = request.a + request.b }
end

kit.describe("a protocol", function(world)
  -- Sends bytes to a server, and returns all that it has sent back by the time it closes.
  local function exchange(options, bytes)
    local received, is_closed = "", false
    options.decoder = options.decoder or adder
    local client = kit.pair(world, {
      on_read = function(_, data) received = received .. data end,
      on_close = function() is_closed = true end,
    }, options)
    client:write(bytes)
    client:shutdown()
    kit.till(world, function() return is_closed end, "the close")
    return received
  end

  it("serves both sides, each connection with its own state", function()
    local _, port = kit.listen(world, { decoder = adder, on_message = add }):sock()
    local replies = {}
    for i, name in ipairs { "add", "join" } do
      local conn = kit.connect(world, port, { decoder = adder, on_message = function(_, m) replies[i] = m end })
      assert.is_true(conn:send { type = name, a = i, b = 10 })
    end
    kit.till(world, function() return replies[1] and replies[2] end, "the replies")
    assert.same({ { type = "added", sum = 11 }, { type = "joined", sum = 12 } }, replies)
  end)

  it("works on streams", function()
    local task, reply = world.require "lunode.task", nil
    local server <close> = assert(task.listen(kit.HOST, 0, { decoder = adder }, function(stream)
      stream:send(add(nil, stream:receive()))
    end))
    task.spawn(function()
      local stream <close> = assert(task.connect(("%s:%d"):format(server:sock()), { decoder = adder }))
      stream:send { type = "add", a = 3, b = 4 }
      reply = stream:receive()
    end)
    kit.till(world, function() return reply end, "the reply")
    assert.same({ type = "added", sum = 7 }, reply)
  end)

  it("closes with the cause after the replies before a malformed message", function()
    local reason, code
    assert.equal(sum(3), exchange({
      on_message = add,
      on_bad_message = function(_, err) reason = err end,
      on_close = function(_, _, closed_with) code = closed_with end,
    }, frame(1, 2) .. "\0\1x" .. frame(3, 4)))
    assert.matches("too short", reason)
    assert.equal("EPROTO", code)
  end)

  it("gives a batch its messages, and decodes each frame once", function()
    local task, sizes, count = world.require "lunode.task", {}, 0
    local counting = { frame = adder.frame, encode = adder.encode, decode = function(...)
      count = count + 1
      return adder.decode(...)
    end }
    local on_message = task.handler(function(_, requests)
      sizes[#sizes + 1] = #requests
      task.sleep(0)
      return { add(nil, requests[1]), add(nil, requests[2]) }
    end, { batch = 10 })
    assert.equal(sum(3) .. sum(7),
      exchange({ decoder = counting, on_message = on_message }, frame(1, 2) .. frame(3, 4) .. "\0\1x"))
    assert.same({ { 2 }, 3 }, { sizes, count })
  end)

  it("passes an error of encode to on_error, and encodes its result", function()
    assert.equal(sum(-1) .. sum(7), exchange({
      on_message = function(conn, request) return request.a == 1 and { sum = "many" } or add(conn, request) end,
      on_error = function() return { sum = -1 } end,
    }, frame(1, 2) .. frame(3, 4)))
  end)

  it("gives a frame function the state and the direction", function()
    local function growing(bytes, position, state, is_request)
      assert(is_request)
      local size = state.size or 1
      if #bytes < position + size - 1 then return nil, size end
      state.size = size + 1
      return bytes:sub(position, position + size - 1), position + size
    end
    assert.equal("A;BC;DEF;", exchange({
      decoder = { frame = growing, decode = function(text) return text:upper() end },
      on_message = function(_, text) return text .. ";" end,
    }, "abcdef"))
  end)

  it("is needed for conn:send, or any other decoder", function()
    local client = kit.pair(world, {}, {})
    assert.error_matches(function() client:send "x" end, "no decoder; use conn:write")
  end)
end)

describe("a protocol without a socket", function()
  it("refuses a malformed declaration", function()
    for pattern, protocol in pairs {
      ["did you mean decode"] = { frame = "line", decod = print },
      ["'decoder.encode' must be a function, got a string"] = { frame = "line", encode = "json" },
      ["'decoder.frame' must be"] = { frame = "resp" },
      ["frame' must be \"line\""] = { decode = print },
    } do
      assert.matches(pattern, select(2, decoders.check("decoder", protocol)))
    end
  end)

  it("keeps refusing a frame, without decoding it again", function()
    local count = 0
    local decoder = decoders.new { decoder = { frame = "line", decode = function()
      count = count + 1
      return nil, "no"
    end } }
    decoder:feed "a\nb\n"
    assert.same({ nil, "no", "EPROTO" }, { decoder:next() })
    assert.same({ nil, "no", "EPROTO" }, { decoder:next() })
    assert.same({ 1, 4 }, { count, decoder:kept() })
  end)

  it("raises if encode returns no frame", function()
    local decoder = decoders.new { decoder = { frame = "msgpack", encode = function() end } }
    assert.error_matches(function() decoder:encode {} end, "encode must return a frame, got nil")
  end)

  it("survives functions that close their own decoder", function()
    local decoder
    local function close(value)
      decoder:close()
      return value
    end
    decoder = decoders.new { decoder = { frame = "line", decode = close } }
    decoder:feed "a\n"
    assert.same({ "message", "a" }, { decoder:next() })
    decoder = decoders.new { decoder = { frame = "line", encode = close } }
    assert.error_matches(function() decoder:encode "a" end, "the decoder is closed")
  end)
end)
