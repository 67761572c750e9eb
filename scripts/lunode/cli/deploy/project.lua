-- The files of a project's directory that `lunode deploy --directory` may ship, and those that must stay at home.

local config = require "lunode.options.config"
local file_io = require "lunode.file_io"
local fs = require "lunode.util.fs"
local posix = require "lunode.posix"
local private_files = require "lunode.release.private_files"
local release_files = require "lunode.release.files"
local sorted = require "lunode.sorted"

local M = {}

local SECRET_OPTIONS = { requirepass = true, cluster_secret = true }
local MEMBER_OPTIONS = { listen = true, cluster_listen = true, cluster_init = true, aclfile = true, tls_key = true }

local normalize = release_files.normalize

local function refuse(format, ...)
  error(format:format(...), 0)
end

local function warn(pack, format, ...)
  pack.warnings[format:format(...)] = true
end

local function is_data_directory(dir)
  return fs.kind(dir .. "/FORMAT") == "file" or fs.kind(dir .. "/store/FORMAT") == "file"
end

---Visits a tree, without hidden files and data directories. Links are not followed.
---@param root string  ends in "/"
---@param dir string  within the root; empty, or ends in "/"
---@param is_excluded fun(path: string): boolean
---@param visit fun(path: string, kind: lunode.posix.kind)  gets all but directories
function M.walk(root, dir, is_excluded, visit)
  local names, err = fs.names(root .. dir)
  if not names then
    error(("cannot read %s; leave it out with --exclude %s"):format(err, dir), 0)
  end
  for _, name in ipairs(names) do
    local path = dir .. name
    local status = not (name:find "^%." or is_excluded(path)) and posix.lstat(root .. path)
    if status and status.kind ~= "directory" then
      visit(path, status.kind)
    elseif status and not is_data_directory(root .. path) then
      M.walk(root, path .. "/", is_excluded, visit)
    end
  end
end

-- Whether a file is meant for `--config`. A module with constants is valid there too, so that alone does not decide.
-- `names` has those of the members' config files.
local function is_config(path, is_used, names)
  for _, entry in ipairs(config.load(path, nil, true) or {}) do
    local key, is_plain = tostring(entry.key):gsub("%-", "_"), type(entry.value) == "string"
    local is_assigned = entry.where ~= path -- a module returns its values
    if is_plain and SECRET_OPTIONS[key] then
      return true
    elseif not is_used and (names[path:match "[^/]*$"] or is_plain and (is_assigned or MEMBER_OPTIONS[key])) then
      return true
    end
  end
  return false
end

-- What a file that could be given to `--config` sets: a secret option or setting, or else a URL with a password, as a
-- test's data may have.
---@return "setting"|"url"|nil
local function find_secret(path, settings)
  local found
  for _, entry in ipairs(config.load(path, nil, true) or {}) do
    local key, value = tostring(entry.key):gsub("%-", "_"), entry.value
    local is_set = value ~= "" and (type(value) == "string" or type(value) == "number")
    local has_password = is_set and tostring(value):find(private_files.URL_WITH_PASSWORD)
    if is_set and (SECRET_OPTIONS[key] or settings[key]) or has_password and key == "topology" then
      return "setting"
    elseif has_password then
      found = "url"
    end
  end
  return found
end

local function is_named_in_code(pack, path)
  local name = path:gsub("%.lua$", ""):gsub("/init$", ""):gsub("/", ".") ---@type string?
  while name and not pack.required[name] do
    name = name:match "%.(.+)"
  end
  return name ~= nil or pack.named[path] ~= nil
end

-- The code may compute the file's name, as for a translation that has an entry `password`, and pass it to a library.
local function may_be_loaded(pack, path)
  for word in path:gsub("%.lua$", ""):gmatch "%a+" do
    if pack.words[word] then
      return true
    end
  end
  return pack.computes_names
end

local function refuse_secret(path, what)
  refuse("%s %s; leave it out with --exclude %s, or ship it with --include %s", path, what, path, path)
end

-- A release goes into the log and into every backup. A sample with placeholders looks like a config file with secrets,
-- so such a file is left out instead of refused, provided that the code cannot load it.
local function check_secrets(pack, path, options, is_new)
  local is_named = is_named_in_code(pack, path)
  if private_files.has_private_key(pack.files[path]) then
    refuse_secret(path, "has a private key")
  elseif is_config(pack.dir .. path, is_named, options.configs or {}) then
    refuse_secret(path, "looks like a member's config file")
  elseif not is_new or is_named then
    return
  end
  local secret = find_secret(pack.dir .. path, pack.secrets)
  if secret == "setting" and not may_be_loaded(pack, path) then
    pack.files[path] = nil
    warn(pack, "%s looks like a config file with a secret, so it is not in the release; confirm this with --exclude "
      .. "%s, or ship it with --include %s", path, path, path)
  elseif secret then
    warn(pack, "%s may have a secret, and a release is in every backup; leave it out with --exclude %s", path, path)
  end
end

-- The release stands for the directory of a member's script, where that member may also keep files of its own.
local function check_replacement(pack, path, options)
  for _, dir in ipairs(sorted.keys(options.dirs or {})) do
    local own = normalize(dir .. "/" .. path)
    local is_named = pack.named[own] == "other"
    local is_same_file = not options.has_remote and file_io.resolve(own) == file_io.resolve(pack.dir .. path)
    if is_named and not is_same_file then
      refuse("%s would replace a member's own %s; leave it out with --exclude %s, or ship it with --include %s", path,
        own, path, path)
    elseif is_named or options.loaded and options.loaded[own] then
      warn(pack, "the release's %s replaces a member's own %s; to keep that, use --exclude %s", path, own, path)
    end
  end
end

-- The release does not stand for the absolute directory of kv's --load, or of a script with a relative path.
local function check_bypass(pack, path, options)
  for _, dir in ipairs(sorted.keys(options.own_dirs or {})) do
    local own = normalize(dir .. "/" .. path)
    if pack.named[own] then
      warn(pack, "the code names %s, which is a member's own file, and not the release's %s; use a relative path, or "
        .. "confirm this with --exclude %s", own, path, path)
    end
  end
end

---Refuses or removes the files that must not be shipped, and adds warnings for those that take another's place.
---@param pack lunode.cli.pack
---@param options lunode.cli.pack_options
function M.check(pack, options)
  local shipped = options.shipped or {}
  for _, path in ipairs(sorted.keys(pack.files)) do
    if not pack.is_included[path] then
      check_secrets(pack, path, options, not shipped[path])
    end
  end
  for _, path in ipairs(sorted.keys(pack.files)) do
    if not (shipped[path] or pack.is_included[path]) and path:find "%.lua$" then
      check_replacement(pack, path, options)
    end
    check_bypass(pack, path, options)
    local from_root = pack.home and path:find "^%.%./" and normalize(pack.home .. "/" .. path)
    if from_root and pack.files[from_root] then
      warn(pack, "the path %s means the file beside the script, and not %s; rename one of them", from_root, path)
    end
  end
end

---The script's directory, relative to the project's root. The root is the highest of the working directory, the root of
---the running release, and the directories that the included paths start at.
---@param dir string  the script's, resolved
---@param included string[]  normalized
---@param earlier string?  the result for the running release
---@return string?  nil: the directory is the root
function M.find_home(dir, included, earlier)
  local own = normalize(dir)
  local home = release_files.below(file_io.resolve ".", own) or ""
  if earlier and #earlier > #home and own:sub(-#earlier - 1) == "/" .. earlier then
    home = earlier
  end
  for _, path in ipairs(included) do
    local _, levels = ("/" .. path):gsub("%f[^/]%.%./", "")
    local needed = release_files.below(dir .. ("../"):rep(levels), own) or ""
    home = #needed > #home and needed or home
  end
  return home ~= "" and home or nil
end

return M
