-- The parts of a custom node's data directory: store/ and raft/. Its backup is one store, like that of any node.

local files = require "lunode.command.files"
local fs = require "lunode.util.fs"
local must = files.must

local M = {}

---@param dir string
---@return string? store  nil if it is not the data directory of a custom node
---@return string? raft  the directory of `self:replicate`
function M.of(dir)
  if (files.exists(dir .. "/store/FORMAT") or files.exists(dir .. "/store/log/LOCK"))
    and not files.exists(dir .. "/FORMAT") then
    return dir .. "/store", files.exists(dir .. "/raft/FORMAT") and dir .. "/raft" or nil
  end
end

---Whether a store belongs to a node that calls `self:replicate`, whose entries and rows only its script understands.
---@param path string
---@return boolean
function M.is_replicated(path)
  return select(2, M.of(path .. "/..")) ~= nil
end

---Whether a store is in the directory of a custom node.
---@param path string
---@return boolean
function M.is_part(path)
  return path:find "store/*$" ~= nil and M.of(path .. "/..") ~= nil or M.is_replicated(path)
end

---The store that a backup of a directory copies. Raises an error if it is only a part.
---@param dir string  of any node
---@return string store
---@return string? raft  the directory of its state machine, if that has to be added
function M.source(dir)
  local path, raft = M.of(dir)
  local node = not path and dir:match "^(.*)/raft/*$" or dir:match "^(.*)/raft/data%-[01]/*$"
  if node and M.of(node) then
    error(("%s is only a part of a custom node, which could not start from it; give %s"):format(dir, node), 0)
  end
  return path or dir, raft
end

---Creates the data directory for a restored store, or raises an error.
---@param dir string
---@return string store  where the store goes
function M.create(dir)
  must(fs.make_directory(dir, fs.PRIVATE))
  for _, name in ipairs(must(fs.names(dir))) do
    if name ~= "lost+found" then
      local state = M.has_data(dir) and "already contains data" or "is not empty"
      error(("%s %s; give an empty or a new directory"):format(dir, state), 0)
    end
  end
  return dir .. "/store"
end

---@param dir string
---@return boolean  whether it is a store, a log or a node's directory, even a damaged one
function M.has_data(dir)
  for _, file_of_node in ipairs { "FORMAT", "LOCK", "db/CURRENT", "store/db", "raft/log" } do
    if files.exists(dir .. "/" .. file_of_node) then
      return true
    end
  end
  return false
end

---@param dir string  such as the output of `lunode cluster backup`
---@return { dir: string }[]? backups  nil if it has none, or is a node's directory, even a damaged one
---@return string[] names
function M.backups_in(dir)
  local backups, names = {}, {}
  if M.has_data(dir) then
    return nil, names
  end
  for _, name in ipairs(fs.names(dir) or {}) do
    local path = dir:gsub("/+$", "") .. "/" .. name
    if files.exists(path .. "/FORMAT") or files.exists(path .. "/db") then
      table.insert(backups, { dir = path })
      table.insert(names, name)
    end
  end
  return backups[1] and backups, names
end

return M
