-- lunode.table_walk: the bytes of a table machine's snapshot, its slices, and states that break the contract.
-- spec/raft/storage/table_states_spec.lua has generated states.
local msgpack = require "lunode.msgpack"
local table_graph = require "lunode.util.table_graph"
local table_snapshot = require "lunode.raft.storage.table_snapshot"
local table_walk = require "lunode.table_walk"

local function nested(depth)
  local t = {}
  for _ = 2, depth do
    t = { t }
  end
  return t
end

local function records(count)
  local list = {}
  for i = 1, count do
    list[i] = { id = i, tags = { "a\0" } }
  end
  return list
end

local function join(parts)
  local list = {}
  for part in parts do
    list[#list + 1] = part
  end
  return table.concat(list)
end

describe("the snapshot of a table", function()
  it("has the bytes of its format", function()
    local shared, cyclic = { b = 2, a = 1 }, msgpack.map {}
    cyclic.me = cyclic
    for bytes, state in pairs {
      ["\x90"] = {},
      ["\x92\x82\xa1a\1\xa1b\2\xc0"] = { shared, msgpack.null },
      ["\x93\x80\xdd\0\0\0\0\xdf\0\0\0\1\1\2"] = { msgpack.map {}, msgpack.array {}, msgpack.map { 2 } },
      ["\xc1\2\x93\x92\x91\7\x82\xa1a\1\xa1b\2\x96\1\2\2\1\3\2\x90"] = { 7, shared, shared },
      ["\xc1\2\x93\x91\x90\x93\1\xa2me\1\x91\xc2"] = cyclic,
      ["\xc1\2\x93\x92\x91\7\x81\xa1n\1\x93\1\2\2\x81\2\xc3"] = { 7, msgpack.array { n = 1 } },
      [("\x91"):rep(29) .. "\x90"] = nested(30),
    } do
      assert.equal(bytes, table_snapshot.encode(state))
    end
    assert.equal("\xc1\2", table_snapshot.encode(nested(31)):sub(1, 2))
  end)

  it("drops the parts of a tree when a later tag needs a graph", function()
    local state = { ("x"):rep(100000), msgpack.array { n = 1 } }
    assert.same(state, table_snapshot.decode(table_snapshot.encode(state)))
  end)

  it("follows the order of a replaced `pairs`", function()
    local function backwards(t)
      local keys, at = { "c", "b", "a" }, 0
      return function()
        at = at + 1
        if t[keys[at]] then
          return keys[at], t[keys[at]]
        end
      end
    end
    local parts = table_walk.encode({ a = 1, b = {}, c = 3 }, table_graph.at_once, backwards)
    assert.equal("\x83\xa1c\3\xa1b\x90\xa1a\1", table.concat(parts))
  end)

  it("is made in short slices, between which the collector may run", function()
    for _, is_shared in ipairs { false, true } do
      local state = { records(1000) }
      state[2] = is_shared and state[1][1]
      local slices, longest = 0, 0
      local resume = coroutine.wrap(table_snapshot.parts)
      local result = resume(state, coroutine.yield)
      while type(result) == "number" do
        slices, longest = slices + 1, math.max(longest, result)
        collectgarbage "step"
        result = resume()
      end
      assert.is_true(slices > 300 and longest < 20)
      assert.equal(table_snapshot.encode(state), join(result))
    end
  end)

  it("names a value that is not plain data, in a tree and in a graph", function()
    for fault, value in pairs {
      [" is a function"] = print,
      [" is a userdata"] = io.stdout,
      [" has a metatable"] = setmetatable({}, {}),
      [" has a table as a key"] = { [{}] = 1 },
      ["[true] is a thread"] = { [true] = coroutine.running() },
    } do
      local state = { { x = value } }
      local expected = { false, 'state[1]["x"]' .. fault
        .. ", which a snapshot cannot hold; use only plain tables, strings, numbers and booleans" }
      assert.same(expected, { pcall(table_snapshot.encode, state) })
      assert.same(expected, { pcall(table_graph.of, state, table_graph.at_once) })
      state[2] = state
      assert.same(expected, { pcall(table_snapshot.encode, state) })
    end
  end)

  it("is well-formed or refused, in whichever slice the state changes", function()
    local refused = 0
    for _, change in ipairs {
      function(list) list[20] = nil end,
      function(list) list[20].tags = nil end,
      function(list) list[20].id = list end,
    } do
      for moment = 1, 30 do
        local state, slices = records(20), 0
        local ok, result = pcall(table_snapshot.parts, state, function()
          slices = slices + 1
          if slices == moment then
            change(state)
          end
        end)
        if ok then
          assert.equal(1, table_snapshot.decode(join(result))[1].id)
        else
          refused = refused + 1
          assert.equal("the state has changed outside apply during a snapshot", result)
        end
      end
    end
    assert.is_true(refused > 0)
  end)
end)
