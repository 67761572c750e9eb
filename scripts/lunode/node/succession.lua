-- Keeps a custom machine on the release that its log names at the next entry (docs/internals/deploys.md). offers.lua
-- decides which release the log names next, and switches.lua carries a switch out.
--
--   log    … command  command │ release B │ command …
--   code       release A      │        release B
--
-- A command is applied only while the member runs that release, and has recorded it and its settings for the next
-- start. A member that cannot run it waits for the release, or for a snapshot from after it.

local collections = require "lunode.util.collections"
local configs = require "lunode.raft.core.config"
local facts = require "lunode.raft.links.facts"
local halts = require "lunode.node.halt"
local holds = require "lunode.readiness.holds"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local messages = require "lunode.release.messages"
local offers = require "lunode.node.offers"
local releases = require "lunode.release"
local scheduler = require "lunode.task.scheduler"
local sorted = require "lunode.sorted"
local stores = require "lunode.release.store"
local switches = require "lunode.node.switches"
local task = require "lunode.task"

local M = {}

local WORD = "lunode.code"
local SKIPPED = "skipped release" -- the name of a note
local PATIENCE = 4 -- seconds for which a member expects a snapshot again, and for which calls wait for new code
local ASK_AGAIN = 0.5 -- seconds between two requests for a release or a snapshot
local HURRY, POLL = 1, 0.005 -- seconds after news for which the member looks at its log, and between two looks

local is_named, label = stores.is_named, messages.label

---What a member tells the others.
---@class lunode.node.custom.fact
---@field current { version: integer }  of the machine
---@field generation integer  of the release that it runs
---@field name string?  of that release
---@field previous string?  the name of what that release has replaced
---@field has_history boolean?  it has entries from before the log named releases
---@field failure { generation: integer, text: string }?  that release does not start on it
---@field first_failure integer?  the entry at which `apply` has failed, if this member has never applied it
---@field skipped integer?  no release up to this generation applies further entries
---@field offer { name: string, token: integer, is_kept: boolean?, write_error: string? }?
---@field trial lunode.node.custom.trial?

---@class lunode.node.custom.succession
---@field member lunode.node.release_member
---@field node lunode.node.custom.member
---@field driver lunode.raft.driver
---@field halt lunode.node.custom.halt
---@field offers lunode.node.custom.offers
---@field notes lunode.node.machine_notes
---@field switches lunode.node.custom.switches
---@field facts lunode.raft.facts
---@field package told lunode.node.custom.fact?  this member's last fact
---@field package skipped integer  as in a fact; -1: none
---@field package old_settings { values: table, term: integer, have_ended: boolean? }?  those of its last process
---@field package snapshot { release: lunode.raft.release, expires: number }?  that a leader wants to send
---@field package is_blocked boolean?  a committed command waits for other code
---@field package lack string?  why the member cannot run the release that it needs
---@field package starting { hold: lunode.readiness.hold, ends_at: number }?  while new code or settings are about to
---  take over after a start
---@field package config lunode.raft.config?  as of the last step
---@field package refused string?  the last release whose proposal this member has refused
---@field package asks_at number
---@field package hurries_until number
---@field package is_due boolean?  a step is scheduled or runs
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.succession" }

local function generation_of(release)
  return release and release.generation or 0
end

local function schedule(self, seconds)
  if self.is_due then
    return
  end
  self.is_due = true
  loop.timer(seconds, function()
    task.spawn(function()
      self.member:in_background(function() return self:step() end)
      self.is_due = false
      if loop.now() < self.hurries_until and not self.driver.closed and self:is_changing() then
        schedule(self, POLL)
      end
    end)
  end)
end

---Something has happened after which the code may have to change.
function methods:wake()
  self.hurries_until = loop.now() + HURRY
  schedule(self, 0)
end

-- ---------------------------------------------------------------- the rule

-- Entries from before the log named releases belong to the files that the member had at its upgrade.
local function needed(self)
  local driver = self.driver
  local logged = driver:applied_release()
  if generation_of(logged) <= self.skipped then
    logged = driver:release_after(self.skipped) or logged
  end
  if is_named(logged) then
    return logged
  end
  local name = self.member.store.name
  if is_named(driver:config().release) then
    name = releases.FILES
  end
  return { generation = generation_of(logged), name = self.notes.unnamed or name }
end

-- Whether a leader has given entries of that release to a later one. This member must then take its outcome.
local function is_overruled(self, release)
  for _, fact in pairs(self.facts.told) do -- in any order
    if (fact.skipped or -1) >= release.generation then
      return true
    end
  end
  return false
end

---Whether the running code may apply the next command.
---@return boolean
function methods:has_right_code()
  local member, wanted = self.member, needed(self)
  if member:running() ~= wanted.name or member.store.name ~= wanted.name then
    return false
  end
  return self.switches.recorded == self.node.values and not (self.halt:is_active() or is_overruled(self, wanted))
end

-- While an offer waits, the configured settings are meant for that code.
local function owes_settings(self)
  local old = self.old_settings
  return old ~= nil and old.values == self.node.values and not self.offers:current()
end

---After a power cut, the first entry of the new term is the same on all members. So new settings begin there.
---@param term integer  of the next command
---@return boolean
function methods:may_apply(term)
  local was_blocked = self.is_blocked
  local needs_settings = owes_settings(self) and term > self.old_settings.term
  if needs_settings then
    self.old_settings.have_ended = true
  end
  self.is_blocked = needs_settings or not self:has_right_code()
  if self.is_blocked and not was_blocked then
    self:wake()
  elseif not self.is_blocked and scheduler.current() then -- a switch runs in a task, in which `apply` could wait
    loop.unowned_defer(function()
      if not self.driver.closed then
        self.driver:go_on()
      end
    end)
    return false
  end
  return not self.is_blocked
end

---Whether the cluster is new, so that its first command must wait until the log names a release.
---@return boolean
function methods:awaits_first_release()
  if is_named(self.driver:config().release) or self.notes.unnamed then
    return false
  end
  for _, fact in pairs(self.facts.told) do -- in any order
    if fact.has_history then
      return false
    end
  end
  return true
end

---Whether the member runs the last release in its log.
---@return boolean
function methods:is_current()
  return generation_of(self.driver:config().release) == needed(self).generation and self:has_right_code()
end

---Whether this member, which leads, keeps proposals out of its log for now.
---@return boolean
function methods:holds_proposals()
  return self.offers.is_leading or not self:is_current() or self:awaits_first_release()
end

---@param name string  of the release whose code is proposing
---@return string origin  the running release if that has inherited its commands
function methods:origin_of(name)
  if self.switches.ancestors[name] and name ~= self.member:running() then
    return self.member.store.name
  end
  return name
end

---Whether this member, which leads, may log a proposal of that release.
---@param origin string
---@return boolean
function methods:accepts(origin)
  local logged = self.driver:config().release
  if not logged or not is_named(logged) or origin == logged.name or origin == logged.predecessor then
    return true
  elseif self.refused ~= origin then -- a client that reads no reply cannot report it
    self.refused = origin
    logger.warn("deploy: writes of %s fail with ECANCELED, because the cluster runs %s", label(origin),
      label(logged.name))
  end
  return false
end

---Makes the new calls of `self:serve` wait for a few seconds, or ends that.
---@param is_suspended boolean
function methods:suspend_calls(is_suspended)
  for _, port in ipairs(self.node:clients()) do
    if port.server and is_suspended then
      port.suspension:begin(PATIENCE)
    elseif port.server then
      port.suspension:finish()
    end
  end
end

-- ---------------------------------------------------------------- following the log, in a task with the member's lock

---Whether the member has applied all that its leader is known to have committed.
---@return boolean
function methods:is_caught_up()
  local driver = self.driver
  return driver:leader() ~= nil and driver:has_current_commit() and driver.applied >= driver:reported_commit()
end

-- The leader can send the outcome of a release's entries only once the log has gone on to another one.
local function can_get_snapshot(self, wanted)
  local driver = self.driver
  return driver:get_health().has_sound_leader and generation_of(driver:committed_config().release) > wanted.generation
end

-- The member asks for the snapshot once it runs the release of that snapshot.
local function ask_for_help(self, wanted)
  if loop.now() >= self.asks_at then
    self.asks_at = loop.now() + ASK_AGAIN
    self.offers:supply(wanted.name)
    for _, id in ipairs(sorted.keys(self.facts.told)) do -- a joining member has no list of members yet
      self.member.exchange:ask(id)
    end
  end
  if self.is_blocked and can_get_snapshot(self, wanted) then
    self.snapshot = { release = self.driver:committed_config().release, expires = loop.now() + PATIENCE }
  end
end

local function has_failed_on_majority(self)
  local config, count = self.driver:config(), 0
  for _, id in ipairs(config.voters) do
    local index = self:fact_of(id).first_failure
    if index and index <= self.halt.index then
      count = count + 1
    elseif id == self.driver.id or self.driver:is_healthy(id) then -- it may have applied the entry, or will take over
      return false
    end
  end
  return count >= config.quorum
end

-- Gives the entries of a release to a later one. Only the leader does that, and the others take its snapshot.
local function skip_release(self, wanted)
  local driver, offer = self.driver, self.offers.deployed
  local committed = driver:committed_config().release
  if not driver:is_leader() or generation_of(committed) <= wanted.generation then
    return
  end
  local skipped
  if offer and offer.is_forced and offer.name == committed.name and driver:is_cluster_stuck() then
    skipped = committed.generation - 1
  elseif self.halt:is_active() and has_failed_on_majority(self) then
    skipped = wanted.generation
  end
  if skipped and self.node.replicated:save() then
    self.skipped = skipped
    logger.warn("deploy: %s applies the entries after %d, in place of %s", label(needed(self).name), driver.applied,
      label(wanted.name))
    driver:keep_note(SKIPPED, tostring(skipped))
    driver:sync_notes()
    self.halt:clear()
  end
end

-- Once there is other code, the leader may give it an entry that no member has applied, so that is not tried again.
local function review_halt(self)
  local halt = self.halt
  if halt:is_active() and halt.may_retry and self.is_blocked then
    local has_other_code = self.offers:current() or self.driver:release_after(needed(self).generation)
    halt.may_retry = false
    if not (halt.is_first and has_other_code) then
      halt:clear()
    end
  elseif halt.index and halt.index <= self.driver.applied then
    halt:clear()
  end
end

-- The release that the member should run now, if that is known. One without commands is passed over.
local function find_target(self)
  local driver, snapshot, wanted = self.driver, self.snapshot, needed(self)
  local is_expected = snapshot and (loop.now() < snapshot.expires or driver:is_receiving_snapshot())
  if is_expected and snapshot.release.generation > wanted.generation then
    return snapshot.release
  end
  local is_last = generation_of(driver:config().release) == wanted.generation
  if self.is_blocked or is_last and self:is_caught_up() then
    return wanted
  end
end

-- Why the member does not start that release. It returns to an earlier one only if it cannot get a snapshot instead.
local function find_obstacle(self, wanted)
  local store, failure = self.member.store, self.switches.failure
  if is_overruled(self, wanted) then
    return "other code has applied them"
  elseif self.member:running() == wanted.name then
    return nil
  elseif failure and failure.generation == wanted.generation then
    return "it does not start: " .. failure.text
  elseif (self.notes.offer or {}).is_forced and wanted.generation < store.generation then -- it may end the process
    return "it was replaced with --force"
  elseif not stores.has(store, wanted.name) then
    local last = self.driver:config().release -- a snapshot's release may be later than any in this member's log
    local is_last = wanted.name == stores.name_of(last) or wanted.generation > generation_of(last)
    if is_last and wanted.name ~= releases.FILES then
      return ("this member lacks that code (to send it, run `%s`)"):format(messages.catch_up(wanted.name))
    end
    return "this member lacks that code"
  elseif wanted.generation < store.generation and can_get_snapshot(self, wanted) then
    return "this member has later code"
  end
end

local function describe_wait(self, wanted, obstacle)
  return ("the entries after %d need %s, but %s; this member waits for that code, or for a snapshot. If that lasts, "
    .. "remove the cause and restart it, or deploy again. If all members wait, `lunode deploy --force` applies the "
    .. "entries with other code, which can change acknowledged writes"):format(self.driver.applied, label(wanted.name),
    obstacle)
end

local function are_settings_due(self)
  return owes_settings(self) and (self.old_settings.have_ended or self:is_caught_up())
end

-- Returns why the member does not run that release yet.
local function run_release(self, wanted)
  local member = self.member
  if member:running() ~= wanted.name and not find_obstacle(self, wanted) then
    self.switches:run(wanted)
  elseif member:running() == wanted.name and are_settings_due(self) then
    local is_refused = self.switches:configure(wanted)
    if is_refused then
      self.old_settings = nil
    end
  end
  local obstacle = find_obstacle(self, wanted)
  if obstacle then
    ask_for_help(self, wanted)
  elseif member:running() == wanted.name and not self.driver.closed then
    obstacle = self.switches:record_running(wanted)
  end
  return obstacle
end

local function may_be_taken_back(self, wanted)
  return not self.is_blocked and self.offers:find(wanted.name) and self.offers:is_on_trial()
end

---Switches to the code that the log names, as far as that is possible now.
function methods:follow()
  review_halt(self)
  if self.driver:get_health().is_stuck then
    skip_release(self, needed(self))
  end
  local wanted = find_target(self)
  if not wanted then
    self.lack = nil
    return
  end
  local is_for_snapshot = wanted.generation > needed(self).generation
  if self.halt:is_active() and not is_for_snapshot then
    self.lack = nil
    ask_for_help(self, wanted)
    return
  end
  local obstacle = run_release(self, wanted)
  if obstacle and may_be_taken_back(self, wanted) then
    self.lack = nil
  elseif obstacle then
    self.lack = describe_wait(self, wanted, obstacle)
  elseif not is_for_snapshot then
    self.lack = nil
  elseif self.is_blocked and can_get_snapshot(self, needed(self)) then
    self.driver:rebuild()
  end
  if self.is_blocked and self:has_right_code() then
    self.is_blocked = false
    self.driver:go_on()
  end
end

---@param id string  of any member
---@return lunode.node.custom.fact|table  empty if it has told nothing yet
function methods:fact_of(id)
  if id ~= self.driver.id then
    return self.facts.told[id] or {}
  end
  local store, halt, offer = self.member.store, self.halt, self.offers:current()
  local fact = {
    current = { version = self.driver:own_format() },
    generation = self.member:running() == store.name and store.generation or 0, name = store.name,
    previous = store.previous, has_history = self.notes.unnamed ~= nil, failure = self.switches.failure,
    skipped = self.skipped, trial = self.offers.trial,
    offer = offer and {
      name = offer.name, token = offer.token, is_kept = offer.is_kept, write_error = offer.write_error,
    },
  }
  if halt.is_first and not halt.may_retry then
    fact.first_failure = halt.index
  end
  return fact
end

---Tells the other members what has changed.
function methods:tell()
  local fact = self:fact_of(self.driver.id)
  if not collections.equal(fact, self.told) then
    self.told = fact
    self.facts:tell_all()
  end
end

---Whether other code or other settings are about to take over.
---@return boolean
function methods:is_changing()
  local driver = self.driver
  local is_behind = not self:is_current() or generation_of(driver:config().release) > self.member.store.generation
  local can_proceed = not driver:get_health().is_stuck or driver:holds_writes() -- the latter: it is being rebuilt
  if can_proceed and (is_behind or owes_settings(self)) then
    return true
  end
  return self.offers:is_promising()
end

---In a task with the member's lock.
---@return string? err
function methods:step()
  local driver, member = self.driver, self.member
  if driver.closed or self.node.is_stopping then
    return nil
  end
  local err
  if not member.store.current then
    err = self.switches:record_running(member.store)
  end
  err = err or self.offers:keep()
  self.config = driver:config()
  if driver:is_started() then
    self:follow()
    driver:get_health():look() -- a trial must not begin beside an entry that `follow` has just released
    self.offers:step()
  end
  if driver.closed then
    return nil
  end
  self:tell()
  local health = driver:get_health()
  health:look()
  if health.is_stuck then -- the member would not learn their outcome
    driver:abandon_proposals "this member cannot apply its log"
  end
  if self.starting and (loop.now() > self.starting.ends_at or not self:is_changing()) then
    self.starting.hold:close()
    self.starting = nil
    self:suspend_calls(false)
  end
  return err
end

-- The log does not name settings. A member that joins would apply the earlier entries with the new ones, which `start`
-- may have copied, so it must get a snapshot instead.
local function drop_entries_of_old_settings(self)
  local index = self.notes.settings_since
  if index and index >= self.driver:log():first() and self:has_right_code() then
    self.driver:drop_log(index)
  end
end

---To be called several times a second.
function methods:tick()
  self.facts:tick()
  drop_entries_of_old_settings(self)
  local has_work = self.is_blocked or self.lack or self.halt.index or self.starting or self.offers:has_work()
  if has_work or self.config ~= self.driver:config() or self:is_changing() then
    schedule(self, 0)
  end
end

---Why the machine applies no entry until something changes, and the remedy.
---@return string?
function methods:problem()
  return self.lack or self.halt:problem() or self.offers:founding_problem()
end

---@class lunode.node.custom.progress
---@field name string?  of the release that the member runs, if the log names that last
---@field is_changing boolean
---@field has_leader boolean
---@field state "pending"|"rejected"|nil  of its offer
---@field reason string?  for that state
---@field problem string?
---@field report table?  of its last switch

---For the command that has made an offer.
---@return lunode.node.custom.progress
function methods:progress()
  local state, reason = self.offers:report()
  return {
    name = self:is_current() and self.member:running() or nil, is_changing = self:is_changing(),
    has_leader = self.driver:leader() ~= nil, state = state, reason = reason, problem = self:problem(),
    report = self.switches.report,
  }
end

---The release that the member needs and lacks, or else the last one in its log.
---@return lunode.raft.release?
function methods:awaited()
  return find_target(self) or self.driver:config().release
end

-- A snapshot may have a format that earlier code cannot read, so the member first switches to its release. A leader's
-- last snapshot may be from just before its own switch, and then its own release will do.
local function accepts_snapshot(self, meta)
  local store, release = self.member.store, assert(configs.decode(meta.config)).release
  if not release or not is_named(release) or release.generation <= needed(self).generation then
    return true
  end
  local leader = self:fact_of(self.driver:leader() or self.driver.id)
  if store.generation >= release.generation then
    release = store
  elseif not stores.has(store, release.name) and (leader.generation or 0) > release.generation then
    release = { generation = leader.generation, name = leader.name, has_boundary = true }
  end
  self.snapshot = { release = release, expires = loop.now() + PATIENCE }
  self:wake()
  return self.member:running() == release.name and store.name == release.name
end

-- A member that is joining applies nothing before it has the entry that adds it, and with that the cluster's release.
local function is_admitted(driver)
  local config = driver:config()
  return (config.members[driver.id] or config.removed[driver.id]) ~= nil
end

local function connect(self)
  local driver = self.driver
  self.facts = facts.listen(driver, WORD, function() return self:fact_of(driver.id) end, function(from, fact)
    driver:set_format(from, fact.current.version)
    self.offers:note_trial(from, fact.trial)
    self.offers:check_inherited()
    self:wake()
  end)
  driver:set_gate(function(meta)
    if meta then
      return accepts_snapshot(self, meta)
    end
    return is_admitted(driver)
  end)
  driver:get_health():watch("waiting", function() return self.lack or self.offers:founding_problem() end)
  driver:get_health():watch("apply", function() return self.halt:problem() end)
end

---REQUIRES: the node has started, and the loop has not run since.
---@param member lunode.node.release_member  of a custom node with a machine
---@return lunode.node.custom.succession
function M.open(member)
  local node, store = member.node, member.store
  local driver = node.replicated.driver
  local self = setmetatable({
    member = member, node = node, driver = driver, halt = halts.new(driver), notes = store.notes or {},
    skipped = math.tointeger(driver:note(SKIPPED)) or -1, asks_at = 0, hurries_until = 0,
  }, metatable)
  if node.has_old_settings then
    self.old_settings = { values = node.values, term = (driver:log():state()) }
  end
  if not store.current and node.replicated.has_history then
    self.notes.unnamed = member:running()
  end
  self.switches = switches.new(self)
  self.offers = offers.new(self)
  node.replicated.succession = self
  connect(self)
  local offer = self.offers.deployed or self.offers.files
  if self.old_settings or offer and offer.name ~= member:running() then
    self.starting = { hold = holds.add "new code or settings are about to take over", ends_at = loop.now() + PATIENCE }
    self:suspend_calls(true)
  end
  self:wake()
  return self
end

return M
