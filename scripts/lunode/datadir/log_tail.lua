-- What the log of a node that does not run has behind its store, to its end or up to an index: read without its lock,
-- and without a change to it. Functions raise errors.

local files = require "lunode.command.files"
local log = require "lunode.log"
local must = files.must

local M = {}

---@class lunode.datadir.log_tail
---@field last integer  index of the last entry that counts
---@field copy fun(self: table, to: lunode.log_handle): integer  appends the entries, and returns their bytes

local function copy(self, to)
  local bytes = 0
  must(log.check(self.dir, function(found)
    if found.index and found.index <= self.applied then
      return
    elseif found.kind == "truncate suffix" or found.kind == "reset" then
      must(to:truncate_suffix(found.index + 1))
    elseif found.kind == "entry" and found.index <= self.last then
      must(to:append(found.type, found.payload, found.term))
      bytes = bytes + #found.payload
    end
  end))
  return bytes
end

---@param dir string      of the node
---@param applied integer  the last entry that its store holds
---@param limit? integer  the last entry to include
---@return lunode.datadir.log_tail?  nil if it has no log, like most backups
function M.read(dir, applied, limit)
  local self = { dir = dir .. "/log", applied = applied, last = applied, copy = copy }
  local report, err, code = log.check(self.dir, function(found)
    if found.kind == "entry" and found.index > applied then
      self.last = math.min(found.index, limit or found.index)
    elseif found.kind == "truncate suffix" or found.kind == "reset" then
      self.last = math.max(math.min(self.last, found.index), applied)
    end
  end)
  if code == "ENOENT" then
    return nil
  end
  must(report, err)
  must(report.ok, ("the log in %s is damaged; run `lunode check %s` for details"):format(dir, dir))
  if report.last > applied and report.first > applied + 1 then
    error(("the log in %s starts at entry %d, but the store contains entries only up to %d: "
      .. "the files belong to different nodes; run `lunode check %s`"):format(dir, report.first, applied, dir), 0)
  end
  return self
end

return M
