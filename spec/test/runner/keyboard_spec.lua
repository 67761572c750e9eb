-- A debugger in a spec gets the terminal if `lunode test` runs one file.

local lunode = require "spec.support.lunode"
local terminal = require "spec.support.terminal"
local tmp = require "lunode.test.tmp"

local SPEC = [[it("stops", function()
  assert.same({ "", "" }, { io.read "a", io.popen "cat":read "a" })
  local stdin = io.stdin
  io.stdin = io.tmpfile()
  io.stdin:write "prepared":seek "set"
  assert.equal("prepared", io.stdin:read())
  io.stdin = stdin
  io.write "first> "
  local first = io.read()
  io.stderr:write "second> "
  print(("read %s and %s"):format(first, io.stdin:read()))
  debug.debug()
  require("lunode.task").sleep(0.01)
end)]]

describe("a spec", function()
  local dir
  before_each(function()
    dir = tmp.dir()
    tmp.write(dir .. "/a_spec.lua", SPEC)
  end)

  it("reads the terminal, behind its prompts", function()
    local screen = terminal.start { lunode.bin, "test", "--jobs", "2", "a_spec.lua", cwd = dir, env = { CI = false } }
    screen:wait "a_spec.lua reads the terminal"
    screen:wait "first>"
    screen:run "one"
    screen:wait "second>"
    screen:run "two"
    screen:wait "lua_debug>"
    screen:run "print(6 * 7)"
    screen:wait "42"
    screen:run "error(('x'):rep(3))"
    screen:wait "xxx"
    screen:run "cont"
    assert.equal(0, screen:ended())
    screen:wait "read one and two"
  end)

  it("reads nothing from a pipe, in a run of several files, or in CI", function()
    local _, out = lunode.run { "test", "a_spec.lua", cwd = dir, stdin = "one\ntwo\n" }
    assert.matches("read nil and nil", out)
    tmp.write(dir .. "/b_spec.lua", 'it("passes", function() end)')
    for file, ci in pairs { ["b_spec.lua"] = false, ["--strict"] = "true" } do
      local screen = terminal.start { lunode.bin, "test", "a_spec.lua", file, cwd = dir, env = { CI = ci } }
      assert.equal(0, screen:ended())
      screen:wait "read nil and nil"
    end
  end)
end)
