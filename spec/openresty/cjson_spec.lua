-- The behaviour of `cjson` that nginx_spec.lua does not compare with Debian's nginx.

local cjsons = require "lunode.openresty.cjson"

describe("OpenResty's additions to cjson", function()
  it("tell empty arrays from empty objects", function()
    local cjson = cjsons.new(false)
    local tagged = { cjson.empty_array, setmetatable({}, cjson.array_mt), setmetatable({}, cjson.empty_array_mt), {} }
    assert.equal("[[],[],[],{}]", cjson.encode(tagged))
    cjson.decode_array_with_array_mt(true)
    assert.equal("[[],{}]", cjson.encode(cjson.decode "[[],{}]"))
    cjson.encode_empty_table_as_object "off"
    cjson.encode_escape_forward_slash(false)
    assert.equal('[[],"/"]', cjson.encode { {}, "/" })
    assert.equal('[{},"\\/"]', cjson.new().encode { {}, "/" })
  end)

  it("have an empty_array that no caller can fill, and that survives a copy of its table", function()
    local cjson = cjsons.new(false)
    assert.equal("userdata", type(cjson.empty_array))
    assert.has_error(function() table.insert(cjson.empty_array, "a row") end)
    assert.equal('{"rows":[]}', cjson.encode { rows = cjsons.new(true).empty_array })
  end)

  it("have an empty_array that reads like an empty table, and that lunode's encoders accept", function()
    local empty = cjsons.new(false).empty_array
    assert.same({ 0, "" }, { #empty, table.concat(empty) })
    for _, iterate in ipairs { ipairs, pairs } do
      for key in iterate(empty) do
        error("it has the key " .. key)
      end
    end
    assert.equal('{"rows":[]}', require("lunode.json").encode { rows = empty })
    assert.equal("\x91\x90", require("lunode.msgpack").encode { empty })
    assert.equal("*1\r\n*0\r\n", require("lunode.resp").encode { empty })
    assert.error_matches(function() empty.rows = 1 end, "empty_array cannot be changed")
  end)

  it("keep all digits of an integer, and refuse a setting that they cannot follow", function()
    local cjson = cjsons.new(false)
    assert.equal("[9007199254740993]", cjson.encode(cjson.decode "[9007199254740993]"))
    assert.error_matches(function() cjson.encode_invalid_numbers(true) end, "always refused")
    assert.error_matches(function() cjson.encode_max_depth "deep" end, "number expected")
  end)
end)

describe("cjson", function()
  local cjson = cjsons.new(false)

  it("decodes raw control characters in strings", function()
    assert.same({ 'a"\t\\', "\n\255" }, cjson.decode '[\n"a\\"\t\\\\",\t"\n\255"]')
    assert.has_error(function() cjson.decode '["\t", \1]' end)
  end)

  it("leaves a large float a float, so that its products do not overflow", function()
    assert.equal(1e19, cjson.decode "1e18" * 10)
    assert.equal("[1e+14,-0,2]", cjson.encode { cjson.decode "1e14", -0.0, 2.0 })
  end)

  it("encodes the fields of a map that has a length", function()
    assert.equal('{"a":1}', cjson.encode(setmetatable({ a = 1 }, { __len = function() return 1 end })))
  end)

  it("sorts the keys of small and large objects", function()
    assert.equal('{"":true,"1":3,"1":4,"1.5":false,"a":null}',
      cjson.encode { a = cjson.null, 3, ["1"] = 4, [1.5] = false, [""] = true })
    local object = {}
    for i = 1, 500 do
      object["key" .. i] = { i, ("x"):rep(i * 3), { text = 'a"\n' } }
    end
    assert.equal(require("lunode.json").encode(object), cjson.encode(object))
  end)

  it("refuses a cycle, and an array with too many holes", function()
    local cycle = {}
    cycle.next = cycle
    assert.error_matches(function() cjson.encode(cycle) end, "excessive nesting %(101%)")
    assert.error_matches(function() cjson.encode { [math.maxinteger] = 1 } end, "excessively sparse")
    assert.error_matches(function() cjson.encode { 1, 2, 3, 4, 5, [13] = 6 } end, "excessively sparse")
    assert.equal(12, #cjson.decode(cjson.encode { 1, 2, 3, 4, 5, [12] = 6 }))
  end)
end)

describe("cjson.safe", function()
  it("returns nil and the error for bad text, and for an argument that is no text", function()
    local safe = cjsons.new(true)
    assert.is_nil(safe.decode "{")
    assert.same({ nil, "bad argument #1 to 'decode' (string expected, got table)" }, { safe.decode {} })
    assert.same({ 7 }, safe.decode "[7]")
  end)
end)

describe("a setting of cjson", function()
  it('accepts "on", "null" and a whole float', function()
    local cjson = cjsons.new(false)
    assert.is_true(cjson.decode_array_with_array_mt "on")
    assert.equal(2, cjson.encode_max_depth(2.0))
    assert.error_matches(function() cjson.encode_max_depth(2.5) end, "number expected")
    assert.error(function() cjson.encode { math.huge } end)
    cjson.encode_invalid_numbers "null"
    assert.equal("[null]", cjson.encode { math.huge })
  end)
end)
