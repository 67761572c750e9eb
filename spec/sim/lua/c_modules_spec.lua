local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local function output(fn)
  local world = sim.new()
  local node = world:node("n", fn)
  world:run(1)
  return node:output()
end

describe("simulated nodes", function()
  it("have a cjson that writes keys in the order of pairs, and is the real one otherwise", function()
    local cjson = require "cjson"
    local value = { z = { 1, { y = '"}', x = {} }, "\\" }, ['a"'] = cjson.null, m = { [1] = 2, ["1"] = 1.5, k = true } }
    local expected = [[{"a\"":null,"m":{"1":1.5,"1":2,"k":true},"z":[1,{"x":{},"y":"\"}"},"\\"]}]]
    local said = output(function()
      for _, module in ipairs { require "cjson", (require "cjson.safe"), require("cjson").new() } do
        print(module.encode(value))
      end
      print(require("cjson.safe").encode(type))
      print(pcall(require("cjson").encode, type))
      print(pcall(function() return (require("cjson").encode(type)) end))
    end)
    assert.equal((expected .. "\n"):rep(3), said:sub(1, 3 * #expected + 3))
    assert.matches("\nnil\tCannot serialise function[^\n]*\nfalse\tCannot serialise function", said)
    assert.matches("\nfalse\t[^\n]*_spec.lua:%d+: Cannot serialise", said)
  end)

  it("get advice for a module whose library has the name of its root, and load it once it is allowed", function()
    assert.matches("'_openssl.digest' is written in C.*option pure", output(function()
      print(select(2, pcall(require, "openssl.digest")))
    end))
    assert.matches("not found", output(function() print(select(2, pcall(require, "_openssl.missing"))) end))
    for _, name in ipairs { "openssl.digest", "_openssl.digest" } do
      local world = sim.new()
      world:node("n", function() assert(require("openssl.digest").new "md5") end, {}, { pure = { name } })
      world:run(1)
    end
  end)

  it("call a spec's stub of cjson", function()
    local encode = stub(require "cjson", "encode", "stubbed")
    finally(function() encode:revert() end)
    assert.equal("stubbed\n", (output(function() print(require("cjson").encode {}) end)))
  end)

  it("have the spec's settings and additions to cjson only if they are functions of the spec", function()
    local cjson = require "cjson"
    cjson.encode_number_precision(2)
    cjson.added = true
    finally(function()
      cjson.encode_number_precision(14)
      cjson.added = nil
    end)
    local text = 'local cjson = require "cjson" print(cjson.encode(1.375), cjson.added)'
    local script = tmp.write(tmp.dir() .. "/script.lua", text)
    assert.equal("1.4\ttrue\n", (output(load(text))))
    assert.equal("1.375\tnil\n", (output(script)))
    local world = sim.new()
    local member = ' return require("lunode.node").define { name = "n", start = function() end }'
    world:cluster(tmp.write(script, text .. member), 1)
    world:run(1)
    assert.matches("^1.375\tnil\n", world:get("n1"):output())
  end)

  it("begin with the default settings of cjson and lpeg", function()
    local function run()
      local cjson, lpeg = require "cjson", require "lpeg"
      local nested = lpeg.P { "(" * lpeg.V(1) ^ -1 * ")" }
      print(cjson.encode(1.125), (pcall(lpeg.match, nested, ("("):rep(1000))))
      cjson.encode_number_precision(2)
      lpeg.setmaxstack(10000)
    end
    assert.equal("1.125\tfalse\n", (output(run)))
    assert.equal("1.125\tfalse\n", (output(run)))
  end)
end)
