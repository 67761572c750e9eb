-- Looks for damage in a data directory, and prints a report. Changes nothing.

local deploys = require "lunode.datadir.deploys"
local directory = require "lunode.datadir.directory"
local each_store = require "lunode.datadir.each_store"
local files = require "lunode.command.files"
local history = require "lunode.datadir.history"
local log = require "lunode.log"
local metadata = require "lunode.raft.storage.metadata"
local parts = require "lunode.datadir.parts"
local release_stores = require "lunode.release.store"
local replica = require "lunode.replica"
local scan = require "lunode.datadir.kinds.scan"
local show = require "lunode.datadir.show"

local M = {}

---@class lunode.datadir.check
---@field dir string
---@field ok boolean
---@field damages string[]
---@field notes string[]      what is worth knowing, and no damage
---@field log table?          what lunode.log.check says of it
---@field store lunode.datadir.rows_report?
---@field member lunode.datadir.member?
---@field foreign integer?    entries of a cluster's log that are no commands of keys
---@field not_checked string[]
---@field span lunode.datadir.span?  the moments to which it can be restored
---@field upgrade string[]?   the steps that the data of an earlier version need

---What the search for upgrade steps knows of a directory.
---@class lunode.datadir.upgrade_subject
---@field dir string  of the node
---@field is_script boolean?
---@field is_service boolean?
---@field is_saved boolean?  it is a backup, or comes from one
---@field bytes integer?  of the rows
---@field logged_code string?  of a service
---@field has_edition boolean?  the service has recorded the edition of some code

---@alias lunode.datadir.adviser fun(subject: lunode.datadir.upgrade_subject): string[]?

local function place(found)
  return ("segment %016x at offset %d"):format(found.segment, found.offset)
end

-- Returns an error if the log is that of a later release.
local function check_log(report, kind, is_script)
  local damages, commands, foreign = {}, 0, 0
  local damage = scan.collector(damages)
  local result, err, code = log.check(report.dir .. "/log", function(found)
    if found.kind == "damage" then
      damage("%s: %s", place(found), found.what)
    elseif found.kind == "torn" then
      report.notes[#report.notes + 1] = ("log: a torn tail in %s (%s): a crash interrupted the last write; "
        .. "the next start truncates it"):format(place(found), found.what)
    elseif show.is_command(found) then
      local valid, why = 1, nil
      if kind.count then
        valid, why = kind.count(found)
      end
      if valid then
        commands = commands + valid
      elseif found.term > 0 then
        foreign = foreign + 1
      else
        damage("%s: entry %d contains no valid commands: %s", place(found), found.index, why)
      end
    end
  end)
  if code == "EVERSION" then
    return err
  elseif (code == "ENOENT" or result and result.segments == 0 and #damages == 0)
    and (files.exists(report.dir .. replica.LOGGED) or metadata.has_copy(report.dir)) then
    damage "it is missing, and with it the latest writes"
  elseif result then
    result.damages, result.ok, result.commands = nil, nil, commands
    report.log, report.foreign = result, foreign > 0 and foreign or nil
  elseif code == "ENOENT" and is_script then
    report.notes[#report.notes + 1] = "the directory belongs to a plain script, so its rows are only checked as bytes"
  elseif code == "ENOENT" then
    report.notes[#report.notes + 1] = "there is no log: the directory is a backup, or no node has run from it"
  else
    damage("%s", err)
  end
  for i, text in ipairs(damages) do
    table.insert(report.damages, i, "log: " .. text)
  end
end

local function check_releases(report, node_dir)
  local _, err = release_stores.read(node_dir)
  if err then
    report.damages[#report.damages + 1] = "releases: " .. err
  end
  for _, time in ipairs(deploys.times(node_dir)) do
    local _, unknown = deploys.releases_at(node_dir, time)
    report.notes[#report.notes + 1] = unknown and ("from %s: %s"):format(show.time(time), unknown)
  end
end

-- What has to be so between the two.
local function check_both(report, is_script)
  local entries, rows = report.log, report.store
  if report.member and not report.member.dir then -- these are the member's own rows, which no log entry has written
    rows.unknown, rows.keys = 0, 0
  elseif rows.rows == 0 and rows.unreadable == 0 and not entries and not is_script then
    report.damages[#report.damages + 1] =
      "the directory is empty: no node has run from it, or a backup was interrupted at its start"
  elseif entries and report.member and entries.last < rows.applied then
    report.damages[#report.damages + 1] = ("the store contains entries up to %d, but the log ends at %d: "
      .. "the files belong to different members"):format(rows.applied, entries.last)
  elseif entries and entries.last > rows.applied and entries.first > rows.applied + 1 then
    report.damages[#report.damages + 1] = ("the log starts at entry %d, but the store contains entries only up to %d: "
      .. "the files belong to different nodes"):format(entries.first, rows.applied)
  end
end

local function check_rows(report, opened, config, poll)
  local progress = files.progress()
  local result, skipped = opened.kind.check(opened.rows, function(why)
    return opened:explain(why)
  end, function(so_far)
    progress:tell(so_far.rows, so_far.bytes)
    return poll()
  end, config)
  progress:close()
  if result then
    for i, text in ipairs(result.damages) do
      report.damages[i] = "store: " .. text
    end
    result.damages = nil
    result.saved = result.saved or opened.script and opened.script.saved
    report.store = result
    report.not_checked[1] = skipped and "the service's own check, because " .. skipped
  end
end

local function check_store(report, opened, config, poll, refusal)
  report.member = opened.member
  if opened.is_diverged then
    report.notes[1] = "this member's data differ from other members'; run `lunode cluster verify`"
  end
  if opened.code == "EBUSY" then
    local remedy = ("make a backup (lunode backup %s OUT) and check that"):format(opened.dir)
    if parts.is_replicated(opened.dir) then -- a part cannot be backed up alone
      remedy = "stop the member first"
    elseif refusal then
      remedy = "its console has made no backup: " .. refusal
    elseif directory.has_running_script(opened.dir) then
      remedy = each_store.STOP_SCRIPT
    end
    report.not_checked[1] = ("the store, because process %s has it open: %s"):format(opened.info.pid or "?", remedy)
  elseif opened.err then
    report.damages[1] = "store: " .. opened.err
  else
    check_rows(report, opened, config, poll)
  end
  poll()
end

-- ---- reports

local AS_MEMBER = "; but if other members of its cluster are sound, start it: it repairs itself or names the remedy"

local function print_text(report, is_script)
  local entries, rows = report.log, report.store
  if entries then
    print(("log: %s in %s, %s; entries %d to %d, %s"):format(files.count(entries.records, "record"),
      files.count(entries.segments, "segment"), files.size(entries.bytes), entries.first, entries.last,
      files.count(entries.commands, "command")))
  end
  if rows then
    print(("store: %s, %s; %s, %d of them expire; entries up to %d"):format(files.count(rows.rows, "row"),
      files.size(rows.bytes), files.count(rows.keys, "key"), rows.expires, rows.applied))
  end
  for _, kind in ipairs { "notes", "not_checked", "damages" } do
    for _, text in ipairs(report[kind]) do
      print(("%s: %s"):format(kind:gsub("_", " "):gsub("s$", ""), text))
    end
  end
  if report.upgrade then
    for _, step in ipairs(report.upgrade) do
      print("upgrade: " .. step)
    end
    print(("upgrade: the directory needs %s; see the changelog for options and plain files"):format(
      report.upgrade[1] and files.count(#report.upgrade, "step") or "no step"))
  end
  local only_indexes = true
  for _, text in ipairs(report.damages) do
    only_indexes = only_indexes and text:find "^store: the index %S+ of .* the record " ~= nil
  end
  local verdict
  if report.ok then
    verdict = #report.not_checked > 0 and "no damage in what was checked" or "no damage"
  elseif #report.damages == 1 and report.damages[1]:find "^releases: " then
    verdict = "the deployed code cannot be read; remove the file `releases`, and deploy again"
  elseif only_indexes then
    verdict = "an index differs from its records; to rebuild it, remove it in one reload and add it in the next. "
      .. "If records are missing, restore a backup"
  else
    verdict = "damaged; restore a backup (lunode restore BACKUP NEW_DATA)"
    if report.member or not (report.store or is_script) or parts.is_replicated(report.dir) then
      verdict = verdict .. AS_MEMBER
    end
  end
  print(("%s: %s"):format(report.dir, verdict))
end

local function describe_store(report)
  local rows, whose = report.store, report.member
  if whose then
    report.notes[#report.notes + 1] = ("the directory belongs to member %s of cluster %s"):format(whose.id,
      whose.cluster)
  end
  if report.foreign and rows and rows.format then
    report.damages[#report.damages + 1] = ("log: %s no valid commands"):format(
      report.foreign == 1 and "1 entry contains" or ("%d entries contain"):format(report.foreign))
  end
  if rows and rows.saved then
    report.notes[#report.notes + 1] = "the store is a backup, or was restored from one, taken at "
      .. show.time(rows.saved)
  end
  if rows and rows.unknown > 0 then
    report.notes[#report.notes + 1] = ("store: %s that a key-value node does not create, "
      .. "possibly written by scripts"):format(
      files.count(rows.unknown, "row"))
  end
end

-- Unlike its rows, this can be read while a node runs from the base backup.
local function start_of(path)
  local ok, start = pcall(history.start_of, path)
  return ok and start or nil
end

local function read_subject(found, opened, report)
  local rows = report.store
  local subject = {
    dir = found.node or found.path, is_service = opened.kind_name == "service", bytes = rows and rows.bytes,
    is_saved = rows and rows.saved and not found.is_online,
  }
  if subject.is_service and rows and rows.unreadable == 0 then
    subject.logged_code, subject.has_edition = opened.rows:get "c", opened.rows:get "\xFFedition" ~= nil
  end
  return subject
end

-- Returns the exit code, and the span of a base backup whose store and log can be read.
local function run(found, format, config, is_base, advise)
  local report = { dir = found.path, damages = {}, notes = {}, not_checked = {} }
  local kind, start, is_script, subject
  local code = each_store.open(found, function(opened, poll)
    if not (opened.info or found.node or opened.code == "ECORRUPT") then
      return files.complain(opened.err)
    end
    kind, start = opened.kind, is_base and start_of(found.path)
    is_script = opened.kind_name == "script" or directory.has_running_script(found.path)
    check_store(report, opened, config, poll, found.refusal)
    subject = read_subject(found, opened, report)
    subject.is_script = is_script
    return 0
  end)
  if code ~= 0 then
    return code
  end
  local err = check_log(report, kind, is_script)
  if err then
    return files.complain(err)
  end
  check_releases(report, found.node or found.path)
  if start and report.log then
    report.span = history.span(found.path, start, {})
  end
  if found.is_online and report.store then
    report.store.saved = nil -- that of the temporary backup
  elseif report.store then
    check_both(report, is_script)
  end
  report.dir = found.name
  describe_store(report)
  report.ok = #report.damages == 0
  if advise and report.ok and (found.node or not parts.is_replicated(found.path)) then
    report.upgrade = advise(subject)
  end
  if format == "json" then
    print((require("lunode.repl.json").encode(report)))
  else
    print_text(report, is_script)
  end
  return report.ok and 0 or files.EXIT_FAILURE, report.span
end

-- Each copy with what came after it, and then how far back one can go.
local function run_history(dir, format, config)
  local code, from, to, gaps = 0, nil, nil, {}
  for _, name in ipairs((history.list(dir))) do
    local path = dir .. "/" .. name
    local result, span = run({ path = path, name = path }, format, config, true)
    if not span then
      return math.max(result, files.EXIT_FAILURE)
    elseif to and to.time < span.from.time then
      gaps[#gaps + 1] = ("%s: has a gap from %s to %s\n"):format(dir, history.describe(to), history.describe(span.from))
    end
    from, to = from or span.from, span.to
    code = math.max(code, result)
  end
  if format ~= "json" then
    print(("%s%s: covers %s up to %s"):format(table.concat(gaps), dir, history.describe(from),
      history.describe(to)))
  end
  return code
end

---@param dir string  of a node, of `lunode up`, or any backup
---@param format "text"|"json"|nil
---@param config string?  a service's config file
---@param advise lunode.datadir.adviser?
---@return integer code
function M.run(dir, format, config, advise)
  if history.is_one(dir) then
    return run_history(dir, format, config)
  end
  return each_store.run(dir, function(found)
    return (run(found, format, config, false, advise))
  end)
end

return M
