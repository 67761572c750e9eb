-- The copy that backups are made with.

local backup = require "lunode.runtime.backup"
local machine_backup = require "lunode.raft.admin.machine_backup"
local marks = require "lunode.runtime.marks"
local store = require "lunode.store"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

describe("a backup", function()
  it("is whole if its source is closed after the last row, as when a member installs a snapshot", function()
    local dir, outcome = tmp.dir(), nil
    local source = assert(store.open(dir .. "/source", { for_node = true }))
    source:put("key", "value")
    source:put(marks.FORMAT_ROW, "8")
    assert(source:commit(true))
    assert(backup.start {
      dir = dir .. "/copy", snapshot = assert(source:snapshot()), now = 1,
      on_progress = function(job) return job.rows == 2 and source:close() end,
      on_end = function(err) outcome = { err } end,
    })
    wait.till(function() return outcome end)
    local copy <close> = assert(store.open(dir .. "/copy", { for_node = true }))
    assert.same({ {}, "value", "8" }, { outcome, copy:get "key", (copy:get(marks.FORMAT_ROW)) })
  end)

  for _, lost in ipairs { "own", "state" } do
    it(("reports the cause if the %s store of a state machine's member is lost"):format(lost), function()
      local dir, outcome = tmp.dir(), nil
      local own <close> = assert(store.open(dir .. "/own", { for_node = true }))
      local state <close> = assert(store.open(dir .. "/state", { for_node = true }))
      local snapshot = machine_backup.combine(own:snapshot(), state:snapshot(), nil, { index = 1, version = 1 })
      assert(backup.start { dir = dir .. "/copy", snapshot = snapshot, now = 1,
        on_end = function(_, code) outcome = { code } end })
      local source = lost == "own" and own or state
      source:close()
      wait.till(function() return outcome end)
      assert.same({ "EBADF" }, outcome) -- in the same way "ESTALE", after which it is retried
      assert.is_nil((store.inspect(dir .. "/copy")))
    end)
  end
end)
