-- The figures of a member of a service, and those that the service itself tells of its rows.

local executors = require "lunode.service.path.executor"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local suggest = require "lunode.errors.suggest"

local M = {}

---@param member lunode.service.member
---@return table<string, string|number>
function M.of_member(member)
  local status, definition, count = member.driver:status(), member:definition(), member.ledger.count
  return {
    service = definition.name, version = definition.version, id = member.driver.id, role = status.role,
    leader = status.leader or "", term = status.term or 0, committed = status.commit or 0, applied = status.applied,
    calls = count.done, calls_failed = count.failed, calls_refused = count.refused,
    calls_active = member.ledger.active,
    migrated_rows = member.migrator:progress(),
    waiters = member.waiters.count, waiter_wakeups = member.waiters.wakeups, watchers = member.watchers.count,
    watch_changes = member.watchers.delivered, watch_log_reads = member.watchers.log_reads,
    seconds = math.floor(loop.now() - member.started), memory = math.floor(collectgarbage "count" * 1024),
  }
end

---@param member lunode.service.member
---@return table<string, number>
function M.of_service(member)
  local own, fn = {}, member:definition().figures
  if not fn or not member.machine.code then
    return own
  end
  local given, err = executors.observe(member.machine, member.limits, fn)
  if type(given) ~= "table" then
    logger.warn("cannot collect service metrics: %s", err and err.message or "the callback did not return a table")
    return own
  end
  for _, name in ipairs(suggest.names(given)) do
    if type(name) == "string" and name:find "^%a[%w_]*$" and type(given[name]) == "number" then
      own[name] = given[name]
    end
  end
  return own
end

return M
