-- The store of a custom node, or its backup: a lunode.datadir.kind.

local format = require "lunode.node.store_format"
local log_tail = require "lunode.datadir.log_tail"
local replica = require "lunode.replica"
local scan = require "lunode.datadir.kinds.scan"
local show = require "lunode.datadir.show"

local M = {}

M.noun = "a custom node"

-- Raises an error if the value is malformed. The kind is nil for a row that custom nodes do not write.
local function parse(row, bytes)
  if row:sub(1, #format.ROW) == format.ROW then
    return "key", format.decode(bytes), row:sub(#format.ROW + 1)
  elseif row == format.IDENTITY or row == format.MEMBERS then
    return row, format.decode(bytes)
  end
end

---@param entry lunode.log_finding
---@return string
function M.entry(entry)
  local clock, _, at = replica.HEAD:unpack(entry.payload)
  local writes, texts = format.decode(entry.payload:sub(at)), {}
  for i = 1, #writes, 2 do
    texts[#texts + 1] = writes[i + 1] and M.row(writes[i], writes[i + 1])
      or "delete " .. show.quote(writes[i]:sub(#format.ROW + 1))
  end
  return ("entry %d %s: %s"):format(entry.index, show.time(clock), table.concat(texts, "; "))
end

---@param row string
---@param bytes string
---@return string
function M.row(row, bytes)
  local ok, kind, value, key = pcall(parse, row, bytes)
  if not (ok and kind) then
    return show.row(row, bytes)
  end
  return ("%s %s"):format(key and "key " .. show.quote(key) or kind, show.value(value))
end

local function check_row(self, row, bytes)
  local report = self.report
  local ok, kind = pcall(parse, row, bytes)
  if not ok then
    self.damage("the row %s is malformed", show.quote(row))
  elseif kind == "key" then
    report.keys = report.keys + 1
  elseif not kind and row:byte() ~= 0xFF and not row:find "^machine" then
    report.unknown = report.unknown + 1
  end
end

---@type lunode.datadir.check_rows
function M.check(rows, explain, yield)
  return scan.run({ store = rows, check_row = check_row }, explain, yield)
end

---@param rows lunode.store_handle
---@return lunode.datadir.format[]
function M.formats(rows)
  local identity = format.identity(rows) or {}
  return { { "the node's rows", identity[1], format.WITH_LOG } }
end

---The entries are plain writes, so they can be applied to the view without the script. Raises an error at damage.
---@param rows lunode.store_handle
---@param dir string
function M.replay(rows, dir)
  if (format.identity(rows) or {})[1] ~= format.WITH_LOG then
    return
  end
  local tail = assert(log_tail.read(dir, rows:applied()), ("the log in %s is missing"):format(dir))
  tail:copy({
    append = function(_, _, payload)
      format.apply(rows, payload:sub(replica.HEAD:packsize() + 1))
      return rows:advance(rows:applied() + 1)
    end,
  } --[[@as any]])
end

return M
