-- Selects spec files with busted's own search. The conventional ones, *_spec.lua in spec/ or else in the working
-- directory, are selected too unless the configuration excludes them: a .busted file that was written for other specs
-- must not turn them off unnoticed. A search of the whole project skips the libraries in it.

local collections = require "lunode.util.collections"
local fs = require "lunode.util.fs"
local posix = require "lunode.posix"
local sorted = require "lunode.sorted"

local M = {}

local CONVENTIONAL = { "_spec%.lua$" }
local BUSTED_PATTERN = "_spec" -- its default
local VENDORED = collections.set_of { "lua_modules", "node_modules", "third_party", "vendor" }
local DEPENDENCIES = collections.set_of { "deps", "external", "lib", "libs" } -- these may have the project's code too
local OWN_PACKAGES = collections.set_of { "lib", "libs" }
local TESTS = collections.set_of { "spec", "specs", "test", "tests" } -- the project's own, whatever they contain
local DOUBT = "--strict: the specs in %s were skipped, and may be the project's own; name the directories to test, "
  .. "as in `lunode test .` or `lunode test spec`, or move libraries to vendor/"

local function search(root, patterns, is_recursive, config)
  if fs.kind(root) == "file" then
    return { root }
  elseif fs.kind(root) ~= "directory" then
    error(root .. ": there is no such file or directory", 0)
  end
  local _, _, list = require "busted.modules.test_file_loader"(nil, {})
  local excludes = { "^%.", table.unpack(config["exclude-pattern"]) } -- editors leave hidden copies
  local found = {}
  for _, file in ipairs(list({ root }, patterns, { recursive = is_recursive, excludes = excludes })) do
    if file:find "%.lua$" then
      found[#found + 1] = file
    end
  end
  return found
end

local function is_library(dir)
  if VENDORED[dir:match "[^/]*$"] then
    return true
  elseif not DEPENDENCIES[dir:match "([^/]*)/[^/]*$"] then -- elsewhere, a rockspec marks a package of the project
    return false
  end
  for _, name in ipairs(posix.readdir(dir) or {}) do
    if name == ".git" or name:find "%.rockspec$" then
      return true
    end
  end
  return false
end

-- A project may keep its own packages in libs/, each with a rockspec. A submodule is a repository of its own.
local function may_be_own(dir)
  local parent, name = dir:match "([^/]*)/([^/]*)$"
  return OWN_PACKAGES[parent] and fs.kind(dir) == "directory" and not VENDORED[name] and not fs.kind(dir .. "/.git")
end

-- Why a search of the whole project skips a file: the outermost library that contains it, or the file itself if it is
-- a module that busted's default pattern takes for a spec, such as order_specials.lua.
local function skipped_as(file, patterns)
  for slash in file:gmatch "()/" do
    local dir = file:sub(1, slash - 1)
    if TESTS[dir:match "[^/]*$"] then
      return nil
    elseif is_library(dir) then
      return dir
    end
  end
  local is_default = #patterns == 1 and patterns[1] == BUSTED_PATTERN
  return is_default and not file:find "_specs?%f[%A][^/]*$" and file or nil
end

local function conventional_root(config)
  if fs.kind "spec" then
    return "spec"
  elseif search(".", CONVENTIONAL, false, config)[1] then
    return "."
  end
end

local function select_files(paths, config)
  local files, seen, skipped = {}, {}, {}
  local function add(root, patterns, is_recursive)
    local found = search(root, patterns, is_recursive, config)
    for _, file in ipairs(found) do
      local dir, name = file:match "^(.-)([^/]*)$"
      local identity = assert(posix.realpath(dir .. ".")) .. "/" .. name -- links may lead to a directory again
      local path = file:gsub("//+", "/"):gsub("^%./", "")
      local reason = not paths[1] and root:find "^%./?$" and skipped_as(path, patterns)
      if reason then
        skipped[path] = reason
      elseif not seen[identity] then
        seen[identity] = true
        files[#files + 1] = path
      end
    end
    return #found
  end

  for _, path in ipairs(paths) do
    if add(path, config.pattern, config.recursive) + add(path, CONVENTIONAL, true) == 0 then
      error(path .. ": there is no *_spec.lua in this directory", 0)
    end
  end
  if paths[1] then
    return files, {}
  end
  local conventional = conventional_root(config)
  for _, root in ipairs(config.ROOT) do
    add(root == "spec" and conventional or root, config.pattern, config.recursive)
  end
  if conventional then
    add(conventional, CONVENTIONAL, true)
  end
  if not files[1] then
    error(table.concat(config.ROOT, ", ") .. ": there is no *_spec.lua in this directory", 0)
  end
  for _, file in ipairs(files) do -- another ROOT may have named it
    skipped[file] = nil
  end
  local reasons = {}
  for _, reason in pairs(skipped) do
    reasons[reason] = true
  end
  return files, sorted.keys(reasons)
end

---@param paths string[]  of the command line
---@param config table  of lunode.test.config
---@return string[]? files  in order, each once
---@return string? message  the error, or what was skipped
---@return string? doubt  the error of a strict run, if some of that may be the project's own
function M.find(paths, config)
  local ok, result, skipped = pcall(select_files, paths, config)
  if not ok then
    return nil, tostring(result)
  elseif not skipped[1] then
    return result
  end
  local own = {}
  for _, path in ipairs(skipped) do
    own[#own + 1] = may_be_own(path) and path or nil
  end
  return result, ("skipped as libraries: %s; test a library in its own directory"):format(table.concat(skipped, ", ")),
    own[1] and DOUBT:format(table.concat(own, ", "))
end

return M
