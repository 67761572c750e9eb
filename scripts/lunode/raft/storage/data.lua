-- The state of a machine that is an ordered store: which directory holds it, how far it is, and how much of the log is
-- kept behind it. Part of driver.lua; does not know what the rows mean.
--
-- An entry's rows and its index reach the disk in one batch (lunode.store), so a restart finds out from the store how
-- far it is. The log keeps what the store has not made durable, and then as much as `log_keep` says, for members that
-- lag. What a log that is cut no longer tells of the last entry that went (its term, its time, the configuration
-- as of it) is in the row "snapshot" of storage.lua, durably, before the log is cut.

local buggify = require "lunode.buggify"
local collections = require "lunode.util.collections"
local copies = require "lunode.raft.storage.store_snapshots"
local core = require "lunode.raft.core"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local store_repair = require "lunode.raft.store_repair" --[[@as lunode.raft.store_repair]]
local stores = require "lunode.store"
local unflushed = require "lunode.raft.unflushed"

local rename = stores["rename"] or os.rename -- the first only in the simulator

local M = {}

local NAMES = { "data-0", "data-1" } -- one is in force; the other is being received, or is left over
local KEPT = "data-kept" -- the last store that was replaced although it may have the only right copy of a row
local STEPS = 16 -- in how many steps the log that is kept moves on
local HELD = 16 -- times `log_keep`, which the log may grow to for who is being sent a copy
local LOST = { ECORRUPT = true, EIO = true, ENOENT = true }
local UNRECOGNIZED = { EFOREIGN = true, EVERSION = true, EENGINE = true, ENOSYS = true }
-- Bytes of entries that force a flush. The log is cut only after one, and entries may change few rows or none.
local UNFLUSHED = buggify.value("raft unflushed bytes", 64 << 20, 3000)
local CHECKS = 16 -- for each UNFLUSHED above the limit; the store's statistics cost too much for every entry
local OVERHEAD = 64 -- bytes of an entry beside its payload, about

---@class lunode.raft.data: lunode.raft.state_parts
---@field store lunode.store_handle
---@field durable integer  up to here the store is on disk
---@field flushing number|false  when the flush began that is to make room
---@field private marks table[]  snapshot_meta with `bytes`: places at which the log may be cut, first to last
---@field private bytes integer  of the entries applied, since any beginning
---@field private unflushed integer  bytes of the entries applied since the last flush ended
---@field private max_unflushed number
---@field private next_check number  the value of `unflushed` at which the store is asked again whether it is flushing
---@field private cutting boolean
---@field private checkpoint lunode.raft.snapshot_meta?  to be recorded when the store has its entry durably
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.data" }

-- ---------------------------------------------------------------- opening

-- Under load the driver is ahead of every flush, so the checkpoint is where it stood at the flush before.
local function keep_checkpoint(self)
  local latest = self.applier:describe ""
  latest.current_term = self.storage.log:state()
  local due = latest.index <= self.durable and latest or self.checkpoint
  if due and due.index <= self.durable then
    self.storage:put_checkpoint(due)
  end
  self.checkpoint = latest
end

-- kv and services look at the results of their reads. A script's machine may not, so its reads raise.
local function hand_to_machine(self, store)
  if not (self.options.node and self.options.node.kind) then
    store:raise_failures()
  end
end

local function open_store(self, name, create, on_room)
  local handle, err, code
  local o = self.options.store or {}
  handle, err, code = stores.open(self.dir .. "/" .. name, {
    create = create, cache = o.cache, engine = o.engine, overlay = o.overlay, limit = o.limit, for_node = true,
    grows = not (o.overlay or o.limit), -- a bound that was given is kept exactly
    on_flushed = function(failure, failure_code, index)
      if self.storage.is_closed then
        return
      elseif failure then
        self:store_failed(handle, failure, failure_code)
      elseif self.store == handle then
        self.durable, self.unflushed, self.next_check = index, 0, 0
        keep_checkpoint(self)
        self:cut_log()
      end
    end,
    on_room = function()
      if self.storage.is_closed then
        return
      elseif self.store == handle then
        self.on_room()
      elseif on_room then
        on_room()
      end
    end,
  })
  return handle, err, code
end

---A store cannot be written. That is the end, unless its files are damaged or deleted, which a rebuild removes.
---@param store lunode.store_handle
---@param err string
---@param code string?
function methods:store_failed(store, err, code)
  local is_deleted = code == "ENOENT" and self.health.member and stores.inspect(self.dir)
  if store == self.store and (code == "ECORRUPT" or is_deleted) then
    return self.halt(err)
  end
  self.health:flush_failed(function()
    self.storage.fail(err)
  end)
end

local function other(name)
  return name == NAMES[1] and NAMES[2] or NAMES[1]
end

---Frees the path of a store. Files that someone else has put there are moved aside.
---@param path string
---@return boolean? ok, string? err, lunode.code? code
function M.remove(path)
  local ok, err, code = stores.remove(path)
  if code == "ENOTEMPTY" or code == "EFOREIGN" then
    local aside = ("%s.left-%d"):format(path, loop.time() * 1000 // 1)
    if rename(path, aside) then
      logger.warn("raft: unknown files in %s were moved to %s; delete them if they are not needed", path, aside)
      return true
    end
  elseif ok or code == "ENOENT" then
    return true
  end
  return nil, err, code
end

---Keeps a closed store. A majority can be wrong, so one that it has outvoted may have the only right copy of a row.
---@param dir string  of the member
---@param path string
---@return boolean? ok, string? err, lunode.code? code
function M.keep(dir, path)
  local kept = dir .. "/" .. KEPT
  M.remove(kept)
  local ok, err = rename(path, kept)
  if not ok then
    return nil, ("the old store cannot be kept as %s: %s; move one of them away"):format(kept, err), "EEXIST"
  end
  logger.warn("raft: the old store is kept in %s until another one replaces it; read it with `lunode dump %s`, "
    .. "and delete it when it is no longer needed", kept, kept)
  return true
end

local function set_aside(self)
  local path = self.dir .. "/" .. other(self.name)
  if stores.inspect(path) then -- otherwise it was renamed before a crash
    local ok, err, code = M.keep(self.dir, path)
    if not ok then
      return nil, err, code
    end
  end
  self.storage:keep_note("set aside", nil)
  return true
end

---Makes the state durable before a snapshot replaces it, because the log with its recent writes is replaced too.
---@return boolean? ok, string? err
function methods:preserve()
  return self.store:commit(true)
end

---Removes the directory that is not in force: what a crash has left of a copy, or of the state before one.
---@return boolean? ok
---@return string? err, lunode.code? code
function methods:remove_other()
  if self.storage:note "set aside" == other(self.name) then
    return set_aside(self)
  end
  return M.remove(self.dir .. "/" .. other(self.name))
end

---Makes a store in that directory.
---@param on_room fun()
---@return lunode.store_handle?
---@return string? err, lunode.code? code
function methods:open_other(on_room)
  return open_store(self, other(self.name), true, on_room)
end

local function add_mark(self)
  local mark = self.applier:describe ""
  mark.data, mark.bytes = self.name, self.bytes
  self.marks[#self.marks + 1] = mark
end

-- How the entry that was applied last moves the marks on.
local function count(self, payload)
  local size = #payload + OVERHEAD
  self.bytes, self.unflushed = self.bytes + size, self.unflushed + size
  local last = self.marks[#self.marks]
  if self.bytes - (last and last.bytes or self.first_bytes) >= self.step then
    add_mark(self)
  end
end

-- Brings the driver to where the store is: the log tells what has come to pass since the mark it was cut at.
local function roll_forward(self)
  local disk = self.storage
  self.applier:stand_at(disk.snapshot)
  for index, payload, kind, term in disk.log:entries(disk.snapshot.index + 1, self.store:applied()) do
    self.applier:note_applied { index = index, term = term, type = kind, payload = payload }
    count(self, payload)
  end
  self.applier.told_applied = self.applier.applied
end

local function check_place(self, path)
  local disk, applied = self.storage, self.store:applied()
  if applied < disk.snapshot.index or applied > disk.log:last() then
    return nil, ("the data in %s is at entry %d, but the log covers %d to %d, so one of them has lost data")
      :format(path, applied, disk.snapshot.index + 1, disk.log:last()), "ECORRUPT"
  end
  return true
end

-- A member that others can rebuild starts although its store is damaged or missing: with an empty one in memory, which
-- nobody is served from. The directory stays until a snapshot has taken its place.
local function stand_in(self, err, code)
  if not self.storage:knows_peers() then
    return nil, err, code, "files"
  elseif UNRECOGNIZED[code] then
    return nil, ("%s; if that is due to damage, delete %s/%s, and this member is rebuilt from the others"):format(err,
      self.dir, self.name), code
  elseif not LOST[code] then
    return nil, err, code
  end
  if self.store then
    self.store:close()
  end
  self.store, self.marks = assert(stores.open(nil, { engine = "memory", for_node = true })), {}
  self.health:set("blank", err)
  self.applier:stand_at(self.storage.snapshot)
  return self
end

-- Fills a new store from the snapshot that the machine has made before it had one. The snapshot stays in force until
-- the last write, so the next start repeats this after an error or a crash. Raises.
local function import_snapshot(self)
  local disk, machine = self.storage, self.applier.machine
  local meta, chunks = disk.snapshot, disk:chunks(disk.snapshot)
  assert(M.remove(self.dir .. "/" .. self.name))
  local store <close> = assert(open_store(self, self.name, true))
  hand_to_machine(self, store)
  local is_attached, refusal = machine.attach(store)
  assert(is_attached, refusal or "attach has refused the store")
  machine.restore(function()
    assert(store:room() or store:commit())
    return chunks()
  end)
  assert(store:advance(meta.index))
  assert(store:commit(true))
  meta = collections.merge({}, meta)
  meta.name, meta.chunks, meta.data = "", 0, self.name
  disk:put_snapshot(meta, disk:when_durable())
  assert(disk.metadata.store:commit(true))
  logger.info("raft: moved the snapshot up to entry %d into a store", meta.index)
end

---Opens the store in force, and brings the driver to where it stands.
---@param parts lunode.raft.state_parts
---@return lunode.raft.data?
---@return string? err, lunode.code? code, string? reason  as storage.open
function M.open(parts)
  local meta, keep = parts.storage.snapshot, parts.options.log_keep
  local self = setmetatable(collections.merge({
    dir = parts.options.dir, store = nil, name = meta.data or NAMES[1], durable = 0,
    marks = {}, bytes = 0, first_bytes = 0, keep = keep, step = math.max(1, keep // STEPS), cutting = false,
    copies = nil, installing = false, flushing = false, checkpoint = nil, unflushed = 0, next_check = 0,
    max_unflushed = unflushed.limit(UNFLUSHED, (parts.options.store or {}).cache),
  }, parts), metatable)
  self.copies = copies.new(self)
  local path = self.dir .. "/" .. self.name
  local has_snapshot = meta.name ~= "" and not meta.data
  if has_snapshot and not self.applier.machine.restore then
    return nil, ("%s contains the snapshot of a state machine that is not a store; to move it into one, give the "
      .. "machine a `restore` that writes to the store"):format(self.dir), "EFOREIGN"
  elseif self.options.store and self.options.store.engine == "memory" then
    return nil, "the memory engine is not durable, and a member must retain what it has acknowledged; "
      .. "use leveldb or rocksdb", "EINVAL"
  elseif has_snapshot then
    local ok, err = pcall(import_snapshot, self)
    if not ok then
      return nil, ("the snapshot in %s cannot be moved into a store: %s"):format(self.dir, err), "ECALLBACK"
    end
  end
  for _, name in ipairs(NAMES) do
    store_repair.mend(self.dir .. "/" .. name) -- opening reports what this cannot repair
  end
  local ok, err, code = self:remove_other()
  if ok then
    -- Nothing was cut from the log before the row "snapshot" tells of it: then the log brings all of it back.
    self.store, err, code = open_store(self, self.name, meta.index == 0)
  end
  if not self.store then
    return stand_in(self, err, code)
  end
  ok, err, code = check_place(self, path)
  if not ok and self.store:applied() > meta.index and self.storage:knows_peers() then
    -- Only the lost entries could tell the term and the configuration of such a store.
    local reason = ("the store in %s is ahead of the log, which has lost entries"):format(path)
    if self.storage:causes().outdated or self.storage:set_outdated(reason) then
      self.health:set("outdated", self.storage:causes().outdated)
      return stand_in(self, reason, code)
    end
  end
  if not ok and self.store:applied() < meta.index and stand_in(self, err, code) then
    return self
  elseif not ok then
    self.store:close()
    return nil, err, code, "files"
  end
  self.durable = self.store:applied()
  roll_forward(self)
  return self
end

---Shows the machine the store.
---@return boolean? ok
---@return string? err, lunode.code? code
function methods:attach()
  self.applier:set_store(self.store)
  self.health.store_dir = self.dir .. "/" .. self.name
  hand_to_machine(self, self.store)
  local ok, done, err, code = xpcall(self.applier.machine.attach, debug.traceback, self.store)
  local failures, failure, failure_code = self.store:failures()
  if failures > 0 then -- whatever the machine has made of it
    return nil, failure, failure_code
  elseif not ok then
    return nil, done, "ECALLBACK"
  elseif not done then
    return nil, err or "the state machine has refused the store", code or "EREFUSED"
  end
  return true
end

---The same at the start.
---@return boolean? ok
---@return string? err, lunode.code? code, string? reason
function methods:attach_first()
  local ok, err, code = self:attach()
  if ok or self.store:failures() == 0 then
    return ok, err, code
  elseif stand_in(self, err, code) then
    return self:attach()
  end
  return nil, err, code, "files"
end

---@param covered integer  the index up to which a snapshot is of no use
function methods:tick(covered)
  self.copies:tick(covered)
end

---Verifies and repairs the metadata and the store's FORMAT file.
function methods:scrub()
  local metadata = self.storage.metadata
  local damage = metadata:scrub()
  if damage then
    local ok, err = metadata:reset(damage)
    return not ok and self.storage.fail(err) or nil
  elseif stores.inspect(self.dir) then
    local path = self.dir .. "/" .. self.name
    if store_repair.lacks_engine(path) and self.health.member and not self.health.is_halted then
      self.halt(("%s/db was deleted"):format(path))
    end
  end
end

-- What was applied goes to the disk, so that the next start has less to do, and a copy of the directory is whole. Where
-- that fails, the log has it.
function methods:close()
  self.copies:close()
  if not (self.failure() or self.health.is_halted) and self.store:commit(true) then
    self.durable = self.store:applied()
    keep_checkpoint(self)
    self.storage.metadata.store:commit(true)
  end
  self.store:close()
end

-- ---------------------------------------------------------------- entries

-- One at a time. `keep` is that of cut_log.
local function flush(self, keep)
  self.flushing = self.flushing or self.store:flush(function()
    self.flushing = false
    if keep and not self.storage.is_closed then
      self:cut_log(keep)
    end
  end) ~= nil and loop.now()
end

---Whether the store takes more, which has bounds of its own; where it does not, it has to flush.
---@return boolean? room
---@return string? err, lunode.code? code
function methods:room()
  local ok, err, code = self.store:room()
  if code == "EAGAIN" then
    flush(self)
  end
  return ok, err, code
end

---Whether an entry may be applied. Where the disk is full it may: then nothing is added to the log any more, and what
---is there has its bounds.
---@return boolean
function methods:has_room()
  local ok, _, code = self:room()
  return ok or code ~= "EAGAIN"
end

---The machine has applied an entry, and the driver stands at it.
---@param entry lunode.raft.entry
function methods:was_applied(entry)
  local ok, err, code = self.store:advance(entry.index)
  if not ok then
    return self:store_failed(self.store, err, code)
  end
  local marks = #self.marks
  count(self, entry.payload)
  if self.unflushed >= self.max_unflushed and self.unflushed >= self.next_check then
    if unflushed.is_due(self.unflushed, self.max_unflushed, self.store) then
      flush(self)
    end
    self.next_check = self.unflushed + self.max_unflushed / CHECKS
  end
  if #self.marks > marks then
    self:cut_log()
  end
end

-- ---------------------------------------------------------------- the log

---What a snapshot at an applied entry says of it. REQUIRES: the log has the entries that follow it.
---@param index integer
---@return lunode.raft.snapshot_meta
function methods:describe_at(index)
  local from = self.storage.snapshot
  for _, mark in ipairs(self.marks) do
    from = mark.index <= index and mark or from
  end
  local meta = { name = "", index = from.index, term = from.term, config = from.config, time = from.time, chunks = 0 }
  meta.version = from.version or 1
  for at, payload, kind, term in self.storage.log:entries(from.index + 1, index) do
    meta.index, meta.term, meta.config = at, term, kind == core.CONFIG and payload or meta.config
    if kind == core.COMMAND then
      local clock, _, format = core.HEAD:unpack(payload)
      meta.time, meta.version = math.max(meta.time, clock), math.max(meta.version, format)
    end
  end
  assert(meta.index == index, "the log does not reach a snapshot's entry")
  return meta
end

-- The last place behind which all that the log is to keep lies. `keep`: bytes.
local function place_to_cut(self, keep)
  local found
  local to = math.min(self.durable, self.applier.told_applied, self.copies:holds(HELD * self.keep))
  for i, mark in ipairs(self.marks) do
    if mark.index > to or self.bytes - mark.bytes < keep then
      break
    end
    found = i
  end
  return found
end

---Cuts the log where there is more of it than is to be kept.
---@param keep? integer  bytes (default: as the options say)
function methods:cut_log(keep)
  local at = not self.cutting and place_to_cut(self, keep or self.keep)
  if not at then
    return
  end
  local disk, mark = self.storage, self.marks[at]
  self.marks, self.first_bytes = table.move(self.marks, at + 1, #self.marks, 1, {}), mark.bytes
  self.cutting = true -- one at a time
  mark.bytes = nil
  disk:put_snapshot(mark, function(err)
    self.cutting = self.installing
    if self.storage.is_closed then
      return
    elseif err then
      return self.storage.fail(err)
    elseif self.installing or mark.index < disk.log:first() then
      return -- what comes takes the place of the log
    end
    self.compact(mark.index)
    loop.unowned_defer(function()
      if not self.storage.is_closed then
        self:cut_log()
      end
    end)
  end)
end

---The log has no room on the disk: what the store has made durable may go.
function methods:make_room()
  self.store:reclaim()
  self:drop_log(0)
end

---Cuts as much of the log as possible, and flushes the store to cut more.
---@param index integer  an applied entry that is to go too
function methods:drop_log(index)
  self.copies:require_index(index) -- an older view would keep the entries that follow it
  local last = self.marks[#self.marks]
  if index > (last and last.index or 0) and not self.cutting then
    add_mark(self)
  end
  self:cut_log(0)
  flush(self, 0)
end

-- ---------------------------------------------------------------- copies

---@return lunode.raft.source?
---@return string? err
function methods:source()
  return self.copies:source()
end

---Makes sure that the next source includes an applied entry, and the one after it if that is applied too. A member that
---cannot apply its next entry would otherwise get the same view again and again.
---@param index integer
---@return boolean is_ready
function methods:prepare_source(index)
  self.copies:require_index(math.min(index + 1, self.applier.applied))
  return true
end

---@param meta lunode.raft.snapshot_meta
---@return { n: integer, done: boolean, key: string? }? have
---@return string? err
function methods:begin_receiving(meta)
  return self.copies:begin(meta)
end

---@param bytes string
---@param last boolean
---@param fn fun(have: table)
---@return boolean? ok
---@return string? err
function methods:put(bytes, last, fn)
  return self.copies:put(bytes, last, fn)
end

---The copy that is whole.
---@return lunode.raft.snapshot_meta?
function methods:complete()
  local receiving = self.copies.receiving
  return receiving and receiving.complete and receiving.meta or nil
end

---What the row "snapshot" is to be. From here on the log is cut no more.
---@param meta lunode.raft.snapshot_meta
---@return lunode.raft.snapshot_meta
function methods:begin_install(meta)
  self.cutting, self.installing = true, true
  return collections.merge(collections.merge({}, meta), { data = other(self.name) })
end

---The row, and the log, say that the copy is in force.
---@param meta lunode.raft.snapshot_meta
---@return boolean ok
function methods:installed(meta)
  local receiving, old = self.copies.receiving, self.store
  assert(self.installing and meta.data ~= self.name, "invariant: a snapshot never overwrites the store in force")
  self.copies.receiving = nil
  self.copies:close()
  self.store, self.name, self.durable = receiving.store, meta.data, meta.index
  self.marks, self.bytes, self.first_bytes, self.cutting, self.installing = {}, 0, 0, false, false
  if self.storage:note "set aside" == other(self.name) then -- with the half entry that has kept `preserve` from it
    local _ = old:commit(true) or old:advance(old:applied() + 1) and old:commit(true)
  end
  old:close()
  local ok, err = self:attach()
  if ok then
    ok, err = self:remove_other()
  end
  if not ok then
    self.storage.fail(err)
  end
  return ok == true
end

return M
