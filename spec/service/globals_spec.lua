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

sim_it("a service has files whenever no operation is running", { seeds = 1 }, function(world)
  service.simulate(world, tmp.write(tmp.dir() .. "/s.lua", SCRIPT), 1)
  world:run(3)
  for _, line in ipairs { "at first: os.tmpname is not available, false", "top level: true, true",
    "operation: os.tmpname is not available, false", "serve: true, true",
    "file\tos.exit is not available in a service" } do
    assert.matches(line, world:get("n1"):output(), 1, true)
  end
end)

local PROBING = [[
local has_io = pcall(io.open, "missing")
local function log(text)
  if has_io then
    assert(io.open("app.log", "a")):write(text):close()
  else
    print(text)
  end
end
return require("lunode.service").define { name = "s", read = { get = function() log "logged" end },
  serve = function(self)
    self:call "get"
    print("serve", (pcall(io.open, "missing")))
  end }]]

sim_it("a service that tries io while it loads learns what its operations have", { seeds = 1 }, function(world)
  service.simulate(world, tmp.write(tmp.dir() .. "/s.lua", PROBING), 1)
  world:run(3)
  assert.matches("logged\nserve\ttrue", world:get("n1"):output())
end)
