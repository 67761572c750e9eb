-- Bytes, times, values, rows and log entries as text, for every kind of node.

local core = require "lunode.raft.core"
local escapes = require "lunode.util.escapes"
local inspect = require "lunode.repl.inspect"
local marks = require "lunode.runtime.marks"

local M = {}

local PLAIN = "^[#-[^-~ !%]]*$" -- printable ASCII, except the quote and the backslash
local UNLIMITED = 1 << 30

---Bytes as a Lua string, with escapes for what cannot be printed.
---@param text string
---@return string
function M.quote(text)
  if text:find(PLAIN) then -- several times as fast as a gsub that finds nothing
    return '"' .. text .. '"'
  end
  return escapes.quote(text)
end

---@param milliseconds integer  since the epoch
---@return string  as "2026-11-22T16:40:00.123Z"; the number itself where no calendar has it
function M.time(milliseconds)
  local seconds = milliseconds // 1000
  if seconds < 0 or seconds > 253402300799 then -- past the year 9999
    return tostring(milliseconds) .. " ms"
  end
  return ("%s.%03dZ"):format(os.date("!%Y-%m-%dT%H:%M:%S", seconds), milliseconds % 1000)
end

---A value without truncation, down to a depth of 40.
---@param value any
---@param width? integer  (default: one line)
---@return string
function M.value(value, width)
  local text = inspect.inspect(value, {
    width = width or UNLIMITED, depth = 40, items = UNLIMITED, bytes = UNLIMITED, size = UNLIMITED,
  })
  return width and text or (text:gsub("\n%s*", " "))
end

---@param row string
---@param value string
---@return string
function M.bytes(row, value)
  return ("row %s %s"):format(M.quote(row), M.quote(value))
end

---A row that has no meaning to its kind of node, or that marks a backup.
---@param row string
---@param value string
---@return string
function M.row(row, value)
  if row == marks.FORMAT_ROW then
    return "format " .. M.quote(value)
  elseif row == marks.SAVED_ROW and #value == 8 then
    return "saved " .. M.time(marks.saved(value))
  end
  return M.bytes(row, value)
end

---@param found lunode.log_finding
---@return boolean
function M.is_command(found)
  return found.kind == "entry" and (found.type == core.COMMAND or found.type == marks.SHARD_ENTRY)
end

---@param entry lunode.log_finding  its payload starts with its time
---@param contents string?  nil: the entry is malformed
---@param err string?  how
---@return string
function M.entry(entry, contents, err)
  local head = ("entry %d"):format(entry.index)
  if entry.term then -- a backup keeps no terms
    head = ("%s term %d"):format(head, entry.term)
  end
  if not contents then
    return ("%s: no commands (%s) %s"):format(head, err, M.quote(entry.payload))
  end
  return ("%s %s: %s"):format(head, M.time((">i8"):unpack(entry.payload)), contents)
end

return M
