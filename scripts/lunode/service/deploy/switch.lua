-- The leader's decision on new code: one write set that either makes it run, with the writes of its `migrate`, or
-- rejects it. upgrades.lua says when.

local deferred = require "lunode.service.state.deferred"
local executors = require "lunode.service.path.executor"
local indexes = require "lunode.service.state.indexes"
local migration = require "lunode.service.state.migration"
local rejections = require "lunode.service.state.rejections"
local rows = require "lunode.service.state.rows"
local staged = require "lunode.service.deploy.staged"
local starts = require "lunode.service.jobs.starts"
local transitions = require "lunode.groups.transitions"
local versions = require "lunode.service.state.versions"

local M = {}

local FOR_MIGRATION = 10 -- times the limits of an operation
local FOR_INSTRUCTIONS = 30 -- rewriting a row takes about 150, so that this limit, too, is at about ten million rows

---@class lunode.service.switch
---@field code lunode.service.code
---@field limits lunode.service.limits?
---@field outdated string?  a member that may run release 0.3.0
---@field staged lunode.service.staged?  the writes of `migrate`; `close` drops them

---@param switch lunode.service.switch
function M.close(switch)
  if switch.staged then
    switch.staged:close()
    switch.staged = nil
  end
end

---Runs `migrate`, and writes the rows that make the code take over. REQUIRES: called in the executor's body.
---@param switch lunode.service.switch
---@param executor lunode.service.executor
---@param pending lunode.service.pending
---@return string? refusal  then nothing is written to `pending`
function M.run(switch, executor, pending)
  local op, definition = executor.op, switch.code.definition
  local machine = op.machine
  local refusal, migrate, is_resharded = versions.plan(machine, pending, definition, switch.outdated)
  local filling = indexes.changes(machine, pending, definition)
  if migrate then
    switch.staged = staged.new(pending, FOR_MIGRATION * ((switch.limits or {}).memory or executors.DEFAULTS.memory))
    op.rows = switch.staged --[[@as lunode.service.pending]]
    op.prefix, op.is_writable, op.is_resharding = machine:prefix(), true, is_resharded == true
    op.definition, op.filling, op.unmigrated = definition, filling, not is_resharded and pending or nil
    rows.enter(op)
    executor:scale(FOR_MIGRATION, FOR_INSTRUCTIONS)
    migrate = is_resharded and deferred.resharding(op, migrate) or migrate
    local _, _, err = executor:run(migrate, { n = 1, machine.version }, true)
    executor:scale(1)
    op.rows, op.is_resharding, op.definition, op.filling, op.unmigrated = pending, false, nil, nil, nil
    rows.enter(op)
    refusal = err and err.message
  end
  if not refusal then
    pending:put("c", switch.code.packed)
    migration.start(machine, pending, definition, filling)
  end
  return refusal
end

---For a job of the writer.
---@param writer lunode.service.writer
---@param rejection lunode.service.rejection
function M.reject(writer, rejection)
  writer.pending:put(rejections.ROW, rejections.encode(rejection, writer.machine.rejections))
  writer:effects().refused = rejection
end

---Commits or rejects the code, unless that has to wait. For a job of the writer.
---@param switch lunode.service.switch
---@param writer lunode.service.writer
---@param counts lunode.service.starts
---@param tokens integer[]  of the offers
---@return lunode.service.verdict?  on the start of `migrate`
function M.decide(switch, writer, counts, tokens)
  local code, definition, machine, pending = switch.code, switch.code.definition, writer.machine, assert(writer.pending)
  local _, migrate, is_resharded = versions.plan(machine, pending, definition, switch.outdated)
  if migrate and machine.groups and transitions.all_leaving(machine.store)[1] then
    return nil -- `migrate` would not see the slots that are being handed over, and they may stay
  end
  local verdict = migrate and counts:admit(writer, "c", code.id)
  if verdict == "count" or verdict == "wait" then
    return verdict
  end
  local refusal = verdict == "fail" and "`migrate` does not finish: " .. starts.ERROR
    or M.run(switch, writer.executor, pending)
  if refusal then
    M.reject(writer, { id = code.id, version = definition.version, message = refusal, tokens = tokens })
    return verdict
  elseif machine.rejections[1] then
    pending:delete(rejections.ROW)
  end
  local effects = writer:effects()
  effects.code, effects.resharded = { version = definition.version, spread = definition.spread }, is_resharded or nil
  writer.open.more = switch.staged and switch.staged:writes()
  return verdict
end

return M
