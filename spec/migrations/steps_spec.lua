-- Each step of the migrations has its samples, and applies to them when they are opened in the ordinary way.

local copy = require "lunode.datadir.copy"
local data = require "spec.support.data"
local directory = require "lunode.datadir.directory"
local machines = require "lunode.service.state.machine"
local stores = require "lunode.release.store"
local tmp = require "lunode.test.tmp"

-- Returns the outermost data directory of an archive, with the further sample as its file `releases`.
local function extract(archive, releases)
  local place = tmp.dir()
  data.sh("tar -xzf %s -C %s", archive, place)
  local dir = data.sh("find %s -name FORMAT -printf '%%d %%h\\n' | sort", place):match "^%d+ ([^\n]*)"
  if releases then
    tmp.write(dir .. stores.FILE, assert(tmp.read(releases)))
  end
  return dir
end

local function contents(dir)
  return data.sh("find %s -type f -exec sha256sum {} + | sort", dir)
end

-- Runs what an offline tool does, which must not change the directory.
local function offline(fn)
  return function(...)
    local dir = extract(...)
    local before = contents(dir)
    fn(dir)
    assert.equal(before, contents(dir))
  end
end

local OPEN = {
  service = offline(function(dir)
    local opened <close> = directory.open_usable(dir)
    assert(machines.new {}:attach(opened.rows))
  end),
  ["unknown directory"] = offline(function(dir)
    directory.open_usable(dir):close()
  end),
  copy = offline(function(dir)
    copy.copy(dir, tmp.dir() .. "/restored", function() end, {})
  end),
  releases = function(file)
    assert(stores.decode(tmp.read(file)))
  end,
  ["next release"] = function(file)
    local dir = tmp.dir()
    tmp.write(dir .. stores.NEXT, tmp.read(file))
    assert(stores.read_next(dir))
  end,
}

for _, package in ipairs { "service", "release", "datadir" } do
  local steps = require("lunode.migrations." .. package .. ".steps")

  describe("the migrations of " .. package, function()
    it("are in the order of their versions", function()
      local last = 0
      for _, step in ipairs(steps) do
        local major, minor = step.before:match "^(%d+)%.(%d+)%.%d+$"
        assert.is_true(1000 * major + minor >= last, step.name)
        last = 1000 * major + minor
      end
    end)

    for _, step in ipairs(steps) do
      it("open " .. step.name, function()
        local run, has_applied, paths = step.run, false, {}
        function step.run(...)
          has_applied = run(...) or has_applied
        end
        finally(function() step.run = run end)
        for i, sample in ipairs(step.samples) do
          paths[i] = "spec/formats/" .. sample
          assert.is_true(data.exists(paths[i]), paths[i])
        end
        OPEN[step.at](assert(paths[1], "the step has no sample"), paths[2])
        assert(has_applied, "the step does not apply to its sample")
      end)
    end
  end)
end
