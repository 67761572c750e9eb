-- File operations for commands and for the start of a process. They block the event loop, and are not simulated.

local posix = require "lunode.posix"
local sorted = require "lunode.sorted"

local M = {}

M.PRIVATE = tonumber("700", 8) -- the mode of a directory that only its owner may use

local EXECUTABLE = tonumber("111", 8)
local CHUNK = 1 << 20 -- bytes

---@param path string  links are followed
---@return lunode.posix.kind?  nil if the file does not exist or cannot be reached
function M.kind(path)
  local status = posix.stat(path)
  return status and status.kind
end

---The first of some paths that exists and is not a regular file. To open a pipe or a terminal can block for ever.
---@param paths table<integer, string>  may have gaps
---@return string? path
function M.first_special(paths)
  for _, index in ipairs(sorted.keys(paths)) do
    local path = paths[index]
    local kind = M.kind(path)
    if kind and kind ~= "file" and posix.realpath(path) ~= "/dev/null" then
      return path
    end
  end
end

---@param path string
---@return string  links are not resolved, and the file need not exist
function M.absolute(path)
  if path:find "^/" then
    return path
  end
  return assert(posix.realpath ".") .. "/" .. path
end

---@return string path  of the running program, or of the one that has replaced it
function M.executable()
  return (assert(posix.readlink "/proc/self/exe"):gsub(" %(deleted%)$", ""))
end

---@param program string
---@return boolean
function M.is_on_path(program)
  for dir in ((os.getenv "PATH" or "/bin:/usr/bin") .. ":"):gmatch "([^:]*):" do
    local status = posix.stat(dir == "" and program or dir .. "/" .. program)
    if status and status.kind == "file" and status.mode & EXECUTABLE ~= 0 then
      return true
    end
  end
  return false
end

---@param dir string
---@return string[]? names  sorted
---@return string? err
function M.names(dir)
  local names, err = posix.readdir(dir)
  if names then
    table.sort(names)
  end
  return names, err
end

---Lists everything but directories in a tree. Links inside it are listed, and not followed.
---@param root string  a file lists itself
---@param max integer  the search ends after so many
---@return string[]? paths  each starts with `root`
---@return string? err
function M.files_under(root, max)
  local paths = {}
  local function visit(path, stat)
    local status, err = stat(path)
    if not status then
      return err
    elseif status.kind ~= "directory" then
      paths[#paths + 1] = path
      return nil
    end
    local names
    names, err = M.names(path)
    for _, name in ipairs(names or {}) do
      if err or #paths >= max then
        break
      end
      err = visit(path .. "/" .. name, posix.lstat)
    end
    return err
  end
  local err = visit(root, posix.stat)
  if err then
    return nil, err
  end
  return paths
end

---Creates a directory unless it exists.
---@param dir string
---@param mode? integer
---@return true? ok
---@return string? err
function M.make_directory(dir, mode)
  local ok, err = posix.mkdir(dir, mode)
  if ok or M.kind(dir) == "directory" then
    return true
  end
  return nil, "cannot create the directory " .. err
end

---Creates a directory and its parents, unless they exist.
---@param dir string
---@param mode? integer  of `dir` alone
---@return true? ok
---@return string? err
function M.make_directories(dir, mode)
  local parent = dir:match "^(.*[^/])/+[^/]+/*$"
  if parent and not M.kind(parent) then
    local ok, err = M.make_directories(parent)
    if not ok then
      return nil, err
    end
  end
  return M.make_directory(dir, mode)
end

---Creates a private directory in $TMPDIR or /tmp.
---@param prefix string  of its name
---@return string? path
---@return string? err
function M.temporary_directory(prefix)
  local root = os.getenv "TMPDIR"
  if not root or root == "" then
    root = "/tmp"
  end
  local path, err = posix.mkdtemp(root .. "/" .. prefix)
  return path, err and "cannot create a temporary directory: " .. err
end

---@param from string
---@param to string
---@return true? ok
---@return string? err
function M.copy(from, to)
  local source <close>, open_err = io.open(from, "rb")
  if not source then
    return nil, open_err
  end
  local target <close>, create_err = io.open(to, "wb")
  if not target then
    return nil, create_err
  end
  target:setvbuf "no" -- so that each write reports its own failure
  while true do
    local chunk, read_err = source:read(CHUNK)
    if read_err then
      return nil, ("%s: %s"):format(from, read_err)
    elseif not chunk then
      return true
    end
    local written, write_err = target:write(chunk)
    if not written then
      return nil, ("%s: %s"):format(to, write_err)
    end
  end
end

return M
