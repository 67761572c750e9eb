-- When new code takes the place of what runs: once all members that are connected, and a majority of all, have the same
-- in their files. The leader then puts it into the log, and all switch at that entry (machine.lua). Until then all go
-- on with what they ran before. Where there is no code yet, the first leader's counts.
--
-- Members tell each other what they have (raft/links/facts.lua), and to read their files again:
--
--   {"code", {id, version, {operation, …}, where clients reach it, id whose `serve` has started or failed, its error,
--     true from each release after 0.3.0}}
--   {"reload"}                                  {"reload", what is wrong with its file, if anything}

local collections = require "lunode.collections"
local deferred = require "lunode.service.state.deferred"
local errors = require "lunode.rpc.errors"
local executors = require "lunode.service.path.executor"
local facts = require "lunode.raft.links.facts"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local migration = require "lunode.service.state.migration"
local staged = require "lunode.service.deploy.staged"
local starts = require "lunode.service.jobs.starts"
local task = require "lunode.task"
local transitions = require "lunode.groups.transitions"
local versions = require "lunode.service.state.versions"
local warnings = require "lunode.service.deploy.warnings"

local M = {}

local AGAIN = 0.02 -- seconds between two looks at whether all have switched
local FOR_MIGRATION = 10 -- times the limits of an operation
local FOR_INSTRUCTIONS = 30 -- rewriting a row takes about 150, so that this limit, too, is at about ten million rows

---@class lunode.service.upgrades
---@field own lunode.service.code  what is in this member's file
---@field warning string?  about `own` (warnings.lua)
---@field facts lunode.raft.facts
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.upgrades" }

---@param member lunode.service.member
---@param read_code fun(current: lunode.service.code): lunode.service.code?, string?
---@param own lunode.service.code
---@param address fun(): string  where clients reach this member
---@return lunode.service.upgrades
function M.new(member, read_code, own, address)
  local driver, writer = member.driver, member.writer
  local self = setmetatable({
    driver = driver, writer = writer, machine = writer.machine, read_code = read_code, own = own, address = address,
    member = member, facts = nil,
    faults = {}, -- what was wrong with others' files, by their ids; false: nothing
    linked = {}, -- ids of members that are connected
    proposed = false,
    refused = {}, -- ids of code that could not take over
  }, metatable)
  self.facts = facts.new(driver, "code", function()
    local definition = self.own.definition
    local started, failure = member.serving:outcome()
    return { self.own.id, definition.version, definition.operations, self.address(), started, failure, true }
  end)
  return self
end

---Where clients reach another member, as far as that has said it.
---@param id string
---@return string?
function methods:client_of(id)
  local told = self.facts.told[id]
  return told and told[4]
end

-- The connected members that have other code in their files than this one, and how many voters have the same.
local function compare(self)
  local differing, same = {}, 0
  for _, id in ipairs(self.driver:config().ids) do
    local told = self.facts.told[id]
    if id == self.driver.id or self.linked[id] and told and told[1] == self.own.id then
      same = same + (self.driver:config():is_voter(id) and 1 or 0)
    elseif self.linked[id] then
      differing[#differing + 1] = id
    end
  end
  return differing, same
end

-- A leader that has just lost its connections knows nothing of the others: so a majority has to have the code, too.
local function is_agreed(self)
  local differing, same = compare(self)
  return #differing == 0 and same >= self.driver:config().quorum
end

local function outdated_member(self)
  for _, id in ipairs(self.driver:config().ids) do
    if id ~= self.driver.id and not (self.facts.told[id] or {})[7] then
      return id
    end
  end
end

local function drop_staged(job)
  if job.staged then
    job.staged:close()
    job.staged = nil
  end
end

-- The job that makes new code take over, once it has migrated the rows; if that fails, the old code stays.
local function switch(job, writer)
  drop_staged(job)
  job.verdict = nil
  local code, machine, executor = job.code, writer.machine, writer.executor
  if code.id == machine.code_id then
    return -- another leader was first
  end
  local definition = code.definition
  local refusal, migrate, is_resharded = versions.plan(machine, writer.pending, definition, job.outdated)
  if migrate and machine.groups and transitions.all_leaving(machine.store)[1] then
    return -- `migrate` would not see the slots that are being handed over, and they may stay. `look` tries again
  end
  job.verdict = migrate and job.member.starts:admit(writer, "c", code.id)
  if job.verdict == "count" or job.verdict == "wait" then
    return
  elseif job.verdict == "fail" then
    refusal = "`migrate` does not finish: " .. starts.ERROR
  elseif migrate then
    local memory = (writer.limits or {}).memory or executors.DEFAULTS.memory
    job.staged = staged.new(writer.pending, FOR_MIGRATION * memory)
    executor.op.rows = job.staged
    executor:scale(FOR_MIGRATION, FOR_INSTRUCTIONS)
    executor.op.is_resharding, executor.op.definition = is_resharded, definition
    migrate = is_resharded and deferred.resharding(executor.op, migrate) or migrate
    local _, _, err = writer:execute(migrate, { n = 1, machine.version }, nil, true)
    executor.op.is_resharding, executor.op.definition, refusal = false, nil, err and err.message
    executor.op.rows, writer.open.more = writer.pending, not err and job.staged:writes() or nil
    executor:scale(1)
  end
  local effects = writer:effects()
  if refusal then
    effects.refused = { id = code.id, version = definition.version, message = refusal }
  else
    writer.pending:put("c", code.packed)
    migration.start(machine, writer.pending, definition)
    effects.code, effects.resharded = { version = definition.version, spread = definition.spread }, is_resharded or nil
  end
end

---Proposes this member's code, if it leads and the time has come. To be called when anything has changed, and several
---times a second.
function methods:look()
  self.facts:tick()
  local running = self.machine.code_id
  if self.proposed or not self.driver:is_leader() or running == self.own.id
    or self.refused[self.own.id] or running and not is_agreed(self) then
    return
  end
  local warning = running and not self.warning and warnings.of(self.machine, self.own)
  if warning then -- after a restart; a reload has logged it
    self.warning = warning
    logger.warn("%s", warning)
  end
  self.proposed = true
  self.writer:add {
    code = self.own, member = self.member, run = switch, frees = true, outdated = outdated_member(self),
    done = function(job)
      self.proposed = false
      drop_staged(job)
      if job.verdict == "run" and not job.refusal then
        self.member.starts:release "c"
      elseif job.verdict == "count" and not job.refusal then
        self:look()
      end
    end,
  }
end

---Reads this member's file again, and checks what is in it.
---@return lunode.service.code?
---@return string? err
function methods:read()
  local code, err = self.read_code(self.own)
  local name = self.own.definition.name
  if code and code.definition.name ~= name then
    code, err = nil,
    ("%s now defines another service, %s; this is a member of %s"):format(code.file, code.definition.name,
      name)
  end
  if not code or code == self.own then
    return code, err
  end
  err = self.member.serving:rehearse(code)
  if err then
    code.resources:discard()
    return nil, err
  end
  self.own, self.warning = code, warnings.of(self.machine, code)
  if self.warning then
    logger.warn("%s", self.warning)
  end
  if code.id == self.machine.code_id and self.machine.has_write_sets then -- only this member's settings are new
    self.machine.code, self.machine.code_failure = code, nil
    self.machine:notify("on_code", code.id, code.definition.version)
    self.member.serving:look()
  end
  self:announce()
  self:look()
  return code
end

---Tells the other members that this one's code, or the state of its `serve`, has changed.
function methods:announce()
  self.facts:tell_all()
end

-- Whether every connected member has read its files and has tried the code's `serve`; and where that has failed.
local function is_deployed(self, code)
  local is_done, problems = true, {}
  for _, id in ipairs(self.driver:config().ids) do
    local started, failure = table.unpack(self.facts.told[id] or {}, 5, 6) -- nil from an older release
    if id == self.driver.id then
      started, failure = self.member.serving:outcome()
    elseif self.linked[id] and self.faults[id] == nil then
      is_done = false
    end
    if (id == self.driver.id or self.linked[id]) and code.definition.serve and started ~= nil then
      is_done = is_done and started == code.id
      problems[#problems + 1] = started == code.id and failure and ("%s: %s"):format(id, failure) or nil
    end
  end
  return is_done, problems[1] and table.concat(problems, "; ")
end

---Has all members read their files again, and waits until they run what is there. In a task.
---@param seconds number
---@return lunode.service.code? code  that runs now
---@return lunode.rpc.error? err  definite: the old code stays. "EINPROGRESS": the leader is switching, or migrating
---@return string? failure  of the new code's `serve`, after its rehearsal
function methods:reload(seconds)
  if self.own.id == self.machine.code_id then
    self.warning = nil
  end
  local code, err = self:read()
  if not code then
    return nil, errors.definite("ECODE", err)
  end
  self.faults, self.refused[code.id] = {}, nil
  self.member.starts:pardon()
  for _, id in ipairs(self.driver:config().ids) do
    if id ~= self.driver.id then
      self.driver:tell(id, { "reload" })
    end
  end
  local ends = loop.now() + seconds
  while true do
    if self.refused[code.id] and self.machine.code_id ~= code.id then
      return nil, errors.definite("ECODE", self.refused[code.id])
    end
    for _, id in ipairs(self.driver:config().ids) do
      if self.faults[id] then
        return nil, errors.definite("ECODE", ("%s: %s"):format(id, self.faults[id]))
      end
    end
    local is_done, failure = is_deployed(self, code)
    if self.machine.code_id == code.id and (is_done or loop.now() > ends) then
      return code, nil, failure
    elseif loop.now() > ends then
      break
    end
    task.sleep(AGAIN)
  end
  if self.driver:leader() and is_agreed(self) then
    return nil, errors.indefinite("EINPROGRESS", "all members have the new code, and the leader has not switched yet")
  end
  local differing = compare(self)
  return nil, errors.indefinite("ETIMEDOUT", #differing > 0
    and ("%s: a different %s is on disk; the reload takes effect once all members have the "
      .. "same code"):format(table.concat(differing, ", "), code.file)
    or "a majority of the members is not reachable; the reload takes effect once it is")
end

---The members that this one is not connected to.
---@return string[]
function methods:absent()
  local list = {}
  for _, id in ipairs(self.driver:config().ids) do
    list[#list + 1] = id ~= self.driver.id and not self.linked[id] and id or nil
  end
  return list
end

---An entry with code was applied here.
---@param id integer
---@param version integer
---@param refusal string?  why it could not take over
function methods:was_switched(id, version, refusal)
  local what = ("%s version %d (%016x)"):format(self.own.definition.name, version, id)
  if refusal then
    self.refused[id] = refusal
    logger.error("%s was rejected, and nothing has changed: %s", what, refusal)
  elseif self.machine.code_failure then
    logger.error("%s cannot be loaded on this member, which refuses calls: %s", what, self.machine.code_failure)
  else
    logger.info("%s is now running", what)
  end
end

---@param id string
---@param up boolean
function methods:link_changed(id, up)
  self.linked[id] = up or nil
  self.facts:link_changed(id, up)
end

---@param what any[]
---@param answer fun(what: any)
function methods:was_told(from, what, answer)
  local value = what[2]
  if what[1] == "reload" then
    local code, err = self:read()
    if code then
      self.refused[code.id] = nil
      self.member.starts:pardon()
      self:look()
    end
    answer { "reload", err }
  elseif type(value) == "table" and math.type(value[1]) == "integer" and type(value[3]) == "table" then
    self.facts:was_told(from, value, answer)
    self:look()
  end
end

---Another member has answered.
---@param from string
---@param what any[]
function methods:was_answered(from, what)
  if what[1] == "reload" then
    self.faults[from] = type(what[2]) == "string" and what[2]
  else
    self.facts:was_answered(from)
  end
end

---Who lacks an operation that others have in their files.
---@param name string
---@return string? names  nil: nobody has it
function methods:lacking(name)
  local list, found = {}, false
  for _, id in ipairs(self.driver:config().ids) do
    local told = self.facts.told[id]
    local operations = id == self.driver.id and self.own.definition.operations or told and told[3] or {}
    if collections.index_of(operations, name) then
      found = true
    else
      list[#list + 1] = id
    end
  end
  return found and table.concat(list, ", ") or nil
end

return M
