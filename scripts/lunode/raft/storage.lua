-- What a member of a cluster keeps in its directory: the log with the hard state, the latest snapshot of the state
-- machine, and who it is. Decides nothing: driver.lua does.
--
--   DIR/log    lunode.log: entries (their types are core's), term and vote
--   DIR        lunode.store, with these rows:
--
--   "identity"                    {version, cluster, group, id, disk, founders}: written when the directory is made,
--                                 and once more when a server that waits to be added learns of which group it is
--   "snapshot"                    the snapshot in force: {name, index, term, config, time, chunks}
--   "checkpoint"                  the same, of a later entry that the store has, with `current_term`: see salvage.lua
--   "receiving"                   the same, of the one that a leader is sending
--   "founded"                     the founders' disks, by id, when all know of all: see founding.lua
--   "joined"                      that it has become a voter after it had asked for that
--   "diverged"                    why this member's data are known to differ from the others': see integrity.lua
--   "outvoted", "outdated"        further causes that outlast a restart: see health.lua
--   "note/" name                  facts about the data: see docs/internals/data-format.md
--   "commands/" id                the commands that the peer has reported last: see kv/cluster/vocabulary.lua
--   "disk/" id                    the peer's disk, as it was met first
--   "chunk/" name "/" n:u32be     the pieces of snapshots, n from 1 on
--
-- A disk has a number drawn at its making: so a server that comes back without its data is told from the one it was.

local config = require "lunode.raft.core.config"
local guarded_log = require "lunode.raft.guarded_log" --[[@as lunode.raft.guarded_log]]
local hash = require "lunode.hash"
local healths = require "lunode.raft.health"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local metadata = require "lunode.raft.storage.metadata"
local msgpack = require "lunode.msgpack"
local store_repair = require "lunode.raft.store_repair" --[[@as lunode.raft.store_repair]]
local salvage = require "lunode.raft.storage.salvage"

local M = {}

local VERSION = 1
M.VERSION = VERSION
M.KIND_NOTE = "kind"
M.KIND_ROW = "note/" .. M.KIND_NOTE
local FULL = { ENOSPC = true, EDQUOT = true }
local DAMAGE = { ECORRUPT = true, ENOENT = true }

---@class lunode.raft.snapshot_meta
---@field name string     unique: pieces of one are never mixed with those of another
---@field index integer   the last entry in it
---@field term integer    of that entry
---@field config string   as of that entry
---@field time integer    of that entry, see driver.lua
---@field chunks integer
---@field data string?    the directory of the state, where that is an ordered store: see data.lua
---@field current_term integer?  of a checkpoint: the member's term when the entry was applied, or a later one

---What either kind of state gets from the driver.
---@class lunode.raft.state_parts
---@field options lunode.raft.driver_options
---@field storage lunode.raft.storage
---@field health lunode.raft.health
---@field applier lunode.raft.applier
---@field compact fun(index: integer)  drops the log up to there
---@field halt fun(reason: string)  the store is in an unknown state
---@field failure fun(): string?  why the member has stopped
---@field on_room fun()  the store takes writes again
---@field abort_transfers fun()

---@class lunode.raft.storage_options
---@field dir string
---@field cluster string
---@field id string
---@field founders lunode.raft.config  without members for a server that waits to be added
---@field segment_size? integer
---@field is_inspection? boolean  a damaged log is not replaced
---@field fail? fun(err: string)  stops the member (default: raises)
---@field on_damage? fun(from: integer, err: string): boolean  whether the member can do without entries from there on

---@alias lunode.raft.state lunode.raft.data|lunode.raft.pieces

---@class lunode.raft.storage
---@field log lunode.log_handle
---@field metadata lunode.raft.metadata
---@field fail fun(err: string)
---@field on_damage? fun(from: integer, err: string): boolean
---@field is_closed boolean
---@field disk string
---@field group string  the cluster's number; "" while this server waits to be added
---@field founded table<string, string>?  the founders' disks; nil: the cluster is not founded yet, or was before this
---  server was added
---@field snapshot lunode.raft.snapshot_meta
---@field receiving lunode.raft.snapshot_meta?
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.storage" }

-- ---------------------------------------------------------------- rows

local function chunk_key(name, n)
  return "chunk/" .. name .. "/" .. (">I4"):pack(n)
end
M.chunk_key = chunk_key

-- All writes so far are one atomic step of the store.
local function seal(self)
  return self.metadata.store:advance(self.metadata.store:applied() + 1)
end

-- Writes rows as one atomic step. A store whose flush has failed raises.
---@return boolean? ok
---@return string? err
local function write(self, fn)
  local ok, err = pcall(fn)
  if not ok then
    return nil, tostring(err)
  end
  return seal(self)
end

-- Writes rows; `fn(err)` is called when they, and all before, are durable.
local function write_and_sync(self, change, fn)
  local ok, err = write(self, change)
  if ok then
    return self.metadata:sync(fn)
  end
  loop.unowned_defer(function()
    fn(err)
  end)
end

local function keep_row(self, row, value, fn)
  write_and_sync(self, function() self.metadata:set(row, value) end, fn)
end

---Makes the callback of a write that the member cannot do without: it fails the member, or calls `fn` if that is open.
---@param fn? fun()
---@return fun(err: string?)
function methods:when_durable(fn)
  return function(err)
    if self.is_closed then
      return
    elseif err then
      self.fail(err)
    elseif fn then
      fn()
    end
  end
end

-- Writes the rows that differ, as one atomic step; false deletes a row.
local function update_rows(self, rows)
  for row, text in pairs(rows) do -- only removes
    if self.metadata.rows[row] == (text or nil) then
      rows[row] = nil
    end
  end
  return next(rows) and write_and_sync(self, function()
    for row, text in pairs(rows) do -- the store orders them
      self.metadata:set(row, text or nil)
    end
  end, self:when_durable())
end

---A full disk is no failure: there is room again, some time.
---@param code string?
---@return boolean
function M.is_full(code)
  return FULL[code] == true
end

---A unique name for a snapshot.
---@param index integer
---@return string
function methods:new_name(index)
  return ("%d-%s-%x"):format(index, self.identity.id, loop.random(0, math.maxinteger))
end

---@param meta any  as a peer sent it, or as it was stored
---@return boolean
function M.is_meta(meta)
  local function whole(value)
    return math.type(value) == "integer" and value >= 0 and value < 1 << 53
  end
  return type(meta) == "table" and type(meta.name) == "string" and #meta.name <= 200 and not meta.name:find "/"
    and whole(meta.index) and whole(meta.term) and math.type(meta.time) == "integer" and whole(meta.chunks)
    and meta.chunks < 1 << 32 and config.decode(meta.config) ~= nil
    and (meta.data == nil or meta.data == "data-0" or meta.data == "data-1")
end

local function read_meta(self, row)
  local bytes = self.metadata.rows[row]
  if not bytes then
    return nil
  end
  local meta = msgpack.decode(bytes)
  if not M.is_meta(meta) then
    return nil, ("the row %q cannot be read"):format(row)
  end
  return meta
end

-- ---------------------------------------------------------------- opening

-- Founders need not speak with each other to agree about the number: it follows from who and where they are. So two
-- clusters of one name are told apart.
local function found(self, options)
  self.disk = ("%016x"):format(loop.random(math.mininteger, math.maxinteger))
  local text = options.founders:encode()
  self.group = text ~= "" and ("%016x"):format(hash.of(0, options.cluster, text)) or ""
  self.identity = {
    version = VERSION, cluster = options.cluster, group = self.group, id = options.id, disk = self.disk,
    founders = text,
  }
  self.metadata:set("identity", msgpack.encode(self.identity))
  self.metadata:set("snapshot", msgpack.encode {
    name = "", index = 0, term = 0, config = text, time = 0, chunks = 0,
  })
  seal(self)
  return self.metadata.store:commit(true)
end

-- As people give them.
local function names_of(founders)
  local list = {}
  for i, id in ipairs(founders and founders.ids or {}) do
    list[i] = ("%s=%s"):format(id, founders.members[id].address or "-")
  end
  return table.concat(list, ",")
end

-- What the directory knows and what it is opened as must be the same.
local function recognize(self, options, bytes)
  local known = msgpack.decode(bytes)
  if type(known) ~= "table" or type(known.disk) ~= "string" or type(known.group) ~= "string" then
    return nil, ("the identity in %s cannot be read"):format(options.dir), "ECORRUPT"
  elseif known.version ~= VERSION then
    return nil, ("%s has version %s, but this lunode supports %d"):format(options.dir, known.version, VERSION),
      "EVERSION"
  elseif known.cluster ~= options.cluster then
    return nil, ("%s belongs to the cluster or service %s, not to %s; give another --data"):format(options.dir,
      known.cluster, options.cluster), "EFOREIGN"
  elseif known.id ~= options.id then
    return nil, ("%s belongs to %s of the cluster %s, not to %s of %s"):format(options.dir, known.id, known.cluster,
      options.id, options.cluster), "EFOREIGN"
  elseif #options.founders.ids > 0 and known.founders ~= options.founders:encode() then
    return nil, ("%s was %s, and not by %s; omit --cluster-init, give the original members, "
      .. "or empty the directory if it has no data yet"):format(options.dir,
      known.founders == "" and "created with --join" or "bootstrapped by " .. names_of(config.decode(known.founders)),
      names_of(options.founders)), "EFOREIGN", "founders"
  end
  self.identity, self.disk, self.group = known, known.disk, known.group
  return true
end

-- The log begins behind what the snapshot holds, at the latest. It is reset where a snapshot was installed, and the
-- crash came before the log had followed.
local function align(self, dir)
  local snapshot, handle = self.snapshot, self.log
  -- A crash in `replace_log` can leave the new log without a hard state. Set it as for a log that is lost entirely.
  if self.metadata.rows.outdated and handle:state() < snapshot.term then
    local ok, err, code = handle:set_state(math.max(snapshot.term, snapshot.current_term or 0), self.identity.id)
    if not ok then
      return nil, err, code
    end
  end
  if handle:first() > snapshot.index + 1 then
    return nil, ("the log in %s starts at entry %d, but the snapshot ends at %d: one of them has lost data"):format(dir,
      handle:first(), snapshot.index), "ECORRUPT"
  elseif handle:term(snapshot.index) ~= snapshot.term then
    return handle:truncate_prefix(snapshot.index, snapshot.term)
  end
  return true
end

-- Pieces of a snapshot that was never finished.
local function drop_orphans(self)
  local names, from = { self.snapshot.name, self.receiving and self.receiving.name }, "chunk/"
  table.sort(names)
  for _, name in ipairs(names) do
    self.metadata.store:delete_range(from, "chunk/" .. name .. "/")
    from = "chunk/" .. name .. "0"
  end
  self.metadata.store:delete_range(from, "chunk0")
  seal(self)
end

local function open_rows(self, options)
  local bytes = self.metadata.rows.identity
  local ok, err, code, reason
  if bytes then
    ok, err, code, reason = recognize(self, options, bytes)
    if not ok then
      return nil, err, code, reason
    end
  elseif self.metadata.store:applied() > 0 or self.metadata.store:scan("", ("\xff"):rep(16))() then
    return nil, ("%s contains data that does not belong to a cluster, such as that of a plain script or of standalone "
      .. "kv; give the member an empty directory"):format(options.dir), "EFOREIGN", "data"
  end
  ok, err, code = store_repair.give_to_node(options.dir)
  if not ok then
    return nil, err, code, "files"
  elseif not bytes then
    ok, err, code = found(self, options)
  end
  if not ok then
    return nil, err, code, reason
  end
  self.snapshot, err = read_meta(self, "snapshot")
  if not self.snapshot then
    return nil, err or ("the snapshot in %s is missing"):format(options.dir), "ECORRUPT"
  end
  self.founded = self.metadata.rows.founded and msgpack.decode(self.metadata.rows.founded)
  self.receiving, err = read_meta(self, "receiving")
  if err then
    return nil, err, "ECORRUPT"
  end
  drop_orphans(self)
  return true
end

---Sets the row "outdated" or deletes it, and waits for the disk.
---@param reason string?
---@return boolean? ok
---@return string? err, lunode.code? code
function methods:set_outdated(reason)
  self.metadata:set("outdated", reason)
  seal(self)
  return self.metadata.store:commit(true)
end

-- The member is outdated while its log is being replaced, so a crash in between breaks no promise.
local function replace_log(self, dir, options, damage)
  local base, id, before = read_meta(self, "checkpoint"), self.identity.id, self.metadata.rows.outdated
  base = base and base.index >= self.snapshot.index and base or self.snapshot
  local left = salvage.read(dir, base)
  local is_alone = left and (not self:knows_peers() or salvage.is_only_voter(left, base, id, self.metadata.rows))
  if not left or is_alone and not left.is_complete then
    return nil, damage, "ECORRUPT"
  end
  damage = damage:gsub("; nothing was changed.*", "")
  healths.mended = healths.mended + 1
  logger.warn("raft: %s; %s, and the old segments are kept as *.damaged", damage,
    left.is_complete and "the store has those entries" or "this member abstains until it has caught up")
  base.data, base.name, base.chunks, self.snapshot = self.snapshot.data, self.snapshot.name, self.snapshot.chunks, base
  self.metadata:set("snapshot", msgpack.encode(base))
  self.metadata:set("note/replacing log", is_alone and "" or nil) -- no peer would restore what a crash drops now
  local ok, err, code = self:set_outdated(("%s may have lost entries or its vote: %s"):format(id, damage))
  if ok then
    ok, err, code = salvage.write(dir, options, left, base, id)
  end
  if ok and left.is_complete then
    self.metadata:set("note/replacing log", nil)
    return self:set_outdated(before)
  end
  return ok, err, code
end

-- A member has a log before it meets a peer, and before it writes the copy of its metadata.
local function open_log(self, options)
  local dir, given = options.dir .. "/log", { segment_size = options.segment_size }
  local is_expected = self:knows_peers() or self.metadata.had_copy
  local handle, err, code = guarded_log.open(dir, given, is_expected and "expected" or "guarded")
  if handle and self:note "replacing log" then
    handle:close()
    return nil, ("the repair of the log in %s was interrupted; move its *.log files and SYNCED elsewhere, rename each "
      .. "NAME.log.damaged to NAME.log, and start again with free disk space"):format(dir), "ECORRUPT"
  elseif code ~= "ECORRUPT" or options.is_inspection then
    return handle, err, code
  end
  local ok
  ok, err, code = replace_log(self, dir, given, err)
  if not ok then
    return nil, err, code
  end
  return guarded_log.open(dir, given, "expected")
end

---@param options lunode.raft.storage_options
---@return lunode.raft.storage?
---@return string? err, lunode.code? code  "EFOREIGN": the directory is another's; else as log.open and store.open
---@return string? reason  of EFOREIGN: "founders" are others, or its "data" are no member's. "files": the store or the
---  log cannot be read
function M.open(options)
  local self = setmetatable({
    log = nil, metadata = nil, identity = nil, disk = nil, group = nil, founded = nil, snapshot = nil,
    receiving = nil, read_failure = nil, on_damage = options.on_damage, fail = options.fail or error, is_closed = false,
  }, metatable)
  local err, code, ok, reason
  self.metadata, err, code = metadata.open(options.dir, options)
  if not self.metadata then
    return nil, err, code, "files"
  end
  ok, err, code, reason = open_rows(self, options)
  if ok then
    self.log, err, code = open_log(self, options)
  end
  if self.log then
    ok, err, code = align(self, options.dir)
  end
  if not (ok and self.log) then
    self:close()
    return nil, err, code, (ok and not self.log or code == "ECORRUPT") and "files" or reason
  elseif not options.is_inspection then
    self.metadata:sync(function() end) -- the first copy
  end
  return self
end

---Whether a read of the log or of the rows has found corruption that a restart does not repair.
---REQUIRES: it is open.
---@return boolean
function methods:is_corrupt()
  return not self:knows_peers()
    and (self.read_failure == "ECORRUPT" or select(3, self.metadata.store:failures()) == "ECORRUPT")
end

function methods:close()
  self.is_closed = true
  if self.log then
    self.log:close()
  end
  self.metadata.store:close()
end

-- ---------------------------------------------------------------- the log

-- What core asks of a log. What cannot be read is nothing that was cut off: it raises.
local access_methods = {}
local access_metatable = { __index = access_methods, __name = "lunode.raft.storage.log_access" }

function access_methods:first_index()
  return self.log:first()
end

function access_methods:last_index()
  return self.log:last()
end

function access_methods:term(index)
  return (self.log:term(index))
end

function access_methods:entries(from, to, max_bytes)
  local entries, err, code = self.log:read(from, to, max_bytes)
  local on_damage = DAMAGE[code] and self.storage.on_damage
  if not entries and code ~= "ERANGE" and not (on_damage and on_damage(from, err)) then
    self.storage.read_failure = code
    err = on_damage and err .. "; restart this member, and it repairs its log" or err
    error(err, 0)
  end
  return entries
end

---@return lunode.raft.log_access
function methods:log_access()
  return setmetatable({ log = self.log, storage = self }, access_metatable)
end

---Takes what an update asks to persist; the log's `sync` makes it durable. What could not be taken can be tried again:
---it goes on where it was.
---@param update table
---@return boolean? ok
---@return string? err, lunode.code? code
function methods:persist(update)
  local handle, state = self.log, update.hard_state
  local ok, err, code = true, nil, nil
  if state then
    ok, err, code = handle:set_state(state.term, state.vote)
    update.hard_state = not ok and state or nil
  end
  if ok and update.truncate_from then
    ok, err, code = handle:truncate_suffix(update.truncate_from)
    update.truncate_from = not ok and update.truncate_from or nil
  end
  local entries = update.entries or {}
  for i = (update.written or 0) + 1, ok and #entries or 0 do
    local entry = entries[i]
    ok, err, code = handle:append(entry.type, entry.payload, entry.term)
    if not ok then
      update.written = i - 1
      break
    elseif ok ~= entry.index then
      return nil, ("entry %d was appended at log index %d"):format(entry.index, ok)
    end
  end
  return ok and true, err, code
end

-- ---------------------------------------------------------------- the group

---Keeps of which group this server is, which has waited to be added to one; `fn(err)` is called when that is durable.
---@param group string
---@param fn fun(err: string?)
function methods:adopt(group, fn)
  self.group, self.identity.group = group, group
  keep_row(self, "identity", msgpack.encode(self.identity), fn)
end

---Whether this server is one of those who found the cluster, and they do not all know of each other yet.
---@return boolean
function methods:is_founding()
  return self.identity.founders ~= "" and not self.founded
end

---Keeps the founders' disks, and that all know of all; `fn(err)` is called when that is durable.
---@param disks table<string, string>
---@param text string  the configuration with them
---@param fn fun(err: string?)
function methods:keep_founding(disks, text, fn)
  self.founded, self.snapshot.config = disks, text
  write_and_sync(self, function()
    self.metadata:set("founded", msgpack.encode(msgpack.map(disks)))
    self.metadata:set("snapshot", msgpack.encode(self.snapshot))
  end, fn)
end

---Whether this server need not ask to be added: it has founded its cluster, or was made a voter when it asked.
---@return boolean
function methods:has_joined()
  return self.identity.founders ~= "" or self.metadata.rows.joined ~= nil
end

---Keeps that it need not ask again; `fn(err)` is called when that is durable.
---@param fn fun(err: string?)
function methods:keep_joined(fn)
  keep_row(self, "joined", "", fn)
end

---The command names that a peer has reported last, as MessagePack.
---@param id string
---@return string?
function methods:commands_of(id)
  return self.metadata.rows["commands/" .. id]
end

---Stores them; `fn(err)` is called when they are durable.
---@param id string
---@param names string
---@param fn fun(err: string?)
function methods:keep_commands(id, names, fn)
  keep_row(self, "commands/" .. id, names, fn)
end

---The causes of bad health that were kept.
---@return table<string, string>
function methods:causes()
  local outvoted = self.metadata.rows.diverged and self.metadata.rows.outvoted -- an older release clears only the first
  return { outvoted = outvoted, disputed = not outvoted and self.metadata.rows.diverged or nil,
    outdated = self.metadata.rows.outdated, forked = self:note "forked" }
end

---Stores the causes that outlast a restart.
---@param causes table<string, string>
function methods:keep_causes(causes)
  update_rows(self, {
    diverged = causes.outvoted or causes.disputed or false, outvoted = causes.outvoted or false,
    outdated = causes.outdated or false,
  })
end

---@param name string
---@return string?  what `keep_note` has stored
function methods:note(name)
  return self.metadata.rows["note/" .. name]
end

---Stores a fact about this member's data, or deletes it.
---@param name string
---@param text string|false|nil
function methods:keep_note(name, text)
  update_rows(self, { ["note/" .. name] = text or false })
end

---Whether this server has ever met another member.
---@return boolean
function methods:knows_peers()
  return metadata.knows_peers(self.metadata.rows)
end

-- ---------------------------------------------------------------- peers' disks

---What is known of a peer's disk.
---@param id string
---@return string?
function methods:disk_of(id)
  return self.metadata.rows["disk/" .. id]
end

---Keeps it; `fn(err)` is called when that is durable.
---@param id string
---@param disk string
---@param fn fun(err: string?)
function methods:keep_disk(id, disk, fn)
  keep_row(self, "disk/" .. id, disk, fn)
end

-- ---------------------------------------------------------------- snapshots

---Keeps a piece, in order.
---@param name string
---@param n integer
---@param bytes string
---@return boolean? ok
---@return string? err
function methods:put_chunk(name, n, bytes)
  return write(self, function()
    self.metadata.store:put(chunk_key(name, n), bytes)
  end)
end

---The pieces of a snapshot, for the state machine; raises where one is missing.
---@param meta lunode.raft.snapshot_meta
---@return fun(): string?
function methods:chunks(meta)
  local n = 0
  return function()
    if n < meta.chunks then
      n = n + 1
      return (assert(self.metadata.store:get(chunk_key(meta.name, n)), "a snapshot chunk is missing"))
    end
  end
end

---Reads all chunks of the snapshot in force.
---@return string? damage
function methods:check_chunks()
  local store = self.metadata.store
  for n = 1, self.snapshot.chunks do
    local ok, chunk = pcall(store.get, store, chunk_key(self.snapshot.name, n))
    if not (ok and chunk) then
      return ("chunk %d of the snapshot cannot be read: %s"):format(n, select(2, store:failures()) or "it is missing")
    end
  end
end

---A piece, as of a view of the store.
---@param view lunode.snapshot
---@param meta lunode.raft.snapshot_meta
---@param n integer
---@return string?
---@return string? err
function methods:chunk_of(view, meta, n)
  return view:get(chunk_key(meta.name, n))
end

local function drop_chunks(self, name)
  self.metadata.store:delete_range("chunk/" .. name .. "/", "chunk/" .. name .. "0")
end

---Begins to receive a snapshot, or goes on where it was left.
---@param meta lunode.raft.snapshot_meta
---@return integer? have  pieces that are here
---@return string? err
function methods:begin_receiving(meta)
  local old = self.receiving
  if old and old.name == meta.name and old.chunks == meta.chunks then
    local from, to = chunk_key(meta.name, 0), chunk_key(meta.name, 0xffffffff)
    local last = self.metadata.store:scan(from, to, { reverse = true })()
    return last and (">I4"):unpack(last, #last - 3) or 0 -- they are written in order
  end
  local ok, err = write(self, function()
    if old then
      drop_chunks(self, old.name)
    end
    self.metadata:set("receiving", msgpack.encode(meta))
  end)
  if not ok then
    return nil, err
  end
  self.receiving = meta
  return 0
end

---Drops the pieces of a snapshot that is not to be.
---@param name string
---@return boolean? ok
---@return string? err
function methods:drop(name)
  return write(self, function()
    drop_chunks(self, name)
  end)
end

---Records a recent entry that the state has durably. The log is not cut there.
---@param meta lunode.raft.snapshot_meta
function methods:put_checkpoint(meta)
  write(self, function() -- an older one is still true
    self.metadata:set("checkpoint", msgpack.encode(meta))
  end)
  self.metadata.store:flush() -- without it, the loss of the log would cost the state too
end

---The pieces of `meta` are there: it takes the place of the snapshot before. `fn(err)` is called when that is durable.
---@param meta lunode.raft.snapshot_meta
---@param fn fun(err: string?)
function methods:put_snapshot(meta, fn)
  local old, other = self.snapshot, self.receiving
  local done = other and other.index <= meta.index
  self.snapshot, self.receiving = meta, not done and other or nil
  write_and_sync(self, function()
    self.metadata:set("snapshot", msgpack.encode(meta))
    if old.name ~= "" and old.name ~= meta.name then
      drop_chunks(self, old.name)
    end
    if done then
      self.metadata:set("receiving", nil)
      if other.name ~= meta.name then
        drop_chunks(self, other.name)
      end
    end
  end, fn)
end

return M
