-- A reload flushes the store of a custom machine while the event loop waits.

local tmp = require "lunode.test.tmp"

local SCRIPT = [[
return require("lunode.node").define { name = "map", start = function(self)
  local rows
  self:replicate {
    store = { overlay = 96 << 20, limit = 192 << 20 },
    attach = function(store)
      rows = store
      return true
    end,
    apply = function()
      for i = 1, 40 do
        rows:put(tostring(i), ("x"):rep(1 << 20))
      end
      return true
    end,
    leader_task = function(raft)
      print "begins its task"
      if not self.state.is_filled then
        self.state.is_filled = assert(raft:propose "fill")
        print "is filled"
      end
    end,
  }
  print "starts"
end }
]]

sim_it("a leader keeps its term while a reload flushes many writes", { seeds = 1 }, function(world)
  local function printer_of(text)
    for _, name in ipairs { "n1", "n2", "n3" } do
      if world:get(name):output():find(text) then
        return name
      end
    end
  end

  world:cluster(tmp.write(tmp.dir() .. "/map.lua", SCRIPT), 3)
  local leader = assert(world:run_until(function() return printer_of "is filled" end, 30))
  world:run(0.03) -- a notice of the commit would end the followers' wait
  world:get(leader):signal "HUP"
  assert(world:run_until(function() return printer_of "starts.*starts" end, 5))
  world:pause(leader) -- simulated code takes no time
  world:run(2.2)
  for _, name in ipairs { "n1", "n2", "n3" } do
    assert(name == leader or not world:get(name):output():find "begins its task", name .. " has taken over")
  end
end)
