-- Pipelines that mix a custom command with other commands, and a check that none of them costs a commit for each call.

local kv_kit = require "spec.kv.sim_kit"

local M = {}

local CALLS = 60
local SCRIPT = "return redis.call('rpush', KEYS[1], redis.call('llen', KEYS[1]) + 1)"

---Each returns the commands around one call, which appends the list's new length to `key`. `is_unsharded`: a shard has
---one database, and answers PUBLISH before it starts the next command.
M.ALL = {
  { name = "WATCH", mix = function(call, key) return { "WATCH", key }, { "MULTI" }, call, { "EXEC" } end },
  { name = "a broken WATCH", mix = function(call, key)
    return { "WATCH", key }, call, { "MULTI" }, call, { "EXEC" }
  end },
  { name = "XACK", mix = function(call, key) return call, { "XACK", key .. "absent", "g", "1-1" } end },
  { name = "a transaction", mix = function(call, key)
    return { "MULTI" }, { "BLPOP", key .. "absent", "1" }, call, { "EXEC" }
  end },
  { name = "PUBLISH", is_unsharded = true, mix = function(call) return call, { "PUBLISH", "mixed", "m" } end },
  { name = "SELECT", is_unsharded = true, mix = function(call)
    return { "SELECT", "3" }, call, { "SELECT", "0" }, call
  end },
  { name = "MOVE in a transaction", is_unsharded = true, mix = function(call, key)
    return { "MULTI" }, { "MOVE", key, "4" }, { "SELECT", "4" }, call, { "MOVE", key, "0" }, { "SELECT", "0" },
      { "EXEC" }
  end },
}

-- Returns the log entries and the seconds that a pipeline takes.
local function measure(world, node, place, mixture, key, call)
  local commands, applied, began = { { "DEL", key } }, node.cluster.applied, world.now
  for _ = 1, CALLS do
    local own = { mixture.mix(call, key) }
    table.move(own, 1, #own, #commands + 1, commands)
  end
  commands[#commands + 1] = { "LRANGE", key, "0", "-1" }
  local list = kv_kit.ask_at(world, place, table.unpack(commands))[#commands]
  for i = 1, math.max(CALLS, #list) do
    assert(list[i] == tostring(i), ("with %s, element %d is %s"):format(mixture.name, i, list[i]))
  end
  return node.cluster.applied - applied, world.now - began
end

---Compares a mixture with the same pipeline of scripts. Background work can spoil an attempt, but a cliff spoils all.
---@param node lunode.kv.node  a member of the group that has `key`, in a deployment without faults
---@param call string[]  of the custom command
function M.check_cost(world, node, place, mixture, key, call)
  local why
  for _ = 1, 3 do
    local base_entries, base_seconds = measure(world, node, place, mixture, key, { "EVAL", SCRIPT, "1", key })
    local entries, seconds = measure(world, node, place, mixture, key, call)
    if entries <= 2 * base_entries + CALLS // 6 and seconds <= 5 * base_seconds + 0.01 then
      return
    end
    why = ("with %s, %d custom commands take %d entries and %.3f s, and scripts %d and %.3f s")
      :format(mixture.name, CALLS, entries, seconds, base_entries, base_seconds)
  end
  error(why)
end

return M
