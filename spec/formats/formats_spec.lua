-- Data directories of released formats open whole, for ever: spec/formats/ keeps some, as released nodes have left
-- them, with what these nodes had answered.

local contents = require "spec.formats.contents"
local data = require "spec.support.data"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local store = require "lunode.store"
local tmp = require "lunode.test.tmp"

local diff = require "lunode.test.diff"

local function assert_contents(expected, node)
  local text = contents.read(node:client())
  if text ~= expected then
    error(diff.lines(expected, text, "the released node", "this one"), 2)
  end
end

-- Options of a member that founded its cluster alone.
local function start(dir, is_member)
  if is_member then
    return lunode.kv { dir = dir, "--id", "n1", "--cluster-listen", "127.0.0.1:" .. ports.free() }
  end
  return lunode.kv { dir = dir }
end

-- Changes what the released node has written, and what the log had of it.
local function write_on(node)
  local client = node:client()
  for _, name in ipairs { "hash:small", "hash:140" } do
    assert.equal(1, client:call("HSET", "stored:" .. name, "f1", "changed", "new", "v"))
    assert.equal(1, client:call("HDEL", "stored:" .. name, "f2"))
  end
  for _, name in ipairs { "list:small", "list:140" } do
    local length = client:call("LLEN", "stored:" .. name)
    assert.equal(length + 1, client:call("RPUSH", "stored:" .. name, "new"))
    assert.equal("e1", client:call("LPOP", "stored:" .. name))
  end
  for _, name in ipairs { "set:small", "set:140" } do
    assert.equal(1, client:call("SADD", "stored:" .. name, "m1", "new"))
    assert.equal(1, client:call("SREM", "stored:" .. name, "m2"))
  end
  assert.equal(1, client:call("SADD", "stored:integers:small", "1", "10"))
  for _, name in ipairs { "zset:small", "zset:128", "zset:129" } do
    assert.equal(1, client:call("ZADD", "stored:" .. name, 7, "m1", 8, "new"))
    assert.equal(1, client:call("ZREM", "stored:" .. name, "m2"))
    assert.equal(client:call("ZCARD", "stored:" .. name) - 1, client:call("ZREVRANK", "stored:" .. name, "m3"))
  end
  assert.equal(5, client:call("APPEND", "stored:string", "!"))
  assert.equal(1, client:call("PERSIST", "stored:expires:hash"))
  assert.equal(1, client:call("DEL", "stored:expires:zset"))
  return contents.read(client)
end

local function is_sound(dir)
  local code, out, err = lunode.run { "check", dir }
  assert.same({ 0, "" }, { code, err }, out)
end

local function unpack_archive(path)
  local place = tmp.dir()
  data.sh("tar -xzf %s -C %s", path, place)
  return place .. "/data", tmp.read(place .. "/contents.txt")
end

for archive in data.sh("ls spec/formats/*/*.tar.gz"):gmatch "[^\n]+" do
  local format, kind = archive:match "([^/]+)/([^/]+)%.tar%.gz$"
  local engine = kind == "rocksdb" and kind or "leveldb"
  local has_engine = select(3, store.open("unused", { engine = engine, create = false })) ~= "ENOSYS"

  describe(("a data directory %s, %s"):format(format, kind), function()
    if not has_engine then
      return pending("this lunode was built without " .. engine)
    end

    it("has no damage, and can be shown", function()
      local dir = unpack_archive(archive)
      local before = data.contents(dir)
      is_sound(dir)
      assert.equal(0, (lunode.run { "dump", dir }))
      assert.equal(before, data.contents(dir))
    end)

    it("holds what the released node answered, and can be written on", function()
      local dir, expected = unpack_archive(archive)
      local node = start(dir, kind:find "member$")
      assert_contents(expected, node)
      local changed = write_on(node)
      node:kill9()
      node:start()
      assert_contents(changed, node)
      assert.equal(0, node:stop())
      is_sound(dir)
      node:start()
      assert_contents(changed, node)
    end)
  end)
end
