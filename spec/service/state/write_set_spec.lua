-- The segments of write sets, against the general MessagePack encoder.

local msgpack = require "lunode.msgpack"
local pendings = require "lunode.service.state.pending"
local stores = require "lunode.store"
local write_set = require "lunode.service.state.write_set"

describe("a segment of a write set", function()
  it("is the MessagePack list of its rows, and applies them", function()
    for _, count in ipairs { 0, 1, 7, 8, 300 } do
      local store <close> = assert(stores.open(nil, { engine = "memory", for_node = true }))
      local pending, values, rows = pendings.new(store), {}, {}
      for i = 1, count do
        local key = ("k"):rep(i % 40) .. i
        values[key] = i % 5 ~= 0 and ("v"):rep(i == 7 and 70000 or i - 1)
        rows[2 * i - 1], rows[2 * i] = key, values[key]
        store:put(key, "old")
        pending:put(key, values[key] or nil)
      end
      local payload, is_last = write_set.entries({ rows = pending:seal(), time = 1, number = 1, ids = 0 })()
      local _, _, body = write_set.open(payload, 1)
      assert.same({ msgpack.encode(rows), true }, { payload:sub(body), is_last })
      write_set.apply(store, payload, body)
      for key, value in pairs(values) do
        assert.equal(value or nil, (store:get(key)))
      end
    end
  end)

  it("has the versions of watched rows first, and then the rows that differ from their last version", function()
    local long, limits = ("v"):rep(200), write_set.limits
    finally(function()
      write_set.limits = limits
    end)
    local history = { "b", "1", "same", "1", "gone", false, "b", long, "same", "2", "mark", "1", "changed", "1" }
    local expected = table.move({ "a", "", "changed", "2" }, 1, 4, #history + 1, { table.unpack(history) })
    for segment, entries in pairs { [1] = #expected // 2, [1 << 20] = 1 } do
      local pending, rows = pendings.new(nil), {}
      for _, row in ipairs { { "a", "" }, { "b", long }, { "changed", "2" }, { "gone" }, { "same", "2" } } do
        pending:put(row[1], row[2])
      end
      write_set.limits = { segment = segment, fragment = 1 << 20 }
      local next_entry = write_set.entries { rows = pending:seal(), history = history, time = 1, number = 1, ids = 0 }
      for i = 1, entries do
        local payload, is_last = next_entry()
        local list = msgpack.decode(payload, (select(3, write_set.open(payload, 1))))
        table.move(list, 1, #list, #rows + 1, rows)
        assert.equal(i == entries, is_last)
      end
      assert.same(expected, rows)
    end
  end)

  it("is refused if it is truncated, or no list of rows", function()
    local store <close> = assert(stores.open(nil, { engine = "memory", for_node = true }))
    local whole = msgpack.encode { "a", ("v"):rep(40), "b", false }
    local bad = { msgpack.encode "a", msgpack.encode { "a" }, msgpack.encode { 1, "v" }, msgpack.encode { "a", true } }
    for length = 0, #whole - 1 do
      bad[#bad + 1] = whole:sub(1, length)
    end
    for _, bytes in ipairs(bad) do
      assert.same({ false, "a write set is malformed" }, { pcall(write_set.apply, store, bytes, 1) })
    end
  end)
end)
