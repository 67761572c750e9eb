-- The store of a plain script, or its backup: a lunode.datadir.kind. Its rows and its log entries are only bytes.

local marks = require "lunode.runtime.marks"
local scan = require "lunode.datadir.kinds.scan"
local show = require "lunode.datadir.show"
local text_file = require "lunode.util.text_file"

local M = {}

M.noun = "a plain script"
M.FORMAT = 1

---@class lunode.datadir.script_record
---@field format integer?  nil if the file is corrupt
---@field saved integer?  milliseconds since the epoch: it is a backup, or comes from one, made then

---Reads the record that `store.open` or a backup has left. The file's presence decides, even if its text is corrupt.
---@param dir string
---@return lunode.datadir.script_record? record  nil if it is a node's directory, or that of an earlier version
function M.record(dir)
  local text = text_file.read_raw(dir .. marks.KIND_FILE)
  return text and {
    format = math.tointeger(tonumber(text:match "^script (%d+)\n" or "")),
    saved = math.tointeger(tonumber(text:match "\nsaved (%d+)\n" or "")),
  }
end

---@param entry lunode.log_finding
---@return string
function M.entry(entry)
  return ("entry %d term %d: %s"):format(entry.index, entry.term, show.quote(entry.payload))
end

M.row = show.bytes

local function count_row(self)
  self.report.keys = self.report.keys + 1
end

---@type lunode.datadir.check_rows
function M.check(rows, explain, yield)
  return scan.run({ store = rows, check_row = count_row, has_no_marks = true }, explain, yield)
end

return M
