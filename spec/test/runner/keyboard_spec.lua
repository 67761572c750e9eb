-- A debugger in a spec gets the terminal with `lunode test --interactive`.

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
    local screen = terminal.start { lunode.bin, "test", "--interactive", "--jobs", "2", "a_spec.lua", cwd = dir }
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

  it("reads nothing without the option, so a prompt takes its default", function()
    local screen = terminal.start { lunode.bin, "test", "a_spec.lua", cwd = dir, env = { CI = false } }
    assert.equal(0, screen:ended())
    screen:wait "read nil and nil"
  end)

  it("is not run with the option and a pipe, or beside another file", function()
    local code, _, err = lunode.run { "test", "--interactive", "a_spec.lua", cwd = dir, stdin = "one\ntwo\n" }
    assert.equal(2, code)
    assert.matches("needs one spec file, and a terminal", err)
    tmp.write(dir .. "/b_spec.lua", 'it("passes", function() end)')
    assert.equal(2, terminal.start { lunode.bin, "test", "--interactive", ".", cwd = dir }:ended())
  end)
end)
