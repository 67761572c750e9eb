-- A release: a script with its modules and files, named by their hash (docs/internals/deploys.md). It is never unpacked
-- into a directory, so its names are only keys.
--
--   format 1   {file, text, {{module, text}, …}, 1, {{path, contents}, …}}
--   format 2   {file, text, {{module, text}, …}, 2, {{path, contents}, …}, {excluded path, …}}
--   format 3   as 2, and paths may start with "../"
--   notes 1    {1, revision, {included path, …}, home}
--
-- All are MessagePack, with sorted lists. Formats 2 and 3 are a whole directory: their modules are only those of
-- libraries. Any release may have the excluded paths, the notes and the edition (migrations/retired) as its fields 6, 7
-- and 8. Field 9 is true for a member's own files (plain_files.lua). An absent field that precedes another is false.
--
-- The first three fields are those of a service's code (service/code), so a service logs a release as it is.

local collections = require "lunode.util.collections"
local msgpack = require "lunode.msgpack"
local release_files = require "lunode.release.files"
local retired = require "lunode.migrations.retired"
local sorted = require "lunode.sorted"
local text_file = require "lunode.util.text_file"

local M = {}

local SCANNED, DIRECTORY, PROJECT = 1, 2, 3 -- the formats
local NOTES = 1 -- their format
local UPGRADED = 0 -- the edition of the files with which a member was upgraded
local ARRAY_OF_THREE = 0x93
M.MAX_BYTES, M.MAX_FILES = 8 << 20, 1000
M.FILES = "files" -- in place of a release's name: the member's own files

---The --include and --exclude of a deploy, which later ones keep. A rollback changes the order of the kept releases, so
---the highest revision tells which lists are the latest.
---@class lunode.node.release_choices
---@field revision integer  0: none was recorded
---@field is_running boolean?  set by `lunode deploy`
---@field included string[]
---@field excluded string[]

---@class lunode.node.release_parts: lunode.node.release_choices
---@field file string  the script's name
---@field text string
---@field modules table<string, string>  by the name that `require` gets
---@field files table<string, string>  by the path that `file.read` gets
---@field is_directory boolean?  `files` has the project's Lua files, so none of them comes from the member's disk
---@field home string?  the script's directory, relative to the project's root
---@field edition integer?  of the command that has packed it; 0: the files with which a member was upgraded
---@field is_own boolean?  it is a member's own files, and was not deployed

---@class lunode.node.release: lunode.node.release_parts
---@field name string
---@field bytes string

---What this process loads in place of its files.
---@type lunode.node.release?
M.selected = nil

local function list_of(map)
  local list = {}
  for i, name in ipairs(sorted.keys(map)) do
    list[i] = { name, map[name] }
  end
  return msgpack.array(list)
end

local function map_of(list)
  local map = {}
  for _, item in ipairs(list) do
    assert(type(item[1]) == "string" and type(item[2]) == "string")
    map[item[1]] = item[2]
  end
  return map
end

local function has_outside(files)
  for path in pairs(files) do -- in any order
    if path:find "^%.%./" then
      return true
    end
  end
  return false
end

---@param parts lunode.node.release_parts
---@return string bytes
function M.encode(parts)
  local fields = { parts.file, parts.text, list_of(parts.modules), SCANNED, list_of(parts.files) }
  if parts.is_directory then
    fields[4], fields[6] = has_outside(parts.files) and PROJECT or DIRECTORY, msgpack.array(parts.excluded)
  end
  if parts.home or parts.revision > 0 then
    fields[6] = msgpack.array(parts.excluded)
    fields[7] = { NOTES, parts.revision, msgpack.array(parts.included), parts.home or "" }
  end
  if parts.edition or parts.is_own then
    fields[6], fields[7], fields[8] = fields[6] or false, fields[7] or false, parts.edition or false
    fields[9] = parts.is_own
  end
  return msgpack.encode(fields)
end

-- A directory's modules are named with dots, but `require("handlers/" .. name)` finds the same files.
local WITH_SLASHES = { __index = function(modules, name) return rawget(modules, (name:gsub("/", "."))) end }

---@param bytes string  of a release
---@return string
function M.name_of(bytes)
  local crypto = require "lunode.crypto"
  return crypto.hex(crypto.sha256(bytes)):sub(1, 12)
end

local function decode(bytes)
  local parts = msgpack.decode(bytes)
  local is_directory, notes = parts[4] == DIRECTORY or parts[4] == PROJECT, parts[7] or { NOTES, 0, {}, "" }
  assert(parts[4] == SCANNED or is_directory and type(parts[6]) == "table")
  assert(notes[1] == NOTES and math.type(notes[2]) and type(notes[3]) == "table" and type(notes[4]) == "string")
  assert(type(parts[1]) == "string" and type(parts[2]) == "string" and math.type(parts[8] or 0))
  return {
    name = M.name_of(bytes), bytes = bytes, file = parts[1], text = parts[2],
    modules = setmetatable(map_of(parts[3]), WITH_SLASHES), files = map_of(parts[5]),
    is_directory = is_directory, excluded = parts[6] or {}, revision = notes[2], included = notes[3],
    home = notes[4] ~= "" and notes[4] or nil, edition = parts[8] or nil, is_own = parts[9] == true or nil,
  }
end

---@param bytes string
---@return lunode.node.release?
---@return string? err
function M.decode(bytes)
  local ok, release = pcall(decode, bytes)
  if not ok then
    return nil, "the release is malformed, or needs a newer lunode"
  end
  return release
end

---@param release lunode.node.release?
---@return boolean
function M.is_deployed(release)
  return release ~= nil and not release.is_own
end

---Whether a release is code from before the upgrade, which is spared the rules that are new.
---@param release lunode.node.release
---@return boolean
function M.is_earlier(release)
  return (release.edition or 0) < retired.EDITION
end

---The same files as earlier code, which takes its data files from the member's disk.
---@param release lunode.node.release  of a member's own files
---@return lunode.node.release
function M.as_earlier(release)
  local parts = collections.merge({}, release)
  parts.edition, parts.files = UPGRADED, {}
  for path, text in pairs(release.files) do -- into another table
    parts.files[path] = path:find "%.lua$" and text or nil
  end
  return decode(M.encode(parts))
end

---The same files as a deploy, so that a restart beside other files does not replace them.
---@param release lunode.node.release  of a member's own files
---@param file string  the script's name
---@return lunode.node.release
function M.as_deployed(release, file)
  local parts = collections.merge({}, release)
  parts.file, parts.is_own = file, nil
  return decode(M.encode(parts))
end

---The reader of a script for node/code.
---@param release lunode.node.release?  nil: the files
---@param path string
---@param finder? fun(path: string): lunode.node.finder  of the member's disk
---@return string? text, any find_or_error, lunode.node.release? release
function M.script(release, path, finder)
  if not release then
    return text_file.script(path)
  elseif release.is_own then
    return release.text, release_files.own_finder(release, (finder or text_file.finder)(path)), release
  end
  return release.text, release_files.finder(release), release
end

---Whether the code in a service's log is a release.
---@param packed string?
---@return boolean
function M.is_one(packed)
  return packed ~= nil and packed:byte() ~= ARRAY_OF_THREE
end

---@param packed string?  the code in a service's log
---@return string
function M.name_of_logged(packed)
  return packed and M.is_one(packed) and M.name_of(packed) or M.FILES
end

return M
