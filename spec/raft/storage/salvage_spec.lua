-- What is left of a damaged log where no other member can help.

local configs = require "lunode.raft.core.config"
local core = require "lunode.raft.core"
local guarded_log = require "lunode.raft.guarded_log"
local recover = require "lunode.raft.admin.recover"
local salvage = require "lunode.raft.storage.salvage"
local storage = require "lunode.raft.storage"
local stores = require "lunode.store"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"

local function open(dir, ...)
  local list = {}
  for i, id in ipairs { ... } do
    list[i] = { id = id, voter = true, address = id .. ":1" }
  end
  return storage.open {
    dir = dir, cluster = "c", id = "a", founders = assert(configs.new(list)), segment_size = 65536,
  }
end

local function await(fn)
  local done = task.event()
  fn(function(err)
    done:resolve { err }
  end)
  assert.is_nil(done:wait()[1])
end

-- Five entries, with a checkpoint at the third.
local function fill(disk)
  for i = 1, 5 do
    assert(disk.log:append(core.COMMAND, ("\0"):rep(core.HEAD:packsize()) .. "entry " .. i, 1))
  end
  disk:put_checkpoint {
    name = "", index = 3, term = 1, current_term = 1, config = disk.snapshot.config, time = 0, chunks = 0,
  }
  await(function(fn) disk.metadata:sync(fn) end)
  disk:close()
end

local function flip(path, text)
  local file <close> = assert(io.open(path, "r+b"))
  file:seek("set", assert(file:read "a":find(text, 1, true)) - 1)
  file:write "!"
end

describe("a damaged log", function()
  it("of an only voter is not taken for complete after an interrupted repair", function()
    local dir = tmp.dir() .. "/a"
    local segment = dir .. "/log/0000000000000001.log"
    fill(assert(open(dir, "a")))
    flip(segment, "entry 1")
    local write = salvage.write
    salvage.write = function(path, options)
      assert(guarded_log.open(path, options, "replaced")):close()
      return nil, "the disk is full", "ENOSPC"
    end
    local code = select(3, open(dir, "a"))
    salvage.write = write
    assert.equal("ENOSPC", code)

    local disk, err = open(dir, "a")
    assert.is_nil(disk and disk.log:last())
    assert.matches("was interrupted", err)
    assert(os.rename(segment .. ".damaged", segment))
    for _ = 1, 2 do
      disk = assert(open(dir, "a"))
      assert.equal(5, disk.log:last())
      await(function(fn) disk.metadata:sync(fn) end)
      disk:close()
    end
  end)

  it("that ends before the store does not keep the last survivor from being recovered", function()
    local dir = tmp.dir() .. "/a"
    local disk = assert(open(dir, "a", "b", "c"))
    await(function(fn) disk:keep_disk("b", "1", fn) end)
    fill(disk)
    local store = assert(stores.open(dir .. "/data-0", { for_node = true }))
    store:put("k", "v")
    store:advance(5)
    assert(store:commit(true))
    store:close()
    assert(os.remove(dir .. "/log/0000000000000001.log"))
    disk = assert(open(dir))
    await(function(fn) disk.metadata:sync(fn) end)
    disk:close()

    local survivor = assert(recover.open(dir))
    await(function(fn) survivor:recover(fn) end)
    survivor:close()
    disk = assert(open(dir))
    assert.same({ 5, 6, 6 }, { disk.snapshot.index, disk.log:first(), disk.log:last() })
    disk:close()
  end)
end)
