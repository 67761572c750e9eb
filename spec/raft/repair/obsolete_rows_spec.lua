-- A table file also has deleted rows. Nothing looks them up, but flushes and compactions read them. The simulated
-- engine keeps no such rows, so this uses real files.

local config = require "lunode.raft.core.config"
local crypto = require "lunode.crypto"
local files = require "spec.guarantees.files"
local storage = require "lunode.raft.storage"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local function open(dir)
  return assert(storage.open { dir = dir, cluster = "c", id = "a", founders = config.new {} })
end

local function settle(disk)
  wait.till(function() return disk.metadata.syncing == 0 end)
end

local function put_snapshot(disk, name, kibibytes)
  local chunk = ("."):rep(kibibytes):gsub(".", function() return crypto.random_bytes(1024) end) -- incompressible
  assert(disk:put_chunk(name, 1, chunk))
  disk:put_snapshot({ name = name, index = 0, term = 0, config = "", time = 0, chunks = 1 }, assert.is_nil)
  settle(disk)
end

for _, names in ipairs { { "x", "y" }, { "y", "x" } } do
  it(("a member can write although snapshot %s, which %s has replaced, is corrupt"):format(table.unpack(names)),
    function()
      local dir = tmp.dir() .. "/a"
      local disk = open(dir)
      local identity = disk.disk
      disk:keep_disk("b", "1", assert.is_nil)
      put_snapshot(disk, names[1], 100)
      put_snapshot(disk, names[2], 40)
      disk:close()
      disk = open(dir) -- turns the engine's log into a table
      settle(disk)
      disk:close()
      files.flip(files.largest(dir, files.TABLE))
      disk = open(dir)
      finally(function() disk:close() end)
      settle(disk)
      assert(disk.metadata.store:commit(true))
      assert.same({ identity, "1" }, { disk.disk, disk:disk_of "b" })
    end)
end
