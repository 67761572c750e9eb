-- Carries out what core decides: writes to the log, hands messages over, applies what is committed, installs snapshots.
-- Part of driver.lua: methods of a driver.

local buggify = require "lunode.buggify"
local core = require "lunode.raft.core"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local message = require "lunode.raft.core.message"
local requests = require "lunode.raft.driver.requests"
local storage = require "lunode.raft.storage"

local M = {}

-- payload of a command = clock:i64be seed:i64be format:u8, then what was proposed
M.HEAD = ">i8i8B"
local HEAD, HEAD_BYTES = M.HEAD, 17

---What `apply` returns where it has more to do. It is asked again with the same entry, at the latest when others are
---committed, or by `go_on`; nothing behind it is applied before.
M.LATER = setmetatable({}, { __name = "lunode.raft.later" })

local LOOK_AHEAD = buggify.value("raft look-ahead", 1 << 20, 1, 300) -- bytes of the log
local traceback = debug.traceback
local AGAIN = 0.1 -- seconds until a full disk is tried again

-- ---------------------------------------------------------------- the state machine

---Calls the state machine. What it raises is the end: nobody knows what state it is in.
---@param fn function
---@param ... any
---@return any
function M:ask_machine(fn, ...)
  local ok, result = xpcall(fn, debug.traceback, ...)
  if ok then
    return result
  end
  self:fail(result)
end

---Makes the callback of a write that the member cannot do without: it fails the member, or calls `fn` if that is open.
---@param fn? fun()
---@return fun(err: string?)
function M:when_durable(fn)
  return function(err)
    if err then
      self:fail(err)
    elseif fn and not self.closed then
      fn()
    end
  end
end

---Drops the log's entries up to an index, which a durable snapshot covers. On a full disk a later call does it.
---@param index integer
function M:compact(index)
  local ok, err, code = self.storage.log:truncate_prefix(index)
  if ok then
    self:step { type = "snapshot_saved", index = index }
  elseif not storage.is_full(code) then
    self:fail(err)
  end
end

---Stops applying entries, because the store is in an unknown state. A member that can be rebuilt keeps its place in the
---quorum, which needs only its log; any other stops.
---@param reason string
function M:halt(reason)
  if self.health.member then
    self.health:set("halted", reason)
  else
    self:fail(self.health:advise(reason))
  end
end

---Halts if the store has failed since it had so many failures. An I/O error must never become an outcome, because other
---members do not have it; asking the store finds those that a `pcall` has swallowed, too.
---@param failures integer
---@return boolean has_failed
function M:halt_if_failed(failures)
  if self.closed or not self.store then
    return false
  end
  local count, err = self.store:failures()
  if count ~= failures then
    self:halt(err)
  end
  return count ~= failures
end

---Calls a function of a background activity that only reads the store, and can be repeated. A failure of the store
---ends it without an error: `health` reports that, and acts on it.
---@param fn function
---@param ... any
---@return boolean has_ended  false: the store has failed
function M:try_reading(fn, ...)
  local store = not self.closed and self.store
  local failures = store and store:failures()
  local ok, err = xpcall(fn, debug.traceback, ...)
  if not ok and (not store or self.closed or store ~= self.store or store:failures() == failures) then
    error(err, 0)
  end
  return ok
end

---Stands behind an entry: all that is known of the state but the state itself.
---@param entry lunode.raft.entry
function M:note_applied(entry)
  if entry.type == core.COMMAND then
    local clock, _, format = HEAD:unpack(entry.payload)
    self.time, self.applied_format = math.max(self.time, clock), math.max(self.applied_format, format)
  elseif entry.type == core.CONFIG then
    self.applied_config = entry.payload
  end
  self.applied, self.applied_term = entry.index, entry.term
end

-- The payload is cut out when it is asked for: who reads it where it lies saves a copy of what may be megabytes.
local applied_entry = {
  __index = function(entry, key)
    if key == "payload" then
      entry.payload = entry.bytes:sub(entry.at)
      return entry.payload
    end
  end,
}

local function apply(self, entry)
  local result
  if entry.type == core.COMMAND then
    local clock, seed, format = HEAD:unpack(entry.payload)
    if format > self.options.format then -- to go on without it, or with half of it, would be another state than others'
      return self:fail(("entry %d has format %d, but this version supports up to %d: this member or others were "
        .. "upgraded; start it with the newer version, and nothing is lost"):format(entry.index, format,
        self.options.format))
    end
    if self.store and not self.applies_on then
      self.failures_before = self.store:failures()
    end
    local ok
    self.is_in_apply = true
    ok, result = xpcall(self.machine.apply, debug.traceback, setmetatable({
      index = entry.index, term = entry.term, time = math.max(self.time, clock), clock = clock, seed = seed,
      format = format, bytes = entry.payload, at = HEAD_BYTES + 1, context = self.requests:context_of(entry),
    }, applied_entry))
    self.is_in_apply = false
    if self:halt_if_failed(self.failures_before) then
      return M.LATER
    elseif not ok then
      return self:fail(result)
    end
  end
  if self.closed or result == M.LATER then
    return result
  end
  self:note_applied(entry)
  if entry.type == core.CONFIG then
    self:meet_members()
  end
  self.state:was_applied(entry)
  local integrity = self.repair.integrity
  if integrity and not (self.closed or self.health.is_halted) then
    integrity:was_applied(entry)
  end
  return result
end

-- Applies what is committed, as far as the store has room. Core hands out no more than a message holds meanwhile.
local function apply_all(self)
  local entries, count = self.to_apply, 0
  self.commit_at_apply = self.core.commit
  while entries[count + 1] and not self.health.is_halted -- half an entry cannot be flushed
    and (self.applies_on or not self.snapshots.is_rebuilding and self.state:has_room()) do
    local entry = entries[count + 1]
    assert(entry.index == self.applied + 1, "invariant: entries are applied in order, each once")
    local result = apply(self, entry)
    self.applies_on = result == M.LATER
    if self.closed then
      return
    elseif self.applies_on then
      break
    end
    count = count + 1
    self.requests:was_applied(entry, result)
    if self.closed then -- by a callback
      return
    elseif self.after_entry then
      local fn = self.after_entry
      self.after_entry = nil
      fn()
    end
  end
  self.to_apply = table.move(entries, count + 1, #entries, 1, {})
  self.requests:answer_reads(self.applied)
end

---What has waited to be applied may go on.
function M:go_on()
  if self.core and not self.stepping then
    self.stepping = true -- an event that comes up meanwhile waits, as in `step`
    local ok, err = xpcall(apply_all, debug.traceback, self)
    self.stepping = false
    if not ok then
      return self:fail(err)
    end
    self:step_queued()
  end
end

---The store takes writes again.
function M:store_has_room()
  self:go_on()
  if not self.closed then
    self.requests:has_room()
  end
end

---Entries that are committed, applied or not, as `apply` gets them.
---@param from integer
---@return fun(): lunode.raft.applied_entry?
function M:committed(from)
  local list, at = {}, 0
  return function()
    while from <= self.core.commit do -- a batch may have no command at all
      at = at + 1
      if not list[at] then -- most callers stop after an entry or two, so the reads start small and double
        list, at = self.core.log:entries(from, LOOK_AHEAD, math.min(from + 2 * #list, self.core.commit)) or {}, 1
      end
      local entry = list[at]
      if not entry then
        return nil
      end
      from = entry.index + 1
      if entry.type == core.COMMAND then
        return { index = entry.index, term = entry.term, bytes = entry.payload, at = HEAD_BYTES + 1 }
      end
    end
  end
end

-- ---------------------------------------------------------------- an update, carried out

-- What is written waits for the sync that covers it: one a turn, at its end. What comes after it does, too.
local function await_sync(self, persisted, after)
  local batch = self.writing or { persisted = nil, after = {} }
  self.writing = batch
  batch.persisted = persisted
  if after then
    table.move(after, 1, #after, #batch.after + 1, batch.after)
  end
end

-- What a full disk did not take waits, and all that comes behind it: to core it is a disk that is slow.
local function write_backlog(self)
  local backlog = self.backlog
  while backlog[1] and not self.closed do
    local ok, err, code = self.storage:persist(backlog[1].update)
    if ok then
      local item = table.remove(backlog, 1)
      await_sync(self, item.update.persisted, item.after)
    elseif storage.is_full(code) then
      loop.timer(AGAIN, function()
        write_backlog(self)
      end)
      return
    else
      self:fail(err)
    end
  end
  if not self.closed then
    logger.info "raft: disk space is available again"
  end
end

local function persist(self, update)
  local backlog = self.backlog
  if not backlog[1] then
    local ok, err, code = self.storage:persist(update)
    if ok then
      return await_sync(self, update.persisted)
    elseif not storage.is_full(code) then
      return self:fail(err)
    end
    logger.warn("raft: nothing can be written: %s; this member is waiting for free disk space", err)
    loop.timer(AGAIN, function()
      write_backlog(self)
    end)
  end
  backlog[#backlog + 1] = { update = update, after = {} }
end

local function post_after(self, after)
  local last = self.backlog[#self.backlog] or self.writing or self.syncing[#self.syncing]
  if last then
    table.move(after, 1, #after, #last.after + 1, last.after)
  else
    self:send_all(after)
  end
end

---Begins the sync that covers what this turn has written.
function M:begin_sync()
  local batch = self.writing
  if not batch then
    return
  end
  self.writing = nil
  self.syncing[#self.syncing + 1], batch.began = batch, loop.now()
  local ok, err = self.storage.log:sync(self:when_durable(function()
    assert(table.remove(self.syncing, 1) == batch, "invariant: syncs complete in order")
    self:send_all(batch.after)
    self:step(batch.persisted)
  end))
  if not ok then
    self:fail(err)
  end
end

-- The log that is there is no longer wanted, and so is what waits to be written to it.
local function reset_log(self, asked, fn)
  if asked.keeps_log then
    return fn()
  end
  local disk = self.storage
  for _, item in ipairs(self.backlog) do
    item.update.truncate_from, item.update.entries = nil, nil
  end
  local ok, err, code = disk.log:truncate_prefix(asked.index, asked.log_term)
  if ok then
    ok, err, code = disk.log:sync(self:when_durable(fn))
  end
  if storage.is_full(code) then
    loop.timer(AGAIN, function()
      if not self.closed then
        reset_log(self, asked, fn)
      end
    end)
  elseif not ok then
    self:fail(err)
  end
end

-- A snapshot that was received takes the place of the log and of the state machine.
local function install(self, asked)
  local meta = self.state:begin_install(assert(self.state:complete(), "there is nothing to install"))
  if meta.data then
    self.repair:will_replace_store(self.state.name, meta.data) -- its notes are written before the snapshot's row
  end
  self.storage:put_snapshot(meta, self:when_durable(function()
    reset_log(self, asked, function()
      self:stand_at(meta)
      if self.state:installed(meta) then
        self.repair:was_replaced()
        logger.info("raft: installed a snapshot up to entry %d", meta.index)
        self.behind_at = -math.huge
        self.requests:were_skipped(meta.index)
        self:meet_members()
        self:step { type = "snapshot_installed", index = asked.index, log_term = asked.log_term, ok = true }
      end
    end)
  end))
end

---Where the state machine stands now.
---@param name string
---@return lunode.raft.snapshot_meta
function M:describe(name)
  return {
    name = name, index = self.applied, term = self.applied_term, config = self.applied_config, time = self.time,
    chunks = 0,
  }
end

---@param meta lunode.raft.snapshot_meta
function M:stand_at(meta)
  self.applied, self.applied_term, self.applied_config = meta.index, meta.term, meta.config
  self.time, self.told_applied, self.to_apply = meta.time, meta.index, {}
  self.applies_on = false
end

local function tell_role(self, role)
  if role.role ~= "leader" then
    self.snapshots:tick(0)
  end
  self.requests:role_changed(role)
  if not self.options.on_role then
    logger.info("raft: %s is %s in term %d%s", self.id, (role.role:gsub("_", " ")), role.term,
      role.leader and role.leader ~= self.id and (", and %s leads"):format(role.leader) or "")
  elseif not self.closed then
    requests.call(self.options.on_role, role.role, role.term, role.leader)
  end
end

-- What a member sends and this one cannot understand is told, once in a row; the rest is everyday life.
local function tell_dropped(self, dropped)
  local m = dropped.message
  local fault = m.from and message.fault(m, self.id)
  if not fault then
    return logger.debug("raft: dropped: %s", dropped.reason)
  end
  local text = ("rejected a message from %s: %s; it may run a newer version"):format(m.from, fault)
  if text ~= self.told_fault then
    self.told_fault = text
    logger.warn("raft: %s", text)
  end
end

local function carry_out(self, update)
  if update.persisted then
    persist(self, update)
    if self.closed then
      return
    end
  end
  if update.messages then
    self:send_all(update.messages)
  end
  if update.messages_after then
    post_after(self, update.messages_after)
  end
  if update.install then
    install(self, update.install)
  end
  if update.lost then
    self.repair:has_lost(update.lost)
  end
  if update.forked then
    self.repair:has_forked(update.forked)
  end
  if update.proposed then
    self.requests:were_proposed(update.proposed)
  end
  if update.reads then
    self.requests:may_read(update.reads, self.applied)
  end
  if update.refused then
    self.requests:were_refused(update.refused)
  end
  for i = 1, update.dropped and #update.dropped or 0 do
    tell_dropped(self, update.dropped[i])
  end
  if update.committed and not self.closed then
    table.move(update.committed, 1, #update.committed, #self.to_apply + 1, self.to_apply)
    apply_all(self)
  elseif self.applies_on and self.core.commit > self.commit_at_apply and not self.closed then
    apply_all(self) -- core hands out nothing more for now, but the paused entry may wait for a later one
  end
  if update.role and not self.closed then -- last: what was committed may end the requests of a leader that steps down
    tell_role(self, update.role)
  end
end

local function step_one(self, event)
  event.now = loop.now()
  carry_out(self, self.core:step(event))
end

---Steps core, and carries out what it says. Events that come up meanwhile wait until that is done.
---@param event table
function M:step(event)
  self.queue[#self.queue + 1] = event
  self:step_queued()
end

---Steps core with what waits for it.
function M:step_queued()
  local queue = self.queue
  if self.stepping or not self.core then
    return
  end
  self.stepping = true
  local at = 1
  while queue[at] and not self.closed do
    local ok, err = xpcall(step_one, traceback, self, queue[at])
    if not ok then
      self:fail(err)
    end
    at = at + 1
  end
  for i = #queue, 1, -1 do
    queue[i] = nil
  end
  self.stepping = false
end

return M
