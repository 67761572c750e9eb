-- What a script sees of the way in which its entries are applied, on a real process.

local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local tmp = require "lunode.test.tmp"

local SCRIPT = [[
local loop, task = require "lunode.loop", require "lunode.task"
return require("lunode.node").define { name = "test", start = function(self)
  local raft = self:replicate { forward = true, attach = function() return true end, apply = %s }
  task.spawn(function() %s end)
end }]]

local function run(apply, body)
  local dir, address = tmp.dir(), "127.0.0.1:" .. ports.free()
  tmp.write(dir .. "/node.lua", SCRIPT:format(apply, body))
  return lunode.run {
    "run", "node.lua", "--listen", "127.0.0.1:0", "--id", "n1", "--cluster-listen", address,
    "--cluster-init", "n1=" .. address, "--election-timeout", "100", cwd = dir,
  }
end

describe("a member", function()
  it("lets the loop run during a burst of entries", function()
    local code, out, err = run([[function()
      local began = os.clock()
      repeat until os.clock() > began + 0.01
      return loop.now()
    end]], [[
      assert(raft:read())
      local counts, left, most = {}, 30, 0
      for _ = 1, left do
        raft:propose("", function(iteration)
          counts[iteration], left = (counts[iteration] or 0) + 1, left - 1
          most = math.max(most, counts[iteration])
          if left == 0 then print("most: " .. most) os.exit(0) end
        end)
      end]])
    assert.equal(0, code, err)
    assert.is_true(tonumber((out .. err):match "most: (%d+)") <= 8, out .. err) -- load only shortens a slice
  end)

  it("names the entry at which `apply` fails, the remedy, and the script's frames on lines of their own", function()
    local _, _, err = run("function(entry) return entry.payload + 1 end", [[
      loop.timer(2, function() os.exit(0) end) raft:propose '1' raft:propose 'x']])
    assert.matches("node.lua:3: [^\n]*\n +apply has failed at entry 4%..*\n +[^\n]*node.lua:3: in .*correct the code",
      err)
    assert.not_matches("applier%.lua", err)
  end)
end)
