-- Backups of a node that has other mounts or runs as another user, as under the systemd unit.

local data = require "spec.support.data"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local service = require "lunode.service"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local NOBODY = "65534"

local function ok(...)
  local code, out, err = lunode.run { ... }
  assert.same({ 0, "" }, { code, err })
  return out
end

local function needs(wrapper, what)
  if process.run(table.move({ lunode.bin, "version" }, 1, 2, #wrapper + 1, { table.unpack(wrapper) })) ~= 0 then
    pending(what)
  end
  return wrapper
end

-- Runs a program with a private, empty file system at `dir`.
local function hiding(dir)
  return needs({ "unshare", "-rm", "sh", "-c", 'mount -t tmpfs none "$0" && exec "$@"', dir },
    "no mount namespace can be created here")
end

local function as_nobody()
  return needs({ "setpriv", "--reuid", NOBODY, "--regid", NOBODY, "--clear-groups" },
    "lunode cannot be run as another user here")
end

describe("a backup of a node with a private directory of the same name", function()
  it("appears where the caller asked for it, with all rows", function()
    local out = tmp.dir()
    local node = lunode.kv { wrapper = hiding(out) }
    local client = node:client()
    data.fill(client, 5, 300000)
    client:call("SET", "", "")
    client:call("HSET", "hash", "field", "\0\255")
    ok("backup", node.dir, out .. "/copy")
    ok("check", out .. "/copy")
    assert.matches("already contains data", (select(3, lunode.run { "backup", node.dir, out .. "/copy" })))
    local copy = lunode.kv({ dir = out .. "/copy" }):client()
    for _, words in ipairs { { "DBSIZE" }, { "GET", "big:5" }, { "GET", "" }, { "HGETALL", "hash" } } do
      assert.same(client:call(table.unpack(words)), copy:call(table.unpack(words)))
    end
  end)

  it("is deleted if the node dies before the last row", function()
    local out = tmp.dir()
    local node = lunode.kv { wrapper = hiding(out) }
    data.fill(node:client(), 40, 1 << 20)
    local backup = lunode.start { "backup", node.dir, out .. "/copy" }
    wait.till(function()
      return data.exists(out .. "/copy/FORMAT") or not backup:is_alive()
    end, 20, "the copy to begin")
    node:kill9()
    if backup:wait(20) == 0 then -- on a busy machine it may have finished first
      assert.equal(40, lunode.kv({ dir = out .. "/copy" }):client():call "DBSIZE")
    else
      assert.is_false(data.exists(out .. "/copy"))
    end
  end)

  it("works for a service", function()
    local out, dir, at = tmp.dir(), tmp.dir() .. "/data", "127.0.0.1:" .. ports.free()
    local node = lunode.start { "run", "spec/service/counter.lua", "--data", dir, "--listen", at,
      wrapper = hiding(out) }
    local counter <close> = service.connect({ at }, { timeout = 30 })
    counter:add("a", 3)
    ok("backup", dir, out .. "/copy")
    node:kill "TERM"
    node:wait(20)
    lunode.start { "run", "spec/service/counter.lua", "--data", out .. "/copy", "--listen", at }
    assert.equal(3, counter:read "a")
  end)
end)

describe("root's backups and restores of another user's node", function()
  local node, home, private

  before_each(function()
    home, private = tmp.dir(), tmp.dir()
    local wrapper = as_nobody()
    data.sh("chown " .. NOBODY .. " %s && chmod go+x %s/.. && chmod 700 %s", home, home, private)
    node = lunode.kv { dir = home .. "/data", wrapper = wrapper }
    node:client():call("SET", "a", "1")
  end)

  local function assert_given(dir)
    assert.equal("", data.sh("find %s ! -uid " .. NOBODY, dir))
  end

  local function assert_restores(backup)
    assert_given(backup)
    ok("restore", backup, private .. "/restored")
    assert_given(private .. "/restored")
    data.sh("chown -R 0 %s", backup) -- as after a transfer from another machine
    assert.matches("(owner ", ok("restore", backup, home .. "/restored"), 1, true)
    assert.equal("1", lunode.kv({ dir = home .. "/restored", wrapper = as_nobody() }):client():call("GET", "a"))
  end

  it("belong to that user, also in a directory that the node cannot enter", function()
    ok("backup", node.dir, private .. "/running")
    assert_restores(private .. "/running")
    node:stop()
    ok("backup", node.dir, private .. "/stopped")
    assert_given(private .. "/stopped")
  end)

  it("belong to that user when they are continuous", function()
    local copier = lunode.start { "backup", "--continuous", node.dir, private .. "/kept" }
    wait.till(function()
      return copier:stdout():find "following the log"
    end, 20, "the first copy")
    copier:kill "TERM"
    copier:wait(20)
    assert_restores(private .. "/kept")
  end)
end)
