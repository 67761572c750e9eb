-- Results that the prompt prints as text. For code and for `--format json` they are ordinary tables.

local inspect = require "lunode.repl.inspect"

local M = {}

local MAX_ROWS = 200

---@generic T: table
---@param value T
---@param format fun(value: T): string
---@return T value
function M.new(value, format)
  return setmetatable(value, {
    __text = function()
      return inspect.escape(format(value), "\n")
    end,
  })
end

---Formats records as aligned columns, at most 200 of them.
---@param records table[]
---@param header string[]
---@param cells_of fun(record: table): any[]
---@return string
function M.columns(records, header, cells_of)
  local rows, widths, lines = { header }, {}, {}
  for i = 1, math.min(#records, MAX_ROWS) do
    rows[i + 1] = cells_of(records[i])
  end
  local function width_of(cell)
    return utf8.len(cell) or #cell
  end
  for _, row in ipairs(rows) do
    for column = 1, #header do
      row[column] = inspect.escape(tostring(row[column]))
      widths[column] = math.max(widths[column] or 0, width_of(row[column]))
    end
  end
  for i, row in ipairs(rows) do
    for column = 1, #header - 1 do
      row[column] = row[column] .. (" "):rep(widths[column] - width_of(row[column]))
    end
    lines[i] = table.concat(row, "  "):gsub(" +$", "")
  end
  if #records > MAX_ROWS then
    lines[#lines + 1] = ("… and %d more in the returned table"):format(#records - MAX_ROWS)
  end
  return table.concat(lines, "\n")
end

---Records that the prompt prints as columns.
---@generic T: table
---@param records T
---@param header string[]
---@param cells_of fun(record: table): any[]
---@return T records
function M.table(records, header, cells_of)
  return M.new(records, function()
    return M.columns(records, header, cells_of)
  end)
end

---A source's path without the directory in which the modules are installed.
---@param path string
---@return string
function M.short_path(path)
  return (path:gsub("^.*/lua/5%.4/", ""))
end

return M
