-- Carries the layout of a `lunode up` cluster through a backup and a restore. Functions run in a task.
--
-- The backup and the restored directory keep their usual form, so that a single node can still run from those of kv or
-- a service. Each has one more file with the layout, and the first `lunode up` moves the data to the members' places.
-- It deletes that file once the cluster is ready.

local files = require "lunode.command.files"
local fs = require "lunode.util.fs"
local layouts = require "lunode.command.up_layout"
local posix = require "lunode.posix"
local store = require "lunode.store"

local M = {}

M.IN_BACKUP, M.RESTORED = "/up-backup.json", "/up-restored.json"

---@param dir string
---@param name string  M.IN_BACKUP or M.RESTORED
---@return lunode.cli.up.layout? layout  nil without an error if the directory has no such file
---@return string? err
function M.read(dir, name)
  if files.exists(dir .. name) then
    return layouts.read_file(dir .. name)
  end
end

---The directories that a backup of the cluster has, one for each part of the data.
---@param layout lunode.cli.up.layout
---@return { path: string, id: string }[] parts  `path` follows the backup's; `id` is the member that starts from it
function M.parts(layout)
  local parts = {}
  for _, node in ipairs(layouts.nodes(layout)) do
    if layout.custom then
      parts[#parts + 1] = { path = "/" .. node.id, id = node.id }
    elseif node.is_first then
      parts[#parts + 1] = { path = node.group and "/" .. node.group or "", id = node.id }
    end
  end
  return parts
end

-- A second call continues after an interruption.
---@param dir string  the data directory of a single node
---@param id string
---@return string? err
local function move_down(dir, id)
  local info, target = store.inspect(dir), dir .. "/" .. id
  if info and info.locked then
    return ("%s is in use by process %s; stop it first"):format(dir, info.pid or "?")
  end
  local _, err = fs.make_directory(target, fs.PRIVATE)
  for _, name in ipairs(fs.names(dir) or {}) do
    if not err and name ~= id and name ~= "lost+found" and "/" .. name ~= M.RESTORED then
      _, err = os.rename(dir .. "/" .. name, target .. "/" .. name)
    end
  end
  if not err then
    _, err = posix.sync(target)
  end
  return err
end

---Makes a restored directory that of a cluster.
---@param dir string
---@param layout lunode.cli.up.layout
---@return string? err
function M.adopt(dir, layout)
  for _, part in ipairs(M.parts(layout)) do
    local _, err
    if part.path == "" then
      err = move_down(dir, part.id)
    elseif files.exists(dir .. part.path) then
      _, err = os.rename(dir .. part.path, dir .. "/" .. part.id)
    end
    if err then
      return err
    end
  end
  return layouts.create(dir, layout)
end

return M
