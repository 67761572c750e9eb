-- Packs a member's own script, its Lua files and the data that its top level reads into a release. Other data files
-- stay on the member's disk, because they may be secret or differ among members. So do installed libraries.
--
-- The text of the code names the Lua files. Where it computes a name, each of its strings counts as one.

local file_io = require "lunode.file_io"
local modules = require "lunode.release.modules"
local release_files = require "lunode.release.files"
local releases = require "lunode.release"
local retired = require "lunode.migrations.retired"
local script_source = require "lunode.release.source"
local sorted = require "lunode.sorted"

local M = {}

local TOO_LARGE = ("the script, its modules and the files that its top level reads have more than %d MiB; read large "
  .. "files in `start`"):format(releases.MAX_BYTES >> 20)

---@class lunode.node.plain_files: lunode.node.release_parts
---@field dir string  of the script, with a final "/"
---@field find lunode.node.finder
---@field names table<string, true>  of the modules that were looked for
---@field reads_files boolean?  the code names lunode.file
---@field templates table<string, true>  that the code may add to package.path

local scan

-- A path in the code starts at the working directory, or is appended to the script's directory.
local function add_file(self, path)
  local key = release_files.normalize("./" .. path)
  if self.files[key] or path:find "[?;%c]" then
    return
  end
  self.files[key] = not path:find "^/" and self.find("", path) or self.find("", self.dir .. key)
  if self.files[key] then
    scan(self, self.files[key])
  end
end

local function add_from_template(self, name, template)
  add_file(self, (template:gsub("%?", { ["?"] = name:gsub("%.", "/") })))
end

local function add_module(self, name)
  if self.names[name] or not name:find "^[%w_][%w_./-]*$" or modules.is_lunode(name) then
    return
  end
  self.names[name] = true
  if not release_files.is_library(package.searchpath(name, package.path)) then -- luacheck: ignore 143
    self.modules[name] = self.find(name)
    scan(self, self.modules[name] or "", name)
  end
  for _, template in ipairs(sorted.keys(self.templates)) do
    add_from_template(self, name, template)
  end
end

local function add_template(self, template)
  if not self.templates[template] then
    self.templates[template] = true
    for _, name in ipairs(sorted.keys(self.names)) do
      add_from_template(self, name, template)
    end
  end
end

-- The names of the Lua files in a directory, which may be below a directory of the search path.
local function list_stems(self, dir)
  local readdir = rawget(file_io, "readdir") or require("lunode.posix").readdir -- the first is the simulator's
  local stems, roots = {}, { "./", self.dir }
  for _, template in ipairs(sorted.keys(self.templates)) do
    roots[#roots + 1] = "./" .. template:match "^[^?]*"
    roots[#roots + 1] = self.dir .. template:match "^[^?]*"
  end
  for _, root in ipairs(roots) do
    for _, name in ipairs(readdir(root .. dir) or {}) do
      stems[#stems + 1] = name:match "^([%w_-]+)%.lua$"
    end
  end
  return stems
end

local function computes_argument(text, name)
  for argument in text:gmatch("%f[%w_]" .. name .. "%s*[(,]%s*([^\n]*)") do
    if not argument:find "^[\"'][^\"']*[\"']%s*[,)]" then
      return true
    end
  end
  return false
end

-- The string may be a module, a part of a package as in `require((...) .. ".core")`, or a directory of modules.
local function add_possible_modules(self, literal, parent)
  add_module(self, literal)
  while parent do
    add_module(self, parent .. "." .. literal:gsub("^%%?s?%.", ""))
    parent = parent:match "^(.+)%."
  end
  local prefix = literal:match "^([%w_][%w_./-]*[./])"
  for _, stem in ipairs(prefix and list_stems(self, (prefix:gsub("%.", "/"))) or {}) do
    add_module(self, prefix .. stem)
  end
end

-- A format such as "%s/rules/%s.lua" counts as its fixed part, "/rules/".
local function add_possible_files(self, literal)
  literal = literal:gsub("^%%s/", "/"):match "^[^%%]*"
  if literal:find "[%w_-]%.lua$" then
    add_file(self, literal)
  elseif literal:find "^[./]*[%w_][%w_/-]*$" then
    for _, stem in ipairs(list_stems(self, literal)) do
      add_file(self, ("%s/%s.lua"):format(literal, stem))
    end
  end
end

function scan(self, text, module)
  self.reads_files = self.reads_files or text:find("lunode.file", 1, true) ~= nil
  local computes_modules = computes_argument(text, "require")
  local computes_files = computes_argument(text, "dofile") or computes_argument(text, "loadfile")
  script_source.literals(text, function(literal, before)
    for template in literal:gmatch "[^;]*%?[%w_/]*%.lua" do
      add_template(self, template)
    end
    if computes_modules then
      add_possible_modules(self, literal, module)
    end
    if computes_files or script_source.is_loaded_path(before) then
      add_possible_files(self, literal)
    end
  end)
  script_source.requires(text, function(name) add_module(self, name) end)
end

---Equal files give an equal release on all members, wherever they are stored.
---@param path string  of the script
---@param text string
---@param find lunode.node.finder  of the member's disk
---@param read_data fun(): table<string, string>  the files that the top level reads; called only if there may be any
---@return lunode.node.release?
---@return string? err
function M.pack(path, text, find, read_data)
  ---@type lunode.node.plain_files
  local self = {
    file = "", text = text, modules = {}, files = {}, revision = 0, included = {}, excluded = {}, is_own = true,
    edition = retired.EDITION, dir = path:match "^.*/" or "./", find = find, names = {}, templates = {},
  }
  scan(self, text)
  for key, contents in pairs(self.reads_files and read_data() or {}) do -- into another table
    if not contents:find("PRIVATE KEY-----", 1, true) then -- a release goes to all members and backups
      self.files[key] = contents
    end
  end
  local bytes = releases.encode(self)
  if #bytes > releases.MAX_BYTES then
    return nil, TOO_LARGE
  end
  return releases.decode(bytes)
end

return M
