-- examples/beanstalkd.lua on three real processes, with the client library beaneater.

local libraries = require "spec.support.libraries"
local protocol_cluster = require "spec.support.protocol_cluster"

local function count(text, pattern)
  return select(2, text:gsub(pattern, ""))
end

it("beaneater completes each job once, through a reload and a kill of the leader", function()
  local program, why = libraries.program("beaneater.rb", "beaneater")
  if not program then
    return pending(why)
  end
  local out, victim = protocol_cluster.drive("examples/beanstalkd.lua", program, "deleted", function(cluster, member)
    return cluster:lunode("reload", member.dir)
  end)
  local jobs = assert(tonumber(out:match "finished (%d+)"))
  assert.same({ 0, 0 }, { count(out, "reconnected"), count(out, "lost") - count(out, "lost " .. victim) })
  local unconfirmed = 0
  for number = 0, jobs do
    local job = (" job%d "):format(number)
    local deleted, on_victim = count(out, "deleted" .. job), count(out, "reserved" .. job .. victim)
    assert(deleted == 1 or deleted == 0 and on_victim == 1, job .. "was deleted " .. deleted .. " times")
    assert(count(out, "reserved" .. job) - on_victim <= 1, job .. "went to two workers that are alive")
    unconfirmed = unconfirmed + 1 - deleted
  end
  assert.is_true(unconfirmed <= 2, "only a reply to each worker of the leader can be lost")
end)
