local batch = require "lunode.batch"
local errors = require "lunode.kv.errors"
local grammar = require "lunode.kv.grammar"
local resp = require "lunode.resp"

local function split(text)
  local args = {}
  for word in text:gmatch "%S+" do
    args[#args + 1] = word
  end
  return args
end

-- The results with false for nil, or the error.
local function outcome(parse, args)
  local results = table.pack(pcall(parse, args))
  local list = {}
  for i = 2, results.n do
    list[i - 1] = type(results[i]) == "userdata" and results[1] and resp.words(results[i]) or results[i] or false
  end
  return results[1] and list or results[2]
end

-- Parses the arguments as a list of strings and as a view, which must agree.
local function parsed(parse, text)
  local names, commands, of_view = resp.names(), batch.new(), nil
  names:bind("c", true, 0, 63, "list")
  commands:add_list("c", split(text))
  batch.run(commands:take(), 1, 1, 2, { names = names, on_error = error, handler = function(_, view)
    of_view = outcome(parse, view)
  end })
  assert.same(outcome(parse, split(text)), of_view)
  return of_view
end

describe("a grammar", function()
  local SMALL, NO_NUMBER = resp.error "ERR small", resp.error "ERR no number"

  it("returns its parts in its own order, whatever the order and the case of the options", function()
    local parse = grammar.new "view view view [LIMIT integer integer] [REV] [EX string|KEEP]"
    assert.same({ "a", "b", "c", 1, -2, "REV", "EX", "5" }, parsed(parse, "a b c ex 5 Rev LIMIT 7 8 limit 1 -2"))
    assert.same({ "a", false, false, false, false, false, false, false }, parsed(parse, "a"))
  end)

  it("refuses an option that is unknown, incomplete, excluded, or repeated although it may not be", function()
    local parse = grammar.new "[NX|XX] [ASC/DESC] [REV!] [COUNT integer]"
    assert.same({ "NX", "ASC", "REV", false }, parsed(parse, "NX DESC NX REV ASC"))
    for _, text in ipairs { "N", "NXX", "NX\0", "COUNT", "NX XX", "XX NX", "REV REV" } do
      assert.equal(errors.SYNTAX, parsed(parse, text))
    end
  end)

  it("raises the error of the first bad argument", function()
    local parse = grammar.new("[A count] [B integer]", { count = grammar.range(1, 9, SMALL, NO_NUMBER) })
    assert.equal(SMALL, parsed(parse, "A 0 A 1 B x"))
    assert.equal(SMALL, parsed(parse, "A 10 junk"))
    assert.equal(NO_NUMBER, parsed(parse, "A 01"))
    assert.equal(errors.NOT_INTEGER, parsed(parse, "B x A 0"))
  end)

  it("leaves the rest to its caller", function()
    local parse = grammar.new "string [NX] ..."
    assert.same({ "k", "NX" }, parsed(parse, "k nx"))
    assert.same({ "k", false, { "k", "1", "NX" }, 2 }, parsed(parse, "k 1 NX"))
  end)

  it("takes values after the options, a sign unless it is last, and the remaining arguments encoded", function()
    local parse = grammar.new("[MAX! sign integer] string encoded", { conflict = SMALL })
    assert.same({ "~", 5, "id", resp.command("f", "v"), 2 }, parsed(parse, "max ~ 5 id f v"))
    assert.same({ false, 5, "id", false, false }, parsed(parse, "MAX 5 id"))
    assert.same({ false, false, "MAX", false, false }, parsed(parse, "MAX"))
    assert.equal(errors.NOT_INTEGER, parsed(parse, "MAX ="))
    assert.equal(SMALL, parsed(parse, "MAX 1 MAX x"))
  end)

  it("takes one value for each element of its context", function()
    local parse, inputs = grammar.new("[W weight*] [X]", { weight = function(text, input)
      input.weight = text
    end }), { {}, {} }
    assert.same({ nil, "X" }, { parse({ "W", "X", "2", "X" }, 1, inputs) })
    assert.same({ { weight = "X" }, { weight = "2" } }, inputs)
    assert.same({ false, errors.SYNTAX }, { pcall(parse, { "W", "1" }, 1, inputs) })
  end)

  it("starts at a position, and gives its context to the functions of types", function()
    local parse = grammar.new("[BY name]", { name = function(text, suffix)
      return text .. suffix
    end })
    assert.equal("ab", parse({ "key", "BY", "a" }, 2, "b"))
    assert.is_nil(parse({ "key" }, 5))
  end)
end)
