-- The part of a check that is the same for every kind: reads each row of a store, and collects the damage.

local marks = require "lunode.runtime.marks"
local show = require "lunode.datadir.show"

local M = {}

local MAX_DAMAGES = 100 -- that are listed

---@class lunode.datadir.rows_report
---@field rows integer
---@field bytes integer
---@field keys integer
---@field expires integer      of them, with an expiry
---@field unknown integer      rows that a key-value node does not make
---@field orphans integer      harmless rank rows that no key owns: see kv.node.orphans
---@field unreadable integer   places where rows cannot be read
---@field applied integer
---@field saved integer?       milliseconds since the epoch: it is a backup, or comes from one, made then
---@field format string?       of the keys
---@field damages string[]

---@class lunode.datadir.scan
---@field store lunode.store_handle
---@field report lunode.datadir.rows_report
---@field damage fun(format: string, ...)
---@field check_row fun(self: lunode.datadir.scan, row: string, value: string)
---@field has_no_marks? boolean  no row marks a backup
---@field resume? fun(last: string, distance: integer): string?  the row at which to continue after a read has failed

---@param list string[]  empty
---@return fun(format: string, ...) damage  adds to the list, or only counts once that is long
function M.collector(list)
  local count = 0
  return function(format, ...)
    count = count + 1
    if count <= MAX_DAMAGES then
      list[count] = format:format(...)
    else
      list[MAX_DAMAGES + 1] = ("and %d more"):format(count - MAX_DAMAGES)
    end
  end
end

-- Returns true if it was interrupted. Raises an error at a row that cannot be read.
local function read_on(self, yield)
  local report = self.report
  for row, value in self.store:scan(self.last) do
    self.last = row
    report.rows, report.bytes = report.rows + 1, report.bytes + #row + #value
    self:check_row(row, value)
    if report.rows % 1000 == 0 and yield(report) then
      return true
    end
  end
end

---@param self table  becomes a lunode.datadir.scan, by getting `report` and `damage`
---@param explain fun(err: any): string
---@param yield lunode.datadir.yield
---@return lunode.datadir.rows_report? report  nil if it was interrupted
function M.run(self, explain, yield)
  local function mark(row)
    return not self.has_no_marks and self.store:get(row) or ""
  end
  local saved = mark(marks.SAVED_ROW)
  local report = {
    rows = 0, bytes = 0, keys = 0, expires = 0, unknown = 0, orphans = 0, unreadable = 0, damages = {},
    applied = self.store:applied(), saved = #saved == 8 and marks.saved(saved) or nil,
  }
  self.report, self.damage = report, M.collector(report.damages)
  local from, distance = "", 1
  while from do
    self.last = from
    local ok, result = pcall(read_on, self, yield)
    if ok and result then
      return nil
    elseif ok then
      break
    end
    report.unreadable = report.unreadable + 1
    local place = self.last == "" and "the beginning" or show.quote(self.last)
    self.damage("rows after %s cannot be read: %s", place, explain(result))
    distance = self.last == from and distance * 2 or 1 -- so that a large hole takes few attempts
    from = self.resume and self.resume(self.last, distance)
  end
  if mark(marks.FORMAT_ROW) == marks.UNFINISHED then
    self.damage "it is a backup that was never finished; make the backup again"
  end
  return report
end

return M
