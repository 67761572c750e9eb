-- A script as `lunode run` runs it, and as a node of a simulated world: both print the same, mistakes included.

local lunode = require "spec.support.lunode"
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local MISTAKES = [==[
local loop, task = require "lunode.loop", require "lunode.task"
local tcp_client, tcp_server = require "lunode.tcp_client", require "lunode.tcp_server"
local server = assert(tcp_server.listen("127.0.0.1", 0, {}))
local timer <close> = loop.timer(1000, print)
local mistakes = {
  function() loop.timer("x", print) end,
  function() loop.timer(1) end,
  function() loop.defer(4) end,
  function() loop.random(1.5, 2) end,
  function() loop.random(2, 1) end,
  function() loop.signal("X", print) end,
  function() loop.on_error(1) end,
  function() timer:again("x") end,
  function() timer.close({}) end,
  function() timer:nonsense() end,
  function() loop.nonsense() end,
  function() require {} end,
  function() for _ in pairs(nil) do end end,
  function() next(nil) end,
  function() setmetatable(1, {}) end,
  function() setmetatable({}) end,
  function() ("x"):rep({}) end,
  function() string.format("%d", "x") end,
  function() ("%d"):format({}) end,
  function() ("x"):nonsense() end,
  function() table.sort({ 1, 2 }, 4) end,
  function() table.sort { 1, "a" } end,
  function() coroutine.wrap(function() error "in it" end)() end,
  function() xpcall(print, 4) end,
  function() pcall() end,
  function() load({}) end,
  function() io.write({}) end,
  function() warn({}) end,
  function() os.exit("x") end,
  function() tcp_client.connect("127.0.0.1", 1, 4) end,
  function() tcp_server.listen("127.0.0.1", 0, "x") end,
  function() server:nonsense() end,
  function() task.sleep("x") end,
  function() task.spawn() end,
  function() local x = {} return x + 1 end,
}
for i, mistake in ipairs(mistakes) do
  print(i, pcall(mistake))
end
for i, mistake in ipairs(mistakes) do
  print(i, xpcall(mistake, function(err) return "handled: " .. err end))
end
timer:close()
server:close()
loop.on_error(function(text) print((text:gsub("\n.*", ""))) end)
loop.defer(function() loop.timer("x") end)
]==]

describe("a script", function()
  local dir

  before_each(function()
    dir = tmp.dir()
  end)

  -- What it prints, alike in both worlds. It gets the directory of its files.
  local function output(text)
    local path = tmp.write(dir .. "/main.lua", text)
    local code, real, err = lunode.run { "run", path, dir }
    assert.same({ 0, "" }, { code, err })
    local world = sim.new()
    local node = world:node("n", path, { dir })
    world:run(5)
    assert.equal(real, node:output())
    return real
  end

  it("finds modules where its package.path says", function()
    tmp.write(dir .. "/settings.lua", "return 'found ' .. ...")
    assert.equal("found settings\n", output 'package.path = (...) .. "/?.lua" print((require "settings"))')
  end)

  it("cannot wait in a module while that is loaded", function()
    tmp.write(dir .. "/waits.lua", "require('lunode.task').sleep(0.01)")
    assert.matches("^false\t[^\n]*waits.lua:1: a task cannot wait [^\n]*\nfalse\n$", output [[
      package.path = package.path .. ";" .. (...) .. "/?.lua"
      require("lunode.task").spawn(function()
        local ok, err = pcall(require, "waits")
        print(ok, err:match "[^\n]*")
        print(package.loaded.waits ~= nil)
      end)
    ]])
  end)

  it("cannot sort a long list by an invalid order", function()
    assert.matches("invalid order function", output [[
      local list = { ("x"):rep(500):byte(1, -1) }
      print(pcall(function() table.sort(list, function(a, b) return a <= b end) end))
    ]])
  end)

  it("uses the __pairs of a protected metatable, and loads a module again that has returned false", function()
    assert.equal("1\t7\nloads\nloads\n", output [[
      local object = setmetatable({}, { __metatable = false, __pairs = function() return ipairs { 7 } end })
      for key, value in pairs(object) do print(key, value) end
      function package.preload.m() return print "loads" or false end
      return require "m" or require "m" or nil
    ]])
  end)

  it("exits with the low byte of its status", function()
    local path, world = tmp.write(dir .. "/main.lua", "assert(not pcall(os.exit, 1.5)) os.exit(259)"), sim.new()
    local node = world:node("n", path)
    world:run(1)
    assert.same({ 3, 3 }, { node.exit_code, (lunode.run { "run", path }) })
  end)

  it("is told its mistakes in the same words, and where they are", function()
    local told = output(MISTAKES)
    assert.equal(2 * 35 + 1, select(2, told:gsub("\n", "")))
  end)
end)
