-- Where a service's code has `io`, and the functions of `os` that block.

local service = require "lunode.service"
local tmp = require "lunode.test.tmp"

local SCRIPT = [[
local open = io.open
local function try(place)
  local ok, err = pcall(function()
    local name = os.tmpname()
    assert(open(name, "w")):close()
    assert(os.remove(name))
  end)
  print(("%s: %s, %s"):format(place, ok or err:match "os.tmpname is not available", pcall(open, "missing")))
end
try "at first"
require("lunode.service").allow_io()
try "top level"
return require("lunode.service").define { name = "s", read = { get = function() try "operation" end },
  serve = function(self)
    self:call "get"
    try "serve"
    print(io.type(io.stdin), select(2, pcall(os.exit)))
  end }]]

sim_it("with allow_io, a service has files whenever no operation is running", { seeds = 1 }, function(world)
  service.simulate(world, tmp.write(tmp.dir() .. "/s.lua", SCRIPT), 1)
  world:run(3)
  for _, line in ipairs { "at first: os.tmpname is not available, false", "top level: true, true",
    "operation: os.tmpname is not available, false", "serve: true, true",
    "file\tos.exit is not available in a service" } do
    assert.matches(line, world:get("n1"):output(), 1, true)
  end
end)

local PROBING = [[
local function logger()
  local has_io
  return function(text)
    if has_io == nil then
      has_io = pcall(io.write, "")
    end
    return (has_io and io.write or print)(text)
  end
end
local early, late = logger(), logger()
early "loaded"
return require("lunode.service").define { name = "s",
  read = { get = function()
    early "one"
    late "two"
  end },
  serve = function(self)
    late "serving"
    self:call "get"
  end }]]

sim_it("a service that tries io once learns what its operations have", { seeds = 1 }, function(world)
  service.simulate(world, tmp.write(tmp.dir() .. "/s.lua", PROBING), 1)
  world:run(3)
  assert.matches("^loaded\n.*serving\none\ntwo\n", world:get("n1"):output())
end)
