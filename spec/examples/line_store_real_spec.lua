-- examples/line_store.lua on three real processes.

local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local real = require "spec.support.real"
local task = require "lunode.task"
local test = require "lunode.test"

local VALUE = ("x"):rep(4000)

-- `blocks` limits the size of its files, which fails a write as a full disk does.
local function start(node, primary, blocks)
  node.dir, node.port = node.dir or test.dir(), node.port or test.port()
  node.process = process.start {
    "sh", "-c", 'trap "" XFSZ; ulimit -f "$0"; exec "$@"', blocks or "unlimited", lunode.bin, "run",
    "examples/line_store.lua", node.dir, "127.0.0.1:" .. node.port, primary and "127.0.0.1:" .. primary.port,
  }
  test.till(function() return node.process:stdout():find "listening" end)
  return node
end

local function kill(node)
  node.process:kill "KILL"
  node.process:wait()
end

local function ask(node, ...)
  local stream <close> = assert(task.connect("127.0.0.1", node.port))
  local replies = {}
  stream:write(table.concat({ ... }, "\n") .. "\n")
  for i = 1, select("#", ...) do
    replies[i] = stream:read_line()
  end
  return table.unpack(replies)
end

-- Keeps 20 writes in flight until `count` are acknowledged or the connection ends. Returns how many are.
local function fill(node, count)
  local stream <close> = assert(task.connect("127.0.0.1", node.port))
  for i = 1, count + 20 do
    stream:write(("SET k%d %s\n"):format(i, VALUE))
    if i > 20 and stream:read_line() ~= "OK" then
      return i - 21
    end
  end
  return count
end

local function length(node)
  return tonumber(ask(node, "INFO"):match "%d+")
end

local function assert_has(node, count)
  for i = 1, count do
    assert.equal("VALUE " .. VALUE, ask(node, "GET k" .. i))
  end
end

describe("line_store.lua", function()
  it("answers a pipeline in order, and refuses bad requests", function()
    local primary = start {}
    local backup = start({}, primary)
    assert.same({ "OK", "primary 1", "VALUE b c", "OK", "NONE", "ERR unknown command", "ERR an argument is missing" },
      { ask(primary, "SET a b c\r", "INFO", "GET a", "DEL a", "GET a", "PUT a", "GET") })
    assert.matches("^ERR the primary is ", ask(backup, "SET a 1"))
    assert.matches("no such index", ask(primary, "FOLLOW 3"))
    assert.same({}, { ask(primary, "ACK 1") })
    assert.same({}, { ask(primary, "SET a " .. VALUE:rep(2)) })
  end)

  it("keeps each acknowledged write on the primary and on a backup when all three are killed", function()
    local primary = start {}
    local backups = { start({}, primary), start({}, primary) }
    assert.equal(200, fill(primary, 200))
    for _, node in ipairs { primary, backups[1], backups[2] } do
      kill(node)
    end
    start(backups[1])
    start(backups[2])
    for _, node in ipairs { start(primary), length(backups[1]) > length(backups[2]) and backups[1] or backups[2] } do
      start({}, node)
      assert_has(node, 200)
    end
  end)

  it("acknowledges no write that the primary's disk has refused", function()
    local primary = start({}, nil, "2000")
    start({}, primary)
    start({}, primary)
    local count = fill(primary, 1000)
    assert.is_true(count > 0 and count < 1000)
    assert.equal(1, primary.process:wait())
    assert_has(start(primary), count)
  end)

  it("answers no read without a backup, because the primary may have been replaced", function()
    local primary = start {}
    local backup = start({}, primary)
    assert.equal("OK", ask(primary, "SET fruit old"))
    kill(backup)
    assert.is_nil(ask(primary, "GET fruit"))
    start(backup, primary)
    assert.equal("VALUE old", test.till(function() return ask(primary, "GET fruit") end))
  end)

  it("refuses a backup whose log has the same length, but other writes", function()
    local primaries, backups = { start {}, start {} }, {}
    for i, primary in ipairs(primaries) do
      backups[i] = start({}, primary)
      assert.equal("OK", ask(primary, "SET fruit " .. i))
    end
    kill(backups[1])
    local stranger = start(backups[1], primaries[2])
    assert.equal(1, stranger.process:wait())
    assert.matches("other writes", stranger.process:stderr())
  end)

  it("sends a late backup more than its send queue holds", function()
    local primary = start {}
    start({}, primary)
    fill(primary, 1000)
    local late = start({}, primary)
    test.till(function() return length(late) >= 1000 end)
  end)

  it("passes its spec under the busted command", function()
    local code, out, err = process.run {
      "sh", "-c", 'lua5.4 "$(command -v busted)" --helper=lunode.test.busted spec/examples/line_store_spec.lua',
      env = { LUA_PATH_5_4 = package.path, LUA_CPATH_5_4 = package.cpath }, seconds = 200,
    }
    assert.equal(0, code, out .. err)
  end)

  it("passes its spec with --real", function()
    real.require_sandbox()
    local code, out, err = lunode.run { "test", "--real", "spec/examples/line_store_spec.lua", seconds = 200 }
    assert.equal(0, code, out .. err)
    assert.matches("\n1 passed, 0 failed\n", out)
  end)
end)
