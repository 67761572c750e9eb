-- The binary's Lua compiles the programs that the Lua of Debian 12 or 13 compiles wrongly.
-- luacheck: ignore 512 (each loop ends with its break)

local lunode = require "spec.support.lunode"
local store = require "lunode.store"
local tmp = require "lunode.test.tmp"

-- Lua 5.4.4 later closes whatever has taken the place of the loop's closing value on the stack.
describe("a break in a loop whose variable a closure uses", function()
  it("closes the loop's value at once, and nothing else", function()
    local events = {}
    local function closable(name)
      return setmetatable({}, { __close = function() events[#events + 1] = name end })
    end
    local function leave()
      for _, value in next, { 1, 2 }, nil, closable "closed" do
        assert(pcall(function() return value end))
        break
      end
      events[#events + 1] = "left"
      local _, _, _, _ = nil, nil, nil, closable "a bystander"
    end
    leave()
    assert.same({ "closed", "left" }, events)
  end)

  it("does not raise in a call after a scan", function()
    local db <close> = assert(store.open(tmp.dir() .. "/data"))
    db:put("job/1", "mail")
    db:put("job/2", "print")
    local function take_first()
      local taken
      for key, value in db:scan("job/", "job0") do
        taken = key
        assert(pcall(function() return value:upper() end))
        break
      end
      db:delete(taken)
      return ("%s of %d, %s"):format(taken, 2, "done")
    end
    assert.equal("job/1 of 2, done", take_first())
    db:commit()
  end)

  it("does not close a file that is opened after io.lines", function()
    local path = tmp.write(tmp.dir() .. "/lines", "one\ntwo\n")
    local function reopen()
      for line in io.lines(path) do
        assert(pcall(function() return line end))
        break
      end
      local _, _, _, file = nil, nil, nil, io.open(path)
      return file
    end
    local file <close> = reopen()
    assert.equal("file", io.type(file))
  end)
end)

-- Up to Lua 5.4.7, a true comparison leaves the key's register as it was.
describe("a comparison as the key of an upvalue's table", function()
  local labels = { [true] = "up", [false] = "down" }

  it("reads the value of its result", function()
    local function label(state) return labels[state == "open"] end
    assert.same({ "up", "down" }, { label "open", label "closed" })
  end)
end)

describe("lunode version", function()
  it("names a release of Lua from 5.4.9 on", function()
    local _, out = lunode.run { "version" }
    assert.is_true(tonumber(out:match "%(Lua 5%.4%.(%d+)%)" or 0) >= 9, out)
  end)
end)
