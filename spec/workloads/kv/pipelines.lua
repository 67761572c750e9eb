-- A client of the kv workload that sends pipelines of short commands, which a member takes as sequences. It sends one
-- whenever a handover or a lock is announced. Each pipeline has keys of its own, so its replies must follow its order.

local connections = require "spec.kv.groups.transactions.worlds"
local outcome_of = require("spec.workloads.kv.calls").outcome_of

local M = {}

local POLL = 0.005 -- seconds
local TAGS = { "w", "x", "y", "z" } -- of the lists that transactions lock

-- A hash tag in the slots that are about to be handed over or locked.
local function tag_in(closing)
  for i = 1, 100 do
    local tag = TAGS[i] or tostring(i)
    local slot = require("lunode.slot").of(tag)
    if closing.first <= slot and slot <= closing.last then
      return tag
    end
  end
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
  local deployment, connection = run.deployment, nil
  while not run.ends do
    if not connection or connection.lost or rng:chance(0.1) then
      if connection then
        connection.close()
      end
      connection = connections.connect(rng:pick(deployment.places))
    end
    count = count + 1
    local tag = deployment.closing and tag_in(deployment.closing) or rng:pick(TAGS)
    local keys, commands = { ("{%s}%d"):format(tag, count), name .. count }, {}
    deployment.closing = nil
    for i = 1, rng:integer(2, 10) do
      commands[i] = rng:chance(0.6) and { "APPEND", rng:pick(keys), string.char(96 + i) } or { "GET", rng:pick(keys) }
    end
    table.move({ { "GET", keys[1] }, { "GET", keys[2] }, { "DEL", keys[1] }, { "DEL", keys[2] } }, 1, 4, #commands + 1,
      commands)
    connection.replies = {}
    connection.ask(table.unpack(commands))
    check(commands, connection.replies)
    local due = run.world.now + rng:between(0, 4 * run.pause)
    while run.world.now < due and not deployment.closing do
      task.sleep(POLL)
    end
  end
end

return M
