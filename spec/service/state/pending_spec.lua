-- The leader's pending rows over a real store, against a plain table.

local msgpack = require "lunode.msgpack"
local pendings = require "lunode.service.state.pending"
local prng = require "spec.support.prng"
local stores = require "lunode.store"
local tmp = require "lunode.test.tmp"
local write_set = require "lunode.service.state.write_set"

local SEEDS = os.getenv "LUNODE_FULL" == "1" and 300 or 15

local KEYS = {}
for _, first in ipairs { "a", "b", "b\0", "c", "\x80", "\xfe" } do
  for _, second in ipairs { "", "\0", "m", "\xff", ("m"):rep(47) } do
    KEYS[#KEYS + 1] = first .. second
  end
end
table.sort(KEYS)

local function copy(rows)
  local new = {}
  for key, value in pairs(rows) do
    new[key] = value
  end
  return new
end

local function next_row(model, from, to, last, is_reverse)
  for i = 1, #KEYS do
    local key = KEYS[is_reverse and #KEYS + 1 - i or i]
    if model[key] and key >= from and key < to and (not last or key ~= last and (key < last) == is_reverse) then
      return key, model[key]
    end
  end
end

-- The rows of a sealed write set, as the log has them: row, value, row, …
local function encoded(set)
  local payload, is_last = write_set.entries { rows = set, time = 1, number = 1, ids = 0 }()
  assert(is_last)
  return msgpack.decode(payload, (select(3, write_set.open(payload, 1))))
end

local function run(seed, store)
  local rng, pending, model, sealed, count = prng.new(seed), pendings.new(store), {}, {}, 0
  local written = {} -- the rows of the open write set in the order of their first write, and as a set

  local function write()
    local key = rng:pick(KEYS)
    count = count + 1
    model[key] = rng:odds(0.65) and tostring(count):rep(rng:pick { 0, 1, 1, 1, 64, 200 }) or nil
    if not written[key] then
      written[#written + 1], written[key] = key, true
    end
    pending:put(key, model[key])
  end

  local function scan(depth)
    local from, to = rng:odds(0.5) and "" or rng:pick(KEYS), rng:odds(0.5) and "\xff" or rng:pick(KEYS)
    local reverse = rng:pick { false, false, true, 1 } -- the store takes any true value
    local step, last = pending:scan(from, to, { reverse = reverse }), nil
    repeat
      local key, value = next_row(model, from, to, last, reverse ~= false)
      assert.same({ key, value }, { step() }, "seed " .. seed)
      last = key
      if rng:odds(0.3) then
        write()
      elseif depth == 1 and rng:odds(0.05) then
        scan(2)
      end
    until not key or rng:odds(0.05)
  end

  local function handler()
    local before, written_before = copy(model), copy(written)
    pending:begin()
    for _ = 1, rng:int(0, 5) do
      rng:pick { write, write, scan }(1)
    end
    if rng:odds(0.3) then
      pending:rollback()
      model, written = before, written_before
    end
  end

  local function seal()
    local list, bytes = {}, 0
    for i, key in ipairs(written) do
      list[2 * i - 1], list[2 * i] = key, model[key] or false
      bytes = bytes + #key + #(model[key] or "")
    end
    assert.same({ #written, bytes }, { pending:size() }, "seed " .. seed)
    sealed[#sealed + 1], written = { rows = pending:seal(), list = list, model = copy(model) }, {}
  end

  local function release()
    local set = table.remove(sealed, 1)
    collectgarbage "step"
    assert.same(set.list, encoded(set.rows), "seed " .. seed)
    for i = 1, #set.list, 2 do
      if set.list[i + 1] then
        store:put(set.list[i], set.list[i + 1])
      else
        store:delete(set.list[i])
      end
    end
    pending:release(set.rows)
    for _, key in ipairs(KEYS) do
      assert(store:get(key) == set.model[key], "a write set has exactly the writes that were kept; seed " .. seed)
    end
  end

  for _ = 1, 150 do
    rng:pick { handler, handler, handler, seal, sealed[1] and release or handler }()
    for _, key in ipairs(KEYS) do
      assert(pending:get(key) == model[key], "seed " .. seed)
    end
  end
  seal()
  while sealed[1] do
    release()
  end
  assert.same({ 0, {} }, { pending:count(), pending:keys() })
end

describe("pending rows", function()
  it("read, scan, roll back and release as a plain table does", function()
    local store <close> = assert(stores.open(tmp.dir() .. "/store", { for_node = true }))
    for seed = 1, SEEDS do
      store:delete_range("", "\xff")
      run(seed, store)
    end
  end)

  it("show a row in a long run of deleted ones after it is written again, and after a rollback", function()
    local store <close> = assert(stores.open(nil, { engine = "memory", for_node = true }))
    local pending = pendings.new(store)
    pending:begin()
    for i = 10, 40 do
      store:put("k" .. i, "stored")
      pending:delete("k" .. i)
    end
    assert.is_nil(pending:scan("k", "l")())
    pending:put("k30", "again")
    assert.same({ "k30", "again" }, { pending:scan("k", "l")() })
    pending:rollback()
    pending:delete "k10"
    assert.same({ "k11", "stored" }, { pending:scan("k", "l")() })
  end)

  it("give their memory back after a rollback, and after they are applied", function()
    local store <close> = assert(stores.open(nil, { engine = "memory", for_node = true }))
    local pending = pendings.new(store)
    local function heap()
      collectgarbage()
      return collectgarbage "count"
    end
    local function fill()
      pending:begin()
      for i = 1, 20000 do
        pending:put("k" .. i, ("v"):rep(i % 200))
      end
      assert.same({ 20000, ("v"):rep(199) }, { pending:count(), pending:get "k199" })
    end
    local before = heap()
    fill()
    assert.is_true(heap() > before + 2000)
    pending:rollback()
    assert.is_true(heap() < before + 400)
    fill()
    pending:release(pending:seal())
    assert.is_true(heap() < before + 400)
  end)

  it("keep the writes of finalizers that run in the middle of a write", function()
    local pending, finalized = pendings.new(nil), 0
    local garbage = { __gc = function()
      finalized = finalized + 1
      pending:put("f" .. finalized, "f" .. finalized)
    end }
    for i = 1, 20000 do
      setmetatable({}, garbage)
      pending:put("k" .. i, "k" .. i)
    end
    collectgarbage()
    assert.equal(40000, pending:count())
    for _, key in ipairs(pending:keys()) do
      assert(pending:get(key) == key)
    end
  end)
end)
