-- The leader's pending rows over a real store, against a plain table.

local pendings = require "lunode.service.state.pending"
local prng = require "spec.support.prng"
local stores = require "lunode.store"
local tmp = require "lunode.test.tmp"

local SEEDS = os.getenv "LUNODE_FULL" == "1" and 300 or 15

local KEYS = {}
for _, first in ipairs { "a", "b", "b\0", "c", "\x80", "\xfe" } do
  for _, second in ipairs { "", "\0", "m", "\xff" } do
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

local function run(seed, store)
  local rng, pending, model, sealed, count = prng.new(seed), pendings.new(store), {}, {}, 0

  local function write()
    local key = rng:pick(KEYS)
    count = count + 1
    model[key] = rng:odds(0.65) and tostring(count) or nil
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
    local before = copy(model)
    pending:begin()
    for _ = 1, rng:int(0, 5) do
      rng:pick { write, write, scan }(1)
    end
    if rng:odds(0.3) then
      pending:rollback()
      model = before
    end
  end

  local function seal()
    local set = { keys = pending:seal(), rows = {}, model = copy(model) }
    for _, key in ipairs(set.keys) do
      set.rows[key] = pending.values[key]
    end
    sealed[#sealed + 1] = set
  end

  local function release()
    local set = table.remove(sealed, 1)
    for key, value in pairs(set.rows) do
      if value then
        store:put(key, value)
      else
        store:delete(key)
      end
    end
    pending:release(set.keys)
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
  assert.same({ 0, {} }, { pending:count(), pending.values })
end

describe("pending rows", function()
  it("read, scan, roll back and release as a plain table does", function()
    local store <close> = assert(stores.open(tmp.dir() .. "/store"))
    for seed = 1, SEEDS do
      store:delete_range("", "\xff")
      run(seed, store)
    end
  end)
end)
