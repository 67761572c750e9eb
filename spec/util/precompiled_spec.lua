local cleanup = require "lunode.test.cleanup"
local fs = require "lunode.util.fs"
local hash = require "lunode.hash"
local lunode = require "spec.support.lunode"
local precompiled = require "lunode.util.precompiled"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

local function run(command)
  local code, out, err = process.run(command)
  assert.equal(0, code, out .. err)
  return out
end

describe("the bytecode of lunode's modules", function()
  local SOURCE = 'local word = "old"\nreturn function()\n  error(word)\nend\n'
  local bin, module, bytecode, script

  local function precompile()
    run { bin, "run", "share/dev/precompile.lua" }
  end

  -- A copy of the build, with one more module. Its binary has no embedded modules.
  setup(function()
    local prefix, build = tmp.dir() .. "/" .. ("long"):rep(40), lunode.bin:match "^(.*)/bin/[^/]*$"
    local modules = prefix .. "/bin/../share/lua/5.4"
    bin, module = prefix .. "/bin/lunode", modules .. "/lunode/extra.lua"
    bytecode = modules .. "/lunode_bytecode/extra.luac"
    run { "install", "-D", build .. "/bare/lunode_bare", bin }
    run { "mkdir", "-p", prefix .. "/share/lua/5.4" }
    run { "cp", "-RL", build .. "/share/lua/5.4/lunode", build .. "/share/lua/5.4/lunode_bytecode", modules }
    tmp.write(module, SOURCE)
    precompile()
    script = tmp.write(tmp.dir() .. "/script.lua", [[
      require "lunode.sim"
      local plain_load = load
      function _G.load(chunk, name, ...)
        if name == "@" .. package.searchpath("lunode.extra", package.path) then print "compiled" end
        return plain_load(chunk, name, ...)
      end
      local function main()
        local fail = require "lunode.extra"
        print(debug.getinfo(fail).source, (select(2, pcall(fail)):match "extra.lua:.*"))
      end
      main()
      local world = require("lunode.sim").new { seed = 1 }
      local node = world:node("a", main)
      world:run(1)
      io.write(node:output())
    ]])
  end)

  before_each(function()
    local contents = assert(tmp.read(bytecode))
    cleanup.add(function()
      tmp.write(module, SOURCE)
      tmp.write(bytecode, contents)
    end)
  end)

  -- In a process and in a simulated node.
  local function assert_loads(word, is_compiled)
    local expected = ("%s@%s\textra.lua:3: %s\n"):format(is_compiled and "compiled\n" or "", module, word)
    assert.equal(expected:rep(2), run { bin, "run", script })
  end

  it("is loaded in place of the source, with the source's path and lines", function()
    assert_loads("old", false)
  end)

  it("is ignored after an edit that keeps the size and the time, until the next build", function()
    local contents, reference = tmp.read(bytecode), tmp.dir() .. "/time"
    run { "touch", "-r", module, reference }
    tmp.write(module, (SOURCE:gsub("old", "new")))
    run { "touch", "-r", reference, module }
    assert_loads("new", true)
    assert.equal(contents, tmp.read(bytecode))
    precompile()
    assert_loads("new", false)
  end)

  it("is ignored if it is corrupt, truncated or missing", function()
    local contents = assert(tmp.read(bytecode))
    for _, corrupt in ipairs { contents:gsub("old", "bad"), contents:sub(1, -20), "" } do
      tmp.write(bytecode, corrupt)
      assert_loads("old", true)
    end
    assert(os.remove(bytecode))
    assert_loads("old", true)
  end)

  it("is ignored if it is intact, but for another version of Lua", function()
    local dump = assert(tmp.read(bytecode)):sub(1, -9):gsub("^\27Lua\x54", "\27Lua\x55")
    tmp.write(bytecode, dump .. string.pack("<i8", hash.of(0, SOURCE, dump)))
    assert_loads("old", true)
  end)

  it("is deleted by the build when its source is gone", function()
    assert(os.remove(module))
    precompile()
    assert.is_nil(fs.kind(bytecode))
  end)

  it("equals what the compiler makes of the source", function()
    local path = assert(package.searchpath("lunode.sim.world", package.path))
    local text = assert(tmp.read(path))
    local factory = assert(precompiled.load_factory(path, text))
    assert.is_true(string.dump(assert(load(text, "@" .. path))) == string.dump(factory {}))
  end)
end)
