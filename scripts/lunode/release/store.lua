-- The releases of a member, in the file `releases` of its data directory. One atomic write changes all of it.
--
--   "lunode releases " format "\n"  SHA-256 of the body  body
--   body: {kind, script, generation, whether the first release is committed, {release, …}, previous, path, boundary,
--          forward, notes}
--
-- The body is MessagePack, and the fields from `previous` on are optional. `boundary` is 1, the format, if the last
-- deploy has a boundary in the log. `forward` is true after a deploy to the stopped members of a service, until its log
-- has decided on the release. `notes` is a map, and only a custom machine has it.
--
-- The file `releases.next` has the deploy that is about to be named in the Raft log, in the same format, or is empty.

local collections = require "lunode.util.collections"
local file_io = require "lunode.file_io"
local logger = require "lunode.logger"
local migration_steps = require "lunode.migrations.release.steps"
local migrations = require "lunode.migrations"
local msgpack = require "lunode.msgpack"
local releases = require "lunode.release"

local M = {}

local HEADER, DIGEST = "lunode releases 1\n", 32
local BOUNDARY = 1 -- its format
local FIXARRAY = 0x90 -- MessagePack's header of an array, plus its length of at most 15
local LARGE = 4 << 20 -- bytes
M.FILE, M.NEXT, M.MAX_KEPT = "/releases", "/releases.next", 5
M.MAX_BYTES = (M.MAX_KEPT + 1) * releases.MAX_BYTES

---A release without its unpacked contents, and after `shrink` also without its bytes.
---@class lunode.node.kept_release: lunode.node.release_choices
---@field name string
---@field bytes string?
---@field is_own boolean?
---@field size integer?  of the bytes that `shrink` has dropped

---@class lunode.node.stored_offer
---@field name string?  of a kept release, or "files"
---@field is_rollback boolean?
---@field is_forced boolean?
---@field generation integer?  it ends once the log has this one

---What a custom machine needs for its next start.
---@class lunode.node.machine_notes
---@field settings table<string, any>?  with which the current release applies entries
---@field settings_since integer?  the last entry that the member has applied with other settings
---@field versions table<string, integer>?  of the machine, by the kept releases that have run on this member
---@field offer lunode.node.stored_offer?  of a deploy to the stopped member
---@field last_deploy { name: string, generation: integer }?  what a command has offered last, unless it has reported a
---  refusal, and the member's generation at that time
---@field unnamed string?  the release of the entries from before the log named any
---@field is_unnamed boolean?  the log does not name the current release, so earlier versions of lunode must not run it
---@field is_untried boolean?  the current release needed a restart, and has not started yet

---@class lunode.node.release_store: lunode.raft.release
---@field kind "kv"|"service"|"node"|nil  nil: nothing was ever deployed
---@field script string?  the file name in the member's command line
---@field path string?  of that file, absolute
---@field generation integer  of the last deploy; the highest wins. Always 0 for a service, whose log decides
---@field current lunode.node.release?  nil: the member runs its own files
---@field kept (lunode.node.release|lunode.node.kept_release)[]  the most recently deployed first, including `current`
---@field previous string?  the name of what `current` has replaced in the cluster; nil: this member does not know
---@field is_forward boolean?  in a service: the member offers `current` in place of `previous`
---@field notes lunode.node.machine_notes?
---@field dir string?  whose file has the bytes that `shrink` has dropped
---@field is_unsaved boolean?  `current` has come from another member, and is not in the file yet
---@field upcoming lunode.node.release?  the later release of a starting machine's cluster; it is not stored

local NOTHING = { generation = 0, name = releases.FILES, kept = {} } ---@type lunode.node.release_store

---@param kind "kv"|"service"|"node"|nil
---@param script string?
---@return lunode.node.release_store  without releases
function M.new(kind, script)
  return { kind = kind, script = script, generation = 0, name = releases.FILES, kept = {} }
end

---@param release { name: string }?
---@return string
function M.name_of(release)
  return release and release.name or releases.FILES
end

---@param release lunode.raft.release?
---@return boolean  false for the plain files
function M.is_named(release)
  return M.name_of(release) ~= releases.FILES
end

---@param one lunode.raft.release?
---@param other lunode.raft.release?
---@return boolean
function M.is_newer(one, other)
  one, other = one or NOTHING, other or NOTHING
  if one.generation == other.generation then
    return one.generation > 0 and one.name > other.name
  end
  return one.generation > other.generation
end

---@param one lunode.raft.release?
---@param other lunode.raft.release?
---@return lunode.raft.release?
function M.newest(one, other)
  if other and M.is_newer(other, one) then
    return other
  end
  return one
end

local function without_contents(release)
  local kept = collections.merge({}, release)
  kept.text, kept.modules, kept.files = nil, nil, nil
  return kept
end

---Leaves only the current release in memory. REQUIRES: the directory's file has this store.
---@param store lunode.node.release_store
---@param dir string
function M.shrink(store, dir)
  for i, release in ipairs(store.kept) do
    if release.name ~= store.name then
      local kept = without_contents(release)
      kept.bytes, kept.size = nil, kept.size or #kept.bytes
      store.dir, store.kept[i] = dir, kept
    end
  end
end

local function entry_of(store, name)
  for _, release in ipairs(store.kept) do
    if release.name == name then
      return release
    end
  end
end

-- Each step of a write copies the whole file, and the collector would wait until the heap has doubled. A collection is
-- skipped if the heap is so large that it would take much longer than the copy.
local function free_copies(size)
  if size > LARGE and collectgarbage "count" * 1024 < 16 * size then
    collectgarbage()
  end
end

-- The bytes of the releases in a directory's file, by name. Their hashes verify them. A damaged file costs the earlier
-- releases, but prevents no deploy or backup. A lack of memory is no damage, so it raises.
local function read_kept(dir)
  local bytes, err, code = file_io.read_now(dir .. M.FILE, M.MAX_BYTES)
  if code == "ENOMEM" then
    error(("cannot read %s: %s"):format(dir .. M.FILE, err), 0)
  end
  local body = bytes and #bytes > #HEADER + DIGEST and msgpack.decode(bytes, #HEADER + DIGEST + 1)
  if type(body) ~= "table" or type(body[5]) ~= "table" then
    logger.warn("the earlier releases cannot be read: %s", err or dir .. M.FILE .. " is damaged")
    return {}
  end
  local found = {}
  for _, packed in ipairs(body[5]) do
    found[releases.name_of(tostring(packed))] = packed
  end
  return found
end

-- Appends a short list in MessagePack, and empties it. Encoding it at once would need over three times its size.
local function append_array(bytes, list)
  bytes = bytes .. string.char(FIXARRAY + #list)
  for i = 1, #list do
    if type(list[i]) == "table" and not getmetatable(list[i]) then
      bytes = append_array(bytes, list[i])
    else
      bytes = bytes .. msgpack.encode(list[i])
    end
    list[i] = nil
    free_copies(#bytes)
  end
  return bytes
end

local function list_bytes(store)
  local stored, list = store.dir and read_kept(store.dir) or {}, {}
  for _, release in ipairs(store.kept) do
    list[#list + 1] = release.bytes or stored[release.name]
  end
  return list
end

local function encode_body(store)
  local size = 0
  for _, release in ipairs(store.kept) do
    size = size + (release.size or #release.bytes)
  end
  free_copies(size)
  local notes = store.notes
  local is_committed = store.current ~= nil and not (notes and notes.is_unnamed)
  local fields = {
    store.kind, store.script or false, store.generation, is_committed, list_bytes(store), store.previous or false,
    store.path,
  }
  if store.has_boundary or store.is_forward or notes then
    fields[7], fields[8], fields[9] = store.path or false, store.has_boundary and BOUNDARY or false, store.is_forward
  end
  if notes then
    fields[9], fields[10] = false, msgpack.map(collections.merge({}, notes))
  end
  free_copies(size)
  return append_array("", fields)
end

---It may read the file.
---@param store lunode.node.release_store
---@return string bytes  empty if nothing was ever deployed
function M.encode(store)
  if not store.kind then
    return ""
  end
  local body = encode_body(store)
  free_copies(#body)
  return HEADER .. require("lunode.crypto").sha256(body) .. body
end

---@param bytes string
---@return lunode.node.release_store?
---@return string? err
function M.decode(bytes)
  local body = bytes:sub(#HEADER + DIGEST + 1)
  if bytes:sub(1, #HEADER + DIGEST) ~= HEADER .. require("lunode.crypto").sha256(body) then
    return nil, "it is damaged, or needs a newer lunode"
  end
  local parts, kept = msgpack.decode(body), {}
  for i, packed in ipairs(parts[5]) do
    local release, err = releases.decode(packed)
    if not release then
      return nil, err
    end
    kept[i] = i == 1 and release or without_contents(release)
  end
  local notes = parts[10]
  local current = (parts[4] or notes and notes.is_unnamed) and kept[1] or nil
  local store = {
    kind = parts[1], script = parts[2] or nil, generation = parts[3], current = current, name = M.name_of(current),
    kept = kept, previous = parts[6] or nil, path = parts[7] or nil, has_boundary = parts[8] == BOUNDARY or nil,
    is_forward = parts[9] == true or nil, notes = notes,
  }
  migrations.run(migration_steps, "releases", store, parts)
  return store
end

---@param dir string
---@return lunode.node.release_store  empty if the file is missing or cannot be read
---@return string? err
function M.read(dir)
  local bytes, err, code = file_io.read_now(dir .. M.FILE, M.MAX_BYTES)
  local store
  if bytes then
    store, err = M.decode(bytes)
  elseif code == "ENOENT" or file_io.resolve(dir .. "/." .. M.FILE) == dir .. "/." .. M.FILE then
    err = nil -- the path does not resolve, and the node reports what is wrong with the directory itself
  end
  return store or NOTHING, err and ("cannot read %s: %s"):format(dir .. M.FILE, err)
end

---The store after a deploy.
---@param store lunode.node.release_store
---@param release lunode.node.release?
---@param generation integer
---@param previous string?
---@param has_boundary boolean?
---@param is_forward boolean?
---@return lunode.node.release_store
function M.with(store, release, generation, previous, has_boundary, is_forward)
  local kept = { release } ---@type (lunode.node.release|lunode.node.kept_release)[]
  local name = M.name_of(release)
  for _, earlier in ipairs(store.kept) do
    if #kept < M.MAX_KEPT and earlier.name ~= name then
      kept[#kept + 1] = earlier
    end
  end
  return {
    kind = store.kind, script = store.script, generation = generation, current = release, name = name, kept = kept,
    previous = previous, dir = store.dir, path = store.path, has_boundary = has_boundary, is_forward = is_forward,
    notes = store.notes,
  }
end

---@param store lunode.node.release_store
---@param name string?
---@return boolean
function M.has(store, name)
  return entry_of(store, name) ~= nil
end

---@param store lunode.node.release_store
---@param name string
---@return boolean  whether the store has that release, and it is a member's own files
function M.is_own(store, name)
  return (entry_of(store, name) or {}).is_own == true
end

---The store with a release that may be named later. It displaces neither the current release nor the previous one.
---@param store lunode.node.release_store
---@param release lunode.node.release
---@return lunode.node.release_store
function M.keep(store, release)
  local copy = collections.merge({}, store)
  copy.kept = { table.unpack(store.kept) }
  if not entry_of(store, release.name) then
    table.insert(copy.kept, math.min(#copy.kept + 1, M.MAX_KEPT - 1), release)
    copy.kept[M.MAX_KEPT + 1] = nil
  end
  return copy
end

---It may read the file.
---@param store lunode.node.release_store
---@param name string?
---@return lunode.node.release?
function M.find(store, name)
  if name == store.name then
    return store.current
  end
  local kept = entry_of(store, name)
  local bytes = kept and (kept.bytes or read_kept(store.dir)[name])
  return bytes and releases.decode(bytes) or nil
end

---Whether a custom machine has got a deploy that has neither taken effect, nor been reported as refused.
---@param store lunode.node.release_store
---@return boolean
function M.has_undecided_deploy(store)
  local last = store.notes and store.notes.last_deploy
  return last ~= nil and last.name ~= store.name and last.generation == store.generation
end

---What a deploy replaces. Repeating the last deploy changes nothing.
---@param store lunode.node.release_store
---@param name string  of the new release
---@param last string  the name of the cluster's release, which the member may lack
---@return string? previous
function M.replaced_by(store, name, last)
  if last ~= name then
    return last
  end
  return store.name == name and store.previous or nil
end

---The store after the last deploy of another member. It also gets the release that this deploy has replaced.
---@param store lunode.node.release_store
---@param theirs lunode.node.release_store
---@return lunode.node.release_store
function M.adopt(store, theirs)
  local earlier = M.find(theirs, theirs.previous)
  if earlier then
    store = M.with(store, earlier, store.generation)
  end
  return M.with(store, theirs.current, theirs.generation, theirs.previous, theirs.has_boundary, theirs.is_forward)
end

---@param store lunode.node.release_store
---@return string[]  of the kept releases
function M.names(store)
  local names = {}
  for i, release in ipairs(store.kept) do
    names[i] = release.name
  end
  return names
end

---Joins the parts of another process's file.
---@param read fun(at: integer): string?, string?  returns the next part, which is empty at the end, or an error
---@return lunode.node.release_store?
---@return string? err
function M.collect(read)
  local parts, size = {}, 0
  repeat
    local part, err = read(size)
    if not part then
      return nil, err
    end
    parts[#parts + 1], size = part, size + #part
  until part == "" or size > M.MAX_BYTES
  local bytes = table.concat(parts)
  local store = bytes == "" and NOTHING or M.decode(bytes)
  if not store then
    return nil, "a deploy has changed the releases meanwhile, or they need a newer lunode; try again"
  end
  return store
end

---As `collect`, through a console. In a task.
---@param peer lunode.rpc.peer
---@return lunode.node.release_store?, string? err
function M.fetch(peer)
  return M.collect(function(at)
    local part, err = peer:call("release", { "read", at })
    if err and err.code ~= "ENOMETHOD" then
      return nil, err.message
    end
    return part or ""
  end)
end

local function write(path, bytes)
  free_copies(#bytes)
  local _, err = require("lunode.file").write(path, bytes, { mode = "0600" })
  return err
end

---In a task.
---@param dir string
---@param store lunode.node.release_store  nothing is written if nothing was ever deployed
---@return string? err
function M.write(dir, store)
  return store.kind and write(dir .. M.FILE, M.encode(store))
end

---In a task.
---@param dir string
---@param record lunode.node.release_store?
---@return string? err
function M.write_next(dir, record)
  return write(dir .. M.NEXT, M.encode(record or NOTHING))
end

---A deploy that was neither committed nor aborted here.
---@param dir string
---@return lunode.node.release_store?  its generation is 0 if that is unknown
function M.read_next(dir)
  local bytes = file_io.read_now(dir .. M.NEXT, M.MAX_BYTES) or ""
  if bytes == "" then
    return nil
  end
  local file = { bytes = bytes, store = M.decode(bytes) }
  migrations.run(migration_steps, "next release", file)
  return file.store
end

return M
