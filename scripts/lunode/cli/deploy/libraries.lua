-- The installed Lua libraries that a release may contain. A library is a directory or a file at the top of a tree of
-- rocks, such as pl/ or dkjson.lua in /usr/share/lua/5.4.

local file_io = require "lunode.file_io"
local fs = require "lunode.util.fs"
local releases = require "lunode.release"

local M = {}

local FRAMING = 11 -- the most bytes that a release adds to a module's name and text

---@param path string  of a module, or a template of package.path
---@return string? tree  with a final "/"; nil if the path is in none
function M.tree_of(path)
  return path:match "^.*/share/lua/[%d.]+/"
end

---@param tree string
---@param dir string  within the tree
---@param search_path string  a file that another one hides from it is left out
---@return table<string, string> paths  of the modules in that directory and of the one that has its name, by name
function M.modules(tree, dir, search_path)
  local paths, found = {}, fs.files_under(tree .. dir, releases.MAX_FILES + 1) or {}
  found[#found + 1] = tree .. dir .. ".lua"
  for _, path in ipairs(found) do
    local stem = path:match("^([^.]+)%.lua$", #tree + 1)
    local name = stem and stem:gsub("/init$", ""):gsub("/", ".")
    if name and package.searchpath(name, search_path) == path then
      paths[name] = path
    end
  end
  return paths
end

---@param paths table<string, string>  by name
---@param shipped table<string, string>  the modules that the release already has
---@return integer count, integer bytes  of the others, in a release
function M.measure(paths, shipped)
  local count, bytes = 0, 0
  for name, path in pairs(paths) do -- in any order
    if not shipped[name] then
      local text = file_io.read_now(path, releases.MAX_BYTES) -- it fails for a larger file
      count, bytes = count + 1, bytes + FRAMING + #name + (text and #text or releases.MAX_BYTES)
    end
  end
  return count, bytes
end

return M
