-- A client of the kv workload that sends pipelines of short commands, which a member takes as sequences. It sends most
-- of them while slots move or are locked. Each pipeline has keys of its own, so its replies must follow its order.

local connections = require "spec.sim.transactions_worlds"
local outcome_of = require("spec.workloads.kv.calls").outcome_of

local M = {}

local HURRY = 0.01 -- seconds

local function has_busy_slots(deployment)
  for _, member in pairs(deployment.members) do -- in any order
    local groups = member.node and not member.node.closed and member.node.groups
    if groups and (groups.ownership:find "arriving" or groups:has_locks()) then
      return true
    end
  end
  return false
end

-- Command i appends the i-th letter. A read must see the earlier appends that were done, and may see unknown ones.
local function check(commands, replies)
  local patterns = {}
  for i, words in ipairs(commands) do
    local key, reply, outcome = words[2], replies[i], outcome_of(replies[i])
    local pattern = patterns[key] or ""
    if words[1] == "APPEND" and outcome ~= "refused" then
      patterns[key] = pattern .. words[3] .. (outcome == "unknown" and "?" or "")
    elseif words[1] == "GET" and outcome == "done" then
      local value = type(reply) == "string" and reply or ""
      assert(value:find("^" .. pattern .. "$"),
        ("a pipeline is out of order: %s is %q, not %q"):format(key, value, pattern))
    end
  end
end

function M.run(run, name)
  local task, rng, count = require "lunode.task", run.world:stream(name), 0
  local connection
  while not run.ends do
    if not connection or connection.lost or rng:chance(0.1) then
      if connection then
        connection.close()
      end
      connection = connections.connect(rng:pick(run.deployment.places))
    end
    count = count + 1
    local keys, commands = { ("{%s}%d"):format(rng:pick { "w", "x", "y", "z" }, count), name .. count }, {}
    for i = 1, rng:integer(2, 10) do
      commands[i] = rng:chance(0.6) and { "APPEND", rng:pick(keys), string.char(96 + i) } or { "GET", rng:pick(keys) }
    end
    table.move({ { "GET", keys[1] }, { "GET", keys[2] }, { "DEL", keys[1] }, { "DEL", keys[2] } }, 1, 4, #commands + 1,
      commands)
    connection.replies = {}
    connection.ask(table.unpack(commands))
    check(commands, connection.replies)
    for _ = 1, rng:integer(1, math.ceil(4 * run.pause / HURRY)) do
      task.sleep(HURRY)
      if has_busy_slots(run.deployment) and rng:chance(0.5) then
        break
      end
    end
  end
end

return M
