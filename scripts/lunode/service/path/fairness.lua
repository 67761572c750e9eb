-- Lets the connections take turns in a queue of calls that has built up. Each call gets a round: the one after that of
-- its connection's previous call, or after the current one. The queue is then sorted by round.
--
--   arrived   a1 a2 a3 a4 b1 b2        run   a1 a2 b1 a3 b2 a4       (b1 has arrived in the round of a1)
--
-- A call keeps its round, so that newer connections cannot postpone it for ever.

local M = {}

---Whether no later call may pass this one. A client that has closed without waiting may call again on a new
---connection, and expects that order. The member's own calls, which end sessions, count as such a client's.
---@param call any
---@return boolean?
function M.is_barrier(call)
  if call.conn then
    return call.conn.has_ended or call.conn.has_left
  end
  return call.is_abandoned or not (call.invoked_at or call.asker)
end

-- What identifies a job's connection; nil if that is unknown.
local function source_of(job)
  if job.asker then
    return job.source and job.asker.from .. " " .. job.source
  end
  return job.conn or job.invoked_at and job
end

---Reorders a queue.
---@param queue any[]  of jobs
---@param head integer
---@param before table<any, integer>  the last result for this queue
---@return table<any, integer> rounds  by job
function M.interleave(queue, head, before)
  local current = before[queue[head]] or 0
  local rounds, latest, lists, numbers = {}, {}, {}, {}
  local least, highest = current, current
  for i = head, #queue do
    local job = queue[i]
    local source, round = source_of(job), highest
    if source then
      local previous = latest[source] or current
      round = math.max(before[job] or previous + 1, previous, job.stays_behind and highest or least)
      latest[source] = round
    end
    if job.stays_behind or job.request and M.is_barrier(job) then
      least = round
    end
    if not lists[round] then
      lists[round], numbers[#numbers + 1] = {}, round
    end
    table.insert(lists[round], job)
    rounds[job], highest = round, math.max(highest, round)
  end
  table.sort(numbers)
  for _, round in ipairs(numbers) do
    table.move(lists[round], 1, #lists[round], head, queue)
    head = head + #lists[round]
  end
  return rounds
end

return M
