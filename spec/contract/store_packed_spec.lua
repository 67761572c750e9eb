-- Small collections in the rows of their keys, and rows that are lent, in the real world and in the simulated one.
local cleanup = require "lunode.test.cleanup"
local kit = require "spec.contract.kit"
local prng = require "spec.support.prng"
local resp = require "lunode.resp"
local score = require "lunode.score"
local slot = require "lunode.slot"

local LIST, SET, ZSET, HASH = 1, 2, 3, 4
local NOW = 1000

local function contract(world)
  local s

  before_each(function()
    s = assert(world.store.open(world.directory(), { for_node = true }))
    cleanup.add(function() s:close() end)
  end)

  local function decoded(view, protocol)
    return resp.decode(resp.encode(view, protocol))
  end

  local function flat(list)
    local out = {}
    for i = 1, #list do
      out[i] = list[i]
    end
    return out
  end

  it("keeps a hash's fields as they came, in one row", function()
    local hashes = s:packed("m", HASH)
    assert.is_false(hashes:get(NOW, "h", "b"))
    assert.same({ 2, 0, true }, { hashes:put(NOW, "h", "b", "1", "a", "2") })
    assert.same({ 1, 1, false }, { hashes:put(NOW, "h", { "HSET's key", "b", "3", "c", "" }) })
    assert.same({ 0, 0, false }, { hashes:put(NOW, "h", "b", "3") })
    assert.same({ true, "3" }, { hashes:get(NOW, "h", "b") })
    assert.same({ true }, { hashes:get(NOW, "h", "x") })
    assert.equal(3, hashes:count(NOW, "h"))
    assert.same({ "b", "3", "a", "2", "c", "" }, flat(decoded(hashes:reply(NOW, "h", 0, -1, "both"))))
    assert.same({ "a" }, flat(decoded(hashes:reply(NOW, "h", 1, 1))))
    assert.same({ "3", "2", "" }, flat(decoded(hashes:reply(NOW, "h", nil, nil, "values"))))
    assert.equal(1, s:count("", nil))
    assert.same({ 2, 1 }, { hashes:remove(NOW, "h", "b", "x", "c") })
    assert.same({ 1, 0 }, { hashes:remove(NOW, "h", "a") })
    assert.equal(0, s:count("", nil))
  end)

  it("keeps a set's integers in their order", function()
    local sets = s:packed("m", SET)
    assert.same({ 5, 0, true }, { sets:put(NOW, "s", "5", "x", "-3", "5", "40", "a") })
    assert.same({ "-3", "5", "40", "x", "a" }, flat(decoded(sets:reply(NOW, "s"))))
    assert.same({ true, true }, { sets:get(NOW, "s", "40") })
    assert.same({ "-3", 4, true }, { sets:pop(NOW, "s") })
    assert.same({ true, "a" }, { sets:at(NOW, "s", -1) })
    assert.same({ true }, { sets:at(NOW, "s", 4) })
  end)

  it("keeps a sorted set in the order of scores", function()
    local zsets, e = s:packed("m", ZSET), score.encode
    assert.same({ 3, 0, true }, { zsets:put(NOW, "z", e(2), "b", e(2), "a", e(-1), "z") })
    assert.same({ 0, 1, false }, { zsets:put(NOW, "z", e(7), "z") })
    assert.same({ 0, 0, false }, { zsets:put(NOW, "z", 7, "z", 2.0, "a") })
    assert.same({ true, 7.0 }, { zsets:get(NOW, "z", "z") })
    assert.same({ "a", "b", "z" }, flat(decoded(zsets:reply(NOW, "z"))))
    assert.same({ "z", "b" }, flat(decoded(zsets:reply(NOW, "z", 0, 1, "keys", true))))
    assert.same({ "z", "7" }, flat(decoded(zsets:reply(NOW, "z", 0, 0, "scores", true, 2))))
    assert.same({ { "z", 7.0 } }, decoded(zsets:reply(NOW, "z", 0, 0, "scores", true, 3), 3))
    assert.same({ 1, 3, 3 }, { zsets:ranks(NOW, "z", e(2) .. "b", e(9)) })
    assert.same({ "a", 2, 2.0 }, { zsets:pop(NOW, "z") })
  end)

  it("takes a list's elements at both ends", function()
    local lists = s:packed("m", LIST)
    assert.same({ 2, true }, { lists:push(NOW, "l", false, "a", "b") })
    assert.same({ 4, false }, { lists:push(NOW, "l", true, { "LPUSH's key", "c", "d" }) })
    assert.same({ "d", "c", "a", "b" }, flat(decoded(lists:reply(NOW, "l", 0, -1))))
    assert.same({ "c", "a" }, flat(decoded(lists:reply(NOW, "l", -3, 2))))
    assert.same({}, flat(decoded(lists:reply(NOW, "l", 3, 1))))
    assert.same({ "b", 3 }, { lists:pop(NOW, "l", true) })
    assert.same({ "d", 2 }, { lists:pop(NOW, "l", false) })
    assert.is_false(lists:pop(NOW, "none"))
  end)

  it("finds, replaces and cuts entries by their places", function()
    local lists, zsets, e = s:packed("m", LIST), s:packed("m", ZSET), score.encode
    lists:push(NOW, "l", false, "a", "b", "a", "c")
    assert.same({ true, 2 }, { lists:find(NOW, "l", "a", 1) })
    assert.same({ true }, { lists:find(NOW, "l", "a", 3) })
    assert.equal(4, lists:splice(NOW, "l", 1, 2, "x", "y"))
    assert.equal(5, lists:splice(NOW, "l", 4, 0, "z"))
    assert.same({ "a", "x", "y", "c", "z" }, flat(decoded(lists:reply(NOW, "l"))))
    assert.equal(3, lists:splice(NOW, "l", 3, 9))
    assert.equal(0, lists:splice(NOW, "l", 0, 3))
    assert.is_false(lists:splice(NOW, "l", 0, 1))
    zsets:put(NOW, "z", e(1), "a", e(2), "b", e(3), "c")
    assert.equal(1, zsets:splice(NOW, "z", 0, 2))
    assert.same({ "c" }, flat(decoded(zsets:reply(NOW, "z"))))
  end)

  it("picks members in the order that the rows of large sets have", function()
    local sets, members, all = s:packed("m", SET), s:members(), {}
    for i = 1, 100 do
      all[i] = "m" .. i
      members:put("large", all[i], "")
    end
    sets:put(NOW, "s", table.unpack(all))
    local order = s:collect("large", "largf", "keys", nil, 5)
    for i, name in ipairs(order) do
      assert.equal(name:sub(5), sets:pick(NOW, "s", 0, i - 1))
    end
    assert.equal(order[32]:sub(5), sets:pick(NOW, "s", string.unpack(">I4", order[30]), 2))
    assert.same({}, { sets:pick(NOW, "s", 0, 100) })
  end)

  it("leaves to others what is no such row, or too large for one", function()
    local hashes, lists = s:packed("m", HASH), s:packed("m", LIST)
    local row = slot.row("m", "k")
    for _, value in ipairs { "", "\0text", "\36of its kind, with a row an element" } do
      s:put(row, value)
      assert.same({}, { hashes:get(NOW, "k", "a") })
      assert.same({}, { hashes:put(NOW, "k", "a", "b") })
      assert.same({}, { hashes:remove(NOW, "k", "a") })
      assert.equal(value, s:get(row))
    end
    s:delete(row)
    assert.same({}, { hashes:put(NOW, "k", "a", ("x"):rep(9000)) })
    assert.is_nil(s:get(row))
    for i = 1, 128 do
      assert.equal(i, (lists:push(NOW, "k", false, "e")))
    end
    assert.same({}, { lists:push(NOW, "k", false, "e") })
    assert.equal(128, lists:count(NOW, "k"))
    assert.same({}, { hashes:count(NOW, "k") })
  end)

  it("keeps an expiry, and leaves to others a key whose time has come, or that would go", function()
    local hashes = s:packed("m", HASH)
    local row = slot.row("m", "h")
    hashes:put(NOW, "h", "a", "1")
    local value = s:get(row)
    local timed = string.pack(">Bi8", value:byte() | 0x10, 5000) .. value:sub(2)
    s:put(row, timed)
    assert.same({ 1, 0, false }, { hashes:put(NOW, "h", "b", "2") })
    assert.equal(timed:sub(1, 9), s:get(row):sub(1, 9))
    assert.same({ true, "1" }, { hashes:get(5000, "h", "a") })
    assert.same({}, { hashes:get(5001, "h", "a") })
    assert.same({ 1, 1 }, { hashes:remove(NOW, "h", "a") })
    assert.same({}, { hashes:remove(NOW, "h", "b") })
    assert.same({}, { hashes:pop(NOW, "h") })
    assert.same({ true, "2" }, { hashes:get(NOW, "h", "b") })
  end)

  it("becomes what is packed elsewhere, and is made of it", function()
    local function content(...)
      return string.pack((">s4"):rep(select("#", ...)), ...)
    end
    for type, words in pairs {
      [LIST] = { "b", "a", "b" }, [SET] = { "7", "b", "a" }, [HASH] = { "b", "", "a", ("x"):rep(300) },
      [ZSET] = { "b", score.encode(1), "a", score.encode(2) },
    } do
      local packed, given = s:packed("m", type), content(table.unpack(words))
      local value = assert(packed:pack("head" .. given, 5))
      assert.equal(given, packed:unpack(value, 2))
      assert.is_nil(packed:pack(given:sub(1, -2)))
      assert.is_nil(packed:unpack(value:sub(1, -2), 2))
      assert.is_nil(packed:pack(""))
    end
    assert.is_nil(s:packed("m", SET):pack(content("a", "a")))
  end)

  -- Each world against itself is not enough: the rows of one are read by the other, so they have to be the same.
  it("writes these bytes", function()
    local random = prng.new(5)
    local hashes = s:packed("m", HASH)
    for _ = 1, 2000 do
      local key, field = "k" .. random:int(1, 20), "f" .. random:int(1, 140)
      if random:int(1, 3) == 1 then
        hashes:remove(NOW, key, field)
      else
        hashes:put(NOW, key, field, ("v"):rep(random:int(0, 200)))
      end
    end
    local hash = require "lunode.hash"
    assert.equal("afbc9f3f8a3badb7", ("%x"):format(hash.of(0, table.concat(s:collect("", nil, "both")))))
  end)

  it("sets when keys expire, and deletes them, and says when they expired before", function()
    local rows, row = s:rows "m", slot.row("m", "k")
    assert.is_false(rows:expire("k", NOW, 0, 5000))
    assert.is_false(rows:remove("k", NOW, 0))
    s:put(row, "\0text")
    assert.same({ true, nil, row }, { rows:expire("k", NOW, 0, 5000) })
    assert.same({ row, "\x10" .. string.pack(">i8", 5000) .. "text" }, s:collect("", nil, "both"))
    assert.same({ true, 5000 }, { rows:expire("k", NOW, 0, 6000) })
    assert.same({ true, 6000 }, { rows:expire("k", 6000, 0, 6000) })
    assert.same({ row, "\x10" .. string.pack(">i8", 6000) .. "text" }, s:collect("", nil, "both"))
    assert.same({ true, 6000, row }, { rows:expire("k", NOW, 0, 5999) })
    assert.same({ true, 5999 }, { rows:expire("k", NOW, 0, 6000) })
    assert.same({}, { rows:expire("k", 6001, 0, 7000) }) -- its time has come
    assert.same({}, { rows:remove("k", NOW, 0x10) }) -- a bit that it has
    assert.same({ true, 6000 }, { rows:remove("k", NOW, 0x20) })
    assert.equal(0, s:count("", nil))
    s:put(row, "\0text")
    assert.is_true(rows:remove("k", NOW, 0))
    assert.equal(0, s:count("", nil))
  end)

  it("tells when keys expire, lets them stay for good, and reads and writes the text of those that expire", function()
    local rows, row, long = s:rows "m", slot.row("m", "k"), ("long"):rep(300)
    assert.is_false(rows:expiry("k", NOW, 0))
    assert.same({ false, nil, row }, { rows:expire("k", NOW, 0, 5000, "text") })
    assert.same({ row, "\x10" .. string.pack(">i8", 5000) .. "text" }, s:collect("", nil, "both"))
    assert.same({ true, 5000 }, { rows:expiry("k", 5000, 0) })
    assert.same({}, { rows:expiry("k", 5001, 0) })
    assert.same({ 0x10, -1 }, { rows:head("k", 5000, 0) & 0x10, rows:head("other", 5000, 0) })
    assert.same({}, { rows:head("k", 5001, 0) })
    assert.equal("text", rows:get("k", 0, 5000))
    assert.same({ nil, "\x10" .. string.pack(">i8", 5000) .. "text" }, { rows:get("k", 0, 5001) })
    assert.is_not_nil(rows:reply({ "k", "none" }, 0, 2, 5000))
    assert.is_nil(rows:reply({ "k", "none" }, 0, 2, 5001))
    assert.same({ true, 5000, row }, { rows:expire("k", NOW, 0, nil) })
    assert.same({ row, "\0text" }, s:collect("", nil, "both"))
    assert.same({ true }, { rows:expiry("k", NOW, 0) })
    s:put(row, "\x44small")
    assert.same({ true, nil, row }, { rows:expire("k", NOW, 0x20, 5000, long) })
    assert.same({ true, 5000 }, { rows:expire("k", NOW, 0x20, 6000) })
    assert.equal(long, rows:get("k", 0, NOW))
    assert.same({ true, 6000, row }, { rows:expire("k", NOW, 0, nil, "") })
    assert.same({ row, "\0" }, s:collect("", nil, "both"))
  end)

  it("lends rows until somebody writes", function()
    s:put("a", "1")
    assert(s:commit())
    s:lend "lent"
    s:put("lent1", "x")
    s:members():put("lent2", "m", "y")
    s:lend()
    assert.equal("x", s:get "lent1")
    assert.equal("y", s:members():get("lent2", "m"))
    assert.equal(3, s:count("", nil))
    s:lend "lent"
    s:put("lent3", "z")
    s:lend()
    assert.same({ "lent1", "lent3" }, { s:get "lent1" and "lent1", s:get "lent3" and "lent3" })
    s:put("b", "2")
    assert.same({ "a", "1", "b", "2" }, s:collect("", nil, "both"))
    s:begin()
    s:put("c", "3")
    s:rollback()
    assert.equal(2, s:count("", nil))
  end)

  it("keeps no lent rows in a snapshot, nor on disk", function()
    s:put("a", "1")
    s:advance(1)
    s:lend "lent"
    s:put("lent1", "x")
    s:lend()
    local snapshot = assert(s:snapshot())
    assert.is_nil(snapshot:get "lent1")
    snapshot:close()
    s:lend "lent"
    s:put("lent1", "x")
    s:lend()
    assert(s:commit())
    assert.equal(1, s:count("", nil))
  end)
end

kit.describe("a store with small collections", contract)
