-- Makes the log entry that names a release the boundary between two codes of a custom machine: on every member, the old
-- `apply` gets the commands before that entry, and the new one gets those after it (docs/internals/deploys.md).
--
--   log    … command  command │ release B │ command …
--   code       release A      │ (trial)   │   release B
--
-- A member applies no command with other code than the log names. If it runs a later release with another `apply`, it
-- runs the earlier release up to the boundary, or else waits for a snapshot. That alone is correct. The leader also
-- holds proposals during a trial, so that a member normally switches once.
--
-- Each proposal carries the release of the code that has made it. The leader logs it only behind that release, behind
-- the successor of a forward deploy, or behind a compatible release (fingerprint.lua), so no `apply` gets a command
-- that it cannot expect.

local fingerprints = require "lunode.node.custom.fingerprint"
local halts = require "lunode.node.custom.halt"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local messages = require "lunode.node.release.messages"
local releases = require "lunode.node.release"
local stores = require "lunode.node.release.store"
local task = require "lunode.task"

local M = {}

local HOLD = 4 -- seconds for which a leader holds proposals, unless the command asks again
local DRAIN = 0.2 -- seconds for which a rollback waits for the calls that have started
local ASK_AGAIN = 2 -- seconds between two requests for a snapshot
local AFTER_EXIT = 30 -- seconds before an earlier release is started again that has ended the process
local STARTING = "starting release" -- the name of a note
local MIN_POLL, MAX_POLL = 0.001, 0.05 -- seconds

local is_newer, name_of = stores.is_newer, stores.name_of

---@class lunode.node.custom.boundary
---@field package member lunode.node.release_member
---@field package replicated lunode.node.custom.replicated
---@field package driver lunode.raft.driver
---@field halt lunode.node.custom.halt
---@field package is_back boolean  the member runs an earlier release than the one that it has committed
---@field package is_blocked boolean  the next command belongs to other code than the running one
---@field package version integer  of that command
---@field package is_due boolean  a task is about to call `follow`
---@field package offered integer  the index of the last snapshot that a leader has offered
---@field package waiver { generation: integer, name: string, is_same: boolean? }?  that release applies the commands of
---  that generation, which is 0 for the plain files. `is_same`: it has their `apply`
---@field package waiting { index: integer, name: string, cause: string, retry_at: number }?  for that release, after
---  that entry
---@field package fatal string?  the earlier release during whose `start` the last process has ended
---@field package returns_by number  until then, the leader is expected to log the committed release
---@field package rebuild_at number  when it may ask for another snapshot
---@field package rebuilt integer?  the applied index at which it has asked for a snapshot
---@field package refused string?  the last release whose proposal this member has refused
---@field package unlogged { generation: integer, deadline: number }?  see `holds_proposals`
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.boundary" }

local function generation_of(release)
  return release and release.generation or 0
end

local function schedule(self)
  if not self.is_due then
    self.is_due = true
    task.spawn(function()
      self.member:in_background(function() return self:follow() end)
      self.is_due = false
    end)
  end
end

-- The release that must apply the next command: the one that the log names there, unless its `apply` has failed.
local function needed(self)
  local logged, skipped = self.driver:applied_release(), self.halt.skipped
  if generation_of(logged) > skipped then
    return logged
  end
  return self.driver:release_after(skipped) or logged
end

local function waiver_of(self, release)
  local waiver = self.waiver
  if waiver and waiver.generation == generation_of(release) and waiver.name == self.member:running() then
    return waiver
  end
end

-- Once there is a later release, the other members may give the entry to that one, so it is not tried again. Nor is it
-- while a deploy brings one, because the attempt may end the process.
local function is_halted(self, wanted)
  if not self.halt:is_active() then
    return false
  elseif self.halt:is_resting() or self.halt:is_own() and self.member.staged then
    return true
  end
  local store = self.member.store
  if is_newer(store, wanted) then
    return store.has_boundary == true
  end
  return self.driver:release_after(generation_of(wanted)) ~= nil
end

-- Without a boundary, new code gets the earlier commands too.
local function has_right_release(self)
  local member, wanted = self.member, needed(self)
  local staged = member.staged
  if is_halted(self, wanted) then
    return false
  elseif staged and staged.undo and member:running() == staged.name then
    return not staged.has_boundary or name_of(wanted) == staged.name
  end
  if self.is_back then -- after a deploy without a leader, the log can use a higher version before it names the release
    return member:running() == name_of(wanted) and self.version <= self.replicated:version()
  end
  local newest = assert(stores.newest(member.store, wanted))
  return member:running() == name_of(wanted) or not newest.has_boundary or waiver_of(self, wanted) ~= nil
end

---Whether the next command is for the running code.
---@return boolean
function methods:has_right_code()
  return has_right_release(self) and not self.halt:is_own()
end

---Whether the running code may apply the next command. If not, the member switches in the background.
---@param version integer  of that command
---@return boolean
function methods:may_apply(version)
  local was_blocked = self.is_blocked
  self.version = version
  self.is_blocked = not self:has_right_code()
  if self.is_blocked then
    if not was_blocked then
      schedule(self)
    end
    return false
  end
  local wanted = needed(self)
  if self.member:running() ~= name_of(wanted) and not (waiver_of(self, wanted) or {}).is_same then
    self.replicated.code:note_unnamed()
  end
  if self.halt:is_active() then
    self.replicated.code:keep()
    self.halt:retry()
  end
  self.waiting = nil
  return true
end

-- ---------------------------------------------------------------- health

local function describe_wait(self)
  local waiting = self.waiting
  if waiting and waiting.index == self.driver.applied and not self:has_right_code() then
    return ("the entries after %d need %s, but %s; this member waits for that release, or for a snapshot of a member "
      .. "that has applied them. If no member can, remove the cause, or run `%s --no-hold`, which applies them with "
      .. "%s and may change acknowledged writes, unless you know that its `apply` is the same"):format(waiting.index,
      messages.label(waiting.name), waiting.cause, messages.catch_up(self.member.store.name),
      messages.label(self.member.store.name))
  end
end

---Why the machine applies no entry until something changes, and the remedy.
---@return string?
function methods:problem()
  return describe_wait(self) or self.halt:problem()
end

-- The member would not learn the outcome of its proposals.
local function report(self)
  local health = self.driver:get_health()
  if self:problem() or health.is_stuck then
    health:look()
  end
  if health.is_stuck then
    self.driver:abandon_proposals "this member cannot apply its log"
  end
end

---`apply` has failed, and the entry is undone.
function methods:on_halt()
  self.is_blocked = true
  report(self)
  schedule(self)
end

-- ---------------------------------------------------------------- proposals

---Whether this release is on trial without a boundary, so that the old code gets its commands.
---@param name string
---@return boolean?
function methods:is_unchecked(name)
  local staged = self.member.staged
  return staged and staged.name == name and staged.is_written and not staged.has_boundary
end

---Whether this member, which leads, may log a proposal of that release now.
---@param origin string
---@param fingerprint any  of that release, according to the follower that has forwarded the proposal
---@return boolean
function methods:accepts(origin, fingerprint)
  local store, logged = self.member.store, self.driver:config().release
  if origin == name_of(logged) or logged and origin == logged.predecessor then
    return true
  end
  -- After a restore or --no-hold, a release applies entries before the log names it.
  if origin == store.name and is_newer(store, logged) and not (logged and store.has_boundary) then
    return true
  end
  -- A fingerprint can depend on the member, as when `apply` logs its id, so this member's own record counts too.
  local history = self.replicated.history
  local own, current = history:find(origin), history:find(name_of(logged))
  if fingerprints.is_compatible(own, current) or fingerprints.is_compatible(fingerprint, current) then
    return true
  end
  if self.refused ~= origin then -- a client that reads no reply cannot report it
    self.refused = origin
    logger.warn("deploy: writes of %s fail with ECANCELED, because the cluster runs %s", messages.label(origin),
      messages.label(name_of(logged)))
  end
  return false
end

---Whether a release that this member, which leads, is about to log may get the commands of the one that it replaces.
---A leader that the command has not reached assumes a rollback, unless a deploy to stopped members has recorded more.
---Without a boundary, it assumes that only if the log returns to its predecessor.
---@param name string
---@param has_boundary boolean?
---@return boolean
function methods:takes_earlier_commands(name, has_boundary)
  local staged, store, logged = self.member.staged, self.member.store, self.driver:config().release
  if staged and staged.name == name then
    return not has_boundary or not staged.is_rollback and name ~= releases.FILES
  end
  local may_be_forward = not has_boundary or store.name == name and store.is_forward == true
  return may_be_forward and not (logged and logged.predecessor == name)
end

---Whether this member, which leads, keeps proposals out of the log until that names the new release.
---@return boolean
function methods:holds_proposals()
  local staged, store, logged = self.member.staged, self.member.store, self.driver:config().release
  if staged and staged.holds_until then
    local is_logged = logged ~= nil and logged.name == staged.name
    return loop.now() < staged.holds_until and not (is_logged or staged.conn.closed)
  elseif not (store.has_boundary and logged and is_newer(store, logged)) then
    return false
  end
  -- After a deploy without a leader, the release is logged as soon as a majority have announced it.
  if not self.unlogged or self.unlogged.generation ~= store.generation then
    self.unlogged = { generation = store.generation, deadline = loop.now() + HOLD }
  end
  return loop.now() < self.unlogged.deadline
end

local function rpc_ports(self)
  local list = {}
  for _, port in ipairs(self.member.node:clients()) do
    list[#list + 1] = port.server and port
  end
  return list
end

local function has_calls(self)
  for _, port in ipairs(rpc_ports(self)) do
    if port.server:is_busy() then
      return true
    end
  end
  return self.driver:is_forwarding() -- a handler ends before its proposal if the client leaves
end

---In a task. A rollback refuses the running code's proposals once it holds them. So before that, new calls wait
---for the older code, and those that have started get a moment to finish.
---@param staged lunode.node.staged_release
function methods:postpone_calls(staged)
  local name, logged = assert(staged.name), self.driver:config().release
  local is_rollback = not self:takes_earlier_commands(name, true) or logged and logged.predecessor == name
  if not is_rollback or self.member:running() == name or self.replicated.given.check_proposals == false then
    return
  end
  for _, port in ipairs(rpc_ports(self)) do
    port.suspension:begin(HOLD)
  end
  local deadline = loop.now() + DRAIN
  while has_calls(self) and loop.now() < deadline do
    task.sleep(MIN_POLL)
  end
end

---The deploy has ended, perhaps without a switch.
function methods:resume_calls()
  for _, port in ipairs(rpc_ports(self)) do
    port.suspension:finish()
  end
end

---Holds proposals for a few seconds from now, while this member leads.
---@param staged lunode.node.staged_release
---@return integer? index  of the last entry, if this member leads
function methods:hold(staged)
  staged.holds_until = loop.now() + HOLD
  return self.driver:is_leader() and self.driver:last_index() or nil
end

---Why a deploy cannot have a boundary now.
---@return string?
function methods:obstacle()
  local store, driver, cluster = self.member.store, self.driver, self.member.settings.cluster
  if not store.has_boundary and is_newer(store, driver:applied_release()) then
    return "has not applied the log up to its last deploy"
  elseif cluster and cluster.join and driver.applied == 0 then
    return nil -- it is waiting to join, and must not cost the others their boundary
  elseif not (driver:config().release or driver:leader()) then
    return "runs its plain files, and has no leader"
  end
end

-- ---------------------------------------------------------------- switching, in a task with the member's lock

local function return_to_committed(self)
  self.is_back = false
  self.member.active = self.member:running() -- if the switch fails, the member lacks its release
  return (self.member:activate())
end

---A leader offers a snapshot, which an earlier release may be unable to restore.
---@param index integer
---@param release lunode.raft.release?  that the snapshot names
---@return boolean is_acceptable  otherwise the member switches for the next offer
function methods:accepts_snapshot(index, release)
  self.offered = index
  if not self.is_back or name_of(release) == self.member:running() then
    return true
  end
  task.spawn(self.member.in_background, self.member, function()
    return self.is_back and return_to_committed(self) or nil
  end)
  return false
end

-- The plain files are not kept, and may have been edited since they ran.
local function switch_back(self, wanted)
  local release = wanted and stores.find(self.member.store, wanted.name)
  if not release then
    return "this member does not keep that code"
  elseif self.fatal == release.name then
    return "its `start` has ended the process"
  end
  if not self.waiting then
    logger.info("deploy: starting %s for the entries after %d", messages.label(release.name), self.driver.applied)
  end
  local was_back, rejection = self.is_back, self.member.node.rejection
  self.is_back = true -- already, because that code can get an entry before `switch` returns
  self.driver:keep_note(STARTING, release.name)
  self.driver:sync_notes()
  local err = self.member:switch(release, false, true)
  self.driver:keep_note(STARTING, false)
  self.is_back = was_back or not err
  if err then
    self.member.node.rejection = rejection -- nobody has asked for a reload
    return "it does not start: " .. err:match "[^\n]*"
  end
end

---Other code has just taken over. If it is an earlier release, and the leader is about to log the committed one,
---clients expect that, so their calls wait.
function methods:on_switch()
  local store = self.member.store
  if self.is_back and self.member:running() ~= store.name and is_newer(store, self.driver:config().release) then
    self.returns_by = loop.now() + HOLD
    for _, port in ipairs(rpc_ports(self)) do
      port.suspension:begin(HOLD)
    end
  end
end

-- The leader can only send the outcome of these commands once the cluster has passed them.
local function ask_for_snapshot(self, wanted)
  local driver = self.driver
  if not is_newer(driver:committed_config().release, wanted) or not driver:rebuild() then
    return false
  end
  self.rebuilt, self.rebuild_at = driver.applied, loop.now() + ASK_AGAIN
  return true
end

local function await_snapshot(self, wanted)
  if self.driver:get_health().has_sound_leader and loop.now() >= self.rebuild_at then
    ask_for_snapshot(self, wanted)
  end
end

local function waive(self, wanted, is_same)
  self.waiver = { generation = generation_of(wanted), name = self.member.store.name, is_same = is_same }
  return self.is_back and return_to_committed(self) or nil
end

-- Such an `apply` must follow `entry.version`, so it gives the earlier commands their earlier results.
local function has_higher_version(self, wanted)
  local _, version = self.replicated.history:find(name_of(wanted))
  return self.replicated:version() > (version or self.version)
end

local function wait_for(self, name, cause, began)
  local retry_at = self.fatal == name and loop.now() + AFTER_EXIT or halts.next_attempt(began)
  self.waiting = { index = self.driver.applied, name = name, cause = cause, retry_at = retry_at }
  self.fatal = nil
end

-- The member has committed a later release than the one that the next command needs. A deploy to stopped members
-- often replaces code that does harm, or migrates its data, so that is started only on a sign that its results differ.
local function finish_earlier(self, wanted)
  local driver, store, name, waiting = self.driver, self.member.store, name_of(wanted), self.waiting
  local earlier, fingerprint = self.replicated.history:find(name), self.replicated.history:find(store.name)
  local is_same = fingerprints.has_same_apply(earlier, fingerprint) and not fingerprints.sees_lines(fingerprint)
  local looks_the_same = fingerprints.looks_the_same(earlier, fingerprint)
  local avoids_start = store.is_forward and not self.is_back and has_higher_version(self, wanted)
  local is_predecessor = self.replicated.history:is_predecessor(wanted, store.name)
  local may_ask = not waiting and self.rebuilt ~= driver.applied
  if store.is_forward and looks_the_same or avoids_start and is_predecessor then
    return waive(self, wanted, is_same)
  elseif waiting and waiting.index == driver.applied and loop.now() < waiting.retry_at then
    return await_snapshot(self, wanted)
  elseif avoids_start and may_ask and ask_for_snapshot(self, wanted) then
    return nil
  end
  local began = loop.clock()
  local cause = switch_back(self, wanted)
  if not cause then
    return logger.info("deploy: %s runs until its entries are applied", messages.label(name))
  end
  local err = self.is_back and return_to_committed(self) -- from a still earlier release
  if err or may_ask and ask_for_snapshot(self, wanted) then
    return err or nil
  elseif looks_the_same then
    return waive(self, wanted, is_same)
  end
  local may_stand_in = is_predecessor or earlier and driver:is_cluster_stuck() -- the others then take its snapshot
  if name ~= releases.FILES and not (may_stand_in and has_higher_version(self, wanted)) then
    return wait_for(self, name, cause, began) -- but not for plain files, whose code the log does not name
  end
  if driver:config().release then -- a restored cluster has none
    logger.warn("deploy: the entries after %d belong to %s, but %s applies them, because %s", driver.applied,
      messages.label(name), messages.label(self.member:running()), cause)
  end
  return waive(self, wanted)
end

local function skip_failed(self)
  local wanted = needed(self)
  local successor = self.driver:release_after(generation_of(wanted))
  local is_committed = successor and not is_newer(successor, self.driver:committed_config().release)
  if is_committed and not self.halt:skip(wanted, successor) then
    await_snapshot(self, wanted)
  end
end

-- The leader has cut its log at the boundary, or is about to, so a member that lacks that entry may get a snapshot.
-- A new leader may not know yet that the entry is committed.
local function expects_snapshot(self, logged)
  local driver = self.driver
  local commit = driver:commit_index()
  if commit < self.offered or driver:holds_writes() then
    return true
  end
  local lacks_entries = commit < driver:reported_commit() or not driver:has_current_commit()
  return lacks_entries and not is_newer(driver:committed_config().release, logged)
end

local function unblock(self)
  local member, wanted = self.member, needed(self)
  if member.staged and member.staged.undo then
    return not self:problem() and member:undo_trial() or nil -- otherwise the old code could not continue either
  elseif is_halted(self, wanted) then
    return nil
  elseif is_newer(wanted, member.store) then
    return member:follow()
  elseif has_right_release(self) then
    return not self.halt:is_resting() and self.halt:restart(member, self.is_back) or nil
  elseif self.is_back and member:running() == name_of(wanted) then -- the command has a higher version
    return waive(self, wanted)
  elseif is_newer(member.store, wanted) and not expects_snapshot(self, wanted) then
    return finish_earlier(self, wanted)
  end
end

-- Once the hold has ended, the leader refuses the proposals of code on trial, so the old code must serve again.
local function has_stalled_trial(self)
  local staged = self.member.staged
  return staged and staged.undo and loop.now() >= (staged.holds_until or math.huge)
    and name_of(self.member:latest()) ~= staged.name
end

---To be called several times a second.
function methods:tick()
  if has_stalled_trial(self) or self.is_back or self:problem() then
    schedule(self)
  end
end

---Switches to the code that the next command needs.
---@return string? err
function methods:follow()
  local member, driver, err = self.member, self.driver, nil
  if driver.closed then
    return nil
  end
  if self.halt:is_active() then
    skip_failed(self)
  end
  self.is_back = self.is_back and member:running() ~= member.store.name
  local is_on_trial = member.staged and member.staged.undo
  if self.is_back and not (is_on_trial or is_newer(member.store, needed(self))) then
    err = return_to_committed(self)
  elseif has_stalled_trial(self) then
    err = member:undo_trial()
  elseif self.is_blocked and not self:has_right_code() then
    err = unblock(self)
  end
  if self.is_blocked and self:has_right_code() then
    driver:go_on()
  end
  report(self)
  return err
end

---Whether this member runs an earlier release than it has committed, or has entries for which it will.
---@return boolean
function methods:is_behind()
  local driver, wanted = self.driver, needed(self)
  if self.is_back or driver.closed then
    return self.is_back
  end
  local will_apply = driver:leader() ~= nil and not (driver:refusal() or expects_snapshot(self, wanted))
  return will_apply and is_newer(driver:committed_config().release, wanted) and not self:has_right_code()
end

---Whether it is behind only temporarily. With a release that the others lack, it keeps running the earlier one.
---@return boolean
function methods:is_returning()
  local is_logged = not is_newer(self.member.store, self.driver:config().release)
  return self:is_behind() and (is_logged or loop.now() < self.returns_by)
end

---Waits until the machine applies entries again, unless the committed release has failed too.
---@param seconds number  at most
function methods:await_recovery(seconds)
  local deadline = loop.now() + seconds
  while not self:follow() and self:problem() and loop.now() < deadline do
    if self.halt:is_resting() and not is_newer(self.member.store, needed(self)) then
      return
    end
    task.sleep(MAX_POLL)
  end
end

---Waits until this member has applied an entry, while it has a leader and makes progress.
---@param index integer?  (default: the last one that the leader has reported as committed)
---@param seconds number  at most
---@param patience number  seconds without progress
function methods:catch_up(index, seconds, patience)
  local driver, began = self.driver, loop.now()
  local applied, moved_at = driver.applied, loop.now()
  index = index or driver:reported_commit()
  while not self:follow() and driver.applied < index and driver:leader() and not (driver.closed or driver:refusal()) do
    if driver.applied > applied then
      applied, moved_at = driver.applied, loop.now()
    end
    if loop.now() > math.min(began + seconds, moved_at + patience) then
      return
    end
    task.sleep(math.min(MIN_POLL + (loop.now() - began) / 4, MAX_POLL))
  end
end

---@param member lunode.node.release_member  of a custom node with a machine
---@return lunode.node.custom.boundary
function M.open(member)
  local replicated = member.node.replicated
  local self = setmetatable({
    member = member, replicated = replicated, driver = replicated.driver, is_back = false, is_blocked = false,
    version = 1, is_due = false, offered = 0, waiver = nil, rebuilt = nil, refused = nil, unlogged = nil,
    waiting = nil, rebuild_at = 0, returns_by = 0, halt = halts.new(member.node),
    fatal = replicated.driver:note(STARTING),
  }, metatable)
  self.driver:keep_note(STARTING, false)
  replicated.history:begin(member.store)
  local health = self.driver:get_health()
  health:watch("waiting", function() return describe_wait(self) end)
  health:watch("apply", function() return not describe_wait(self) and self.halt:problem() end)
  replicated.code:set_skipped(self.halt.skipped)
  replicated.boundary = self
  return self
end

return M
