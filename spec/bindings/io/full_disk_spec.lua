-- The log, the store and a service on a small file system, which only root can mount.

local data = require "spec.support.data"
local logs = require "spec.support.real_log"
local service = require "lunode.service"
local store = require "lunode.store"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local append, check_entries, open, synced = logs.append, logs.check_entries, logs.open, logs.synced

describe("a log on a full disk", function()
  it("refuses entries, takes what frees space, and goes on when there is some", function()
    local dir, reason = data.small_disk "400k"
    if not dir then
      return pending(reason)
    end
    local h = open(dir .. "/log", { segment_size = 65536 })
    local code
    repeat
      local index, _, why = h:append(1, ("entry %d "):format(h:last() + 1):rep(8))
      code = why
      assert.is_true(h:last() < 10000)
    until not index
    assert.equal("ENOSPC", code)
    local full = h:last()
    assert.is_true(full > 1000)
    assert.is_true(h:stats().full)
    assert.is_true(h:flush())
    synced(h)
    assert.equal(full, h:synced())
    check_entries(h)
    for i = 1, 50 do
      assert.is_true(h:set_state(i, "still here"))
    end
    assert.is_true(h:truncate_prefix(full - 100))
    wait.till(function()
      return h:append(1, ("entry %d "):format(h:last() + 1):rep(8))
    end, 10, "room for an entry")
    append(h, 100)
    synced(h)
    h:close()
    h = open(dir .. "/log")
    assert.equal(full + 101, h:last())
    assert.equal(full - 99, h:first())
    assert.same({ 50, "still here" }, { h:state() })
    check_entries(h)
    h:close()
  end)
end)

describe("a store of rocksdb on a full disk", function()
  it("refuses writes, and accepts them again when there is space", function()
    local disk, reason = data.small_disk "100m"
    if not disk then
      return pending(reason)
    end
    local s <close>, err, code = store.open(disk .. "/data", { engine = "rocksdb", for_node = true })
    if code == "ENOSYS" then
      return pending(err)
    end
    os.execute(("head -c 100M /dev/zero >%s/ballast 2>/dev/null"):format(tmp.quote(disk)))
    s:put("k", ("v"):rep(100000))
    assert.equal("ENOSPC", select(3, s:commit(true)))
    assert(os.remove(disk .. "/ballast"))
    assert.is_true(s:commit(true))
    assert.equal(100000, #s:get("k"))
  end)
end)

describe("a service whose disk is full", function()
  it("takes the operations that free space, and then the others again", function()
    local disk, why = data.small_disk "80m"
    if not disk then
      return pending(why)
    end
    local file = disk .. "/blobs.lua"
    tmp.write(file, [[return require("lunode.service").define {
      name = "blobs", frees = { "drop" }, write = {
        keep = function(ctx, key, value) ctx.store:put(key, value) return true end,
        drop = function(ctx) for key in ctx.store:scan() do ctx.store:delete(key) end return true end,
      },
    }]])
    local member = assert(service.start(file, { dir = disk .. "/data", listen = "127.0.0.1:0" }))
    local blobs = service.connect { member:address() }
    local numbers = {}
    for i = 1, 1 << 18 do
      numbers[i] = ("i8"):pack(math.random(0))
    end
    local noise, count = table.concat(numbers), 0
    local kept, err
    repeat
      count = count + 1
      kept, err = blobs:keep("k" .. count, count .. noise)
    until not kept
    assert.same({ "ENOSPC", true }, { err.code, err.definite })
    assert.is_true(blobs:drop())
    wait.till(function()
      return blobs:keep("k", "small")
    end, 60, "there is room again")
    blobs:close()
    member:close()
  end)
end)
