-- The report of a verification (raft/repair/verification.lua) in readable form. Asks nobody.

local canonical = require "lunode.kv.cluster.canonical"
local collections = require "lunode.util.collections"
local contents = require "lunode.raft.repair.contents"
local files = require "lunode.command.files"
local keys = require "lunode.kv.keys"
local logger = require "lunode.logger"
local readable = require "lunode.datadir.kinds.kv_text"
local readable_service = require "lunode.datadir.kinds.service_text"
local show = require "lunode.datadir.show"
local snapshot_rows = require "lunode.raft.repair.snapshot_rows"

local M = {}

local quote, record = show.quote, collections.map_of

-- A diverged row may be malformed, and a long value is cut off, so neither is certain to decode.
local function decode(row, value, is_service)
  if not is_service and readable.is_key(row) and canonical.element(row) then
    return nil
  end
  local ok, text = pcall(is_service and readable_service.row or readable.row, row, value)
  return ok and text and (text:gsub(", version 0 in slot 0", "")) or nil
end

local function service_row_name(row)
  local ok, key, at = pcall(string.unpack, ">s2", row, 4)
  if row < keys.SLOTS_END and row:sub(3, 3) == "d" and ok then
    return ("key %s row %s"):format(quote(key), quote(row:sub(at)))
  end
  return row:sub(1, 1) == "d" and "row " .. quote(row:sub(2)) or "internal row " .. quote(row)
end

local function element_name(kind, rest)
  if kind == keys.LIST and #rest == 8 then
    return ("element %d"):format((">i8"):unpack(rest))
  elseif kind == keys.HASH or kind == keys.SET then
    return (kind == keys.HASH and "field " or "member ") .. quote(rest:sub(5))
  elseif kind == keys.HASH | keys.HAS_DEADLINES then
    return "deadline of field " .. quote(rest:sub(rest:sub(1, 1) == "f" and 6 or 10))
  elseif kind == keys.ZSET then
    return rest:sub(1, 1) == "m" and "member " .. quote(rest:sub(6)) or "position of member " .. quote(rest:sub(10))
  end
  return "row " .. quote(rest)
end

local function kv_row_name(row)
  if not readable.is_key(row) then
    return "internal row " .. quote(row)
  end
  local key, kind, rest = canonical.element(row)
  return key and ("key %s %s"):format(quote(key), element_name(kind, rest)) or "key " .. quote(keys.key(row))
end

local ROW_NAMES = {
  kv = kv_row_name, service = service_row_name, snapshot = logger.escape,
  store = function(row) return "row " .. quote(row) end,
}

local function describe(row, summary, kind)
  if not summary then
    return "missing"
  end
  local beginning, length, sum = contents.read_summary(summary)
  if sum then
    return ("%d bytes with hash %016x, beginning %s"):format(length, sum, quote(beginning:sub(1, 48)))
  end
  return kind == "snapshot" and logger.escape(beginning)
    or kind ~= "store" and decode(row, beginning, kind == "service") or quote(beginning)
end

---@param reply any[]  of RAFT VERIFY
---@param node? table  that has given it (default: one of kv)
---@return table report  its `differences` have a `name`, and `values`: a description by member
function M.read(reply, node)
  local report = record(reply)
  node = node or {}
  local kind = node.console and report["state-in"] or node.is_service and "service" or "kv"
  for i, member in ipairs(report.members) do
    report.members[i] = record(member)
  end
  for i, list in ipairs(report.differences) do
    local difference, values = record(list), {}
    local row, summaries = difference.row, record(difference.values)
    for _, member in ipairs(report.members) do
      if member.reason == "" or summaries[member.id] then
        local text = describe(row, summaries[member.id], kind)
        values[member.id] = utf8.len(text) and text or quote(text)
      end
    end
    report.differences[i] = { name = ROW_NAMES[kind](row), values = values }
  end
  report.data = node.console and node.address
  report.inconclusive = kind == "snapshot" and report.differing == 1 and report.differences[1] ~= nil
    and report.differences[1].name == snapshot_rows.BYTES or nil
  for _, member in ipairs(report.inconclusive and report.members or {}) do
    member.result = member.result == "diverged" and "other bytes" or member.result
  end
  return report
end

---Whether all members were compared, and are equal.
---@param report table
---@return boolean
function M.is_clean(report)
  for _, member in ipairs(report.members) do
    if member.result ~= "ok" then
      return false
    end
  end
  return true
end

local function add_advice(lines, report)
  local agreeing, diverged, is_partial = 0, {}, false
  for _, member in ipairs(report.members) do
    is_partial = is_partial or member.voter == "yes" and member.reason ~= ""
    agreeing = agreeing + (member.result == "ok" and member.voter == "yes" and 1 or 0)
    diverged[#diverged + 1] = member.result == "diverged" and member.id or nil
  end
  local node = report.group and " --node " .. report.node or report.data and " --data " .. report.data or ""
  if report.inconclusive then
    lines[#lines + 1] = "equal states may have different bytes; a snapshot that is one MessagePack or JSON value is "
      .. "compared field by field"
    return
  elseif diverged[1] and report.data then
    lines[#lines + 1] = "unless the script stores equal states in different bytes, its `apply` is not deterministic: "
      .. "correct that first"
  end
  if diverged[1] and agreeing < report.quorum then
    lines[#lines + 1] = (is_partial and "no majority is known; first let every voter be compared. If you cannot, "
      or "no majority agrees; ") .. "choose a member to keep, and for each other one run: "
      .. "lunode cluster rebuild ID --from KEPT_ID" .. (is_partial and " --force" or "") .. node
    return
  end
  for _, id in ipairs(diverged) do
    lines[#lines + 1] = ("to repair %s: lunode cluster rebuild %s%s"):format(id, id, node)
  end
end

---@param report table  as `read` returns it, with `cluster`, `quorum`, `node`, and `group` if it is one of several
---@return string
function M.render(report)
  local lines = { ("%s: compared %s at entry %d; %s"):format(
    report.group and "group " .. report.group or "cluster " .. report.cluster, files.count(report.rows, "row"),
    report.index,
    report.inconclusive and "the snapshots have different bytes, and lunode cannot compare the states in them"
    or report.differing > 0
    and ("%d of them %s"):format(report.differing, report.differing == 1 and "differs" or "differ")
    or M.is_clean(report) and "all members are identical" or "not all members could be compared") }
  for _, member in ipairs(report.members) do
    lines[#lines + 1] = ("%s  %s%s"):format(member.id, member.result, member.reason ~= "" and ": " .. member.reason
      or member.result == "diverged" and " in " .. files.count(member.differing, "row") or "")
  end
  for _, difference in ipairs(report.differences) do
    lines[#lines + 1] = difference.name
    for _, member in ipairs(report.members) do
      local value = difference.values[member.id]
      lines[#lines + 1] = value and ("  %s  %s"):format(member.id, value)
    end
  end
  if report.differing > #report.differences then
    lines[#lines + 1] = ("and %d more"):format(report.differing - #report.differences)
  end
  add_advice(lines, report)
  return table.concat(lines, "\n")
end

return M
