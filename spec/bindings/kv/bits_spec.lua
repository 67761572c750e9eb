-- Bits in strings, and the longest common subsequence of two. core/types/bits_test.c looks at every border of a word.

local bits = require "lunode.bits"
local lcs = require "lunode.lcs"
local repeated = require "spec.support.repeated"

describe("lunode.bits", function()
  it("counts and finds bits in a range, both ends included", function()
    assert.equal(4, bits.count("\xF0\x00", 0, 15))
    assert.equal(1, bits.count("\xF0\x00", 3, 15))
    assert.equal(0, bits.count("\xF0\x00", 4, 15))
    assert.equal(0, bits.count("\xF0", 3, 2))
    assert.equal(0, bits.count("", 0, -1))
    assert.equal(4, bits.find("\xF0\x01", 0, 0, 15))
    assert.equal(15, bits.find("\xF0\x01", 1, 4, 15))
    assert.is_nil(bits.find("\xF0\x01", 1, 4, 14))
    assert.is_nil(bits.find("", 1, 0, -1))
  end)

  it("replaces a piece of a string, and fills up what is missing", function()
    assert.equal("aXYd", bits.write("abcd", 1, "XY"))
    assert.equal("abcXY", bits.write("abcd", 3, "XY"))
    assert.equal("XY", bits.write("", 0, "XY"))
    assert.equal("ab\0\0X", bits.write("ab", 4, "X"))
    for _, gap in ipairs { (256 << 10) - 1, 256 << 10, (1 << 20) + 5 } do
      assert.is_true("ab" .. ("\0"):rep(gap) .. "X" == bits.write("ab", 2 + gap, "X"))
    end
    assert.error_matches(function() bits.write("", -1, "X") end, "from 0 to 1 GiB expected")
  end)

  it("combines strings of any lengths", function()
    assert.equal("\x10\0", bits.combine("and", "\x30\xFF", "\x11"))
    assert.equal("\x31\xFF", bits.combine("or", "\x11", "\x30\xFF"))
    assert.equal("\x20\xFF\x01", bits.combine("xor", "\x30\xFF", "\x11", "\x01\0\x01"))
    assert.equal("a", bits.combine("and", "a"))
    assert.equal("", bits.combine("or", "", ""))
    assert.equal("\x0F\xFF", bits.invert("\xF0\0"))
  end)

  it("raises at what it is not for", function()
    assert.error_matches(function() bits.count("a", 0, 8) end, "past the string's end")
    assert.error_matches(function() bits.count("a", -1, 2) end, "0 or more expected")
    assert.error_matches(function() bits.count("a", 0, math.maxinteger) end, "past the string's end")
    assert.error_matches(function() bits.find("a", 2, 0, 1) end, "0 or 1 expected")
    assert.error_matches(function() bits.combine("nand", "a") end, "invalid option 'nand'")
    assert.error_matches(function() bits.combine("and") end, "string expected")
    assert.error_matches(function() bits.combine("and", "a", {}) end, "string expected")
  end)
end)

describe("bits.is_utf8", function()
  it("agrees with utf8.len, wherever a sequence lies among ASCII characters", function()
    for _, sequence in ipairs { "", "é", "€", "\u{10FFFF}", "\x80", "\xC3", "\xC0\x80", "\xED\xA0\x80",
      "\xF4\x90\x80\x80", "\xFF" } do
      for before = 0, 17 do
        for _, after in ipairs { 0, 1, 9 } do
          local text = ("a"):rep(before) .. sequence .. ("z"):rep(after)
          assert.equal(utf8.len(text) ~= nil, bits.is_utf8(text), text)
        end
      end
    end
  end)
end)

describe("lunode.lcs", function()
  it("gives the length and the runs, the last one first", function()
    local length, runs = lcs.of("ohmytext", "mynewtext")
    assert.equal(6, length)
    assert.same({ 5, 6, 4, 3, 1, 2 }, runs)
    length, runs = lcs.of("", "x")
    assert.equal(0, length)
    assert.same({}, runs)
  end)

  it("is not for strings whose table would not fit into memory", function()
    local long = repeated("x", 1 << 24)
    assert.error_matches(function() lcs.of(long, long) end, "the strings are too long")
    assert.error_matches(function() lcs.of("x") end, "string expected")
  end)
end)
