-- lunode.limit: what a call may do is counted, and the count is the same each time.

local limit = require "lunode.limit"

local MANY, MUCH = 100000, 32 << 20

-- What limit.call gives for a function, without the traceback.
local function outcome(fn, ...)
  local results = table.pack(limit.call(MANY, MUCH, fn, ...))
  if not results[1] then
    assert.truthy(results[3]:find("^stack traceback:"))
    table.remove(results, 3)
  end
  return results
end

local function endless()
  while true do end
end

describe("limit.call", function()
  it("gives what the function returns or raises", function()
    local function same(...) return ... end
    assert.same({ true, 1, nil, 3, n = 4 }, outcome(same, 1, nil, 3))
    assert.same({ true, n = 1 }, outcome(same))
    local value = {}
    assert.equal(value, outcome(error, value)[2])
    assert.same({ false, "x" }, { table.unpack(outcome(error, "x", 0), 1, 2) })
    assert.equal(50001, outcome(table.unpack, {}, 1, 50000).n)
  end)

  it("ends what runs too long, whatever it catches", function()
    for _, fn in ipairs {
      endless,
      function() while true do pcall(endless) end end,
      function() while true do coroutine.wrap(function() pcall(endless) endless() end)() end end,
      function() error(setmetatable({}, { __tostring = endless })) end,
      function()
        local x <close> = setmetatable({}, { __close = endless })
        endless(x)
      end,
    } do
      local results = outcome(fn)
      assert.is_false(results[1])
      assert.is_true(results[3] == "instructions" or type(results[2]) == "table")
    end
  end)

  it("ends what makes too much, whatever it catches", function()
    for _, fn in ipairs {
      function() return ("x"):rep(1 << 30) end,
      function() return pcall(string.rep, "x", 1 << 30) end,
      function()
        local text = ("x"):rep(1000)
        while true do text = text .. text end
      end,
      function()
        local list = {}
        for i = 1, 1000 do list[i] = ("x"):rep(1 << 20) end
        return #list
      end,
    } do
      local results = outcome(fn)
      assert.same({ false, "too many bytes", "bytes" }, { results[1], results[2], results[3] })
    end
    assert.is_true(outcome(string.rep, "x", 1 << 20)[1])
  end)

  it("comes to the same end each time, however full the memory is and wherever it is called from", function()
    local count
    local function work()
      count = 0
      while true do
        count = count + #tostring(count) % 2 + 1
      end
    end
    local function deep(level)
      return level == 0 and outcome(work)[3] or select(2, pcall(deep, level - 1))
    end
    assert.equal("instructions", outcome(work)[3])
    local first, ballast = count, {}
    for i = 1, 50000 do
      ballast[i] = "string " .. i
    end
    assert.equal("instructions", deep(100))
    assert.equal(first, count)
    assert.equal(50000, #ballast)
    ballast = {}
    collectgarbage()
    assert.equal("instructions", deep(3 + #ballast))
    assert.equal(first, count)
  end)

  it("does not let the function wait, nor call it again", function()
    assert.truthy(outcome(coroutine.yield)[2]:find("attempt to yield", 1, true))
    assert.truthy(outcome(limit.call, MANY, MUCH, endless)[2]:find("limit.call inside of limit.call", 1, true))
    assert.same({ true, 1, n = 2 }, outcome(math.abs, -1))
  end)
end)
