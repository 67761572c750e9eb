-- The segments of write sets, against the general MessagePack encoder.

local msgpack = require "lunode.msgpack"
local stores = require "lunode.store"
local write_set = require "lunode.service.state.write_set"

describe("a segment of a write set", function()
  it("is the MessagePack list of its rows, and applies them", function()
    for _, count in ipairs { 0, 1, 7, 8, 300 } do
      local store <close> = assert(stores.open(nil, { engine = "memory" }))
      local keys, values, rows = { "failed" }, {}, {}
      for i = 1, count do
        local key = ("k"):rep(i % 40) .. i
        keys[i + 1], values[key] = key, i % 5 ~= 0 and ("v"):rep(i == 7 and 70000 or i - 1)
        rows[2 * i - 1], rows[2 * i] = key, values[key]
        store:put(key, "old")
      end
      local payload, is_last = write_set.entries({ keys = keys, time = 1, number = 1, ids = 0 }, values)()
      local _, _, body = write_set.open(payload, 1)
      assert.same({ msgpack.encode(rows), true }, { payload:sub(body), is_last })
      write_set.apply(store, payload, body)
      for key, value in pairs(values) do
        assert.equal(value or nil, (store:get(key)))
      end
    end
  end)

  it("is refused if it is truncated, or no list of rows", function()
    local store <close> = assert(stores.open(nil, { engine = "memory" }))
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
