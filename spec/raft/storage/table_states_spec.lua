-- Generated states of a table machine: their snapshots are exact, and their digests agree with a comparison of fields.
local difference = require "lunode.sim.report.difference"
local equality = require "lunode.util.equality"
local hash = require "lunode.hash"
local msgpack = require "lunode.msgpack"
local table_graph = require "lunode.util.table_graph"
local table_snapshot = require "lunode.raft.storage.table_snapshot"

local STATES = os.getenv "LUNODE_FULL" == "1" and 10000 or 2500

local at_once = table_graph.at_once
local KEYS = { 1, 1, 2, 2, 3, 5, 0, -1, 1.5, "a", "b", "n", "1", "", "\xff", true, false, msgpack.null }
local VALUES = {
  0, 1, 1.0, -0.0, 0.1, 1e300, math.huge, 0 / 0, math.mininteger, math.maxinteger, "", "1", "\xdf\0\0", true, false,
  msgpack.null, msgpack.bin "bytes", msgpack.ext(5, "x"),
}
local TAGS = { getmetatable(msgpack.map {}), getmetatable(msgpack.array {}) }

local function generate(seed)
  local function draw(count)
    seed = hash.of(seed, count)
    return seed % count + 1
  end
  local tables, may_share = { {} }, draw(2) == 1
  for _ = 1, draw(20) do
    local parent, kind, value = tables[draw(#tables)], draw(6), VALUES[draw(#VALUES)]
    if kind <= 2 then
      value = setmetatable({}, TAGS[draw(8)])
      tables[#tables + 1] = value
    elseif kind == 3 and may_share then
      value = tables[draw(#tables)]
    end
    parent[KEYS[draw(#KEYS)]] = value
  end
  return tables[1], tables, draw
end

local function check_exact(a, b, partners)
  if type(a) ~= "table" then
    return b ~= nil and msgpack.encode(a) == msgpack.encode(b) or error "a value differs"
  elseif partners[a] or partners[b] then
    return partners[a] == b or error "the sharing differs"
  elseif getmetatable(a) ~= getmetatable(b) then
    error "a tag differs"
  end
  partners[a], partners[b] = b, a
  for key, value in pairs(a) do
    check_exact(value, b[key], partners)
  end
  for key in pairs(b) do
    local _ = a[key] ~= nil or error "a key was added"
  end
end

-- An equal state that shares other tables, and whose cycles are unrolled.
local function unshare(value, depth)
  if type(value) ~= "table" or depth == 0 then
    return value
  end
  local copy = {}
  for key, child in pairs(value) do
    copy[key] = unshare(child, depth - 1)
  end
  return copy
end

local function are_equal(a, b)
  local by_digest = equality.digest(a, at_once) == equality.digest(b, at_once)
  if by_digest ~= (difference.of_values(a, b)[1] == nil) then
    error "the digests and the fields disagree"
  end
  return by_digest
end

it("generated states round-trip exactly, and differ only if a field does", function()
  local changed = 0
  for seed = 1, STATES do
    local state, tables, draw = generate(seed)
    local copy = table_snapshot.decode(table_snapshot.encode(state), { old = 1 }, seed % 2 == 0 and at_once or nil)
    check_exact(generate(seed), state, {})
    check_exact(state, copy, {})
    assert(are_equal(state, unshare(copy, 2)), seed)
    tables[draw(#tables)][KEYS[draw(#KEYS)]] = seed % 3 == 0 and tables[draw(#tables)] or VALUES[draw(#VALUES)]
    changed = changed + (are_equal(state, copy) and 0 or 1)
  end
  assert.is_true(changed > STATES // 2)
end)

it("wide tables round-trip at each size of header", function()
  for _, count in ipairs { 15, 16, 128, 256, 257, 65536 } do
    local state = { list = msgpack.array {}, map = {} }
    for i = 1, count do
      state.list[i], state.map[-i] = i, {}
    end
    check_exact(state, table_snapshot.decode(table_snapshot.encode(state)), {})
  end
end)

it("a batch of large values round-trips", function()
  local state = {}
  for i = 1, 300 do
    state[i] = ("x"):rep(5000) .. i
  end
  check_exact(state, msgpack.decode(table_snapshot.encode(state)), {})
end)

it("long chains of equal tables differ by their length", function()
  local function chain(length)
    local first = {}
    for _ = 1, length do
      first = { rest = first }
      first.rest.back = first
    end
    return first
  end
  assert.same({ true, false }, { are_equal(chain(300), chain(300)), are_equal(chain(300), chain(301)) })
end)
