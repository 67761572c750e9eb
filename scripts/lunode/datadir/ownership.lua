-- Gives the directories that root's `lunode backup` and `lunode restore` create to the user who runs the node. Data
-- directories are private to their owner, so the node could not open them otherwise.

local files = require "lunode.command.files"
local posix = require "lunode.posix"

local M = {}

---@class lunode.datadir.owner
---@field uid integer
---@field gid integer
---@field name string

---The owner of the first of these paths that exists and is not root's.
---@param ... string
---@return lunode.datadir.owner? owner  nil if there is none, or if this process does not run as root
function M.find(...)
  if posix.geteuid() ~= 0 then
    return nil
  end
  for _, path in ipairs { ... } do
    local status = posix.stat(path)
    if status and status.uid ~= 0 then
      return { uid = status.uid, gid = status.gid, name = posix.user_name(status.uid) }
    end
  end
end

---Changes the owner of a directory and its contents. A failure, as on a file system without owners, is a warning: the
---data is complete.
---@param dir string
---@param owner lunode.datadir.owner?  nil: do nothing
---@return string note  for the summary line: " (owner lunode)" or ""
function M.give(dir, owner)
  if not owner then
    return ""
  end
  local ok, err = posix.chown_tree(dir .. "/", owner.uid, owner.gid)
  if not ok then
    files.complain(("warning: cannot change the owner of %s to %s, so that user's node cannot open it: %s"):format(dir,
      owner.name, err))
    return ""
  end
  return (" (owner %s)"):format(owner.name)
end

return M
