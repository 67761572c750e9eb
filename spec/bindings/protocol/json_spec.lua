-- lunode.json: values to text and back, exactly, and within limits.

local json = require "lunode.json"
local misuse = require "spec.support.misuse"
local msgpack = require "lunode.msgpack"
local prng = require "spec.support.prng"

local function same_again(text)
  local value, err = json.decode(text)
  assert.is_nil(err)
  assert.equal(text, json.encode(value))
end

local function refused(words, text, options)
  local value, message, code = json.decode(text, options)
  assert.is_nil(value)
  assert.is_truthy(message:find(words, 1, true), message)
  return code
end

describe("json", function()
  it("writes numbers as printf does with the fewest digits, from 15, that read back the same", function()
    local random = prng.new(1)
    for _ = 1, 5000 do
      local integer = random:int(-999, 999) << random:int(0, 53)
      local float = random:int(-(1 << 50), 1 << 50) // (1 << random:int(0, 50)) / 10 ^ random:int(0, 8)
      local expected
      for digits = 17, 15, -1 do
        local text = ("%." .. digits .. "g"):format(float)
        expected = tonumber(text .. (text:find "e" and "" or "e0")) == float and text or expected
      end
      expected = ("[%d,%s%s]"):format(integer, expected, expected:find "[.e]" and "" or ".0")
      assert(json.encode { integer, float } == expected, expected)
    end
  end)

  it("does so for any mantissa, and beside the powers of two and of ten", function()
    local random, floats = prng.new(2), {}
    for exponent = -20, 55 do
      for _, base in ipairs { 2.0 ^ exponent, 10.0 ^ (exponent // 3) } do
        local bits = string.unpack("i8", string.pack("d", base))
        for step = -3, 3 do
          floats[#floats + 1] = string.unpack("d", string.pack("i8", bits + step))
        end
      end
      for _ = 1, 100 do
        floats[#floats + 1] = -random:int(1 << 52, 1 << 53) * 2.0 ^ (exponent - 52)
      end
    end
    for _, float in ipairs(floats) do
      local expected
      for digits = 17, 15, -1 do
        local text = ("%." .. digits .. "g"):format(float)
        text = text:find "[.e]" and text or text .. ".0"
        expected = tonumber(text) == float and text or expected
      end
      assert(json.encode(float) == expected, expected)
    end
  end)

  it("gives each text again as it was, numbers to the letter", function()
    for _, text in ipairs {
      "null", "true", "false", "0", "-1", "9007199254740993", "9223372036854775807", "-9223372036854775808", "1.0",
      "0.1", "-0.0", "1e+300", "0.30000000000000004", '""', '"a/b \\"c\\" \\n\\u0001 ü 💡"', "[]", "{}",
      "[[],{},null,[null]]", '{"":1,"a":{"b":[1,2.5,"3"]},"b":null}',
    } do
      same_again(text)
    end
  end)

  it("has equal texts for equal tables, however they were filled", function()
    local random = prng.new(1)
    for _ = 1, 20 do
      local one, other, order = {}, {}, {}
      for i = 1, 50 do
        table.insert(order, random:int(1, i), i)
      end
      for i = 1, 50 do
        one["key" .. i], other["key" .. order[i]] = i, order[i]
      end
      assert.equal(json.encode(one), json.encode(other))
    end
    assert.equal('{"10":2,"2":1,"a":3}', json.encode { [2] = 1, [10] = 2, a = 3 })
  end)

  it("tells an empty object from an empty array, and a hole from the end", function()
    assert.equal('{"list":[],"map":{}}', json.encode { list = {}, map = json.object {} })
    assert.equal("[1,null,3,null]", json.encode(json.array(table.pack(1, nil, 3, nil))))
    assert.equal(json.null, json.decode("[null]")[1])
  end)

  it("keeps a decoded object an object when its members are removed", function()
    local value = json.decode '{"labels":{"a":1},"list":[1]}'
    value.labels.a, value.list[1] = nil, nil
    assert.equal('{"labels":{},"list":[]}', json.encode(value))
  end)

  it("replaces a surrogate that has no partner, and nothing next to it", function()
    for text, expected in pairs {
      ["\\ud83d\\ude00"] = "😀", ["\\ud83d"] = "\u{fffd}", ["\\uDE00cd"] = "\u{fffd}cd", ["\\ud83dx"] = "\u{fffd}x",
      ["\\ud83d\\u2026"] = "\u{fffd}…", ["\\ud83d\\n"] = "\u{fffd}\n", ["\\ud83d\\ud83d\\ude00"] = "\u{fffd}😀",
      ["\\ude00\\ud83d"] = "\u{fffd}\u{fffd}", ["\\\\ud83d"] = "\\ud83d", ["\\ud7ff"] = "\u{d7ff}",
    } do
      assert.same({ [expected] = expected }, json.decode(('{"%s":"%s"}'):format(text, text)))
    end
    refused("", '"\\ud83')
  end)

  it("reads and writes exactly the strings that are UTF-8", function()
    local random = prng.new(2)
    local bytes = { 0x41, 0x80, 0x8f, 0x90, 0x9f, 0xa0, 0xbf, 0xc0, 0xc2, 0xe0, 0xed, 0xef, 0xf0, 0xf4, 0xf5 }
    for _ = 1, 3000 do
      local text = string.char(bytes[random:int(8, #bytes)])
      for _ = 1, random:int(0, 3) do
        text = text .. string.char(bytes[random:int(1, 8)])
      end
      local valid = utf8.len(text) ~= nil
      assert(valid == pcall(json.encode, text) and valid == (json.decode('"' .. text .. '"') == text), text)
    end
  end)

  it("writes what came as MessagePack", function()
    local value = msgpack.decode(msgpack.encode { a = msgpack.map {}, b = { msgpack.null } })
    assert.equal('{"a":{},"b":[null]}', json.encode(value))
  end)

  it("writes a line for each value where people read it", function()
    local value = { a = { 1, {} }, b = json.object {} }
    assert.equal('{\n  "a": [\n    1,\n    []\n  ],\n  "b": {}\n}', json.encode(value, "  "))
    assert.equal("[1]", json.encode { 1 }) -- the next one is as before
  end)

  it("takes integers that are too long as the nearest float, and refuses what no float holds", function()
    assert.equal(1e19, json.decode "10000000000000000000")
    assert.equal(1e100, json.decode("1" .. ("0"):rep(100)))
    assert.equal("EPROTO", refused("too large", "[1e400]"))
  end)

  it("reads numbers of any length as Lua does", function()
    local random = prng.new(3)
    for _ = 1, 3000 do
      local text = ("%d.%d%de%d"):format(random:int(-2, 2) * (random:int(0, 1) << random:int(0, 60)),
        random:int(0, 1 << random:int(0, 60)), random:int(0, 1 << random:int(0, 60)), random:int(-330, 280))
      assert(json.decode(text) == tonumber(text), text)
    end
    assert.equal("EPROTO", refused("too large", "0.83281000052374061190e+309"))
  end)

  it("reads short numbers as Lua does", function()
    local texts = { "0", "-0", "0.0", "-0.0", "1e2", "1E2", "999999999999999", "-99999999999999", "0.0000000000001" }
    for length = 1, 17 do
      for point = 0, length - 1 do
        local digits = ("98765432109876543"):sub(-length)
        digits = digits:gsub("^0", "7")
        table.insert(texts, point == 0 and digits or "-" .. digits:sub(1, point) .. "." .. digits:sub(point + 1))
      end
    end
    for _, text in ipairs(texts) do
      assert.equal(("%q"):format(tonumber(text)), ("%q"):format(json.decode(text)), text)
    end
  end)

  it("finds a byte that needs an escape or a check at each position of a string", function()
    local WRITTEN = { ["\0"] = "\\u0000", ["\31"] = "\\u001F", ['"'] = '\\"', ["\\"] = "\\\\", ["é"] = "é" }
    for length = 0, 34 do
      for at = 0, length do
        local before, after = ("a"):rep(at), ("~"):rep(length - at)
        for raw, written in pairs(WRITTEN) do
          assert(json.encode(before .. raw .. after) == '"' .. before .. written .. after .. '"', at)
        end
        assert(not pcall(json.encode, before .. "\x80" .. after), at)
      end
    end
  end)

  it("reads and writes arrays and objects of each size, at any depth", function()
    local values, fields = {}, {}
    for count = 1, 40 do
      values[count], fields[count] = tostring(count), ('"k%02d":[%d]'):format(count, count)
      same_again("[" .. table.concat(values, ",") .. "]")
      same_again("{" .. table.concat(fields, ",") .. "}")
      assert.equal("last", json.decode("{" .. table.concat(fields, ",") .. ',"k01":"last"}').k01)
    end
    for _, count in ipairs { 15, 31 } do
      local level = "{" .. table.concat(fields, ",", 1, count) .. ',"z":'
      coroutine.wrap(same_again)(level:rep(99) .. "1" .. ("}"):rep(99)) -- on a new, small stack
    end
  end)

  it("says what is wrong with a text, and where", function()
    assert.equal("EPROTO", refused("(line 3, byte 8)", '{\n"a": 1,\n  "b": x }'))
    for _, text in ipairs {
      "", " ", "[1,]", "{a:1}", "[1] 2", "01", "0x10", "NaN", "'a'", '"\xff"', '"\n"', "[", '"a', '[1] "a',
    } do
      assert.equal("EPROTO", refused("", text))
    end
  end)

  it("names the offending byte of each kind of error", function()
    for text, message in pairs {
      ["[1, 2"] = "end of data (line 1, byte 5)", ['["a'] = "end of data (line 1, byte 3)",
      ["[[1]"] = "end of data (line 1, byte 4)", ['{"a":'] = "end of data (line 1, byte 5)",
      [""] = "empty (line 1, byte 0)", ['"a\xffbcd"'] = "UTF-8 encoding in string (line 1, byte 3)",
      ["[1e400,1]"] = "too large (line 1, byte 6)", [("["):rep(200)] = "in each other (line 1, byte 101)",
      ['["a\nb"]'] = "control character in string (line 1, byte 4)",
      ["1,2"] = "content after document (line 1, byte 2)",
      ["1] [2"] = "content after document (line 1, byte 2)",
      ["] [1"] = "a valid root value (line 1, byte 1)",
      ["[1 2]"] = "a comma or a closing bracket (line 1, byte 4)",
      ['{"a" 1}'] = "a colon after object key (line 1, byte 6)",
      ["[1,]"] = "trailing comma is not allowed (line 1, byte 3)",
      ["[truer]"] = "a comma or a closing bracket (line 1, byte 6)",
      ["[nul]"] = "such as 'null' (line 1, byte 2)",
      ["[1.]"] = "no digit after decimal point (line 1, byte 4)",
      ["[1e,2]"] = "no digit after exponent sign (line 1, byte 4)",
      ["-Infinity"] = "no digit after minus sign (line 1, byte 2)",
      ['{"\\q":1}'] = "invalid escaped character in string (line 1, byte 4)",
      ['[\t"\\"\t"]'] = "control character in string (line 1, byte 6)",
      ["[\0]\0"] = "in UTF-16 or UTF-32; save it as UTF-8 (line 1, byte 2)",
      ["\0[\0]"] = "in UTF-16 or UTF-32; save it as UTF-8 (line 1, byte 1)",
      ["// prices\n1"] = "does not allow comments (line 1, byte 1)",
      ['{"a":1 /* b */}'] = "does not allow comments (line 1, byte 8)",
      ["\xff\xfe[\0]\0"] = "UTF-16 encoding is not supported (line 1, byte 1)",
      ["[" .. ('{"a":1,'):rep(200)] = "a string for object key (line 1, byte 9)", -- and not the depth
    } do
      assert.equal("EPROTO", refused(message, text))
    end
  end)

  it("skips one byte-order mark, at the start", function()
    local mark = "\u{FEFF}"
    assert.same({ mark }, json.decode(mark .. '["' .. mark .. '"]'))
    refused("(line 1, byte 7)", mark .. "[1 2]")
    refused("empty", mark)
    refused("byte order mark", mark .. mark .. "1")
  end)

  it("accepts unusual documents", function()
    assert.same({ 1, 2 }, json.decode "\f[1,\v2]\f")
    refused("string", '["\f"]')
    refused("string", '["\v"]')
    assert.equal("[0.0,0.0,0,1e+19]",
      json.encode((json.decode "[0e99999999999999999999999,1e-99999999999999999999999,-0,10000000000000000000]")))
    assert.same({ ["a\0b"] = 2 }, json.decode '{"a\\u0000b":1,"a\\u0000b":2}')
    assert.same({ '"[{', "\\", "[" }, json.decode('["\\"[{","\\\\","["]', { max_depth = 1 }))
    assert.same({ {}, {} }, json.decode("[{},[]]", { max_depth = 2 }))
  end)

  it("can be used by a finalizer that runs during another call", function()
    local list, runs = {}, 0
    for i = 1, 2000 do
      list[i] = { a = i, b = 2, c = 3, d = 4, e = 5, f = 6, g = 7, h = 8, i = "text " .. i }
    end
    local text, finalized = json.encode(list), {}
    function finalized.__gc()
      runs = runs + #json.decode(json.encode { "inner" })
      if finalized.again then
        setmetatable({}, finalized)
      end
    end
    finalized.again = true
    setmetatable({}, finalized)
    repeat
      assert(json.encode((json.decode(text))) == text)
    until runs >= 5
    finalized.again = false
  end)

  it("reads no more than its limits", function()
    local deep = ("["):rep(100) .. ("]"):rep(100)
    same_again(deep)
    refused("more than 100 arrays", "[" .. deep .. "]")
    refused("more than 2 arrays", "[[[]]]", { max_depth = 2 })
    refused("more than 100 arrays", ("["):rep(1000000))
    assert.equal("EMSGSIZE", refused("max_bytes is 3", "1234", { max_bytes = 3 }))
  end)

  it("counts exactly, and nothing inside of strings, in short and long texts", function()
    local fields = {}
    for i = 1, 1002 do
      fields[i] = ('"%d:[{\\"\\\\":"]:"'):format(i)
    end
    local object = "{" .. table.concat(fields, ",") .. "}"
    for _, padding in ipairs { "", (" "):rep(1 << 20) } do
      local text = "[" .. object .. ",\f" .. object .. padding .. "]"
      assert.equal("]:", json.decode(text, { max_depth = 2, max_tables = 3, max_keys = 4 })[2]['7:[{"\\'])
      assert.equal("EPROTO", refused("in each other (line 1, byte 2)", text, { max_depth = 1 }))
      assert.equal("EMSGSIZE", refused("more than 2 arrays and objects", text, { max_tables = 2 }))
      assert.equal("EMSGSIZE", refused("more than 3 keys", text, { max_keys = 3 }))
    end
  end)

  it("takes no memory for the part of a text that lies beyond a limit", function()
    local function peak_kib()
      local status <close> = assert(io.open "/proc/self/status")
      return tonumber(status:read("a"):match "VmHWM:%s*(%d+)")
    end
    for _, piece in ipairs { "[", "[]," } do
      local text = "[" .. piece:rep(16 << 20) -- 256 MiB of yyjson's values
      local before = peak_kib()
      refused("more than 100 arrays", text, { max_tables = 100 })
      assert.is_true(peak_kib() - before < 16 << 10)
    end
  end)

  it("refuses what has no word in JSON, and works on", function()
    local own = {}
    own[1] = own
    misuse("cannot encode NaN", function() json.encode { 0 / 0 } end)
    misuse("an infinity", function() json.encode(math.huge) end)
    misuse("not UTF-8", function() json.encode { a = { "\xff" } } end)
    misuse("cannot encode a function", function() json.encode { print } end)
    misuse("inside of itself", function() json.encode(own) end)
    misuse("a key that is a boolean", function() json.encode { [true] = 1 } end)
    misuse("as a string and as an integer", function() json.encode { ["7"] = 1, [7] = 2 } end)
    misuse("did you mean max_depth?", function() json.decode("1", { maxdepth = 1 }) end)
    misuse("spaces or tabs", function() json.encode({}, "--") end)
    assert.equal('{"a":1}', json.encode { a = 1 })
  end)
end)
