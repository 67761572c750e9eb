-- Input and clients that must not cost the node its memory, or the other clients their answers.

local cleanup = require "lunode.test.cleanup"
local lunode = require "spec.support.lunode"
local resp = require "lunode.resp"
local tcp_client = require "lunode.tcp_client"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local FULL = os.getenv("LUNODE_FULL") == "1"
local MIB = 1 << 20

-- AddressSanitizer keeps freed memory for long; then nothing can be said of how much is in use.
local LEAN = { ASAN_OPTIONS = (os.getenv("ASAN_OPTIONS") or "") .. ":quarantine_size_mb=4" }

-- A bare connection that joins nothing: for replies of many megabytes.
local function stream(node)
  local self = { conn = nil, pieces = {}, size = 0 }
  self.conn = tcp_client.connect(node.host, node.port, {
    cap = 1024 * MIB,
    on_read = function(_, data)
      self.pieces[#self.pieces + 1] = data
      self.size = self.size + #data
    end,
  })
  cleanup.add(function()
    self.conn:abort()
  end)
  wait.till(function()
    return self.conn:stats().state == "open"
  end)
  return self
end

local function rss(node)
  local status = assert(tmp.read("/proc/" .. node.process.pid .. "/status"))
  return tonumber(status:match("VmRSS:%s*(%d+) kB")) * 1024
end

local function resident_below(node, limit, what)
  local used = rss(node)
  assert(used < limit, ("%s: %.1f MiB are resident, of at most %.1f"):format(what, used / MIB, limit / MIB))
end

describe("malformed input", function()
  it("does not cost the memory that it announces", function()
    local lean = lunode.kv { env = LEAN }
    local witness = lean:client()
    witness:call("PING")
    local limit = rss(lean) + 16 * MIB
    local waiting = {}
    for i = 1, 20 do
      waiting[i] = lean:client()
      waiting[i]:send(i % 2 == 0 and "*1048576\r\n$3\r\nDEL\r\n" or "*2\r\n$4\r\nECHO\r\n$536870912\r\nabc")
    end
    assert.same({ ok = "PONG" }, witness:call("PING"))
    resident_below(lean, limit, "20 clients that announced much")
    for _, bytes in ipairs { "*1048577\r\n", "*2147483647\r\n" } do -- redis-server's own limit is higher
      local client = lean:client()
      client:send(bytes)
      client:wait_closed()
      assert.equal("-ERR Protocol error: invalid multibulk length\r\n", client:bytes())
    end
    resident_below(lean, limit, "counts past the limit")
    for _, client in ipairs(waiting) do
      assert.is_false(client.closed)
      client:close()
    end
    assert.same({ ok = "PONG" }, witness:call("PING"))
  end)
end)

describe("large requests", function()
  local KEYS = FULL and 300000 or 70000
  local VALUE_MIB = FULL and 64 or 33 -- more than a segment of the log

  it(("of 10000 pairs and of %d keys are done whole"):format(KEYS), function()
    local client = lunode.kv():client()
    local words, names = { "MSET" }, { "DEL" }
    for i = 1, 10000 do
      words[#words + 1], words[#words + 2] = "k" .. i, "v" .. i
      names[#names + 1] = "k" .. i
    end
    assert.same({ ok = "OK" }, client:call(table.unpack(words)))
    assert.equal(10000, client:call("DBSIZE"))
    assert.equal("v10000", client:call("GET", "k10000"))
    words[1] = "MSETNX"
    assert.equal(0, client:call(table.unpack(words)))
    words[#words] = nil
    assert.same({ err = "ERR wrong number of arguments for 'msetnx' command" }, client:call(table.unpack(words)))
    words[1] = "nothing"
    assert.is_truthy(client:call(table.unpack(words)).err:find("^ERR unknown command 'nothing', with args"))
    words[1] = "GET"
    assert.same({ err = "ERR wrong number of arguments for 'get' command" }, client:call(table.unpack(words)))
    for i = #names, KEYS do
      names[i + 1] = "k" .. i
    end
    assert.equal(KEYS + 1, #names)
    assert.equal(10000, client:call(table.unpack(names)))
    names[1] = "EXISTS"
    assert.equal(0, client:call(table.unpack(names)))
    assert.equal(0, client:call("DBSIZE"))
  end)

  it(("of %d MiB come back as they were"):format(VALUE_MIB), function()
    local node = lunode.kv { env = LEAN }
    local client, large = node:client(), stream(node)
    local value = ("0123456789abcde\n"):rep(VALUE_MIB * MIB // 16)
    large.conn:write(resp.command("SET", "large", value) .. resp.command("GET", "large"))
    local expected = "+OK\r\n" .. resp.encode(value)
    wait.till(function()
      return large.size >= #expected
    end, 60, "the value to come back")
    assert.is_true(table.concat(large.pieces) == expected)
    assert.equal(#value, client:call("STRLEN", "large"))
    assert.equal(value:sub(-16), client:call("GETRANGE", "large", "-16", "-1"))
    assert.equal(1, client:call("DEL", "large"))
  end)
end)

describe("a client", function()
  local function pile_up(node, witness, requests)
    witness:call("SET", "large", ("x"):rep(10000))
    local reader = stream(node)
    reader.conn:pause()
    reader.conn:write(resp.command("GET", "large"):rep(requests))
    return reader, requests * #resp.encode(("x"):rep(10000))
  end

  it("that sends all its commands before it reads has all its replies, and others are served meanwhile", function()
    local node = lunode.kv()
    local witness = node:client()
    local requests = 100000 -- more than the buffers of both kernels take, and a gigabyte of replies in a full run
    local reader, size = pile_up(node, witness, FULL and requests or requests // 8)
    local ping = resp.command("PING", ("p"):rep(10000)):rep(2000)
    reader.conn:write(ping)
    wait.till(function()
      return reader.conn:stats().queued == 0
    end, 60, "all commands to be sent")
    for _ = 1, 500 do
      assert.same({ ok = "PONG" }, witness:call("PING"))
    end
    size = size + 2000 * #resp.encode(("p"):rep(10000))
    reader.conn:resume()
    wait.till(function()
      reader.pieces = {}
      return reader.size >= size
    end, 120, "all the replies")
    assert.equal(size, reader.size)
  end)

  it("that never reads is closed at maxmemory-clients, the largest first, and the node says so", function()
    local node = lunode.kv { env = LEAN }
    local witness = node:client()
    witness:call("CONFIG", "SET", "maxmemory-clients", "16mb")
    assert.equal("16777216", witness:call("CONFIG", "GET", "maxmemory-clients")[2])
    local limit = rss(node) + 64 * MIB
    local small = pile_up(node, witness, 300)
    local reader = pile_up(node, witness, FULL and 100000 or 20000)
    wait.till(function()
      return reader.conn:stats().state ~= "open"
    end, 60, "the node to close the connection")
    assert.equal("open", small.conn:stats().state)
    assert.same({ ok = "PONG" }, witness:call("PING"))
    assert.matches("evicted_clients:1\r\n", witness:call("INFO", "stats"))
    resident_below(node, limit, "a client that does not read")
    wait.till(function()
      return node.process:stderr():find("more than maxmemory-clients 16777216", 1, true)
    end, 10, "a line in the log")
  end)

  it("among many that never read cannot take the node far past maxmemory-clients", function()
    local node = lunode.kv { "--maxmemory-clients", "64mb", env = LEAN }
    local witness, readers = node:client(), {}
    local function peak()
      return tonumber(tmp.read(("/proc/%d/status"):format(node.process.pid)):match "VmHWM:%s*(%d+)") << 10
    end
    witness:call("SET", "huge", ("x"):rep(4 * MIB))
    witness:call("SET", "large", ("x"):rep(10000))
    for i = 1, 80 do
      readers[i] = stream(node)
      readers[i].conn:pause()
    end
    local before = peak()
    for _ = 1, 60 do -- queues that grow slowly
      for i = 1, 20 do
        readers[i].conn:write(resp.command("GET", "large"):rep(20))
      end
      assert.same({ ok = "PONG" }, witness:call("PING"))
    end
    for i = 21, 80 do -- and 240 MiB at once
      readers[i].conn:write(resp.command("GET", "huge"):rep(2))
    end
    wait.till(function()
      return tonumber(witness:call("INFO", "stats"):match "evicted_clients:(%d+)") >= 40
    end, 60, "clients to be closed")
    assert.is_true(peak() - before < 128 * MIB, ("it grew by %d MiB"):format((peak() - before) // MIB))
  end)

  it("that never reads is closed at its own limit, too", function()
    local node = lunode.kv()
    local witness = node:client()
    witness:call("CONFIG", "SET", "client-output-buffer-limit", "normal 8mb 0 0")
    local function is_alone()
      return not witness:call("CLIENT", "LIST"):find "\n."
    end
    pile_up(node, witness, FULL and 20000 or 5000)
    wait.till(is_alone, 60, "the node to close the connection")
    wait.till(function()
      return node.process:stderr():find("see client-output-buffer-limit", 1, true)
    end, 10, "a line in the log")
    witness:call("CONFIG", "SET", "client-output-buffer-limit", "normal 0 1mb 1")
    pile_up(node, witness, 2000)
    wait.till(function()
      return not is_alone()
    end, 60, "the next connection")
    wait.till(is_alone, 60, "the node to close it")
  end)
end)
