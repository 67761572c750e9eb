-- lunode.date and HTTP's dates, beside Python's datetime and email.utils.

local date = require "lunode.date"
local http = require "lunode.http"
local lunode = require "spec.support.lunode"
local misuse = require "spec.support.misuse"
local prng = require "spec.support.prng"
local python = require "spec.support.python"

local COUNT = os.getenv "LUNODE_FULL" == "1" and 50000 or 2000

describe("a date", function()
  it("is written and read as Python does", function()
    local chance, cases = prng.new(1), {}
    for i = 1, COUNT do
      local is_recent = i % 2 == 0 -- floats have microseconds only for these
      cases[i] = { is_recent and chance:int(-1 << 31, 1 << 32) or chance:int(-62135500000, 253402200000),
        is_recent and chance:int(0, 999999) or 0, chance:int(-1439, 1439) }
    end
    for i, texts in ipairs(python.answers([[
from datetime import datetime, timedelta, timezone
from email.utils import format_datetime
def answer(second, microsecond, offset):
    time = datetime(1970, 1, 1, tzinfo=timezone.utc) + timedelta(seconds=second, microseconds=microsecond)
    return [time.isoformat(timespec=unit).replace("+00:00", "Z") for unit in ("seconds", "milliseconds", "auto")] + [
        time.astimezone(timezone(timedelta(minutes=offset))).isoformat(), format_datetime(time, True)]
]], cases)) do
      local second, microsecond = table.unpack(cases[i])
      local time = second + microsecond / 1e6
      assert.same({ texts[1], texts[2], texts[3], texts[5] },
        { date.format(time), date.format(time, 3), date.format(time, microsecond > 0 and 6 or 0), http.date(time) })
      assert.same({ time, time, second }, { date.parse(texts[3]), date.parse(texts[4]), http.parse_date(texts[5]) })
    end
  end)

  it("is refused if it is damaged so that Python refuses it", function()
    local chance, cases, refused = prng.new(2), {}, 0
    for i = 1, COUNT do
      local time = chance:int(0, 1 << 32)
      local text = i % 2 == 0 and http.date(time) or date.format(time):gsub("Z", chance:pick { "Z", "-09:30" })
      cases[i] = { python.damage(chance, text), i % 2 == 0 }
    end
    -- Python also reads other forms than those of the RFCs, so the patterns keep to their grammars.
    for i, expected in ipairs(python.answers([[
import re
from datetime import datetime
from email.utils import parsedate_to_datetime
RFC_3339 = r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(Z|[+-]\d\d:[0-5]\d)"
HTTP = r"[A-Za-z]+, \d\d [A-Z][a-z]{2} \d{4} \d\d:\d\d:\d\d GMT"
def answer(text, is_http):
    try:
        if is_http and re.fullmatch(HTTP, text):
            return parsedate_to_datetime(text).timestamp()
        return not is_http and bool(re.fullmatch(RFC_3339, text.upper())) and datetime.fromisoformat(
            text.upper()).timestamp()
    except ValueError:
        return False
]], cases)) do
      local text, is_http = table.unpack(cases[i])
      local time, _, code = (is_http and http.parse_date or date.parse)(text)
      if not text:find " 00%d%d " then -- Python takes it for a year of two digits
        assert.equal(expected or "EINVAL", time or code, text)
      end
      refused = refused + (expected and 0 or 1)
    end
    assert.is_true(refused > COUNT / 2 and refused < COUNT)
  end)

  it("names the cause of a refusal", function()
    for text, cause in pairs {
      ["2027-02-29T00:00:00Z"] = "the day 2027-02-29 does not exist", ["2027-01-02T14:03:20"] = "must end with Z",
      ["2027-01-02T12:00:60Z"] = "the time of day 12:00:60 does not exist", [5] = "expected an RFC 3339 date",
    } do
      assert.matches(cause, select(2, date.parse(text)), 1, true)
    end
    assert.matches("expected an HTTP date", (select(2, http.parse_date(nil))))
    misuse("in the years 0 to 9999", function() date.format(1.8e12) end)
    misuse("digits must be an integer from 0 to 6", function() date.format(0, 9) end)
  end)

  it("may have a leap second, or more digits than a float holds", function()
    assert.equal(date.parse "1991-01-01T00:00:00Z", date.parse "1990-12-31T15:59:60-08:00")
    assert.equal("1970-01-01T00:00:00.999999Z", date.format(date.parse "1970-01-01 00:00:00.999999999999999999999z", 6))
  end)

  it("keeps its milliseconds in all years, and can be written if it was read", function()
    for _, year in ipairs { 0, 1697, 1698, 2241, 2242, 2500, 9999 } do
      for millisecond = 0, 999 do
        local text = ("%04d-12-31T23:59:59.%03dZ"):format(year, millisecond)
        assert.equal(text, date.format(date.parse(text), 3))
      end
    end
    assert.equal("2241-12-31T23:59:59.999999Z", date.format(date.parse "2241-12-31T23:59:59.999999Z", 6))
    assert.equal("9999-12-31T23:59:59.999900Z", date.format(date.parse "9999-12-31T23:59:59.999999Z", 6))
    assert.equal("9999-12-31T23:59:59Z", date.format(253402300800 - 2 ^ -15))
    for _, text in ipairs { "9999-12-31T23:59:59-01:00", "9999-12-31T23:59:60Z", "0000-01-01T00:00:00+00:01" } do
      assert.same({ nil, "in UTC, the date is not in the years 0 to 9999", "EINVAL" }, { date.parse(text) })
    end
  end)

  it("does not depend on the time zone", function()
    local _, out = lunode.run { "repl", "-e", [[local date, http = require "lunode.date", require "lunode.http"
      print(date.format(date.parse "2027-07-01T00:00:00Z"), http.parse_date(http.date(5)))]],
      env = { TZ = "Pacific/Chatham" } }
    assert.equal("2027-07-01T00:00:00Z\t5\n", out)
  end)
end)
