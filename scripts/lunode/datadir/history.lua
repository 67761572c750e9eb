-- A directory that `lunode backup --continuous` keeps: copies of a node's data, named by when each was begun. Each is a
-- data directory, whose log has all that came after it. Finds the one that leads to a moment. Raises errors.
--
-- A log that ends cannot show whether the node was idle or the backup was away. So each copy has a watermark, the file
-- log/WATERMARK = "INDEX TIME\n": the entries up to INDEX hold every write that was acknowledged before TIME.

local directory = require "lunode.datadir.directory"
local file_io = require "lunode.file_io"
local files = require "lunode.command.files"
local fs = require "lunode.util.fs"
local log = require "lunode.log"
local marks = require "lunode.runtime.marks"
local release_stores = require "lunode.release.store"
local show = require "lunode.datadir.show"
local must = files.must

local M = {}

local NAME = "%d%d%d%d%-%d%d%-%d%dT%d%d%d%d%d%dZ"
local SKEW = 1000 -- milliseconds by which the times of entries may be out of order, as after a change of leader

---The copies in it, oldest first. Those without a log were never finished.
---@param dir string
---@return string[] whole, string[] unfinished  names
function M.list(dir)
  local whole, unfinished = {}, {}
  for _, name in ipairs(fs.names(dir) or {}) do
    if name:find("^" .. NAME .. "$") then
      local list = files.exists(dir .. "/" .. name .. "/log") and whole or unfinished
      list[#list + 1] = name
    end
  end
  return whole, unfinished
end

---Whether a directory is one of these, and no data directory itself.
---@param dir string
---@return boolean
function M.is_one(dir)
  return not files.exists(dir .. "/FORMAT") and #M.list(dir) > 0
end

-- ---- the files beside a copy's log: WATERMARK, and HEAD for lunode.runtime.following

---Overwrites a file in place, which keeps its owner and needs no free space. It is not synced: after a power cut an
---older watermark only makes the copy claim less.
---@param path string
---@param bytes string
---@return true
function M.write_file(path, bytes)
  local file = must(io.open(path, files.exists(path) and "r+b" or "wb"))
  file:write(bytes)
  return must(file:close())
end

---@param log_dir string
---@return lunode.datadir.moment? watermark  both fields are set
function M.read_watermark(log_dir)
  local index, time = (file_io.read_now(log_dir .. "/WATERMARK", 4096) or ""):match "^(%d+) (%d+)\n$"
  return index and { index = tonumber(index, 10), time = tonumber(time, 10) }
end

---@param log_dir string
---@param watermark lunode.datadir.moment
---@return true
function M.write_watermark(log_dir, watermark)
  return M.write_file(log_dir .. "/WATERMARK", ("%019d %019d\n"):format(watermark.index, watermark.time))
end

-- ---- what a copy covers

---Where a copy begins: when it was made, and its last entry.
---@param dir string
---@return lunode.datadir.moment start  both are given
function M.start_of(dir)
  local is_base_backup = dir:find(NAME .. "/*$") ~= nil -- a node that runs from one must not block the others
  local opened <close> = directory.open_usable(dir, is_base_backup)
  must(not opened.member, dir .. " is the data directory of a cluster member, which has no earlier states; omit --to")
  if opened.script then
    return { time = opened.script.saved or 0, index = opened.rows:applied() }
  end
  local saved = opened.rows:get(marks.SAVED_ROW)
  return { time = saved and marks.saved(saved) or 0, index = opened.rows:applied() }
end

---@class lunode.datadir.span
---@field dir string
---@field from lunode.datadir.moment  both are given
---@field to lunode.datadir.moment    both are given

---Where a restore stops.
---@class lunode.datadir.target
---@field dir string          the data directory to copy
---@field index integer       of the last entry to include
---@field written? integer    the time of that entry, if the log has it
---@field time integer        the moment whose state this is
---@field is_repeated? boolean  the clock was set back, and passed that moment again

-- Reads the log once. Returns the first entry from the store's index on, the last entry, and where `moment` cuts.
local function scan(dir, applied, moment)
  local first, last, cut, is_past = nil, nil, { dir = dir, index = applied }, false
  local report, err, code = log.check(dir .. "/log", function(found)
    if found.kind ~= "entry" or found.index < applied then
      return
    end
    local time = #found.payload >= 8 and string.unpack(">i8", found.payload) or 0 -- 0: it only marks a place
    last = { index = found.index, time = time > 0 and time or last and last.time or nil }
    first = first or last.time and last
    is_past = is_past or found.index > (moment.index or math.maxinteger) or time > (moment.time or math.maxinteger)
    if not is_past then
      cut.index, cut.written = found.index, last.time
    elseif moment.time and time > 0 and time < moment.time - SKEW then
      cut.is_repeated = true
    end
  end)
  must(report or code == "ENOENT", err)
  return { first = first, last = last or { index = applied }, cut = cut, is_past = is_past }
end

-- The time from which the store's state is known to have held. The time at which a directory was copied says so only
-- for a continuous backup: a node may have run from any other directory since.
local function start_time(start, first, is_continuous)
  if is_continuous and not (first and first.index == start.index) then
    return start.time
  end
  return first and first.time or start.time
end

---What moments a data directory can be restored to.
---@param dir string
---@param from lunode.datadir.moment  as from `start_of`; becomes the start of the span
---@param moment lunode.datadir.moment  empty for the last one
---@return lunode.datadir.span span
---@return lunode.datadir.target? target  nil if the span does not cover the moment
function M.span(dir, from, moment)
  local watermark = M.read_watermark(dir .. "/log") -- before the log, which may be growing
  local found = scan(dir, from.index, moment)
  from.time = start_time(from, found.first, watermark ~= nil or dir:find(NAME .. "/*$") ~= nil)
  local last, cut = found.last, found.cut
  local to = { index = last.index, time = last.time or from.time }
  if watermark and watermark.index <= last.index then -- else the end of the log was lost, as by a partial transfer
    to.time = math.max(watermark.time, last.time or 0)
  end
  local is_covered = true
  if moment.index then
    is_covered, cut.time = cut.index == moment.index, cut.written or from.time
  elseif moment.time then
    is_covered, cut.time = moment.time >= from.time and (found.is_past or moment.time <= to.time), moment.time
  else
    cut.time = to.time
  end
  return { dir = dir, from = from, to = to }, is_covered and cut or nil
end

---@param moment lunode.datadir.moment  both fields are set
---@return string
function M.describe(moment)
  return ("%s (entry %d)"):format(show.time(moment.time), moment.index)
end

-- ---- finding a moment

local function is_before(moment, start)
  return moment.index and moment.index < start.index or moment.time and moment.time < start.time
end

-- Why no copy covers a moment. `before` is where the copy before it ends, `after` where the copy after it begins.
local function not_covered(dir, before, after)
  if not before then
    return ("%s covers nothing before %s"):format(dir, M.describe(after))
  elseif after then
    return ("%s has a gap from %s to %s; give one of these times, or a time outside the gap"):format(dir,
      M.describe(before), M.describe(after))
  end
  return ("%s covers nothing after %s; give an earlier time, or omit --to for its last state"):format(dir,
    M.describe(before))
end

-- A node that was restored or replaced uses indexes again, so an index is looked for in all copies.
local function find_in_history(dir, moment)
  local names = M.list(dir)
  local before, after, target, newer
  for i = #names, 1, -1 do
    local path = dir .. "/" .. names[i]
    local start = M.start_of(path)
    if is_before(moment, start) then
      after = not before and start or after
    else
      local span, cut = M.span(path, start, moment)
      if cut and not moment.index then
        return cut
      elseif cut and target and cut.written ~= target.written and span.to.time < newer.from.time then
        error(("%s and %s each have a different entry %d; give a time, or one of these directories as BACKUP")
          :format(path, target.dir, moment.index), 0)
      elseif cut then
        target, newer = target or cut, span
      elseif before and moment.time then -- copies overlap only with their neighbours
        break
      end
      before = before or span.to
    end
  end
  return target or error(not_covered(dir, before, after), 0)
end

local function find_in_directory(dir, moment)
  local span, cut = M.span(dir, M.start_of(dir), moment)
  if not cut and is_before(moment, span.from) then
    error(not_covered(dir, nil, span.from), 0)
  elseif cut and release_stores.read(dir).generation > cut.time then
    files.complain(("warning: the release in %s may have been deployed after that time; only a continuous backup "
      .. "restores the release of a moment"):format(dir))
  end
  return cut or error(not_covered(dir, span.to, nil), 0)
end

---Finds where to restore a moment from. Fails unless the backup is known to hold exactly the state of that moment.
---@param dir string  of a continuous backup, or a data directory
---@param moment lunode.datadir.moment  empty for the last one
---@return lunode.datadir.target target
function M.find(dir, moment)
  local target = (M.is_one(dir) and find_in_history or find_in_directory)(dir, moment)
  if target.is_repeated then
    error(("the node's clock was set back and passed %s twice, first after entry %d; give entry:INDEX (`lunode "
      .. "dump --log %s` lists the entries)"):format(show.time(target.time), target.index, target.dir), 0)
  end
  return target
end

return M
