-- The outline of a release: its names without their contents. A member whose own files have those contents can build
-- the release from it, so no code has to cross a link that is not authenticated.

local collections = require "lunode.util.collections"
local file_io = require "lunode.file_io"
local releases = require "lunode.release"
local sorted = require "lunode.sorted"
local text_file = require "lunode.util.text_file"

local M = {}

-- Returns the release's bytes with other contents, or nil if one is missing or they are too large.
local function encode_with(release, text, read_module, read_file)
  local parts, room = collections.merge({}, release), releases.MAX_BYTES
  parts.text = text
  for field, read in pairs { modules = read_module, files = read_file } do -- in any order
    parts[field] = {}
    for _, name in ipairs(sorted.keys(release[field])) do
      local contents = read(name)
      if not contents or #contents > room then
        return nil
      end
      parts[field][name], room = contents, room - #contents
    end
  end
  return releases.encode(parts)
end

local function blank()
  return ""
end

---@param release lunode.node.release
---@return string outline
function M.of(release)
  return (assert(encode_with(release, "", blank, blank)))
end

local function read_file(path)
  return (file_io.read_now(path, releases.MAX_BYTES))
end

-- As `lunode deploy` reads it.
local function read_source(path)
  local raw = path and read_file(path)
  return raw and (text_file.decode(raw, path))
end

---Fills an outline from this member's files.
---@param outline string  from an untrusted peer
---@param script string  the path in the command line
---@param name string  of the release
---@return string? bytes  nil unless the result is that release
function M.fill(outline, script, name)
  local search_path, path = text_file.beside(script)
  local dir, empty, text = path:match "^.*/" or "", releases.decode(outline), read_source(path)
  if not (empty and text) then
    return nil
  end
  local function read_module(module)
    return read_source((package.searchpath(module, search_path))) -- luacheck: ignore 143
  end
  local function read_relative(file)
    local is_outside = ("/" .. file):find "/%.%./" and not file:find "%.lua$" -- a project may have code in ../lib
    if not (is_outside or file:find "^/") then
      return read_file(dir .. file) or read_file(file)
    end
  end
  local bytes = encode_with(empty, text, read_module, read_relative)
  return bytes and releases.name_of(bytes) == name and bytes or nil
end

return M
