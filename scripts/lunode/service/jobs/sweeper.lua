-- Has the leader delete expired rows and deduplication records. The deletions are ordinary writes in the log.

local buggify = require "lunode.buggify"
local loop = require "lunode.loop"
local requests = require "lunode.service.state.requests"
local rows = require "lunode.service.state.rows"

local M = {}

local INTERVAL = buggify.value("service sweep interval", 1, 0.1) -- seconds
local SWEPT = buggify.value("service swept rows", 1000, 1, 2) -- rows that one job deletes

-- A watch reads the source's log until a slot has gone, and the target's from when it is taken. So only the group that
-- serves a row may delete it. The entry that ends the transit resets the cursors.
local function is_in_transit(machine, row)
  local state = machine.groups and machine.groups.ownership:state((">I2"):unpack(row))
  return state == "arriving" or state == "leaving"
end

-- The cursor skips the marks whose deletion is pending or recent: a scan would walk over each of them.
local function sweep_rows(writer, before)
  local pending, count = writer.pending, 0
  for mark in pending.store:scan(writer.cursors.rows or "x", rows.mark("", before / 1000)) do
    local row, expiry = rows.unmark(mark, writer.machine.is_spread)
    if not is_in_transit(writer.machine, row) then
      local bytes = pending:get(row)
      if bytes and rows.expiry_of(bytes) == expiry then
        pending:delete(row)
      end
      pending:delete(mark)
    end
    writer.cursors.rows, count = mark .. "\0", count + 1
    if count == SWEPT or pending.is_full then
      return true
    end
  end
  return false
end

local function run(job, writer)
  -- A write set in flight may add marks from its own time on. The cursors must not pass them before they are stored.
  local before = (writer.flight[1] or writer).time
  writer.cursors.records, job.has_more = requests.sweep(writer.pending, before, writer.cursors.records,
    writer.machine.groups ~= nil)
  job.has_more = sweep_rows(writer, before) or job.has_more
end

---Starts sweeping whenever the member leads. An idle leader's sweep also makes it switch to format 2 once it may.
---@param member lunode.service.member
---@return lunode.timer
function M.start(member)
  local is_running = false
  local function sweep()
    if is_running or member.closed or not (member.driver:is_leader() and member.machine.version) then
      return
    end
    is_running = true
    member.writer:add { run = run, frees = true, done = function(job)
      is_running = false
      if job.has_more and not job.refusal then
        sweep()
      end
    end }
  end
  return loop.unowned_timer(INTERVAL, sweep, INTERVAL)
end

return M
