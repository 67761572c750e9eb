-- The option `proxy_protocol`, in both worlds. spec/http/haproxy_spec.lua has the real sender.

local cleanup = require "lunode.test.cleanup"
local expect = require "lunode.test.expect"
local kit = require "spec.contract.kit"

local V1 = "PROXY TCP4 192.0.2.1 192.0.2.2 50000 443\r\n"
local TCP4 = "\192\0\2\1\192\0\2\2" .. (">I2I2"):pack(50000, 443)
local TCP6 = "\x20\x01\x0d\xb8" .. ("\0"):rep(11) .. "\1" .. ("\0"):rep(16) .. (">I2I2"):pack(65535, 443)

local function v2(command, protocol, block)
  return "\r\n\r\n\0\r\nQUIT\n" .. (">BBs2"):pack(command, protocol, block)
end

local ACCEPTED = { -- false: the connection's own address
  { V1, "192.0.2.1:50000" },
  { "PROXY TCP6 2001:DB8::1 ::1 0 443\r\n", "2001:db8::1:0" },
  { "PROXY UNKNOWN\r\n", false },
  { "PROXY UNKNOWN " .. ("f"):rep(91) .. "\r\n", false },
  { v2(0x21, 0x11, TCP4), "192.0.2.1:50000" },
  { v2(0x21, 0x21, TCP6), "2001:db8::1:65535" },
  { v2(0x21, 0x11, TCP4 .. (">Bs2"):pack(4, ("\0"):rep(4065))), "192.0.2.1:50000" },
  { v2(0x20, 0, ""), false },
  { v2(0x20, 0x11, TCP4), false },
  { v2(0x21, 0x31, ("\0"):rep(216)), false },
}

local REFUSED = {
  { "GET / HTTP/1.1\r\n\r\n", "has sent no PROXY header" },
  { "\22\3\1", "has sent no PROXY header" },
  { "PROXY TCP4 192.0.2.1 192.0.2.2 50000 443\n", "malformed" },
  { "PROXY TCP4 192.0.2.1 192.0.2.2 50000\r\n", "malformed" },
  { "PROXY TCP4 192.0.2.1 192.0.2.2 50000 443 1\r\n", "malformed" },
  { "PROXY TCP4 192.0.2.1 192.0.2.2 65536 443\r\n", "malformed" },
  { "PROXY TCP4 192.0.2.1 192.0.2.2 080 443\r\n", "malformed" },
  { "PROXY TCP4 ::1 ::1 1 1\r\n", "malformed" },
  { "PROXY TCP4 192.0.2.1 192.0.2.2 1 1\0\r\n", "malformed" },
  { "PROXY UNKNOWN " .. ("f"):rep(92) .. "\r\n", "longer than" },
  { v2(0x11, 0x11, TCP4), "malformed" },
  { v2(0x22, 0x11, TCP4), "malformed" },
  { v2(0x21, 0x41, TCP4), "malformed" },
  { v2(0x21, 0x21, TCP4), "malformed" },
  { v2(0x21, 0x11, ("\0"):rep(4081)):sub(1, 16), "longer than 4096 bytes" },
  { V1:sub(1, 20), "has ended within its PROXY header" },
}

kit.describe("a server with proxy_protocol", function(world)
  local lines
  before_each(function()
    local logger = world.require "lunode.logger"
    local sink = logger.sink
    lines = {}
    function logger.sink(_, text) lines[#lines + 1] = text end
    cleanup.add(function() logger.sink = sink end)
  end)

  -- The server greets with the client's address, and echoes.
  local function listen(option, tls)
    local server = kit.listen(world, {
      proxy_protocol = option, tls = tls,
      on_connect = function(conn) conn:write(("%s:%d "):format(conn:peer())) end,
      on_read = function(conn, data) conn:write(data) end,
    })
    return (select(2, server:sock()))
  end

  local function connect(port)
    local log = kit.log()
    log.conn = kit.connect(world, port, log.callbacks)
    kit.till(world, function() return log.events[1] end)
    return log
  end

  local function reply_to(port, bytes, piece)
    local log = connect(port)
    local own = log.conn:sock() and ("%s:%d"):format(log.conn:sock())
    for at = 1, #bytes, piece or #bytes do
      log.conn:write(bytes:sub(at, at + (piece or #bytes) - 1))
      kit.turns(world, 2)
    end
    log.conn:shutdown()
    kit.till(world, function() return log.closed end)
    return log.data, own
  end

  it("has the client's address, and the bytes after the header, however they arrive", function()
    local port = listen(true)
    for _, case in ipairs(ACCEPTED) do
      for _, piece in ipairs { math.maxinteger >> 1, #case[1] < 200 and 1 or 999 } do
        local data, own = reply_to(port, case[1] .. V1, piece)
        assert.equal((case[2] or own) .. " " .. V1, data)
      end
    end
    assert.same({}, lines)
  end)

  it("treats a header as data without the option", function()
    local data, own = reply_to(listen(false), V1)
    assert.equal(own .. " " .. V1, data)
  end)

  it("reads the header before TLS", function()
    local pem = world.certificate "server"
    local log = connect(listen(true, { cert = pem }))
    log.conn:write(v2(0x21, 0x11, TCP4))
    assert(log.conn:start_tls { ca = pem })
    log.conn:write "hello"
    kit.till(world, function() return log.data == "192.0.2.1:50000 hello" end)
  end)

  it("closes a connection with a bad header, and logs why", function()
    for i, case in ipairs(REFUSED) do
      local server = kit.listen(world, { proxy_protocol = true, on_connect = expect(nil, 0) })
      assert.equal("", (reply_to(select(2, server:sock()), case[1])))
      kit.till(world, function() return lines[i] end, case[2])
      assert.matches("^proxy_protocol on 127.0.0.1:%d+: closed .* from 127.0.0.1:%d+: .*" .. case[2], lines[i])
    end
  end)

  it("logs nothing for a port check, and one line for many refusals", function()
    local port = listen(true)
    connect(port).conn:reset()
    assert.equal("", (reply_to(port, "", 1)))
    assert.same({}, lines)
    for _ = 1, 3 do
      reply_to(port, "GET /")
    end
    assert.equal(1, #lines)
    if world.simulated then
      local silent = connect(port)
      kit.till(world, function() return silent.events[2] end, "the timeout", 5.1)
      world.compute(1)
      silent = connect(port)
      silent.conn:write "PROXY"
      kit.till(world, function() return silent.events[2] end, "the timeout", 6.1)
      assert.matches("has not arrived within 5 s %(and 3 more since the last message%)$", lines[2])
    end
  end)

  it("accepts only the listed proxies", function()
    for _, entry in ipairs { "127.0.0.1", "126.0.0.0/7", "0.0.0.0/0", "::ffff:127.0.0.1" } do
      assert.equal("192.0.2.1:50000 ", (reply_to(listen { "10.0.0.0/8", entry }, V1)))
    end
    for i, entry in ipairs { "127.0.0.2", "126.0.0.0/8", "127.0.0.2/31", "::1", "unix:" } do
      assert.equal("", (reply_to(listen { entry }, V1)))
      assert.matches("its address is not in the list of proxies", lines[i])
    end
  end)

  it("refuses a mistake in the option", function()
    for _, value in ipairs {
      "10.0.0.1", {}, { from = "10.0.0.1" }, { "10.0.0.1", also = "::1" }, { "proxy.test" }, { "10.0.0.0/33" },
      { "10.0.0.0/" }, { "::/129" }, { "10.0.0.1:80" }, { 7 },
    } do
      assert.error_matches(function() listen(value) end, "option 'proxy_protocol'")
    end
  end)
end)
