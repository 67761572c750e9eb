-- Results that the prompt prints as text. For code and for `--format json` they are ordinary tables.

local inspect = require "lunode.repl.inspect"
local task = require "lunode.task"

local M = {}

local MAX_ROWS = 200
local MIN_COLUMN = 16

local available ---@type integer?  the terminal's columns, while a listing is formatted for one

---@generic T: table
---@param value T
---@param format fun(value: T): string
---@param mask? fun(value: any, name: string?): any  replaces each field or item in JSON
---@return T value
function M.new(value, format, mask)
  return setmetatable(value, {
    __mask = mask,
    __text = function(_, columns)
      local _ <close> = setmetatable({}, { __close = function() available = nil end })
      available = columns
      local note = getmetatable(value).__cut
      return inspect.escape(format(value) .. (note and "\n" .. note or ""), "\n")
    end,
  })
end

local last_cuts = setmetatable({}, { __mode = "k" }) -- notes by task

---Marks a listing whose table is incomplete. The prompt prints the note, and `diff` refuses it.
---@param value table
---@param note string  what is missing, and how to get it
---@param has_more? boolean  more records are certain to follow, so the JSON ends with an item that says so
function M.cut(value, note, has_more)
  local meta = getmetatable(value)
  meta.__cut = note
  if has_more then
    meta.__omitted, meta.__is_bound = 1, true
  end
  local worker = task.current()
  if worker then
    last_cuts[worker] = note
  end
end

---Returns the note of the last incomplete listing that a task has made.
---@param worker lunode.task
---@return string?
function M.last_cut(worker)
  return last_cuts[worker]
end

---Makes `diff` match the records of a listing by a field, and not by their position.
---@param value table[]
---@param field string
function M.key_by(value, field)
  getmetatable(value).__key = field
end

local function width_of(text)
  return utf8.len(text) or #text
end

-- Narrows the widest columns until the table fits, and returns whether it does.
local function narrow(widths)
  local excess = -2 - (available or math.huge)
  for _, width in ipairs(widths) do
    excess = excess + width + 2
  end
  for limit = math.max(0, table.unpack(widths)) - 1, excess > 0 and MIN_COLUMN or math.maxinteger, -1 do
    for i, width in ipairs(widths) do
      if width > limit and excess > 0 then
        widths[i], excess = limit, excess - 1
      end
    end
  end
  return excess <= 0
end

-- Splits the columns into two tables, which both begin with the first column.
local function halve(rows, right, widths)
  local last, used, parts, sides = 2, widths[1] + 2 + widths[2], { {}, {} }, { right[1] }
  while last < #widths - 1 and used + 2 + widths[last + 1] <= available do
    last, used = last + 1, used + 2 + widths[last + 1]
  end
  for i, row in ipairs(rows) do
    parts[1][i], parts[2][i] = table.move(row, 1, last, 1, {}), table.move(row, last + 1, #row, 2, { row[1] })
  end
  local lines, rest = M.align(parts[1], right), M.align(parts[2], table.move(right, last + 1, #widths, 2, sides))
  return table.move(rest, 1, #rest, #lines + 1, lines)
end

-- The part of a cell that fits, preferably up to a blank, and the rest.
local function split(cell, width)
  local head = width_of(cell) > width and cell:sub(1, utf8.offset(cell, width + 1) - 1)
  head = head and (head:match "^(.*%S.* )" or head) or cell
  return head, cell:sub(#head + 1)
end

---Lines of columns that line up, two blanks apart. On a terminal, wide cells continue on further lines, and
---columns that still do not fit follow as another table.
---@param rows string[][]  the first one has the titles
---@param right table<integer, boolean>  columns that are on the right
---@return string[]
function M.align(rows, right)
  local widths, lines = {}, {}
  for _, row in ipairs(rows) do
    for i, cell in ipairs(row) do
      widths[i] = math.max(widths[i] or 0, width_of(cell))
    end
  end
  if not narrow(widths) and widths[3] then
    return halve(rows, right, widths)
  end
  for _, row in ipairs(rows) do
    repeat
      local cells, rest = {}, {}
      for i, whole in ipairs(row) do
        cells[i], rest[i] = split(whole, widths[i])
        local gap = (" "):rep(widths[i] - width_of(cells[i]))
        cells[i] = right[i] and gap .. cells[i] or cells[i] .. gap
      end
      lines[#lines + 1], row = table.concat(cells, "  "):gsub(" +$", ""), rest
    until table.concat(rest) == ""
  end
  return lines
end

---The last line of a text that shows only the first items of its table.
---@param count integer
---@param shown integer
---@return string?
function M.rest(count, shown)
  return count > shown and ("… and %d more in the returned table"):format(count - shown) or nil
end

---Formats records as aligned columns.
---@param records table[]
---@param header string[]
---@param cells_of fun(record: table): any[]
---@param limit? integer  rows (default 200)
---@return string
function M.columns(records, header, cells_of, limit)
  limit = limit or MAX_ROWS
  local rows = { header }
  for i = 1, math.min(#records, limit) do
    rows[i + 1] = cells_of(records[i])
  end
  for _, row in ipairs(rows) do
    for column = 1, #header do
      row[column] = inspect.escape(tostring(row[column]))
    end
  end
  local lines = M.align(rows, {})
  lines[#lines + 1] = M.rest(#records, limit)
  return table.concat(lines, "\n")
end

---Records that the prompt prints as columns.
---@generic T: table
---@param records T
---@param header string[]
---@param cells_of fun(record: table): any[]
---@param limit? integer
---@return T records
function M.table(records, header, cells_of, limit)
  return M.new(records, function()
    return M.columns(records, header, cells_of, limit)
  end)
end

---A source's path without the directory in which the modules are installed.
---@param path string
---@return string
function M.short_path(path)
  return (path:gsub("^.*/lua/5%.4/", ""))
end

return M
