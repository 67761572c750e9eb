-- examples/cluster.sh and examples/shards.sh, run as they stand there: three nodes, a failover; groups that share the
-- slots, a move under load; and nothing left behind.

local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local tcp_server = require "lunode.tcp_server"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local function is_free(port)
  local server = tcp_server.listen("127.0.0.1", port, {})
  if server then
    server:close()
    wait.turns(2) -- the socket goes in the loop's closing phase
  end
  return server ~= nil
end

-- An example takes a port's neighbours.
local function free_range(offsets)
  while true do
    local port, free = ports.free(), true
    for _, offset in ipairs(offsets) do
      free = free and is_free(port + offset)
    end
    if free then
      return port
    end
  end
end

describe("examples/cluster.sh", function()
  local dir, port, code, out, err

  setup(function()
    dir, port = tmp.dir(), free_range { 1, 2, 3, 11, 12, 13, 31, 32, 33 }
    code, out, err = process.run {
      "sh", "examples/cluster.sh", seconds = 90, env = { LUNODE = lunode.bin, PORT = tostring(port), TMPDIR = dir },
    }
  end)

  it("shows another node leading after the first one was killed, and the data there", function()
    assert.same({ 0, "" }, { code, err }, out)
    local old, new = out:match "== kill %-9 (n%d), which leads\n13\nhello, world!\n== (n%d) leads now"
    assert.truthy(old and new and old ~= new, out)
    assert.truthy(out:find("\n" .. old .. " +%? .* unreachable\n"), out)
    assert.truthy(out:find("== " .. old .. " comes back, and catches up\nhello, world!\ncluster %x+: n%d leads"), out)
    assert.truthy(out:find "\nn1 .* ok\nn2 .* ok\nn3 .* ok\n$", out)
  end)

  it("leaves no file and no process behind", function()
    local nodes = ("[k]v --id n. --listen 127.0.0.1:(%d|%d|%d) "):format(port + 1, port + 2, port + 3)
    local pipe = assert(io.popen(("ls -A %s; pgrep -f -- '%s' || true"):format(tmp.quote(dir), nodes)))
    assert.equal("", pipe:read("a"))
    pipe:close()
  end)
end)

describe("examples/shards.sh", function()
  it("loses nothing that was acknowledged, and leaves nothing behind", function()
    local dir = tmp.dir()
    local offsets = { 51, 52 }
    for offset = 1, 39 do
      offsets[#offsets + 1] = offset
    end
    local port = free_range(offsets)
    local code, out, err = process.run {
      "sh", "examples/shards.sh", seconds = 120, env = { LUNODE = lunode.bin, PORT = tostring(port), TMPDIR = dir },
    }
    assert.same({ 0, "" }, { code, err }, out)
    assert.matches("hello from any node\n", out)
    local acknowledged, there = out:match "== (%d+) additions were acknowledged, and (%d+) are there"
    assert.is_true(tonumber(acknowledged) > 100 and tonumber(there) >= tonumber(acknowledged), out)
    assert.matches("g1 .* 5,462 .* n%d down[^\n]*\ng2 .* 5,461 .* ok\ng3 .* 5,461 .* ok\n$", out)
    local pipe = assert(io.popen("ls -A " .. tmp.quote(dir)))
    assert.equal("", pipe:read "a")
    pipe:close()
  end)
end)
