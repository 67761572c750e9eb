-- What the page shows of a service: who the member is, and the tables that the service names.

local access = require "lunode.service.auth.access"
local executors = require "lunode.service.path.executor"
local failures = require "lunode.service.path.failures"
local gates = require "lunode.service.auth.gate"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local page = require "lunode.page"
local suggest = require "lunode.errors.suggest"
local users = require "lunode.service.state.users"

local M = {}

local MOST_ROWS, MOST_COLUMNS = 100, 12
local MAX_EXACT = 1 << 53 -- JavaScript rounds larger integers

local function cell(value)
  if type(value) == "number" and value <= MAX_EXACT and value >= -MAX_EXACT then
    return value
  end
  return value ~= nil and logger.escape(tostring(value)) or ""
end

local function title_of(name)
  return (tostring(name):gsub("^%l", string.upper):gsub("_", " "))
end

local function column(name, value)
  return { name = logger.escape(title_of(name)), unit = type(value) == "number" and "" or "text" }
end

-- A list of records is a row each, with their fields as columns; of anything else, a row for each name.
local function table_of(title, value, fields)
  local columns, rows, names = {}, {}, {}
  if type(value) ~= "table" then
    value = { value }
  end
  if type(value[1]) == "table" then
    for i, name in ipairs(fields or suggest.names(value[1])) do
      columns[i], names[i] = i <= MOST_COLUMNS and column(name, value[1][name]) or nil, name
    end
    for i = 1, math.min(#value, MOST_ROWS) do
      local record = type(value[i]) == "table" and value[i] or {}
      rows[i] = {}
      for n = 1, #columns do
        rows[i][n] = cell(record[names[n]])
      end
    end
  else
    local names_of = suggest.names(value)
    columns = { column "", column("", value[names_of[1]]) } -- the values are of one kind, mostly
    for i, name in ipairs(names_of) do
      rows[i] = i <= MOST_ROWS and { cell(name), cell(value[name]) } or nil
    end
  end
  return { title = title, columns = columns, rows = rows }
end

local function tables(member)
  local list = {}
  for i, name in ipairs(member.machine.code and member:definition().panels or {}) do
    local value, err = executors.observe(member.machine, member.limits, member:definition().read[name])
    list[i] = table_of(title_of(name), err and { err.message } or value)
  end
  local failed, used = {}, {}
  for record in failures.first(member.machine) do
    failed[#failed + 1] = #failed < MOST_ROWS and { id = record.id, name = record.name, error = record.error } or nil
  end
  for _, one in ipairs(member.usage and member.usage:operations() or {}) do
    one.mean_ms, one.max_ms = one.seconds * 1000 / math.max(one.calls, 1), one.max_seconds * 1000
    used[#used + 1] = one.calls > 0 and one or nil
  end
  for _, own in ipairs {
    { "Deferred work", member.scheduler.census:take(),
      { "name", "kind", "pending", "failed", "attempts", "attempts_failed" } },
    { "Failed work", failed, { "id", "name", "error" } },
    { "Operations on this member", used, { "name", "calls", "failures", "mean_ms", "max_ms" } },
  } do
    list[#list + 1] = own[2][1] and table_of(table.unpack(own)) or nil
  end
  return list
end

---@param member lunode.service.member
---@param id string?  of a member of a cluster
---@return lunode.page.view
function M.view(member, id)
  return {
    about = function()
      local definition = member:definition()
      return {
        name = id or definition.name, service = definition.name, address = member:address(),
        kind = ("%s, version %d"):format(definition.name, definition.version),
        started = loop.time() - (loop.now() - member.started), backup = member.runtime.followed,
        problem = member.health:problem() or not member.gate.is_open and gates.CLOSED.message
          or member.serving:problem() or member.serving:delay(),
      }
    end,
    cluster = function()
      return id and page.cluster(member.admin)
    end,
    code = member.runtime.code,
    tables = function()
      return tables(member)
    end,
    knows_users = function()
      return member.gate:may_use_own_users()
    end,
    has_password = function()
      return access.refusal(member, {}, users.CHANGE) ~= nil
    end,
    admits = function(user, password)
      return not access.refusal(member, { user = user, password = password }, users.CHANGE)
    end,
  }
end

return M
