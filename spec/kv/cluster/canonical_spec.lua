-- The form in which members compare kv data, over real stores.

local canonical = require "lunode.kv.cluster.canonical"
local lunode = require "spec.support.lunode"
local stores = require "lunode.store"
local tmp = require "lunode.test.tmp"

local function element(i)
  return i % 97 == 0 and ("long"):rep(3000) .. i or i % 5 == 0 and ("x"):rep(200) .. i or "e" .. i
end

-- The same data by different histories: other versions, list numbers, chunks and ranks.
local function fill(backwards)
  local dir = tmp.dir() .. "/data"
  local node = lunode.kv { dir = dir }
  local client = node:client()
  local list, zset, hash = { backwards and "LPUSH" or "RPUSH", "list" }, { "ZADD", "zset" }, { "HSET", "hash" }
  for n = 1, 500 do
    local i = backwards and 501 - n or n
    list[n + 2], zset[2 * n + 1], zset[2 * n + 2] = element(i), tostring(i), "m" .. i
    hash[2 * n + 1], hash[2 * n + 2] = "f" .. i, "v"
  end
  client:call(table.unpack(backwards and hash or list))
  client:call(table.unpack(zset))
  client:call(table.unpack(backwards and list or hash))
  client:call("HPEXPIREAT", "hash", backwards and 4102444800000 or 4102444800002, "FIELDS", 2, "f1", "f2")
  client:call("HPEXPIREAT", "hash", 4102444800001, "FIELDS", 3, "f1", "f2", "f3")
  assert.equal(0, node:stop())
  return dir
end

local function rows_of(dir, step)
  local store <close> = assert(stores.open(dir, { for_node = true }))
  local view <close> = assert(store:snapshot())
  local rows, from = {}, ""
  repeat
    local count = 0
    local ended, err = pcall(canonical.walk, view, from, function(row, value)
      assert(row >= from)
      rows[#rows + 1], from, count = { row, value }, row .. "\0", count + 1
      assert(count < step, "pause")
    end)
    assert(ended or tostring(err):find "pause", err)
  until ended
  return rows
end

describe("the canonical rows of a kv store", function()
  it("depend on its data alone, wherever a walk is resumed, and name each element", function()
    local rows = rows_of(fill(false), math.maxinteger)
    assert.same(rows, rows_of(fill(true), 7))
    local list, counts = {}, { list = 0, zset = 0, hash = 0 }
    for _, row in ipairs(rows) do
      local key = canonical.element(row[1])
      if key then
        counts[key], list[#list + 1] = counts[key] + 1, key == "list" and row[2] or nil
      end
    end
    assert.same({ list = 500, zset = 1000, hash = 500 + 2 * 3 }, counts)
    for i = 1, 500 do
      assert.equal(element(i), list[i])
    end
  end)
end)
