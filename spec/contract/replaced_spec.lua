-- Each function that the simulator replaces, with all combinations of some arguments: a script gets the same results
-- and errors under `lunode run` and in a simulated node. An error may name the type that it got in other words.

local lunode = require "spec.support.lunode"
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local SCRIPT = [==[
loop, store = require "lunode.loop", require "lunode.store"
local name, most, shows_types = ...
local ARGUMENTS = {
  "nil", "false", "0", "2", "2.0", "-1.5", '"2"', '"x"', '"%s"', '"@on"', "{ 1 }", "function() end",
  "setmetatable({}, { __name = 'thing' })", "setmetatable({}, { __metatable = 1, __tostring = type, __pairs = type })",
  "coroutine.create(type)",
}

local function keys_of(value)
  return type(value) == "table" and table.concat(require("lunode.sorted").keys(value), " ") or ""
end

local function show(ok, ...)
  local words = {}
  for i = 1, select("#", ...) do
    local value = select(i, ...)
    local is_shown = not ok or not shows_types and type(value) ~= "table" and type(value) ~= "userdata"
    words[i] = is_shown and tostring(value):match "[^\n]*" or math.type(value) or keys_of(value)
  end
  return (ok and "returns " or "raises ") .. table.concat(words, ", ")
end

local function try(arguments, count)
  local call = ("%s(%s)"):format(name, arguments)
  io.write(call, " ")
  print(show(pcall(load("return select(1, " .. call .. ")", "=call"))))
  for _, argument in ipairs(count < tonumber(most) and ARGUMENTS or {}) do
    try(count > 0 and arguments .. ", " .. argument or argument, count + 1)
  end
end
try("", 0)
]==]

-- The name, the largest number of arguments, and whether the values of the results may differ.
local FUNCTIONS = [[
next 2, setmetatable 2, tostring 2, pcall 2, xpcall 2, load 2, require 1, collectgarbage 2, print 1, warn 2,
string.format 2, string.rep 3, ("%s"):format 1, ("%p"):format 1, ("x"):rep 2, table.sort 2, debug.traceback 2,
coroutine.create 1, coroutine.wrap 1, coroutine.resume 2, coroutine.close 1, os.getenv 1,
io.write 2, io.type 1, io.flush 0, io.output 0, io.stdout:write 2, io.stdout.write 1,
io.stdout:setvbuf 2, io.stdout:close 0,
loop.now 1 types, loop.clock 1 types, loop.time 1 types, loop.random 2 types, loop.trim 1, loop.stop 1, loop.step 1,
loop.handles 1, loop.process 1, loop.durations 1, store.inspect 1, store.remove 2,
]]

local function lines_of(text)
  local lines = {}
  for line in text:gsub("0x%x+", "0x"):gsub(", got [%a ]+", ""):gsub("node n: ", ""):gmatch "[^\n]+" do
    lines[#lines + 1] = line
  end
  return lines
end

describe("the simulator's", function()
  for name, most, types in FUNCTIONS:gmatch "(%S+) (%d) ?(%a*)," do
    it(name .. " behaves as the real one", function()
      local dir, world = tmp.dir(), sim.new { budget = 30 }
      local path, args = tmp.write(dir .. "/main.lua", SCRIPT), { name, most, types ~= "" and types or nil }
      local code, out, err = lunode.run { cwd = dir, "run", path, table.unpack(args) }
      assert.equal(0, code, err)
      local node = world:node("n", path, args, { env = {} })
      world:run(60)
      local real, simulated, differences = lines_of(out), lines_of(node:output()), {}
      for i = 1, math.max(#real, #simulated) do
        if real[i] ~= simulated[i] and #differences < 5 then
          differences[#differences + 1] = ("real:      %s\nsimulated: %s"):format(real[i], simulated[i])
        end
      end
      assert(not differences[1], "\n" .. table.concat(differences, "\n"))
    end)
  end
end)
