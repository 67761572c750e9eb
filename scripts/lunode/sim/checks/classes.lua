-- Warns of a class of operations that never succeeds. A store that refuses every transaction on two keys has a
-- serializable history, and its test has shown nothing about such transactions.

local warnings = require "lunode.sim.warnings"

local M = {}

local UNTESTED = warnings.declare {
  scope = "no seed", severity = "strict", text = "no %s succeeded, so that class is untested",
  manual = "A class is an operation such as `commit`, or a sort of transaction.",
}

local ATTEMPTS = 5 -- fewer failures in a seed may be chance

local function class_of_transaction(steps)
  local keys, written, key_count, write_count = {}, {}, 0, 0
  for _, step in ipairs(steps) do
    local key = step[2]
    key_count = key_count + (keys[key] and 0 or 1)
    keys[key] = true
    if step[1] ~= "read" and not written[key] then
      written[key], write_count = true, write_count + 1
    end
  end
  if write_count == 0 then
    return "read-only transaction"
  elseif write_count > 1 then
    return "transaction that writes several keys"
  end
  return key_count > 1 and "transaction that writes one key and reads another" or "transaction on one key"
end

---@param world lunode.sim.world
---@param operations lunode.sim.history.operation[]
---@param write string?  of a workload: the operation that writes. `workload:check` has errors for it, and for reads
local function check(world, operations, write)
  local attempts, has_succeeded = {}, {}
  for _, op in ipairs(operations) do
    local is_reported = write and (op.name == write or op.name == "read")
    local class = not is_reported and op.name
    if write and op.name == "transaction" then
      class = class_of_transaction(op.args[1])
    end
    if class then
      attempts[class] = (attempts[class] or 0) + 1
      has_succeeded[class] = has_succeeded[class] or op.status == "ok"
    end
  end
  for class, count in pairs(attempts) do -- into another table
    if has_succeeded[class] or count >= ATTEMPTS then
      world.warnings:note(UNTESTED, not has_succeeded[class], class)
    end
  end
end

---@param world lunode.sim.world
function M.attach(world)
  world:on("checked", function(history)
    check(world, history.operations, history.write)
  end)
end

return M
