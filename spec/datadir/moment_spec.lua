-- The spellings of `lunode restore --to`.

local lunode = require "spec.support.lunode"
local moments = require "lunode.datadir.moment"
local prng = require "spec.support.prng"
local tmp = require "lunode.test.tmp"

local NOON = 1798200000 * 1000 -- 2026-12-25T12:00:00Z

describe("a restore target", function()
  it("is a time in any of the usual spellings", function()
    for _, text in ipairs {
      "2026-12-25 12:00Z", "2026-12-25T12:00:00Z", "2026-12-25t12:00:00z", "2026-12-25 12:00:00 UTC",
      "2026-12-25 12:00 GMT", "2026-12-25T12:00:00+00:00", "2026-12-25 13:00:00 +0100", "2026-12-25 14:00:00+02",
      "2026-12-25T06:30-05:30", "2026-12-25T12:00:00.000Z", "2026-12-25T120000Z", "20261225T120000Z", "@1798200000",
    } do
      assert.same({ time = NOON }, moments.parse(text), text)
    end
    for _, text in ipairs { "2026-12-25T12:00:00.29Z", "2026-12-25T12:00:00,290999999+00:00", "@1798200000.290" } do
      assert.same({ time = NOON + 290 }, moments.parse(text), text)
    end
  end)

  it("agrees with the C library's calendar", function()
    local random = prng.new(25)
    for _ = 1, 2000 do
      local seconds = random:int(0, 5000000000)
      assert.same({ time = seconds * 1000 }, moments.parse(os.date("!%Y-%m-%d %H:%M:%SZ", seconds)))
    end
  end)

  it("is an index only if the number cannot be a date or a Unix time", function()
    assert.same({ index = 0 }, moments.parse "0")
    assert.same({ index = 12345678 }, moments.parse "12345678")
    assert.same({ index = 20261225 }, moments.parse "entry:20261225")
    for text, remedy in pairs {
      ["20261225"] = '"2026-12-25 HH:MM"', ["202612251200"] = '"2026-12-25 HH:MM"', ["1798200000"] = "@1798200000 ",
      ["20261225120000"] = '"2026-12-25 HH:MM"', ["1798200000290"] = "@1798200000.290 ",
    } do
      local moment, err = moments.parse(text)
      assert.is_nil(moment, text)
      assert.matches(remedy, err, 1, true)
      assert.matches("entry:" .. text, err, 1, true)
    end
  end)

  it("is refused if it is incomplete or impossible", function()
    for _, text in ipairs {
      "2026-12-25", "12:00", "2026-02-30 12:00Z", "2026-13-01 12:00Z", "2026-12-25 24:00Z", "2026-12-25 12:00:60Z",
      "2026-12-25 12:00 CET", "2026-12-25 12:00+25:00", "2026-12-25 12:00.5Z", "2026-12-25 12:00:00.Z", "@", "@-1",
      "@1798200000290", "1798200000.5", "-1", "entry:", "99999999999999999999", "0000-01-01 00:00", "yesterday",
    } do
      local moment, err = moments.parse(text)
      assert.is_nil(moment, text)
      assert.is_string(err, text)
    end
  end)

  it("is local time, unless daylight saving time skips or repeats it", function()
    local script = tmp.dir() .. "/parse.lua"
    tmp.write(script, [[
      for _, text in ipairs { "2026-12-25 13:00", "2026-10-25 02:30", "2026-03-29 02:30", "2026-03-29 02:30Z" } do
        local moment, err = require("lunode.datadir.moment").parse(text)
        print(moment and os.date("!%F %R", moment.time // 1000) or err)
      end
    ]])
    local _, out = lunode.run { "run", script, env = { TZ = "CET-1CEST,M3.5.0,M10.5.0/3" } }
    assert.equal("2026-12-25 12:00\nthis local time occurs twice; add the UTC offset, +0200 or +0100\n"
      .. "the clock skipped this local time; add the UTC offset that you mean\n2026-03-29 02:30\n", out)
  end)
end)
