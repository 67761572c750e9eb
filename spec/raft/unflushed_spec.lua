-- When the size of the log forces a flush of the store.
local store = require "lunode.store"
local tmp = require "lunode.test.tmp"
local unflushed = require "lunode.raft.unflushed"
local wait = require "lunode.test.wait"

it("a long log forces no flush during another one, unless it has twice its limit", function()
  local rows <close> = assert(store.open(tmp.dir() .. "/store", { for_node = true }))
  local function due_at()
    return { unflushed.is_due(99, 100, rows), unflushed.is_due(199, 100, rows), unflushed.is_due(200, 100, rows) }
  end
  rows:put("a", "1")
  rows:advance(1)
  assert.same({ false, true, true }, due_at())
  local has_ended = false
  rows:flush(function()
    has_ended = true
  end)
  assert.same({ false, false, true }, due_at())
  wait.till(function() return has_ended end)
  assert.same({ false, true, true }, due_at())
end)
