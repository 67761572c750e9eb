-- The write-ahead log of a standalone node, applied to a state machine. A proposal is appended, and applied once it is
-- committed: immediately, or when it is on disk. A restart replays the entries that are not yet in the store. Payloads
-- are not interpreted.
--
--   local r = assert(replica.open {
--     dir = "data", sync = "always",
--     apply = function(entry) … end,        -- in log order; entry.time and entry.seed are its only clock and chance
--     on_failure = function(err) … end,     -- fail-stop: the log or the store cannot be written any more
--   })
--   r:propose(payload)
--
-- A turn of the loop is one entry at most where the caller gathers what it proposes, and one write and one sync in any
-- case.
--
-- `sync` says what a power cut may take. A killed process loses nothing in any of these:
--
--   "always"     nothing that was answered: replies leave when a sync has covered what they tell
--   "everysec"   about a second. If a sync takes more than two, writes wait for its end
--   "no"         what the system had not written yet
--
-- An entry that cannot be written or synced ends the node before a reply leaves: nobody knows what the disk has. A full
-- disk does not. `room` says so before anything has changed, and writes are taken again when there is space.
local buggify = require "lunode.buggify"
local file_io = require "lunode.file_io"
local guarded_log = require "lunode.raft.guarded_log" --[[@as lunode.raft.guarded_log]]
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local store = require "lunode.store"
local store_repair = require "lunode.raft.store_repair" --[[@as lunode.raft.store_repair]]
local suggest = require "lunode.errors.suggest"
local unflushed = require "lunode.raft.unflushed"

local pack, unpack = string.pack, string.unpack

local M = {}

-- payload of a log entry = time:i64be seed:i64be, then what was proposed
M.HEAD = ">i8i8"
local HEAD = M.HEAD
local HEAD_BYTES = 16

M.DATA = 1 -- the type of our entries
local DATA = M.DATA
local TERM = 0 -- of all entries, while there is one member

-- A full disk is no failure: there is room again, some time.
local FULL = { ENOSPC = true, EDQUOT = true }

-- Seconds that a sync may take with "everysec" before writes wait for it: what is lost in a power cut stays bounded.
local SLOW_SYNC = 2

-- Bytes of log after which the store is flushed, even if the entries have changed too few rows to cause a flush.
local UNFLUSHED = 64 << 20

M.LOGGED = "/LOGGED"

local RETRY = 0.002 -- seconds

local RETAINED = 1 << 30 -- bytes of the log that are kept for somebody who copies it

-- Bytes proposed and not yet committed: past that, `room` says EAGAIN.
local IN_FLIGHT = buggify.value("replica bytes in flight", 64 << 20, 500)

---A log entry, as a replica's `apply` receives it.
---@class lunode.entry
---@field index integer
---@field time integer  milliseconds since the epoch, from the proposer's clock; it may decrease
---@field seed integer  a random number that is the same in each replay
---@field payload string  the proposed string
---@field context any  the value that the proposer passed; nil during replay

---The options of `replica.open`.
---@class lunode.replica_options
---@field dir string  the data directory
---@field sync "always"|"everysec"|"no"  when the log is synced: before a result is sent, about once a second, or as the
---  kernel decides
---@field apply fun(entry: lunode.entry)  called for each entry, in log order
---@field on_room? fun()  called when there may be capacity again, after `room` returned EAGAIN
---@field hold? fun(index: integer)  with sync "always": results of the entries up to this index must not be sent yet
---@field release? fun(index: integer)  the entries are on disk, so their results may be sent
---@field on_failure fun(err: string)  called with the error that prevents further writes
---@field cache? integer   see lunode.store_options; the caches together take up to three times this size
---@field engine? string   "leveldb", "rocksdb", "memory"
---@field overlay? integer  bytes of writes in memory at which the store flushes them
---@field limit? integer  bytes of unflushed writes above which writes wait
---@field segment? integer  size of a log segment in bytes

---A store with its write-ahead log, as `replica.open` returns it.
---@class lunode.replica
---@field store lunode.store_handle
---@field log lunode.log_handle
---@field dir string
---@field sync "always"|"everysec"|"no"
---@field failed string?  the error that prevents further writes
---@field applied integer    index of the last entry applied
---@field waiting integer    entries proposed and not yet applied
---@field closed boolean
---@field refusal string?  why nothing may be written, although that would succeed
---@field is_in_transaction boolean?  its owner is inside `transaction` of the store
---@field on_flush_error fun(err: string)?  called instead of failing
---@field private is_log_behind boolean  the store has a later index than the log, which had no room to record that
---@field private flushed_to integer  the store has made entries up to there durable
---@field private max_unflushed number  bytes of log
---@field private retained { index: integer, ends: number }?
local methods = {}
local replica_mt = { __name = "lunode.replica", __index = methods }

-- ---- opening

-- The store may hold more than the log does: its flush was synced, the log's tail was not. Then the log goes on behind
-- it.
local function align(self)
  local handle, applied = self.log, self.applied
  if handle:last() < applied then
    -- A full disk may have no room for that record. The store has every entry, so it can wait for the next append.
    local ok, err, code = handle:truncate_prefix(applied, TERM)
    self.is_log_behind = not ok
    return ok or FULL[code], err, code
  elseif handle:first() > applied + 1 then
    return nil, ("the log in %s starts at entry %d, but the store contains entries only up to %d: the files belong to "
      .. "different nodes; restore a backup, "
      .. "or run `lunode check %s`"):format(self.dir, handle:first(), applied, self.dir),
      "ECORRUPT"
  end
  self.is_log_behind = false
  return true
end

-- Gives the log the store's index, so that the next entry follows it.
local function catch_up(self)
  local _, err, code = align(self)
  return not self.is_log_behind or nil, err, code
end

-- A member's directory looks alike (raft/storage.lua), and its log is of entries that mean something else.
local function is_members(rows)
  local bytes = rows:get "identity"
  local ok, identity = pcall(msgpack.decode, bytes or "")
  return ok and type(identity) == "table" and identity.disk ~= nil and identity.cluster ~= nil
end

-- A custom node and its backups have a store too (node/store_format.lua).
local function is_custom_nodes(rows)
  local identity = msgpack.decode(rows:get "identity" or "")
  return type(identity) == "table" and #identity == 3 and math.type(identity[1]) ~= nil
    and type(identity[2]) == "string" and type(identity[3]) == "string"
end

-- Whether a node has run from the directory. Without its log, the directory would otherwise look like a backup.
local function expects_log(dir)
  return file_io.read_now(dir .. M.LOGGED, 4096)
end

---Makes the loss of the log an error from now on. If the disk is full, that waits for a later start.
function methods:expect_log()
  if not expects_log(self.dir) then
    file_io.write(self.dir .. M.LOGGED, "", tonumber("600", 8), function() end)
  end
end

---The default of the internal option `accept`, which gets this function as its third argument.
---@param rows lunode.store_handle
---@param dir string
---@return string? guard
---@return string? err, lunode.code? code, string? reason
local function accept_standalone(rows, dir)
  if is_members(rows) then
    return nil, ("%s belongs to a member of a cluster"):format(dir), "EFOREIGN", "member"
  elseif is_custom_nodes(rows) then
    return nil, ("%s is the store of a custom node"):format(dir), "EFOREIGN"
  end
  local is_expected, err, code = expects_log(dir)
  if err and code ~= "ENOENT" then
    return nil, err, code
  end
  return is_expected and "expected" or "guarded"
end

local OPTIONS = {
  "apply", "cache", "dir", "engine", "hold", "limit", "on_failure", "on_room", "overlay", "release", "segment", "sync",
  "accept", -- internal: decides whose store it is, and returns the guard of the log, or nil and the error
  "for_node", -- internal: as for store.open
}

---Opens the store and the log in a directory. Call `recover` next.
---@param options lunode.replica_options
---@return lunode.replica? replica
---@return string? err, lunode.code? code
function M.open(options)
  suggest.check("replica.open", options, OPTIONS, 2)
  local self = setmetatable({
    dir = options.dir,
    sync = options.sync,
    apply = options.apply,
    on_room = options.on_room or function() end,
    hold = options.hold or function() end,
    release = options.release or function() end,
    on_failure = options.on_failure,
    store = nil,
    log = nil,
    applied = 0,
    seed = loop.random(math.mininteger, math.maxinteger), -- of the next one, derived from the one before
    in_flight = {}, -- index → entry, proposed and not yet applied
    in_flight_bytes = 0,
    waiting = 0, -- entries in flight
    unsynced = false, -- something was appended since the last sync began
    syncing = 0, -- syncs under way
    sync_due = math.huge, -- when the first of them takes too long
    too_slow = false, -- so `room` has said EAGAIN
    making_room = false, -- the store flushes, so that the log can let go of entries
    is_log_behind = false,
    flushed_to = 0,
    max_unflushed = unflushed.limit(UNFLUSHED, options.cache),
    flushed_at = 0, -- bytes that the log had written then
    retained = nil,
    failed = nil,
    closed = false,
    timer = nil,
    retry = nil, -- a timer
  }, replica_mt)
  local err, code
  self.store, err, code = store.open(options.dir, {
    cache = options.cache,
    engine = options.engine,
    overlay = options.overlay,
    limit = options.limit,
    for_node = options.for_node,
    group_commit = false,
    grows = not (options.overlay or options.limit), -- a bound that was given is kept exactly
    on_flushed = function(flush_err, _, index)
      self:flushed(flush_err, index)
    end,
    on_room = self.on_room,
  })
  if not self.store then
    return nil, err, code
  end
  local guard, reason
  guard, err, code, reason = (options.accept or accept_standalone)(self.store, options.dir, accept_standalone)
  if guard and options.for_node then
    local is_given
    is_given, err, code = store_repair.give_to_node(options.dir)
    guard = is_given and guard
  end
  if guard then
    self.log, err, code = guarded_log.open(options.dir .. "/log",
      { segment_size = options.segment, create = guard ~= "expected" }, guard)
  end
  if guard == "expected" and code == "ENOENT" then
    err, code = ("the log in %s is missing, and with it the latest writes; restore a backup, or save the older writes "
      .. "with `lunode backup`"):format(options.dir), "ECORRUPT"
  end
  if not self.log then
    self.store:close()
    return nil, err, code, reason
  end
  self.applied = self.store:applied()
  local ok
  ok, err, code = align(self)
  if not ok then
    self.log:close()
    self.store:close()
    return nil, err, code
  end
  return self
end

-- Returns why the entry does not count: an I/O error is no outcome, because a replay would not have it.
local function run_entry(self, index, payload, context)
  local time, seed = unpack(HEAD, payload)
  local failures = self.store:failures()
  self.apply { index = index, time = time, seed = seed, payload = payload:sub(HEAD_BYTES + 1), context = context }
  local count, err = self.store:failures()
  if count ~= failures then
    return err
  end
  self.applied = index
  self.store:advance(index)
end

---Applies the log entries that are not yet in the store, and starts accepting proposals. Raises an error if an entry
---cannot be read or `apply` raises one.
---@return integer entries  number of entries applied
function methods:recover()
  local count = 0
  for index, payload in self.log:entries(self.applied + 1) do
    local err = run_entry(self, index, payload, nil)
    if err then
      error(err, 0)
    end
    count = count + 1
  end
  self.timer = self.timer or loop.unowned_timer(1, function(timer)
    timer:set_slack(self.sync == "always" and 1 or 0)
    if self.sync ~= "no" then -- "always": what was appended before that was set
      self:sync_log()
    end
    if unflushed.is_due(self.log:stats().written_bytes - self.flushed_at, self.max_unflushed, self.store) then
      self:flush_store()
    end
  end, 1)
  return count
end

-- ---- entries

function methods:apply_entry(index, payload, context)
  local err = run_entry(self, index, payload, context)
  if err then
    self:fail(err)
  end
end

---Returns the time and seed of the next entry, for code that runs before the entry is appended (see `record`).
---@param time integer  milliseconds since the epoch
---@return integer time, integer seed
function methods:next_entry(time)
  self.seed = self.seed * 0x5851F42D4C957F2D + 0x14057B7EF767814F -- any sequence without short cycles
  return time, self.seed
end

---Returns whether an entry may be executed before it is appended with `record`. With sync "always", neither its result
---nor any read of its writes may be sent until it is on disk, that is, between `hold` and `release`.
---@return boolean
function methods:commits_at_once()
  return self.waiting == 0
end

---Returns whether this many bytes can be proposed now.
---@param bytes integer
---@return boolean? room
---@return string? err, lunode.code? code  "EAGAIN": retry after on_room; "ENOSPC", …: retry when the disk has free
---  space
function methods:room(bytes)
  if self.in_flight_bytes > IN_FLIGHT then
    return nil, "too much data is waiting to be written to disk", "EAGAIN"
  elseif loop.now() > self.sync_due and self.sync == "everysec" then
    self.too_slow = true
    return nil, "the disk has been syncing for seconds", "EAGAIN"
  elseif buggify "replica waits for its log" then
    self:try_again()
    return nil, "the log is not ready", "EAGAIN"
  end
  local ok, err, code = self.store:room()
  if not ok then
    return nil, err, code
  end
  ok, err, code = self:reserve(bytes, false)
  if code == "EAGAIN" then -- the next segment is being made, perhaps behind a sync
    self:try_again()
  end
  return ok, err, code
end

-- Whoever was told EAGAIN by the log asks again in a moment.
function methods:try_again()
  self.retry = self.retry or loop.unowned_timer(RETRY, function(timer)
    timer:close()
    self.retry = nil
    self.on_room()
  end)
end

---Reserves this many bytes in the log.
---@param bytes integer
---@param wait? boolean  wait for a log segment that is being created (default true); otherwise return "EAGAIN"
---@return boolean? ok
---@return string? err, lunode.code? code
function methods:reserve(bytes, wait)
  if self.refusal then
    return nil, self.refusal, "ENOENT"
  end
  local ok, err, code = true, nil, nil ---@type boolean?, string?, lunode.code?
  if self.is_log_behind then
    ok, err, code = catch_up(self)
  end
  if ok then
    ok, err, code = self.log:room(bytes + HEAD_BYTES, wait)
  end
  if FULL[code] then
    self:make_room()
  elseif code == "EIO" then -- no reply may say that it is the disk's fault and the node goes on: it cannot
    self:fail(err)
  end
  return ok, err, code
end

-- Written when it returns: what follows from the entry, a reply, leaves later. With "always" it leaves behind the sync,
-- and the log writes when it is going to sync.
local function append(self, payload)
  if self.is_log_behind and not catch_up(self) then -- the caller has not asked for room
    self:fail "the log has no room for an entry"
    return nil
  end
  local index, err = self.log:append(DATA, payload, TERM)
  local ok = index ~= nil
  if ok and self.sync ~= "always" then
    ok, err = self.log:flush()
  end
  if not ok then
    self:fail(err)
    return nil
  end
  self.unsynced = true
  return index
end

---Appends an entry whose effects are already in the store. REQUIRES: commits_at_once(), and the time and seed come from
---next_entry.
---@param batch lunode.batch  the entry's commands, which are removed from the batch
---@param time integer
---@param seed integer
---@param writers? integer  how many clients have sent the commands
---@return integer? index  nil if it failed and on_failure was called
function methods:record(batch, time, seed, writers)
  local index = append(self, batch:take(pack(HEAD, time, seed)))
  if index then
    self.applied = index
    self.store:advance(index)
    if self.sync == "always" then
      self.hold(index)
      self:sync_log(writers)
    end
  end
  return index
end

---Appends an entry; `apply` is called with it once it is committed: within this call, or once it is on disk ("always").
---@param payload string
---@param time integer  milliseconds since the epoch
---@param context any  passed to `apply` as entry.context
---@return integer? index  nil if it failed and on_failure was called
function methods:propose(payload, time, context)
  local at_once = self.sync ~= "always" and self.waiting == 0
  payload = pack(HEAD, self:next_entry(time)) .. payload
  local index = append(self, payload)
  if index and at_once then
    self:apply_entry(index, payload, context)
  elseif index then
    self.in_flight[index] = { payload = payload, context = context }
    self.waiting = self.waiting + 1
    self.in_flight_bytes = self.in_flight_bytes + #payload
    self:sync_log()
  end
  return index
end

-- Everything up to index is on disk, so it is committed.
function methods:commit(index)
  local was_full = self.in_flight_bytes > IN_FLIGHT
  while self.applied < index and self.in_flight[self.applied + 1] do
    local at = self.applied + 1
    local entry = self.in_flight[at]
    self.in_flight[at] = nil
    self.waiting = self.waiting - 1
    self.in_flight_bytes = self.in_flight_bytes - #entry.payload
    self:apply_entry(at, entry.payload, entry.context)
  end
  if was_full and self.in_flight_bytes <= IN_FLIGHT then
    self.on_room()
  end
end

-- ---- disk

-- Everything up to index is on disk.
local function synced(self, index)
  self.syncing = self.syncing - 1
  self.sync_due = self.syncing > 0 and loop.clock() + SLOW_SYNC or math.huge
  self.release(index)
  self:commit(index)
  if self.too_slow then
    self.too_slow = false
    self.on_room()
  end
end

---Starts syncing the entries appended since the last sync, if any. Proposals are committed when the sync completes.
---@param writers? integer  as for `sync` of lunode.log
function methods:sync_log(writers)
  if not self.unsynced or self.failed then
    return
  end
  self.unsynced = false
  self.syncing = self.syncing + 1
  self.sync_due = math.min(self.sync_due, loop.clock() + SLOW_SYNC)
  local ok, failure = self.log:sync(function(err, _, index)
    if self.closed then
      return
    elseif err then
      self:fail(err)
    else
      synced(self, index)
    end
  end, writers)
  if not ok then
    self:fail(failure)
  end
end

---Changes when the log is synced to disk.
---@param sync "always"|"everysec"|"no"
function methods:set_sync(sync)
  self.sync = sync
  if sync ~= "no" then
    self:sync_log() -- nothing else would, of what was written before
  end
  if sync == "always" and self.log:synced() < self.log:last() then
    self.hold(self.log:last()) -- reads see it
  end
end

-- What the log lacks room for may be given back: entries that the store has are no longer needed.
function methods:make_room()
  self.store:reclaim()
  if self.retained then
    self.retained = nil
    self:cut()
  end
  if self.log:stats().segments > 1 then
    self:flush_store()
  end
end

function methods:flush_store()
  if self.is_in_transaction then -- a flush would store the transaction's first writes without the others
    loop.unowned_defer(function()
      if not self.closed then
        self:flush_store()
      end
    end)
    return
  end
  self.making_room = self.making_room or self.store:flush(function()
    self.making_room = false
  end) ~= nil
end

-- The store of a node returns its failure, and that of a script raises it.
local function commit_store(self)
  local has_returned, result, err, code = pcall(self.store.commit, self.store, true)
  if has_returned then
    return result, err, code
  end
  return nil, tostring(result), result.code
end

---Makes the store durable, blocking until that is done.
---@param has_writes boolean  the store has writes that no entry has. They take the next index, and bypass the log
---@return boolean? ok  nil if it failed and on_failure was called
function methods:checkpoint(has_writes)
  if has_writes then
    self.applied = self.applied + 1
    self.store:advance(self.applied)
  end
  local ok, err = commit_store(self)
  if ok then
    ok, err = align(self)
  end
  return ok or self:fail(err)
end

-- The store has made entries durable: the log keeps but the last of them.
function methods:flushed(err, index)
  if self.closed then
    return
  elseif err and self.on_flush_error then
    self.on_flush_error(err)
  elseif err then
    self:fail(err)
  else
    self.flushed_to, self.flushed_at = index, self.log:stats().written_bytes
    self:cut()
  end
end

-- Drops the entries that nobody needs any more.
function methods:cut()
  local kept, index = self.retained, self.flushed_to
  if kept and (loop.now() > kept.ends or self.log:stats().disk_bytes > RETAINED) then
    self.retained, kept = nil, nil
  end
  index = math.min(kept and math.min(index, kept.index) or index, self.log:last())
  if index > self.log:first() then
    local ok, failure, code = self.log:truncate_prefix(index - 1)
    if not ok and not FULL[code] then
      self:fail(failure)
    end
  end
end

---Retains an entry and all later ones in the log for a reader that copies them, unless the disk is full or they become
---too many.
---@param index integer
---@param seconds number
function methods:retain(index, seconds)
  self.retained = { index = index, ends = loop.now() + seconds }
end

---@return number time  since when the log has waited for a sync, by `loop.clock`; infinite if it does not wait
function methods:syncing_since()
  return self.sync_due - SLOW_SYNC
end

-- A failed write or sync is never tried again: what is on disk is unknown then.
function methods:fail(err)
  if not self.failed then
    self.failed = err
    self.on_failure(err)
  end
end

---Writes everything to disk and closes the log and the store, blocking until that is done. Idempotent.
---@return boolean? ok
---@return string? err, lunode.code? code
function methods:close()
  if self.closed then
    return true
  end
  local ok, err, code = commit_store(self)
  self:abandon()
  return ok, err, code
end

---Closes the log and the store without flushing. Idempotent.
function methods:abandon()
  if self.closed then
    return
  end
  self.closed = true
  if self.timer then
    self.timer:close()
  end
  if self.retry then
    self.retry:close()
  end
  self.log:close()
  self.store:close()
end

return M
