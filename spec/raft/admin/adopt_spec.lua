-- Bootstrapping a cluster from the data in a directory.

local adopt = require "lunode.raft.admin.adopt"
local logs = require "lunode.log"
local process = require "lunode.test.process"
local stores = require "lunode.store"
local tmp = require "lunode.test.tmp"

describe("adopting a backup keeps an unknown file", function()
  for name, prepare in pairs {
    ["in a data-0 that is no store"] = function(path) assert.equal(0, (process.run { "mkdir", path })) end,
    ["in the store of an earlier attempt"] = function(path) assert(stores.open(path, { for_node = true })):close() end,
  } do
    it(name, function()
      local dir = tmp.dir()
      local rows <close> = assert(stores.open(dir, { for_node = true }))
      local log <close> = assert(logs.open(dir .. "/log"))
      rows:put("key", "value")
      rows:advance(1)
      assert(rows:commit(true))
      prepare(dir .. "/data-0")
      tmp.write(dir .. "/data-0/notes.txt", "mine")

      assert(adopt.run { rows = rows, log = log, dir = dir, index = 1, cluster = "c", id = "n1", address = "n1:1" })
      assert.same({ 0, "mine", "" }, { process.run { "sh", "-c", "cat data-0.left-*/notes.txt", cwd = dir } })
      local adopted <close> = assert(stores.open(dir .. "/data-0", { for_node = true }))
      assert.equal("value", adopted:get "key")
    end)
  end
end)
