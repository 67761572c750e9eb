-- examples/flags.lua under every kind of fault: each application sees every version of a flag, and its expiry.
local mailbox = require "spec.support.mailbox"
local service = require "lunode.service"

sim_it("examples/flags.lua keeps the applications' copies up to date", { seeds = 1, full = 100 }, function(world)
  local addresses, apps, watching = service.simulate(world, "examples/flags.lua"), {}, 0
  for i = 1, 2 do
    apps[i] = mailbox.spawn(world, { addresses[i], addresses[3] }, function(flags)
      local versions = {}
      for batch in assert(flags:watch "flag/") do
        watching = watching + (batch.snapshot and 1 or 0)
        for _, change in ipairs(batch.changes) do
          if not change.value then
            return versions
          end
          versions[#versions + 1] = change.value.version
        end
      end
    end)
  end
  assert(world:run_until(function() return watching == 2 end, 30))
  local expected = {}
  mailbox.spawn(world, addresses, function(flags, task)
    local function set(...)
      repeat
        local version, err = flags:set("dark_mode", ...)
        assert(version or err.code == "ENOSPC", err)
        expected[#expected + 1] = version
        task.sleep(0.7)
      until version
    end
    for percent = 0, 100, 5 do
      set(percent)
      assert(percent % 100 > 0 or flags:enabled("dark_mode", "ann") == (percent == 100))
    end
    set(100, 2)
  end)
  world:explore { duration = 20, nodes = { "n1", "n2", "n3" } }
  world:eventually("both have seen the expiry", function()
    return apps[1].done and apps[2].done and #expected == 22
  end, 380)
  assert.same({ 22, expected, expected }, { expected[22], apps[1].value, apps[2].value })
end)
