-- The program's own spec. Its life runs it in the project's directory.

local start = require "spec.start"
local tmp = require "lunode.test.tmp"

sim_it("keeps what it has acknowledged", { seeds = 1 }, function(world)
  local connect = start(world, {
    env = { LUNODE_REGION = "test", LUNODE_SIGNING_KEY = "a key for tests" },
    files = { ["limits.json"] = tmp.read "limits.json" },
  })
  local acknowledged, value = {}, nil
  world:node("client", function()
    local task = require "lunode.task"
    task.spawn(function()
      local call, sent = connect(require), 0
      while not value do
        if #acknowledged < 20 then
          sent = sent + 1
          local text = ("<%d>"):format(sent)
          acknowledged[#acknowledged + 1] = call("append", "key", text) and text
        else
          value = call("get", "key")
        end
        task.sleep(0.2)
      end
    end)
  end)
  world:explore { duration = 4, kinds = { "crash", "split" } }
  world:run_until(function() return value end, 120)
  for _, text in ipairs(acknowledged) do
    assert(value:find(text, 1, true), "an append is lost")
  end
  assert.equal(20, #acknowledged)
end)
