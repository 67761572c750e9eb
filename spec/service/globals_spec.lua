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
try "top level"
return require("lunode.service").define { name = "s", read = { get = function() try "operation" end },
  serve = function(self)
    self:call "get"
    try "serve"
    print(io.type(io.stdin), select(2, pcall(os.exit)))
  end }]]

sim_it("a service has files whenever no operation is running", { seeds = 1 }, function(world)
  service.simulate(world, tmp.write(tmp.dir() .. "/s.lua", SCRIPT), 1)
  world:run(3)
  for _, line in ipairs { "top level: true, true", "operation: os.tmpname is not available, false", "serve: true, true",
    "file\tos.exit is not available in a service" } do
    assert.matches(line, world:get("n1"):output(), 1, true)
  end
end)
