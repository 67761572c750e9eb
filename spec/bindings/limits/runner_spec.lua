-- lunode.runner: calls under limits, suspended wherever they are; and the guarded string functions against Lua's own.

local prng = require "spec.support.prng"
local runners = require "lunode.runner"

local MANY, MUCH = 10000000, 32 << 20

local function frozen()
  return 0
end

-- Returns what runner:call returns, and the number of slices that it took.
local function run(fn, instructions, clock, seconds, memory)
  local runner, results
  runner = runners.new(function()
    results = table.pack(runner:call(fn))
  end, clock or frozen)
  runner:limit(instructions or MANY, memory or MUCH, seconds or 1000)
  local slices = 1
  while not runner:resume() do
    slices = slices + 1
    collectgarbage "step"
  end
  runner:close()
  return results, slices
end

local function endless()
  while true do end
end

local guarded = { find = string.find, match = string.match, gmatch = string.gmatch, gsub = string.gsub }
local tables = { move = table.move }
guarded.rep = string.rep
runners.guard(guarded, tables)

describe("a runner", function()
  it("returns the results of a call, or its error with a traceback", function()
    assert.same({ true, 1, nil, 3, n = 4 }, (run(function() return 1, nil, 3 end)))
    local results = run(function() error("broken", 0) end)
    assert.same({ false, "broken" }, { results[1], results[2] })
    assert.matches("^stack traceback:", results[3])
    assert.is_nil(results[4])
    assert.matches("attempt to yield", run(coroutine.yield)[2])
  end)

  it("lists only the first levels of a stack that has overflowed", function()
    local function recurse()
      return 1 + recurse()
    end
    local results = run(recurse, nil, nil, nil, 1 << 30)
    assert.matches("stack overflow", results[2])
    assert.matches("^stack traceback:\n\t.*runner_spec.lua:%d+: in function 'recurse'.*more than 10000", results[3])
  end)

  it("suspends a call in a comparator, a nested coroutine and a pattern match", function()
    local function count()
      for _ = 1, 5000000 do end
      return true
    end
    for _, fn in ipairs {
      function() table.sort({ 1, 2 }, function() return not count() end) return true end,
      function() return coroutine.wrap(count)() end,
      function() return guarded.match("a" .. (" "):rep(3000) .. "b", "^%s*(.-)%s*$") ~= nil end,
    } do
      local results, slices = run(fn)
      assert.same({ true, true, n = 2 }, results)
      assert.is_true(slices > 1)
    end
  end)

  it("ends a slice by the clock, and a call by its processor time", function()
    local now = 0
    local function clock()
      now = now + 1
      return now
    end
    local results, slices = run(function() for _ = 1, 1000 do end end, nil, clock)
    assert.is_true(results[1] and slices >= 10)
    assert.equal("seconds", run(endless, math.maxinteger, frozen, 0.01)[4])
  end)

  it("ends a call that runs too long, whatever it catches", function()
    local function tree()
      coroutine.resume(coroutine.create(tree))
      coroutine.resume(coroutine.create(tree))
    end
    for i, fn in ipairs {
      endless,
      function() while true do pcall(endless) end end,
      function() xpcall(endless, endless) end,
      function() while true do coroutine.resume(coroutine.create(endless)) end end,
      tree,
      function() pcall(guarded.match, ("a"):rep(100), ("a*"):rep(20) .. "b") end,
      function() tables.move({}, 1, math.maxinteger - 1, 2) end,
    } do
      local results = run(fn, 100000)
      assert.same({ i, false, "instructions" }, { i, results[1], results[4] })
    end
    assert.same({ true, "", n = 2 }, (run(function() return guarded.rep("", math.maxinteger) end)))
  end)

  it("repeats strings as Lua does", function()
    for times = -1, 9 do
      assert.equal(("abc"):rep(times), run(function() return guarded.rep("abc", times) end)[2])
    end
  end)

  it("limits the memory that a call keeps, not its garbage", function()
    local list = { ("x"):rep(100000):byte(1, -1) }
    for _, fn in ipairs {
      function() return ("x"):rep(1 << 30) end,
      function()
        local kept = {}
        while true do kept[#kept + 1] = { table.unpack(list) } end
      end,
    } do
      assert.equal("bytes", run(fn)[4])
    end
    assert.is_true(run(function()
      local text = ("x"):rep(1 << 20)
      for i = 1, 100 do assert(#(text .. i) > 0) end
    end)[1])
  end)

  it("does not raise the memory limit by the garbage of earlier code", function()
    local earlier = { ("x"):rep(2 * MUCH) }
    assert.equal("bytes", run(function()
      table.remove(earlier)
      collectgarbage()
      return ("x"):rep(MUCH + 1)
    end)[4])
  end)

  it("does not count the garbage that is collected while a call is suspended", function()
    local runner, results
    runner = runners.new(function()
      results = { runner:call(function()
        for _ = 1, 8 do
          local held = { ("x"):rep(MUCH // 4) }
          table.remove(held)
          for _ = 1, 2100000 do end -- longer than a slice
        end
      end) }
    end, frozen)
    runner:limit(10 * MANY, MUCH, 1000)
    collectgarbage()
    while not runner:resume() do
      collectgarbage()
    end
    runner:close()
    assert.same({ true }, results)
  end)

  it("can be dropped while it is suspended", function()
    local runner
    runner = runners.new(function() runner:call(endless) end, frozen)
    runner:limit(MANY, MUCH, 1000)
    assert.is_false(runner:resume())
    runner:close()
    assert.has_error(function() runner:resume() end, "runner is closed")
    runner = nil
    collectgarbage()
  end)
end)

describe("a guarded string function", function()
  local ITEMS = {
    "a", "b", ".", "%a", "%d", "%s", "%g", "%S", "%z", "[ab]", "[^a]", "[a-c%d]", "[]]", "\0", "[\0]", "*", "+", "-",
    "?", "(", ")", "()", "(a*)", "(.)", "%1", "%2", "^", "$", "%bab", "%f[%w]", "%", "[", "%b", "%.", "z",
  }
  local CHARACTERS = { "a", "a", "b", "c", "1", " ", "\0", "]", ".", "z", "^" }
  local REPLACEMENTS = { "", "x", "%0%0", "%1", "%%", "%", "%x", "%3", { a = "A", b = false, c = {} }, string.upper }

  local function all(library, text, pattern, replacement, at)
    local function attempt(...)
      local results = table.pack(pcall(...))
      return results[1] and results or "error"
    end
    return {
      attempt(library.find, text, pattern, at), attempt(library.find, text, pattern, at, true),
      attempt(library.match, text, pattern, at), attempt(library.gsub, text, pattern, replacement, at),
      attempt(function()
        local found = {}
        for first, second in library.gmatch(text, pattern, at) do
          found[#found + 1] = { first, second }
        end
        return found
      end),
    }
  end

  it("gives the same results as Lua's own", function()
    local random = prng.new(1)
    local function some(list, most)
      local parts = {}
      for i = 1, random:int(0, most) do
        parts[i] = random:pick(list)
      end
      return table.concat(parts)
    end
    local cases, counted = {}, {}
    for i = 1, os.getenv "LUNODE_FULL" and 20000 or 3000 do
      local at = i % 2 == 0 and random:int(-9, 11) or nil
      cases[i] = { some(CHARACTERS, 8), some(ITEMS, 4), random:pick(REPLACEMENTS), at }
    end
    local runner
    runner = runners.new(function()
      for i, case in ipairs(cases) do
        counted[i] = select(2, runner:call(all, guarded, table.unpack(case, 1, 4)))
      end
    end, frozen)
    runner:limit(MANY, MUCH, 1000)
    repeat until runner:resume()
    for i, case in ipairs(cases) do
      assert.same({ case, all(string, table.unpack(case, 1, 4)) }, { case, counted[i] })
    end
  end)
end)
