-- C source for any release still compiles and links, and a program is loaded only with a library of its layouts.

local api = require "spec.released.c_api"
local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local sorted = require "lunode.sorted"
local tmp = require "lunode.test.tmp"

local LIBRARY = lunode.bin:gsub("bin/lunode$", "liblunode.so")
local CMAKE = tmp.read "CMakeLists.txt"

local headers = {}
for path in CMAKE:match "set%(CORE_HEADERS(.-)%)":gmatch "%S+" do
  headers[#headers + 1] = path
end

local function recorded(soname)
  local items, released = {}, api.released()
  for _, item in ipairs(sorted.keys(released)) do
    if not soname or released[item].soname == soname then
      table.insert(items, item)
    end
  end
  assert(#items > 200, "record the new soname with c_api.lua")
  return items
end

local function build(items)
  local code, _, err = api.compile(headers, api.program(items), "-Werror", "-Wno-format-security", LIBRARY,
    "-Wl,--allow-shlib-undefined", "-o", tmp.dir() .. "/program")
  return code == 0, err
end

describe("the C library", function()
  it("builds a program that uses every function, constant and field of each release", function()
    assert(build(recorded()))
  end)

  it("does not build one that calls a function with other arguments", function()
    assert.matches("too few arguments", select(2, build { "function ln_store_close() void" }))
  end)

  it("has the layouts, signatures and values that were recorded for its soname", function()
    local current, changed = {}, {}
    for _, item in ipairs(api.list(headers)) do
      current[item] = true
    end
    for _, item in ipairs(recorded(CMAKE:match "SOVERSION (%d+)")) do
      changed[#changed + 1] = not current[item] and item or nil
    end
    assert.equal("", table.concat(changed, "\n"), "these have changed: raise SOVERSION, and record the new soname")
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
