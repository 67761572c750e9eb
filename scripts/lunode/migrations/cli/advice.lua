-- The upgrade steps of CHANGELOG.md that a data directory reveals, for `lunode check`. It changes no file, but it runs
-- the top level of a script that an earlier version has stored.

local configs = require "lunode.raft.core.config"
local deploy_check = require "lunode.cli.deploy.check"
local files = require "lunode.command.files"
local guarded_log = require "lunode.raft.guarded_log" --[[@as lunode.raft.guarded_log]]
local guest = require "lunode.raft.admin.guest"
local kinds = require "lunode.cli.deploy.kinds"
local metadata = require "lunode.raft.storage.metadata"
local msgpack = require "lunode.msgpack"
local parts = require "lunode.datadir.parts"
local releases = require "lunode.release"
local replica = require "lunode.replica"
local retired = require "lunode.migrations.retired"
local sorted = require "lunode.sorted"
local stores = require "lunode.release.store"
local upgraded = require "lunode.migrations.upgraded"

local M = {}

local MIN_RESERVE, MAX_RESERVE = 1 << 20, 200 << 20 -- bytes

local function add(steps, format, ...)
  steps[#steps + 1] = format:format(...)
end

-- ---------------------------------------------------------------- stored code

-- A service logs its plain files too. They are loaded here as a release without an edition.
local function logged_release(subject)
  local packed = subject.logged_code
  if releases.is_one(packed) then
    return (releases.decode(packed))
  elseif packed and not subject.has_edition then
    local fields = msgpack.decode(packed)
    if type(fields) == "table" then
      return (releases.decode(msgpack.encode { fields[1], fields[2], fields[3], 1, msgpack.array {} }))
    end
  end
end

local function has_text(release, pattern)
  for _, texts in ipairs { { release.text }, release.modules, release.files } do
    for _, text in pairs(texts) do -- in any order
      if text:find(pattern) then
        return true
      end
    end
  end
  return false
end

-- These changes apply to stored code too, and raise no error. The text can only show that a script may be affected.
local BEHAVIOR = {
  {
    pattern = "task%.sleep",
    step = "if a handler of %s polls with `task.sleep`, it would take a job for a client that has left; wrap the poll "
      .. "in `task.while_connected`, as the changelog shows",
  },
  {
    kind = "service", pattern = "return%s+false%s*,",
    step = "if an operation or an effect of %s succeeds with `return false, \"message\"`, that would become a "
      .. "refusal; return `false` alone before the upgrade",
  },
  {
    kind = "kv", pattern = "return%s+false%s*,",
    step = "if a command of %s succeeds with `return false, \"message\"`, that would become an error, and be rolled "
      .. "back; return `false` alone before the upgrade",
  },
  {
    kind = "node", pattern = "leader_task",
    step = "an error in any task that the `leader_task` of %s starts would restart all of it; wrap a side job that "
      .. "may fail in `pcall`",
  },
  {
    pattern = "lunode%.wall_clock",
    step = "a timer of `wall_clock.at` in %s would end at the next deploy or reload; store such a job, and resume it "
      .. "in the new code",
  },
}

local function check_behavior(steps, kind, release)
  for _, change in ipairs(BEHAVIOR) do
    if (change.kind or kind) == kind and has_text(release, change.pattern) then
      add(steps, change.step, release.file)
    end
  end
end

local function check_code(steps, kind, release)
  local used = {}
  function retired.on_use(name)
    used[name] = true
  end
  local err, definition, may_be_local = deploy_check.load_observed(kinds.deployer(kind), release)
  retired.on_use = nil
  if err then
    local remedy = "correct it, and deploy it before the upgrade"
    if may_be_local then
      remedy = "run this command again in the member's environment and working directory, while it is stopped"
    end
    add(steps, "the stored %s does not load (%s); %s", release.file, tostring(err):match "[^\n]*", remedy)
  elseif kind == "service" and definition.spread and definition.declared_tags == nil then
    add(steps, "keys with the same {tag} share their rows; in your next edit of %s, set `tags = true`, or if users "
      .. "choose the keys, set `tags = false` and raise `version`", release.file)
  end
  for _, name in ipairs(sorted.keys(retired.NAMES)) do
    local retirement = retired.NAMES[name]
    if used[name] or retirement.pattern and has_text(release, retirement.pattern) then
      add(steps, "%s was removed; in your next edit of %s, %s", name, release.file, retirement.step)
    end
  end
  check_behavior(steps, kind, release)
end

-- ---------------------------------------------------------------- the directory

local function check_secret(steps, raft_dir)
  for _, member in ipairs(guest.recorded_members(raft_dir)) do
    if member.address and not configs.is_loopback(member.address) then
      return add(steps, "member %s is at %s, so the members need a secret or certificates; if they have neither, "
        .. "upgrade them with --cluster-secret-file FILE --cluster-secret-optional", member.id, member.address)
    end
  end
end

local function check_deploy(steps, dir, store)
  local tried = stores.read_next(dir)
  if tried and tried.name ~= store.name then
    add(steps, "the deploy of release %s is unfinished; repeat it before the upgrade, until it exits with 0",
      tried.name)
  end
end

local function check_machine(steps, raft_dir, store)
  if not store.current then
    add(steps, "the state machine runs from plain files; upgrade all members with the same, unchanged files")
  end
  if metadata.copied_row(raft_dir, "note/differs") then
    add(steps, "this member's state differs from the others', so it would stop serving; if the script stores equal "
      .. "states in different bytes, deploy `compare = false` before the upgrade")
  end
end

local function check_reserve(steps, subject)
  local free = guarded_log.free_bytes(subject.dir)
  local needed = math.min(math.max(subject.bytes or 0, MIN_RESERVE), MAX_RESERVE)
  if free and free < needed then
    add(steps, "the store needs %s of free space for its reserve, but the disk has %s; free some before the upgrade",
      files.size(needed), files.size(math.floor(free)))
  end
end

-- Returns whether a node or a script runs from the directory. A backup has none of these files.
local function check_directory(steps, subject, store)
  local dir = subject.dir
  local own_store, raft_dir = parts.of(dir)
  if subject.is_script then
    if subject.is_saved or files.exists(dir .. "/db.new") then -- only this version keeps the reserve there
      return false
    end
    add(steps, "if the script calls `begin`, `rollback` or `advance`, waits in the middle of a batch, or discards "
      .. "writes by not committing them, give `store.open` the option `group_commit = false`, and let the script "
      .. "commit its writes")
  elseif not (own_store or metadata.has_copy(dir) or files.exists(dir .. replica.LOGGED)) then
    return false
  end
  check_secret(steps, raft_dir or dir)
  check_deploy(steps, dir, store)
  if raft_dir then
    check_machine(steps, raft_dir, store)
  end
  if own_store or subject.is_script then
    check_reserve(steps, subject)
  end
  return true
end

---@param subject lunode.datadir.upgrade_subject
---@return string[]? steps  nil if nothing shows that an earlier version has written the directory
function M.steps(subject)
  if upgraded.is_done(subject.dir) then
    return nil
  end
  local steps, store = {}, stores.read(subject.dir)
  local is_earlier = check_directory(steps, subject, store)
  local logged = logged_release(subject)
  local release = logged or store.current
  if release and releases.is_earlier(release) then
    is_earlier = true
    check_code(steps, logged and "service" or store.kind, release)
  elseif is_earlier and subject.is_service and not subject.logged_code then
    add(steps, "the service's script was not checked; stop the member with SIGTERM, or check a backup of it")
  end
  return is_earlier and steps or nil
end

return M
