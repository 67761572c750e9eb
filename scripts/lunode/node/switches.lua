-- Moves one member of a custom machine to another release or to other settings, and records that for its next start.
-- succession.lua decides when. All of it runs in a task with the member's lock.

local collections = require "lunode.util.collections"
local launch = require "lunode.node.launch"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local messages = require "lunode.release.messages"
local releases = require "lunode.release"
local sorted = require "lunode.sorted"
local stores = require "lunode.release.store"
local task = require "lunode.task"

local M = {}

local SLOW_START = 4 -- seconds for which the other members get heartbeats while `start` blocks this one
local FLUSH = 0.005 -- seconds in which a message leaves before the process restarts

local label = messages.label

---The code before a switch.
---@class lunode.node.custom.savepoint
---@field name string
---@field version integer
---@field changes integer  of the state, at the switch
---@field previous string?
---@field ancestors table<string, true>
---@field undo fun(): string?

---@class lunode.node.custom.switches
---@field recorded table?  the node's values of its settings, once the notes have them
---@field ancestors table<string, true>  the releases whose commands the running one has inherited
---@field failure { generation: integer, text: string }?  that release does not start on this member
---@field report table?  of the last switch, for the command that has asked for it
---@field package earlier lunode.node.custom.savepoint?  of the last switch
---@field package succession lunode.node.custom.succession
---@field package member lunode.node.release_member
---@field package node lunode.node.custom.member
---@field package driver lunode.raft.driver
---@field package notes lunode.node.machine_notes
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.switches" }

-- ---------------------------------------------------------------- the record

---Writes the file `releases`.
---@param store lunode.node.release_store
---@return string? err
function methods:write(store)
  store.notes = self.notes
  return self.member:write(store)
end

-- A member that has passed over a release does not know what the next one has replaced, even if that is its own again.
local function find_previous(self, wanted)
  local store, earlier = self.member.store, self.earlier
  if store.name == wanted.name and store.generation == wanted.generation or not store.current then
    return store.previous
  end
  for _, id in ipairs(sorted.keys(self.succession.facts.told)) do -- a joining member has no list of members yet
    local fact = self.succession:fact_of(id)
    if fact.generation == wanted.generation then
      return fact.previous
    end
  end
  if store.name == wanted.name then
    return store.previous
  elseif earlier and earlier.name == wanted.name and not self.succession.offers:find(wanted.name) then
    return earlier.previous -- the leader has taken a failed deploy back
  end
  return store.name
end

-- A rollback of the stopped member needs them, because it cannot run `start`.
local function versions_to_record(self)
  local known, versions = self.notes.versions or {}, {}
  for _, name in ipairs(stores.names(self.member.store)) do
    versions[name] = known[name]
  end
  versions[self.member:running()] = self.node.replicated:version()
  return versions
end

-- `settings` is nil for a release that has not started yet.
local function update_notes(self, release, wanted, settings)
  local notes = self.notes
  local had_settings = notes.settings or notes.is_untried
  if settings and had_settings and not collections.equal(notes.settings or {}, settings) then
    notes.settings_since = self.driver.applied
  end
  notes.settings = settings
  notes.is_untried = not settings or nil
  notes.versions = versions_to_record(self)
  notes.is_unnamed = nil
  if release.is_own and not wanted.has_boundary then
    notes.is_unnamed = true
  end
end

local function note_replacement(self, old_name, wanted)
  local earlier = self.earlier
  logger.info("deploy: %s runs from entry %d on", label(wanted.name), self.driver.applied + 1)
  self.member.since = math.floor(loop.time() * 1000)
  if earlier and earlier.name == wanted.name then
    self.ancestors = earlier.ancestors
    return
  elseif wanted.predecessor == old_name then
    self.ancestors = collections.merge({ [old_name] = true }, self.ancestors)
  else
    self.ancestors = {}
  end
  if earlier then
    self.member:note_replaced(earlier.name, earlier.version)
  end
end

-- A restart runs this release from now on.
local function record(self, release, wanted, settings)
  local store, notes = self.member.store, self.notes
  local is_same = store.name == release.name and store.generation == wanted.generation and store.notes == notes
  if is_same and not notes.is_untried and collections.equal(notes.settings, settings) then
    return nil
  end
  if notes.is_unnamed and notes.unnamed and wanted.has_boundary then -- a backup can name only one release
    self.node.replicated:save()
  end
  local deployed = self.succession.offers.deployed
  if notes.last_deploy and deployed and deployed.name == store.name then -- the leader may be taking that back
    notes.last_deploy.generation = wanted.generation
  end
  update_notes(self, release, wanted, settings)
  local err = self:write(stores.with(store, release, wanted.generation, find_previous(self, wanted), true))
  if not err and store.current and store.name ~= release.name then
    note_replacement(self, store.name, wanted)
  end
  return err
end

---Records the running code and its settings, so that it may apply commands.
---@param wanted lunode.raft.release  its place in the log
---@return string? err
function methods:record_running(wanted)
  local code, values = assert(self.node.code), assert(self.node.values)
  local inherited = self.succession.offers:inherited()
  if inherited and inherited.name == wanted.name then -- the other members compare its generation with theirs
    wanted = { name = wanted.name, generation = inherited.generation or 0 }
  end
  local err = record(self, assert(code.release), wanted, launch.settings_to_record(code.settings, values))
  if not err then
    self.recorded = values
    self.driver:set_format(self.driver.id, self.node.replicated:version())
  end
  return err
end

-- ---------------------------------------------------------------- switching

-- It returns only after a failure.
local function restart_with(self, release, wanted)
  if not self.node.replicated:save() then
    return "its state cannot be saved"
  end
  local err = record(self, release, wanted, nil)
  if err then
    return err
  end
  logger.info("deploy: restarting this member, because %s needs that", label(release.name))
  self.recorded = nil -- no command may be applied while this task waits
  self.succession:tell() -- so that the leader does not take the restart for a failure
  task.sleep(FLUSH)
  self.node:restart()
  return "the node is shutting down"
end

---Runs the `start` of a kept release. The old code stays if that fails, or if the new one's workers do.
---@param name string
---@param is_earlier boolean?  than the release of the state
---@param check_workers lunode.node.workers_check?
---@return string? err, string? code  as in lunode.node.outcome
function methods:start(name, is_earlier, check_workers)
  local member, earlier = self.member, self.earlier
  local machine = assert(self.node.replicated)
  self.driver:repeat_heartbeats(SLOW_START) -- the others must not take a slow `start` for the end of the process
  if earlier and earlier.name == name and earlier.changes == machine.changes then
    return (member:call(earlier.undo))
  end
  local savepoint = {
    name = member:running(), version = machine:version(), changes = machine.changes,
    previous = member.store.previous, ancestors = self.ancestors, undo = member.deployer.savepoint(self.node),
  }
  local offer = self.succession.offers:find(name) or {}
  local has_run = is_earlier or offer.is_rollback
  local err, outcome = member:try(stores.find(member.store, name), is_earlier, has_run, check_workers)
  offer.moves_state = outcome.moves_state
  if not err and offer.is_strict then
    err = messages.strict_refusal(outcome.report.warnings, self.node.code.unshipped)
  end
  if not err then
    self.earlier = savepoint
    self.report = outcome.report
  elseif outcome.report then
    member:call(savepoint.undo)
  end
  return err, outcome.code
end

local function is_final(self, err, code)
  return err ~= nil and code ~= "EAGAIN" and not self.node.is_stopping
end

---Switches to a release that the log names, if necessary with a restart. A lasting error goes into `failure`.
---@param wanted lunode.raft.release
function methods:run(wanted)
  local store = self.member.store
  local is_earlier = wanted.generation < store.generation or wanted.name == store.name
  local err, code = self:start(wanted.name, is_earlier)
  if code == "ERESTART" and not is_earlier then
    err = restart_with(self, assert(stores.find(self.member.store, wanted.name)), wanted)
  end
  if is_final(self, err, code) then
    self.failure = { generation = wanted.generation, text = assert(err):match "[^\n]*" }
    logger.error("deploy: %s does not start: %s", label(wanted.name), err)
  end
end

---Starts the running release again with the configured settings, if necessary with a restart.
---@param wanted lunode.raft.release  its place in the log
---@return boolean is_refused  the settings of the last start stay
function methods:configure(wanted)
  local release = assert(self.node.code.release)
  local err, outcome = self.member:switch(release)
  if outcome.code == "ERESTART" then
    err = restart_with(self, release, wanted)
  end
  if not is_final(self, err, outcome.code) then
    return false
  end
  logger.error("the settings of the last start stay: %s", err)
  return true
end

---@param succession lunode.node.custom.succession
---@return lunode.node.custom.switches
function M.new(succession)
  local member, node = succession.member, succession.node
  return setmetatable({
    succession = succession, member = member, node = node, driver = succession.driver, notes = succession.notes,
    ancestors = { [releases.FILES] = true },
    failure = node.start_failure and { generation = member.store.generation, text = node.start_failure },
  }, metatable)
end

return M
