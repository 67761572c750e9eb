-- The elements of long lists, many in a row: in the real world and in the simulated one.

local cleanup = require "lunode.test.cleanup"
local kit = require "spec.contract.kit"
local prng = require "spec.support.prng"
local resp = require "lunode.resp"

local WIDE, NARROW = 1 << 61, 1 << 60

local function contract(world)
  local s, chunks

  before_each(function()
    s = assert(world.store.open(world.directory(), { for_node = true }))
    chunks = s:chunks()
    cleanup.add(function() s:close() end)
  end)

  local function some(chance, count)
    local list = {}
    for i = 1, count do
      list[i] = tostring(chance:int(0, 9)):rep(chance:weighted { { 8, 1 }, { 4, 20 }, { 2, 300 }, { 1, 9000 } })
    end
    return list
  end

  -- Each changes the list `model` and the stored one alike, and returns the number of its first element.
  local operations = {
    function(chance, model, first)
      local list, down = some(chance, chance:int(1, 60)), chance:odds(0.5)
      chunks:push("p", down and first - 1 or first + #model, down, list)
      for _, element in ipairs(list) do
        table.insert(model, down and 1 or #model + 1, element)
      end
      return down and first - #list or first
    end,
    function(chance, model, first)
      local left = chance:odds(0.5)
      if #model > 0 then
        assert.equal(table.remove(model, left and 1 or #model), chunks:take("p", left and first or first + #model))
      end
      return left and #model > 0 and first + 1 or first
    end,
    function(chance, model, first)
      local count, left = chance:int(0, #model // 4), chance:odds(0.5)
      chunks:delete("p", left and first or first + #model - count, count)
      for _ = 1, count do
        table.remove(model, left and 1 or #model)
      end
      return left and first + count or first
    end,
    function(chance, model, first)
      local position, element = chance:int(0, #model), some(chance, 1)[1]
      local now = chunks:insert("p", first, #model, position, element)
      assert.equal(position < #model // 2 and first - 1 or first, now)
      table.insert(model, position + 1, element)
      return now
    end,
    function(chance, model, first)
      local positions, left = {}, 0
      for position = 0, #model - 1 do
        if chance:odds(0.1) then
          positions[#positions + 1] = position
          left = left + (position < #model // 2 and 1 or 0)
        end
      end
      assert.equal(first + left, chunks:remove("p", first, #model, positions))
      for i = #positions, 1, -1 do
        table.remove(model, positions[i] + 1)
      end
      return first + left
    end,
    function(chance, model, first)
      if #model > 0 then
        local position = chance:int(0, #model - 1)
        model[position + 1] = some(chance, 1)[1]
        chunks:put("p", first + position, model[position + 1])
      end
      return first
    end,
  }

  for name, first in pairs { ["short elements"] = WIDE, ["longer ones"] = NARROW } do
    it("has the list that a table is, numbered for " .. name, function()
      local chance, model = prng.new(first), {}
      for round = 1, 120 do
        first = operations[chance:int(1, #operations)](chance, model, first)
        if round % 10 == 0 then
          assert.same(model, chunks:range("p", first, #model))
        elseif round % 25 == 1 then
          assert(s:commit())
        end
      end
      chunks:delete("p", first, #model)
      assert.equal(0, s:count("", nil))
    end)
  end

  it("finds, packs and replies, and gives nothing where an element is missing", function()
    chunks:push("p", WIDE + 100, false, { "not this", "a", "b", "a", "" }, 1)
    assert.equal("b", chunks:get("p", WIDE + 101))
    assert.same({ "", "a", "b" }, chunks:range("p", WIDE + 103, 3, true))
    assert.same({ WIDE + 100, WIDE + 102 }, chunks:find("p", WIDE + 100, 4, "a", 0))
    assert.same({ WIDE + 102 }, chunks:find("p", WIDE + 103, 4, "a", 1, true))
    assert.equal("*2\r\n$1\r\nb\r\n$1\r\na\r\n", resp.encode(chunks:reply("p", WIDE + 101, 2)))
    assert.equal("*2\r\n$1\r\nb\r\n$1\r\na\r\n", resp.encode(chunks:reply("p", WIDE + 101, 2, true)))
    local packed = chunks:pack("p", WIDE + 100, 4, 19, "head")
    assert.equal("head" .. string.pack(">s4s4s4s4", "a", "b", "a", ""), packed)
    assert.is_nil(chunks:pack("p", WIDE + 100, 4, 18, "head"))
    assert.equal(4, chunks:unpack("q", NARROW, packed, 5))
    assert.same({ "a", "b", "a", "" }, chunks:range("q", NARROW, 4))
    assert.is_nil(chunks:unpack("q", NARROW, "damaged"))
    assert.is_nil(chunks:get("p", WIDE + 104))
    assert.is_nil(chunks:take("p", WIDE + 99))
    assert.is_nil(chunks:range("p", WIDE + 100, 5))
    assert.is_nil(chunks:reply("p", WIDE + 99, 2))
    assert.is_nil(chunks:find("p", WIDE + 100, 5, "c", 0))
    assert.error_matches(function() chunks:range("p", WIDE, -1) end, "out of range")
    s:close()
    assert.error_matches(function() chunks:get("p", WIDE) end, "store is closed")
  end)

  it("rolls back what it has changed", function()
    chunks:push("p", WIDE, false, { "a", "b", "c" })
    s:begin()
    chunks:remove("p", WIDE, 3, { 0, 2 })
    s:rollback()
    assert.same({ "a", "b", "c" }, chunks:range("p", WIDE, 3))
  end)
end

kit.describe("the elements of long lists", contract)
