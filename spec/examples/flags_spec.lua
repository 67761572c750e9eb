-- examples/flags.lua under every kind of fault: each application sees every version of a flag, and its expiry.
-- Only a new snapshot may skip versions.
local mailbox = require "spec.support.mailbox"
local service = require "lunode.service"

local VERSIONS = 22

sim_it("examples/flags.lua keeps the applications' copies up to date", { seeds = 1, full = 100 }, function(world)
  local addresses, apps, watching = service.simulate(world, "examples/flags.lua"), {}, 0
  local expected = {}
  for i = 1, 2 do
    apps[i] = mailbox.spawn(world, { addresses[i], addresses[3] }, function(flags)
      local watch, version = assert(flags:watch "flag/"), 0
      watching = watching + 1
      while true do
        local batch, err = watch:next()
        if not batch then -- in some seeds, the members keep almost no log
          assert(err.code == "ECURSOR" and err.message:find "compacted", err)
          watch = assert(flags:watch "flag/")
          batch = assert(watch:next())
          if not batch.changes[1] and #expected >= VERSIONS - 1 then -- it has expired meanwhile
            return VERSIONS
          end
        end
        for _, change in ipairs(batch.changes) do
          if not change.value then
            return version
          end
          local step = change.value.version - version
          assert(step == 1 or batch.snapshot and step >= 0, "a version was skipped or repeated")
          version = change.value.version
        end
      end
    end)
  end
  assert(world:run_until(function() return watching == 2 end, 30))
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
    return apps[1].done and apps[2].done and #expected == VERSIONS
  end, 380)
  assert.same({ VERSIONS, VERSIONS, VERSIONS }, { expected[VERSIONS], apps[1].value, apps[2].value })
end)
