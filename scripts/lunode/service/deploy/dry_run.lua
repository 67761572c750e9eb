-- `lunode reload --dry-run`: runs a deploy's own check, switch and migration steps on a snapshot of this member's rows,
-- in time slices, and reports what they would do.

local check = require "lunode.service.deploy.check"
local codes = require "lunode.service.code"
local collections = require "lunode.util.collections"
local executors = require "lunode.service.path.executor"
local indexes = require "lunode.service.state.indexes"
local keyed = require "lunode.service.state.keyed"
local loop = require "lunode.loop"
local migration = require "lunode.service.state.migration"
local migrators = require "lunode.service.deploy.migrator"
local pendings = require "lunode.service.state.pending"
local reloads = require "lunode.service.deploy.reload"
local repair = require "lunode.service.deploy.repair"
local state_rows = require "lunode.service.state.rows"
local stores = require "lunode.store"
local switches = require "lunode.service.deploy.switch"
local task = require "lunode.task"

local M = {}

local EXAMPLES = 5
local PAUSE, PROGRESS = 0.001, 1 -- seconds between two time slices, and between two reports
local SLICE = 500 -- rows that are compared without a pause
local DELETED = "" -- in the temporary store; no record or index entry is empty
local SCRATCH, SCRATCH_OPTIONS = "/dry-run", { cache = 4 << 20, overlay = 4 << 20, limit = 12 << 20, for_node = true }

---@class lunode.service.findings  the first few of them
---@field count integer
---@field [integer] any

---@class lunode.service.dry_run_report
---@field refusal string?  why the reload would fail
---@field warnings string[]
---@field migrate lunode.service.findings  rows that it would change, as lunode.service.repaired_row
---@field migrate_row lunode.service.findings  the same
---@field failures lunode.service.findings  why the online migration would stop, for each such row
---@field misfits lunode.service.findings  how records would differ from their declaration afterwards
---@field has_violations boolean?  one of them is invalid under a declaration that this deploy changes

local busy = setmetatable({}, { __mode = "k" }) -- members

local function note(findings, item)
  if item then
    findings.count = findings.count + 1
    findings[#findings + 1] = #findings < EXAMPLES and item or nil
  end
end

local function pause(self)
  if loop.now() >= self.reports_at then
    self.reports_at = loop.now() + PROGRESS
    self.on_progress(self.stage, self.rows)
  end
  task.sleep(PAUSE)
  if self.member.closed or self.member.machine.store ~= self.store then
    error("the member has closed its store", 0)
  end
end

local function execute(self, body)
  self.body = body
  repeat
    self.executor:resume()
    pause(self)
  until not self.executor.is_suspended
end

local function note_change(self, findings, row, before, after)
  local change = before ~= after and repair.describe(row, before, after, row < "\x40", self.executor.op.now)
  note(findings, change and not indexes.is_entry(change.key)
    and (change.expires or not collections.equal(change.before, change.after)) and change)
end

-- The rows of `base`, and for lookups the writes of the switch and of earlier steps. Scans need neither: a step writes
-- no record ahead of its cursor.
local function store_of(self, base, switched)
  return {
    get = function(_, row)
      local value, err = switched and switched:find(row), nil
      if value == nil and self.scratch then
        value, err = self.scratch:get(row)
      end
      if value == nil and not err then
        return base:get(row)
      end
      return value ~= DELETED and value or nil, err
    end,
    scan = function(_, ...) return base:scan(...) end,
    failures = function() return self.store:failures() end,
  }
end

-- The machine of the run is a copy of the member's that notifies nobody.
local function open(self)
  local member, live = self.member, self.member.machine
  local _, err = member.driver:read()
  self.store = live.store
  while live.applying do
    pause(self)
  end
  err = err or member:unsound()
  self.snapshot = err and error(err.message, 0) or assert(live.store:snapshot())
  local machine = setmetatable(collections.merge({}, live), getmetatable(live))
  machine.options, machine.store = {}, store_of(self, self.snapshot)
  machine.groups = live.groups and live.groups.number
    and { number = live.groups.number, ownership = { served = collections.merge({}, live.groups.ownership.served) } }
  self.machine, self.executor = machine, executors.new(machine, member.limits, function() self.body() end)
  self.executor.op.now, self.executor.op.ids = live:now() / 1000, live.ids
  self.executor.globals = self.code.resources.globals
end

local function close(self)
  busy[self.member] = nil
  switches.close(self)
  for _, name in ipairs { "executor", "snapshot", "scratch" } do
    if self[name] then
      self[name]:close()
    end
  end
  M.clean(self.member.dir)
end

-- Only the search for duplicates reads what earlier steps have written.
local function fills_unique(machine)
  local schema = machine.code.definition.tables
  for _, tag in ipairs(schema and schema.tags or {}) do
    if indexes.filling(machine)[tag] and schema.indexes[tag].is_unique then
      return true
    end
  end
  return false
end

local function keep(self, pending, failed_row)
  local scratch = self.scratch
  for _, row in ipairs(pending:keys()) do
    if row ~= failed_row then
      scratch:put(row, pending:get(row) or DELETED)
    end
  end
  assert(scratch:advance(scratch:applied() + 1))
  while select(3, scratch:room()) == "EAGAIN" do
    pause(self)
  end
  assert(scratch:room())
end

-- Runs a step from the cursor, and returns the next cursor. It passes over a row at which the real migration stops.
local function convert(self, report, from, cursor)
  local machine, executor, seen, err = self.machine, self.executor, {}, nil
  local pending, step = pendings.new(machine.store), { rows = math.min(migrators.limits.idle, SLICE), seen = seen }
  pending:put(migration.ROW, migration.encode(from, 0, cursor))
  executor.op.rows = pending
  execute(self, function()
    err = select(3, executor:run(function() migrators.convert_some(step, machine, pending) end, { n = 0 }, true))
  end)
  for _, one in ipairs(seen) do
    note_change(self, report.migrate_row, one.row, one.before, one.after)
    local misfit, violated = check.record(machine.code.definition, one.row, one.after)
    note(report.misfits, misfit)
    report.has_violations = report.has_violations
      or violated and check.redeclares(self.member.machine, machine.code.definition, violated)
  end
  self.rows = self.rows + #seen
  if self.scratch then
    keep(self, pending, err and step.row)
  end
  if not err then
    return not step.total and select(3, migration.state(pending)) or nil
  elseif seen[1] then -- the step as a whole may have exceeded a limit, so the row gets one of its own
    return seen[#seen].row .. "\0"
  end
  note(report.failures, ("%s: %s"):format(migrators.name_of(step.row or error(err.message, 0)), err.message))
  return step.row .. "\0"
end

local function compare(self, report, row, before, after)
  note_change(self, report.migrate, row, before, after)
  self.rows = self.rows + 1
  if self.rows % SLICE == 0 then
    pause(self)
  end
end

local function rehearse(self, report)
  self.stuck = self.member.migrator:ask_stuck()
  open(self)
  local machine, definition, refusal = self.machine, self.code.definition, nil
  local pending = pendings.new(machine.store)
  report.warnings = check.warnings(machine, self.code, function() pause(self) end)
  self.stage = "running migrate"
  execute(self, function()
    refusal = self.code.id ~= machine.code_id and switches.run(self, self.executor, pending) or nil
  end)
  if refusal then
    return refusal
  end
  self.stage = "comparing the writes of migrate"
  local drops_keyless = definition.spread and not machine.is_spread
  for row, bytes in self.staged and self.staged:writes(true) or function() end do
    if not (drops_keyless and row:sub(1, 1) == state_rows.PREFIX) then
      compare(self, report, row, machine.store:get(row), bytes or nil)
    end
  end
  if drops_keyless then
    for row, bytes in machine.store:scan(state_rows.PREFIX, keyed.behind(state_rows.PREFIX)) do
      compare(self, report, row, bytes, nil)
    end
  end
  local from, _, cursor = migration.state(pending) ---@type integer?, integer, string?
  machine.store = store_of(self, self.staged or self.snapshot, pending)
  machine.code, machine.is_migrating = self.code, from ~= nil
  machine.version, machine.is_spread = definition.version, definition.spread
  if fills_unique(machine) then
    M.clean(self.member.dir)
    self.scratch = assert(stores.open(self.member.dir .. SCRATCH, SCRATCH_OPTIONS))
  end
  self.stage, self.rows = "reading the rows", 0
  cursor = from and cursor or definition.tables and migration.first_row(definition) -- to check the records
  while cursor do
    cursor = convert(self, report, from or definition.version, cursor)
  end
end

local function warn_of_unasked(reload, warnings)
  local ids = {}
  for _, id in ipairs(reload.upgrades.driver:config().ids) do
    ids[#ids + 1] = not reload.answers.prepare[id] and id or nil
  end
  warnings[#warnings + 1] = ids[1] and ("the files of %s were not checked: a member that is down takes no part")
    :format(table.concat(ids, ", "))
end

---Removes the temporary store of a dry run, which a crash leaves behind.
---@param dir string  the member's data directory
function M.clean(dir)
  stores.remove(dir .. SCRATCH)
end

---In a task, which may be cancelled. Raises a string if it cannot read the rows.
---@param member lunode.service.member
---@param seconds number  for the members to prepare
---@param on_progress fun(stage: string, rows: integer)
---@param release? string  that `lunode deploy` has staged
---@return lunode.service.dry_run_report
function M.run(member, seconds, on_progress, release)
  busy[member] = not busy[member] or error("another dry run is in progress on this member", 0)
  local self <close> = setmetatable({
    member = member, limits = member.limits, on_progress = on_progress,
    stage = "checking the pending work", rows = 0, reports_at = loop.now() + PROGRESS,
  }, { __close = close })
  local reload = reloads.new(member.upgrades, true, release)
  local objection, is_own = reload:prepare(loop.now() + seconds)
  local report = {
    refusal = objection, migrate = { count = 0 }, migrate_row = { count = 0 }, failures = { count = 0 },
    misfits = { count = 0 }, warnings = {},
  }
  if not is_own and objection ~= reloads.NO_MAJORITY then -- a release can be tried before all members have it
    self.code = assert(codes.copy(assert(reload.code)))
    self.code.resources:discard()
    local refusal = rehearse(self, report)
    report.refusal = objection and refusal and objection .. "; " .. refusal or objection or refusal
    report.warnings = reload:warnings(report.warnings)
  end
  if not objection then
    warn_of_unasked(reload, report.warnings)
  end
  return report
end

return M
