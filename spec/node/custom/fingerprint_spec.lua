-- The comparison of two releases of a machine. proposals_spec.lua and boundary_spec.lua have its effects.
local codes = require "lunode.node.custom.code"
local collections = require "lunode.collections"
local fingerprints = require "lunode.node.custom.fingerprint"
local mutants = require "lunode.test.mutate.mutants"
local releases = require "lunode.node.release"
local settings = require "lunode.node.settings"

-- `apply` reaches each line that ends with "--".
local FILES = {
  script = [[
local msgpack, rates = require "lunode.msgpack", require "rates"
local round = math.min --
local config = { greeting = "hello",
  fees = { base = 11, [1] = 0.5, [true] = "yes" }, --
}
LIMIT = 1000 --
function string.doubled(text) return text .. "|" .. text end --
local Account = setmetatable({}, { __index = function(_, name) return #name + 1 end }) --
local function curry(n) return function(m) return n - m end end --
local less = curry(7) --
rates.bonus = 3 --
local function greet() return config.greeting .. 12 end
return require("lunode.node").define { name = "bank", start = function(self)
  local ops, late = {}, nil
  local balance, rows = 0, { count = 0 } --
  self.state.tax = 19 --
  function ops.add(n) return n > LIMIT and round(n, config.fees.base) or less(n) + Account.tier end --
  local raft = self:replicate {
    version = 2, --
    apply = function(entry)
      local op, n = msgpack.decode(entry.payload)
      local function later() return late + self.state.tax end
      balance = balance + ops[op](n) + later() + self.settings.fee
      rows.count = rows.count + 1
      return op:doubled(), config.fees
    end,
    restore = function(state) balance, rows.count, rows[state] = state, state, 1 end, --
    snapshot = function() return "format 1" end,
  }
  late = 5 --
  rows.step = 4 --
  function ops.take(n) return -rates.of(n) end --
  self:serve { greet = function() return greet() .. "!" end, add = function(_, n) return raft:propose(n + 1) end }
end }]],
  rates = [[
local M = {}
local STEPS = { 10, 20 } --
function M.of(n) return n < STEPS[1] and M.bonus or 0 end --
function M.unused() return 99 end
return M]],
}

-- Returns nil if the script fails.
local function fingerprint_of(files, data, fee)
  local modules = collections.merge({}, files)
  modules.script = nil
  local release = releases.decode(releases.encode {
    file = "bank.lua", text = files.script, modules = modules, files = {}, revision = 0,
  })
  local code = codes.load("bank.lua", function(path) return releases.script(release, path) end)
  if not code then
    return nil
  end
  local self, fingerprinter, version = { state = {}, serve = function() end }, nil, nil
  self.settings = settings.view(function() return { fee = fee or 1 } end)
  function self.replicate(_, machine)
    fingerprinter, version = fingerprints.begin(code, machine), machine.version or 1
    if data then
      machine.restore(data)
    end
    fingerprinter:note_restored()
  end
  local result = pcall(code.start, self) and fingerprinter and fingerprinter:finish(version) or nil
  code.resources:discard()
  rawset(string, "doubled", nil)
  return result
end

local function edit(files, name, from, to)
  local edited, first, last = collections.merge({}, files), files[name]:find(from, 1, true)
  edited[name] = files[name]:sub(1, assert(first, from) - 1) .. to .. files[name]:sub(last + 1)
  return edited
end

-- The planted bugs of `lunode test --mutate`, and a change of each number.
local function each_mutant(fn)
  for name, text in pairs(FILES) do
    local lines, list, at = {}, mutants.list(text), 0
    for line in text:gmatch "[^\n]*" do
      lines[#lines + 1] = line
      for from, to in line:gmatch "()%f[%w]%d+()" do
        list[#list + 1] = { line = #lines, from = at + from, to = at + to - 1, text = "77", what = "a number" }
      end
      at = at + #line + 1
    end
    for _, mutant in ipairs(list) do
      local files = collections.merge({}, FILES)
      files[name] = mutants.apply(text, mutant)
      local result = not mutant.is_global and fingerprint_of(files)
      if result then
        fn(lines[mutant.line], result, ("%s in: %s"):format(mutant.what, lines[mutant.line]))
      end
    end
  end
end

local function machine(before, apply, after)
  return { script = ([[
%s
return require("lunode.node").define { name = "bank", start = function(self)
  self:replicate { state = {}, apply = %s }
  %s
end }]]):format(before, apply, after or "") }
end

describe("the fingerprint of a release", function()
  local original

  setup(function() original = fingerprint_of(FILES) end)

  it("changes with all that `apply` reaches, and has one equal half after any other change", function()
    local counts = { reached = 0, body = 0, handler = 0 }
    each_mutant(function(line, result, text)
      local place = line:find "%-%-$" and "reached" or line:find "^      %S" and "body"
        or (line:find "greet" or line:find "unused" or line:find "snapshot") and not text:find "`local" and "handler"
      if place then
        counts[place] = counts[place] + 1
        assert.equal(place == "handler", fingerprints.has_same_apply(result, original), text)
        assert.equal(place ~= "reached", fingerprints.is_compatible(result, original), text)
      end
    end)
    assert.is_true(counts.reached > 40 and counts.body > 3 and counts.handler > 4)
  end)

  it("changes with a string, a key, a library's function and a setting", function()
    for from, to in pairs { ['"yes"'] = '"no"', ["[true]"] = "[false]", ['"|"'] = '"/"', ["0.5"] = "0.25" } do
      assert.is_false(fingerprints.is_compatible(fingerprint_of(edit(FILES, "script", from, to)), original), from)
    end
    assert.is_false(fingerprints.has_same_apply(fingerprint_of(FILES, nil, 2), original))
  end)

  it("changes with a value that `apply` reaches indirectly", function()
    for _, case in ipairs {
      { "local t = setmetatable({}, { __index = { fee = N } })", "function() return t.fee end" },
      { "local t = setmetatable({}, { __newindex = function() return N end })", "function() t.fee = 0 end" },
      { "local function f(n) return n > 0 and f(n - 1) or N end", "function() return f(3) end" },
      { "local t = { fee = N } t.self = t", "function() return t end" },
      { "local t = { a = {}, b = N }", "function(key) local u = t local v = u.a return v, u[key] end" },
      { "local t = N < 2 and { a = { b = 1 }, c = 1 } or { a = { b = 1, c = 1 } }", "function() return t end" },
      { "local a = {} local t = { a, N < 2 and a or {} }", "function() return t end" },
      { "string.doubled = N < 2 and string.lower or string.upper", "function(text) return text:doubled() end" },
      { "", 'function() return N < 2 and require("lunode.json") or require "lunode.msgpack" end' },
      { "", 'function() return require("lunode.json").encode(N) end' },
      { "local t = { fee = 0 }", "function() return t end", "t.fee = N < 2 and 0 or nil" },
    } do
      local function with(n)
        return fingerprint_of { script = machine(table.unpack(case)).script:gsub("%f[%w]N%f[%W]", n) }
      end
      assert.is_true(fingerprints.has_same_apply(with "1", with "1"), case[1])
      assert.is_false(fingerprints.has_same_apply(with "1", with "2"), case[1])
    end
  end)

  it("covers an `apply` that a helper defines, or that `start` replaces later, but not the table `state`", function()
    local files = { script = [[
      local function open(self)
        local machine = { state = { data = 1 } }
        function machine.apply() return machine.state, 2 end
        self:replicate(machine)
        return machine
      end
      return require("lunode.node").define { name = "bank", start = function(self)
        local machine = open(self) -- later
      end }]] }
    local function compare(how, from, to)
      return fingerprints[how](fingerprint_of(files), fingerprint_of(edit(files, "script", from, to)))
    end
    assert.is_true(compare("has_same_apply", "data = 1", "data = 3"))
    assert.is_true(compare("is_compatible", "state, 2", "state, 3"))
    assert.is_false(compare("has_same_apply", "-- later", "machine.apply = print"))
  end)

  it("tells one table with two names from two equal tables", function()
    local apply = "function() a.n = 1 return b.n end"
    assert.is_false(fingerprints.is_compatible(fingerprint_of(machine("local a = {} local b = a", apply)),
      fingerprint_of(machine("local a = {} local b = {}", apply))))
  end)

  it("depends neither on the machine's data, nor on comments and lines", function()
    assert.matches("^%x+ %x+$", original)
    assert.equal(original, fingerprint_of(FILES, 42))
    assert.equal(original, fingerprint_of(edit(FILES, "script", "local round", "-- a comment\n\nlocal round")))
  end)

  it("does not depend on a large table that `restore` has filled", function()
    local files = edit(edit(FILES, "script", "rows.step = 4", ""), "script", "restore = function(state)",
      "restore = function(state) for i = 1, state do rows[i] = i end")
    assert.matches("^%x+ ", fingerprint_of(files, 60000))
    assert.equal(fingerprint_of(files), fingerprint_of(files, 60000))
  end)

  it("has no first half if `apply` reaches something that cannot be described", function()
    for _, value in ipairs {
      "coroutine.create(print)", "coroutine.wrap(print)", "{ [{}] = 1 }", '{ ("x"):rep(60000):byte(1, -1) }',
    } do
      local result = fingerprint_of(machine("local value = " .. value, "function() return value end"))
      assert.matches("^%- %x+$", result, value)
      assert.is_false(fingerprints.looks_the_same(result, result))
    end
  end)

  it("only looks the same if `apply` reaches something whose effect cannot be seen", function()
    for _, value in ipairs {
      "require", "load", "io.open", "io.stdout", 'require("lunode.file").read', '("x"):gmatch "x"',
      'require("lunode.task").handler(print)', 'require("lunode.msgpack").ext(1, "")',
    } do
      local files = machine("local value = " .. value, "function() return value, 7 end")
      local result = fingerprint_of(files)
      assert.is_false(fingerprints.has_same_apply(result, result), value)
      assert.is_true(fingerprints.looks_the_same(result, fingerprint_of(files)), value)
      assert.is_false(fingerprints.looks_the_same(result, fingerprint_of(edit(files, "script", "7", "8"))), value)
    end
    for _, call in ipairs { "_ENV", 'require "lunode.file"', 'require("lunode.json" .. x)' } do
      local result = fingerprint_of(machine("", ("function(x) return %s end"):format(call)))
      assert.is_false(fingerprints.has_same_apply(result, result), call)
    end
  end)

  it("looks different after a change of a module that `apply` requires, or of its fields", function()
    local files = machine('require("rates").fee = 3 local other = 5', "function(name) return require(name).fee end")
    files.rates, files.late = "return {}", "return { fee = 4 }"
    local function looks_the_same(...)
      return fingerprints.looks_the_same(fingerprint_of(files), fingerprint_of(edit(files, ...)))
    end
    assert.is_false(looks_the_same("script", "3", "6"))
    assert.is_false(looks_the_same("late", "4", "6"))
    assert.is_true(looks_the_same("script", "5", "6"))
  end)

  it("tells whether `apply` can see the lines in its error messages", function()
    local catching = fingerprint_of(machine("", "function() return pcall(error) end"))
    assert.same({ true, false }, { fingerprints.sees_lines(catching), fingerprints.sees_lines(original) })
    assert.is_true(fingerprints.has_same_apply(catching, catching))
  end)

  it("compares an `apply` that uses lunode's modules and objects", function()
    assert.matches("^%x+ ", fingerprint_of(machine([[local task, json = require "lunode.task", require "lunode.json"
      local changed = task.event()]], "function(...) changed:resolve() print(json.encode(...)) task.spawn(error) end")))
  end)

  it("keeps its second half wherever `apply` is defined, unless a handler calls it", function()
    local function is_compatible(files, name)
      return fingerprints.is_compatible(fingerprint_of(files), fingerprint_of(edit(files, name or "script", "1", "2")))
    end
    local named = "local function run() return 1 end"
    assert.is_true(is_compatible(machine("", "function() return 1 end")))
    assert.is_true(is_compatible(machine(named, "run")))
    assert.is_false(is_compatible(machine(named, "run", "self:serve { check = function() return run() end }")))
    for handler, expected in pairs { ["rules.other"] = true, ["rules.run"] = false } do
      local call = ("self:serve { check = function() %s() end }"):format(handler)
      local files = machine('local rules = require "rules"', "rules.run", call)
      files.rules = "local M = {} function M.run() return 1 end return M"
      assert.equal(expected, is_compatible(files, "rules"))
    end
  end)

  it("has no second half if a handler in a third file calls `apply`", function()
    local files = machine('local rules, handlers = require "rules", require "handlers"', "rules.run")
    files.rules = "local M = {} function M.run() return 1 end return M"
    files.handlers = 'local rules = require "rules" return { check = function() return rules.run() end }'
    assert.matches(" %-$", fingerprint_of(files))
  end)

  it("changes with an operator that the script gives to strings", function()
    local function with_operator(n)
      local result = fingerprint_of(machine(("getmetatable('').__shl = function() return %d end"):format(n), "print"))
      getmetatable("").__shl = nil
      return result
    end
    assert.is_true(fingerprints.has_same_apply(with_operator(1), with_operator(1)))
    assert.is_false(fingerprints.has_same_apply(with_operator(1), with_operator(2)))
  end)

  it("matches nothing if it is missing or malformed", function()
    for _, other in ipairs { false, 3, {}, "", "- -" } do
      assert.is_false(fingerprints.is_compatible(other, "- -"))
      assert.is_false(fingerprints.is_compatible(other, original))
    end
    assert.is_false(fingerprints.is_compatible(original, nil))
  end)
end)
