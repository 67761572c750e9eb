-- Background expiry after read errors.

local function main(state)
  local loop = require "lunode.loop"
  state.node = assert(require("lunode.kv").start { dir = "data", cache = 1, overlay = 1000 })
  if not state.is_filled then
    require("lunode.task").spawn(function()
      state.node:call("SET", "k", "v", "EX", 2)
      state.is_filled = true
      state.node:close()
    end)
  end
  loop.run()
end

-- Returns the node after reads have failed for so many seconds. Its key expires meanwhile.
local function after_read_errors(world, seconds)
  local state = {}
  world:node("alone", main, { state }, { errors = "record" })
  world:run(0.5)
  world:restart "alone" -- the key is on the disk only
  world:run(1.4)
  world:fault { kind = "read_error", nodes = { "alone" }, duration = seconds }
  world:run(seconds)
  assert.equal(1, state.node.db.keys)
  return state.node
end

-- Other background work fails too.
local function count_failures(world)
  local count = 0
  for _, failure in ipairs(world.failures) do
    count = count + (failure.text:find "find_due" and 1 or 0)
  end
  return count
end

describe("background expiry", function()
  sim_it("continues soon after a short read error", { seeds = 1 }, function(world)
    local node = after_read_errors(world, 0.5)
    assert.equal(1, count_failures(world))
    world:run(1.5)
    assert.equal(0, node.db.keys)
  end)

  sim_it("tries less and less often while reads fail, but at least once a minute", { seeds = 1 }, function(world)
    local node = after_read_errors(world, 130)
    assert.equal(8, count_failures(world)) -- after 1, 2, 4, 8, 16, 32 and 60 seconds
    world:run(60)
    assert.equal(0, node.db.keys)
  end)
end)
