-- The rows by which a verification compares snapshots.

local json = require "lunode.json"
local msgpack = require "lunode.msgpack"
local snapshot_rows = require "lunode.raft.repair.snapshot_rows"
local task = require "lunode.task"

local function rows_of(bytes, decode_table)
  local done, found = task.event(), {}
  local state = {
    can_collect = function() return true end, collect = function(_, fn) fn { bytes:sub(1, 2), bytes:sub(3) } end,
  }
  snapshot_rows.read(state, decode_table, function(...) done:resolve(...) end)
  local rows <close> = assert(done:wait())
  for name, text in rows:scan "" do
    found[name] = text
  end
  return found
end

describe("the rows of a snapshot", function()
  it("are the fields of MessagePack or JSON", function()
    for _, codec in ipairs { msgpack, json } do
      assert.same({
        ["state.a"] = "a table", ["state.a[1]"] = "1", ["state.a[2]"] = "1.0", ["state.a[3]"] = '"1"',
        ['state["b c"]'] = "0.30000000000000004",
      }, rows_of(codec.encode { a = { 1, 1.0, "1" }, ["b c"] = 0.1 + 0.2 }))
    end
    assert.same({ state = "99" }, rows_of "99")
  end)

  it("show which tables of a state are the same one", function()
    local state = { a = { n = 1 } }
    state.b, state.a.root = state.a, state
    assert.same({
      ["state.a"] = "a table", ["state.a.n"] = "1", ["state.a.root"] = "the table state",
      ["state.b"] = "the table state.a",
    }, rows_of("\xc1", function() return state end))
  end)

  it("differ only in the row for the bytes if lines have another order", function()
    local one, other = rows_of "a=1\nb=2\n", rows_of "b=2\na=1\n"
    assert.not_equal(one[snapshot_rows.BYTES], other[snapshot_rows.BYTES])
    one[snapshot_rows.BYTES], other[snapshot_rows.BYTES] = nil, nil
    assert.same({ ['line "a=1"'] = "present", ['line "b=2"'] = "present" }, one)
    assert.same(one, other)
  end)

  it("are written in slices", function()
    local list = { ("x"):rep(12000):byte(1, -1) }
    assert.equal("120", rows_of(msgpack.encode(list))["state[12000]"])
  end)
end)
