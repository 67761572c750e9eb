-- lunode restore --to: exactly the moment that was asked for, or a refusal. The backups are built by hand, so that
-- their times are fixed; continuous_spec.lua restores those of real nodes.

local data = require "spec.support.data"
local history = require "lunode.datadir.history"
local keys = require "lunode.kv.keys"
local log = require "lunode.log"
local lunode = require "spec.support.lunode"
local release_store = require "lunode.release.store"
local replica = require "lunode.replica"
local store = require "lunode.store"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local NOON = 1798200000 -- 2026-12-25T12:00:00Z; the times below are seconds after it

local function ms(seconds)
  return (NOON + seconds) * 1000
end

-- A copy made at `copy.at` with the entries up to `copy.index`; further entries were written at the listed times.
local function add_copy(out, copy)
  local dir = out .. os.date("!/%Y-%m-%dT%H%M%SZ", NOON + copy.at)
  local rows <close> = assert(store.open(dir, { for_node = true }))
  rows:put(keys.SAVED_ROW, keys.saved_value(ms(copy.at)))
  rows:advance(copy.index)
  assert(rows:commit(true))
  local entries <close> = assert(log.open(dir .. "/log"))
  assert(entries:truncate_prefix(copy.index, 0))
  for _, time in ipairs(copy) do
    assert(entries:append(replica.DATA, replica.HEAD:pack(ms(time), 0), 0))
  end
  if copy.watermark then
    local watermark = { index = copy.upto or copy.index + #copy, time = ms(copy.watermark) }
    assert(history.write_watermark(dir .. "/log", watermark))
  end
  return dir
end

describe("lunode restore --to", function()
  local out

  before_each(function()
    out = tmp.dir()
  end)

  local function at(seconds)
    return "@" .. NOON + seconds
  end

  local function restore(moment, from)
    local code, text, err = lunode.run { "restore", "--to", moment, from or out, tmp.dir() .. "/data" }
    assert.same({ 0, "" }, { code, err })
    return tonumber(text:match "up to entry (%d+),"), text:match "\n(.*)\n$"
  end

  local function refused(reason, moment, from)
    local dir = tmp.dir() .. "/data"
    local code, text, err = lunode.run { "restore", "--to", moment, from or out, dir }
    assert.same({ 1, "" }, { code, text })
    assert.matches(reason, err, 1, true)
    assert.is_false(data.exists(dir))
  end

  it("prints the time reached, and refuses moments before, between and after the copies", function()
    add_copy(out, { at = 0, index = 5, watermark = 30, 10, 20 })
    add_copy(out, { at = 50, index = 9, watermark = 58, 55 })
    assert.same({ 6, "the data is as of 2026-12-25T12:00:15.000Z; entry 6 was written at 2026-12-25T12:00:10.000Z" },
      { restore(at(15)) })
    assert.equal(7, (restore(at(30))))
    assert.equal(10, (restore "entry:10"))
    local gap = "has a gap from 2026-12-25T12:00:30.000Z (entry 7) to 2026-12-25T12:00:50.000Z (entry 9)"
    refused(gap, at(31))
    refused(gap, "8")
    refused("covers nothing before 2026-12-25T12:00:00.000Z (entry 5)", at(-1))
    refused("covers nothing after 2026-12-25T12:00:58.000Z (entry 10)", at(59))
    refused("covers nothing after", "11")
    assert.matches(gap, (select(2, lunode.run { "check", out })), 1, true)
  end)

  it("counts the entries that it has copied, as a backup does", function()
    local dir = add_copy(out, { at = 0, index = 5, 10, 20 })
    for _, verb in ipairs { "restore", "backup" } do
      local _, text = lunode.run { verb, dir, tmp.dir() .. "/data" }
      assert.matches(": 1 row and 2 entries of the log, %d+ bytes, up to entry 7, in %d%d?%d?%.%d s\n$", text)
    end
  end)

  it("trusts a copy up to its last entry if it has no watermark, or lacks the watermark's entries", function()
    add_copy(out, { at = 0, index = 5, 10 })
    add_copy(out, { at = 50, index = 9, watermark = 70, upto = 11, 55 })
    assert.equal(6, (restore(at(10))))
    refused("has a gap", at(11))
    refused("covers nothing after 2026-12-25T12:00:55.000Z", at(56))
  end)

  it("reads the watermark format that was released", function()
    local dir = add_copy(out, { at = 0, index = 5, 10 })
    tmp.write(dir .. "/log/WATERMARK", assert(tmp.read "spec/formats/watermark-1/WATERMARK"))
    assert.equal(6, (restore(at(30))))
  end)

  it("reads the record of a deploy that was released", function()
    local dir, name = add_copy(out, { at = 0, index = 5, watermark = 30, 10 }), "/RELEASES-0000001798200020000"
    local sample = assert(tmp.read("spec/formats/deploy-1" .. name))
    tmp.write(dir .. "/log" .. name, sample)
    for seconds = 19, 20 do
      local to = tmp.dir()
      assert.equal(0, (lunode.run { "restore", "--to", at(seconds), out, to }))
      local restored = tmp.read(to .. "/releases") -- it also names the predecessor, which the sample leaves implicit
      local expected = seconds == 20 and release_store.encode(assert(release_store.decode(sample))) or nil
      assert.equal(expected, restored)
      assert.equal(seconds == 20, (restored or ""):find(sample:sub(53), 1, true) ~= nil) -- its fields, after the header
    end
  end)

  it("uses an earlier copy while a later one is open", function()
    add_copy(out, { at = 0, index = 5, watermark = 30, 10 })
    local _ <close> = assert(store.open(add_copy(out, { at = 50, index = 9 }), { for_node = true }))
    assert.equal(6, (restore(at(30))))
    add_copy(out, { at = 55, index = 10 })
    local code, text = lunode.run { "check", out }
    assert.matches("^0 .*not checked: the store.*: covers .*%(entry 5%) up to .*%(entry 10%)", code .. " " .. text)
  end)

  it("refuses a copy of a later release before it reads its time", function()
    local rows = assert(store.open(add_copy(out, { at = 50, index = 5 }), { for_node = true }))
    rows:put(keys.FORMAT_ROW, "99")
    assert(rows:advance(6) and rows:commit(true))
    rows:close()
    refused("run a newer lunode", at(10))
  end)

  it("refuses the time at which a partitioned member was copied", function()
    add_copy(out, { at = 50, index = 9, watermark = 20 })
    refused("covers nothing after 2026-12-25T12:00:20.000Z", at(50))
  end)

  it("refuses a time that the clock passed twice", function()
    add_copy(out, { at = 0, index = 5, watermark = 50, 10, 30, 12, 40 })
    refused("clock was set back", at(20))
    assert.equal(8, (restore(at(35))))
  end)

  it("refuses an index that two histories share", function()
    local first = add_copy(out, { at = 0, index = 5, watermark = 30, 10, 20 })
    add_copy(out, { at = 50, index = 5, watermark = 60, 55 })
    refused("each have a different entry 6", "6")
    assert.equal(6, (restore("6", first)))
  end)

  it("does not pass off a plain backup or a stopped node as another moment", function()
    local node = lunode.kv {}
    node:client():call("SET", "a", "1")
    node:client():call("SET", "a", "2")
    assert.equal(0, (lunode.run { "backup", node.dir, out }))
    node:stop()
    for _, from in ipairs { out, node.dir } do
      refused("covers nothing before", "2001-02-03 04:05", from)
      refused("covers nothing before", "1", from)
      refused("covers nothing after", "2099-02-03 04:05", from)
      assert.equal(2, (restore("2", from)))
    end
  end)
end)

describe("a restore that is killed before it has copied anything", function()
  it("leaves a directory from which no kind of node starts", function()
    local dir = tmp.dir()
    data.sh("mkdir -p %s/backup/store && mkfifo %s/backup/store/FORMAT", dir, dir) -- the command hangs at this file
    local restore = lunode.start { "restore", "backup", "data", cwd = dir }
    wait.till(function() return data.exists(dir .. "/data/unfinished-restore") end, 60)
    restore:kill "KILL"
    restore:wait(60)
    tmp.write(dir .. "/service.lua", 'return require("lunode.service").define { name = "s", read = { get = print } }')
    tmp.write(dir .. "/node.lua", 'return require("lunode.node").define { name = "n", start = print }')
    tmp.write(dir .. "/script.lua", 'assert(require("lunode.store").open "data")')
    for _, words in ipairs {
      { "kv", "--listen", "127.0.0.1:0" }, { "run", "service.lua", "--listen", "127.0.0.1:0" }, { "run", "node.lua" },
      { "run", "script.lua" }, { "up", "--data", "data" },
    } do
      words.cwd = dir
      local code, _, err = lunode.run(words)
      assert.equal(1, code)
      assert.matches("data was not restored completely", err)
    end
  end)
end)
