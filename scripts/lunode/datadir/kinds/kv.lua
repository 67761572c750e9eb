-- The data of a key-value node: a lunode.datadir.kind.

local keys = require "lunode.kv.keys"
local kv_check = require "lunode.datadir.kinds.kv_check"
local kv_text = require "lunode.datadir.kinds.kv_text"

local M = {}

M.noun = "a key-value node"
M.row, M.entry, M.check = kv_text.row, kv_text.entry, kv_check.check

---@param entry lunode.log_finding
---@return integer? commands
---@return string? err
function M.count(entry)
  local count = 0
  local time, err = kv_text.commands(entry, function()
    count = count + 1
  end)
  return time and count, err
end

---@param rows lunode.store_handle
---@return lunode.datadir.format[]
function M.formats(rows)
  return { { "the keys", tonumber(rows:get(keys.FORMAT_ROW) or "", 10), tonumber(keys.FORMAT) } }
end

---@param log lunode.datadir.member_log
---@param rows lunode.store_handle
---@return lunode.datadir.log_tail
function M.tail(log, rows)
  return log:tail(require("lunode.kv.cluster.followed").translator(log, rows:get(keys.GROUPS_ROW) ~= nil))
end

return M
