-- Ids and entries of streams as bytes. What commands on streams reply, spec/kv/commands/differential_spec.lua compares.
local resp = require "lunode.resp"
local stream = require "lunode.stream"

local function id(milliseconds, sequence)
  return string.pack(">i8i8", milliseconds, sequence)
end

describe("lunode.stream", function()
  it("writes ids as clients have them, up to the last one", function()
    assert.equal("0-0", stream.text(id(0, 0)))
    assert.equal("1526919030474-55", stream.text(id(1526919030474, 55)))
    assert.equal("18446744073709551615-18446744073709551615", stream.text(id(-1, -1)))
    assert.has_error(function() stream.text "short" end)
  end)

  it("reads several at once, and leaves odd spellings to others", function()
    assert.equal(id(1, 2) .. id(30, 0), stream.read({ "key", "1-2", "30-0" }, 2))
    assert.equal("", stream.read({}, 1))
    for _, odd in ipairs { "1", "1-", "-1-2", "1-*", "01-2", "1-18446744073709551615", "", "a-b", "1-2-3" } do
      assert.is_nil(stream.read { "1-1", odd })
    end
  end)

  it("gives the next id at a time", function()
    assert.equal(id(5, 0), stream.next(id(4, 9), 5))
    assert.equal(id(5, 1), stream.next(id(5, 0), 5))
    assert.equal(id(7, 1), stream.next(id(7, 0), 5))
    assert.equal(id(6, 0), stream.next(id(5, -1), 5))
    assert.is_nil(stream.next(id(-1, -1), 5))
  end)

  it("reads what XADD is mostly sent, and nothing else", function()
    local fields = resp.command("f", "v")
    assert.same({ "k", fields }, { stream.added { "k", "*", "f", "v" } })
    assert.same({ "k", fields, 10, true }, { stream.added { "k", "maxlen", "~", "10", "*", "f", "v" } })
    assert.same({ "k", fields, 10, false }, { stream.added { "k", "MAXLEN", "=", "10", "*", "f", "v" } })
    assert.same({ "k", fields, 0, false }, { stream.added { "k", "MAXLEN", "0", "*", "f", "v" } })
    for _, other in ipairs {
      "k", "k *", "k * f", "k * f v g", "k 1-1 f v", "k NOMKSTREAM * f v", "k MAXLEN -1 * f v",
      "k MAXLEN ~ 5 LIMIT 9 * f v", "k MINID 5 * f v", "k MAXLEN x * f v", "k MAXLEN 5 * f",
    } do
      local words = {}
      for word in other:gmatch "%S+" do
        words[#words + 1] = word
      end
      assert.equal(0, select("#", stream.added(words)), other)
    end
  end)

  it("encodes entries as XRANGE replies them", function()
    assert.equal("*0\r\n", stream.encode {})
    assert.equal(resp.encode { { "1-2", { "f", "v" } } }, stream.encode { id(1, 2), resp.command("f", "v") })
    assert.has_error(function() stream.encode { "1-2", "" } end)
  end)
end)
