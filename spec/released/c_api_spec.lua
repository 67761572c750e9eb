-- C source for the last release still compiles and links, unless the changelog names the break. A program is loaded
-- only with a library of its layouts.

local api = require "spec.released.c_api"
local changelog = require "spec.released.changelog"
local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

local LIBRARY = lunode.bin:gsub("bin/lunode$", "liblunode.so")
local CMAKE = tmp.read "core/library.cmake"

local headers = {}
for path in CMAKE:match "set%(CORE_HEADERS(.-)%)":gmatch "%S+" do
  headers[#headers + 1] = path
end

local function build(items)
  local code, _, err = api.compile(headers, api.program(items, changelog.mentions), "-Werror", "-Wno-format-security",
    LIBRARY, "-Wl,--allow-shlib-undefined", "-o", tmp.dir() .. "/program")
  return code == 0, err
end

describe("the C library", function()
  it("builds a program that uses every function, constant and field of the last release", function()
    local items = api.released()
    assert.is_true(#items > 200)
    assert(build(items))
  end)

  it("does not build one that calls a function with other arguments", function()
    assert.matches("too few arguments", select(2, build { "function ln_store_close() void" }))
  end)

  it("has the layouts, signatures and values of the last release, or a higher soname", function()
    local current, changed = {}, {}
    for _, item in ipairs(api.list(headers)) do
      current[item] = true
    end
    local items, soname = api.released()
    for _, item in ipairs(items) do
      changed[#changed + 1] = not current[item] and item or nil
    end
    local expected = changed[1] and soname + 1 or soname
    assert.equal(expected, tonumber(CMAKE:match "SOVERSION (%d+)"), "changed:\n" .. table.concat(changed, "\n"))
  end)

  it("exports only functions that its headers declare", function()
    local declared = table.concat(api.list(headers), "\n")
    local code, symbols = process.run { "nm", "--dynamic", "--defined-only", LIBRARY }
    assert.equal(0, code)
    assert.matches(" T ln_store_open\n", symbols)
    for name in symbols:gmatch " T (%S+)" do
      assert.is_truthy(declared:find("function " .. name .. "(", 1, true), name)
    end
  end)
end)
