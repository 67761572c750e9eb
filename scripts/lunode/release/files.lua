-- A release in place of the member's disk: which paths it answers for, and which it leaves to the member.

local collections = require "lunode.util.collections"
local file_io = require "lunode.file_io"
local logger = require "lunode.logger"
local sorted = require "lunode.sorted"
local text_file = require "lunode.util.text_file"

local M = {}

M.KEEP_OWN = "to keep a file out of the code, read it in `start`, or by an absolute path outside of the script's "
  .. "directory"

local BESIDE = "?.lua;?/init.lua"
local MAX_UNSHIPPED = 20 -- paths that a version reports

---A path without "./", "//" and "name/../".
---@param path string
---@return string
function M.normalize(path)
  local parts = {}
  for part in path:gmatch "[^/]+" do
    if part == ".." and parts[1] and parts[#parts] ~= ".." then
      parts[#parts] = nil
    elseif part ~= "." then
      parts[#parts + 1] = part
    end
  end
  return path:match "^/?" .. table.concat(parts, "/")
end

---@param dir string
---@param path string
---@return string?  the rest of the path, if it is below the directory
function M.below(dir, path)
  dir, path = M.normalize(dir) .. "/", M.normalize(path)
  if dir == "/" or path:sub(1, #dir) ~= dir then
    return nil
  end
  return path:sub(#dir + 1)
end

---@param dir string
---@param path string
---@return string?  the path as seen from the directory, which may start with "../"; nil if that is unknown
function M.relative(dir, path)
  dir, path = M.normalize(dir), M.normalize(path)
  if dir:find "^/" ~= path:find "^/" then
    return nil
  end
  local up = "./"
  while dir ~= "" and (path .. "/"):sub(1, #dir + 1) ~= dir .. "/" do
    if dir:find "%.%.$" then
      return nil
    end
    dir, up = dir:match "^(.*)/" or "", up .. "../"
  end
  return M.normalize(up .. path:sub(#dir + 1))
end

-- Scripts derive their directory from the command line.
local function script_directory()
  local words = rawget(_G, "arg")
  return type(words) == "table" and tostring(words[0]):match "^(.+)/" or nil
end

-- The keys that a path may have in a release: it starts at the script's directory, at the project's root, or between
-- the two. Code may also be named through the script's path in the command line.
local function keys_of(release, path, is_code)
  local keys, home = { M.normalize(path) }, release.home
  while home do
    keys[#keys + 1] = M.relative(home, path)
    home = home:match "/(.+)"
  end
  local dir = is_code and script_directory()
  keys[#keys + 1] = dir and M.relative(dir, path) or nil
  return keys
end

---@param release lunode.node.release_parts
---@param path string
---@param is_code? boolean  for `require` or `loadfile`, and not for lunode.file
---@return string? key  in `release.files`
function M.find(release, path, is_code)
  for _, key in ipairs(keys_of(release, path, is_code)) do
    if release.files[key] then
      return key
    end
  end
end

---A file for `require` or `loadfile`. A directory's release stands for the working directory and for the script's.
---@param release lunode.node.release?
---@param path any
---@return string? text
---@return boolean? is_sealed  whether the member's disk must not be read in its place
function M.source(release, path)
  if release and type(path) == "string" and (release.is_directory or path:find "%.lua$") then
    return release.files[M.find(release, path, true)], release.is_directory and not path:find "^/"
  end
end

-- Adds the names that the paths have in a directory.
local function add_names(paths, dir, names)
  local prefix = dir == "" and dir or dir .. "/"
  for path in pairs(paths) do -- into another table
    local name = path:sub(1, #prefix) == prefix and path:match("^[^/]+", #prefix + 1)
    if name and name ~= ".." then
      names[name] = true
    end
  end
end

-- Without a directory, the project's modules are not among the files.
local function paths_of(release)
  local paths = collections.merge({ [release.file] = true }, release.files)
  for name in pairs(release.is_directory and {} or release.modules) do -- into another table
    paths[name:gsub("%.", "/") .. ".lua"] = true
  end
  return paths
end

---`file.list` for the code of a release. A directory in which the release has no file is the member's own.
---@param release lunode.node.release
---@param dir string
---@param list fun(dir: string): string[]?, string?, lunode.code?  of the disk
---@return string[]? names
---@return string? err, lunode.code? code
function M.list(release, dir, list)
  local paths, shipped = paths_of(release), {}
  for _, key in ipairs(keys_of(release, dir, release.is_directory)) do
    add_names(paths, key, shipped)
  end
  if next(shipped) then
    return sorted.keys(shipped)
  end
  local names, err, code = list(dir)
  if not (names and release.is_directory) or dir:find "^/" then
    return names, err, code
  end
  local usable = {}
  for _, name in ipairs(names) do -- the release cannot load the Lua files of earlier versions
    usable[#usable + 1] = not name:find "%.lua$" and name or nil
  end
  return usable
end

---As package.searchpath.
---@param release lunode.node.release?
---@param name string
---@param templates string
---@param separator? string
---@param replacement? string
---@return string? path
---@return string? err
function M.searchpath(release, name, templates, separator, replacement)
  if not (release and (release.is_directory or next(release.files))) then
    return package.searchpath(name, templates, separator, replacement)
  end
  local stem = name
  if separator ~= "" then
    local pattern = (separator or "."):gsub("%p", "%%%0")
    stem = name:gsub(pattern, replacement or "/")
  end
  for template in templates:gmatch "[^;]+" do
    local path = template:gsub("%?", { ["?"] = stem })
    local text, is_sealed = M.source(release, path)
    local may_be_on_disk = not is_sealed or path:find "%.so$"
    if text or may_be_on_disk and package.searchpath(name, template, separator, replacement) then
      return path
    end
  end
  return nil, ("no file for '%s' in the release"):format(name)
end

local function read(release, path)
  local shipped = M.source(release, path)
  if shipped then
    local text, err = text_file.unmark(shipped, path)
    return text, err or path
  end
  local text, path_or_err = text_file.read_module(path)
  return text, path_or_err, true
end

---@param release lunode.node.release
---@return lunode.node.finder
function M.finder(release)
  return function(name, templates)
    -- Only a directory's release knows paths, so only it can tell that lib/json.lua precedes the installed json.lua.
    if release.modules[name] and not (templates and release.is_directory) then
      return release.modules[name]
    end
    local path = release.is_directory and not templates and M.searchpath(release, name, BESIDE)
    if path then
      return text_file.unmark(release.files[M.find(release, path, true)], path)
    end
    path = M.searchpath(release, name, templates or package.path)
    if path and (package.loaded[name] == nil or M.source(release, path)) then -- a stray debug.lua is not `debug`
      return read(release, path)
    end
  end
end

---The same for a release of a member's own files, which leaves libraries to the disk.
---@param release lunode.node.release
---@param find lunode.node.finder  of that disk
---@return lunode.node.finder
function M.own_finder(release, find)
  return function(name, templates)
    for template in (templates or ""):gmatch "[^;]+" do
      local path = template:gsub("%?", { ["?"] = name:gsub("%.", "/") })
      if M.source(release, path) then
        return M.source(release, path), path
      end
    end
    if release.modules[name] then
      return release.modules[name]
    end
    return find(name, templates)
  end
end

---@param path string?  of a module
---@return boolean  whether it is in a tree of rocks
function M.is_library(path)
  return path ~= nil and path:find "/share/lua/[%d.]+/" ~= nil
end

---@param path any  that the code gives to lunode.file
---@return string? key  in a release of a member's own files; nil: it is outside of the project
function M.own_key(path)
  if type(path) ~= "string" then
    return nil
  elseif path:find "^/" then -- a script that was started by an absolute path finds its files by such paths
    return M.below(script_directory() or ".", path)
  end
  return M.normalize(path)
end

---Why a machine must not run a file: it belongs to the project, but not to the release, so an edit of it would change
---how entries are applied again.
---@param script lunode.node.script  of a release
---@param path string  of a file that it loads, or the name of a module as a path
---@return string? refusal
function M.refusal(script, path)
  local release = assert(script.release)
  local relative = path ---@type string?
  if path:find "^/" then -- a script that was started by an absolute path finds its files by such paths
    relative = release.is_own and M.below(script_directory() or ".", path) or nil
  end
  if not (relative and path:find "%.lua$") then
    return nil
  end
  local name = M.normalize(relative):gsub("%.lua$", ""):gsub("/", ".")
  if path == script.file or M.is_library(path) or release.modules[name] or M.source(release, path) then
    return nil
  end
  local installed = relative == path and package.searchpath(name, package.path)
  if installed and (installed:find "^/" or M.is_library(installed)) then
    return nil
  end
  return ("%s is not in the release, but a state machine must have all its Lua files there; name it in a string of "
    .. "the code, or use `lunode deploy --directory`. Give a member's own file an absolute path outside of the "
    .. "script's directory"):format(path)
end

---Records that code has read a file from the member's disk, although it is a release or the disk has another version.
---An installed library is not the project's.
---@param script lunode.node.script
---@param path string
function M.note_unshipped(script, path)
  local release, unshipped = script.release, assert(script.unshipped)
  local should_have_it = release and not release.is_own or script.kept_files
  if not should_have_it or unshipped[path] or #sorted.keys(unshipped) >= MAX_UNSHIPPED then
    return
  elseif not path:find "^/" or M.below(script_directory() or ".", path) or M.below(file_io.resolve ".", path) then
    unshipped[path] = true
    if release then
      logger.warn("release %s lacks %s, so it uses this member's own file", release.name, path)
    else
      logger.warn("the %s from the log uses this member's present %s, which may belong to another version; "
        .. "`lunode deploy --directory` avoids that", script.file, path)
    end
  end
end

---The result of the console's method `contents`.
---@class lunode.node.release_contents
---@field is_directory boolean?
---@field paths string[]?
---@field excluded string[]?
---@field unshipped string[]?
---@field config string?  the name of the member's config file
---@field home string?  of the release
---@field choices lunode.node.release_choices[]  of the kept releases
---@field dir string?  of the script in the command line, if that is absolute
---@field own_dirs string[]?  the absolute directories of its other scripts, for which a release does not stand
---@field loaded string[]?  the absolute paths that the running code has loaded

---@param release lunode.node.release?
---@param kept lunode.node.release_choices[]
---@return lunode.node.release_contents
function M.contents(release, kept)
  local choices = {}
  for i, one in ipairs(kept) do
    choices[i] = { revision = one.revision, included = one.included, excluded = one.excluded }
  end
  if not release or release.is_own then
    return { choices = choices }
  end
  return {
    choices = choices, is_directory = release.is_directory, excluded = release.excluded, home = release.home,
    paths = sorted.keys(release.files),
  }
end

---As `contents`, with what only a running member knows.
---@param script lunode.node.script?
---@param kept lunode.node.release_choices[]
---@param config string?  a path
---@param paths string[]  of the script in the command line, or of the files of --load
---@return lunode.node.release_contents
function M.running_contents(script, kept, config, paths)
  local contents, loaded = M.contents(script and script.release, kept), {}
  for _, path in ipairs(sorted.keys(script and script.chunks or {})) do
    loaded[#loaded + 1] = path:find "^/" and M.normalize(path) or nil
  end
  contents.unshipped = sorted.keys(script and script.unshipped or {})
  contents.config = config and config:match "[^/]*$"
  contents.dir, contents.loaded = (script_directory() or ""):match "^/.*", loaded
  contents.own_dirs = {}
  for _, path in ipairs(paths) do
    local full = path:find "^/" and path or file_io.resolve "." .. "/" .. path
    local dir = M.normalize(full .. "/..")
    if dir ~= M.normalize(contents.dir or "") then
      table.insert(contents.own_dirs, dir)
    end
  end
  return contents
end

return M
