-- The handler of `http.files`: it finds a request's file in a folder, and describes it. lunode.http.exchange sends the
-- file, or a range of it.

local conditions = require "lunode.http.conditions"
local content_types = require "lunode.http.content_types"
local file_io = require "lunode.file_io"
local hash = require "lunode.hash"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local readers = require "lunode.file.reader"
local task = require "lunode.task"
local urls = require "lunode.net.url"
local wire = require "lunode.http.wire"

local M = {}

local INDEX = "index.html"
local MAX_KNOWN = 4096 -- files whose descriptions a folder keeps

---What the responses for one version of a file share. Formatting it costs more than opening the file.
---@class lunode.http.file_description
---@field size integer
---@field version integer|string  as from `file_io.open_inside`, or the contents of a release's file
---@field etag string
---@field content_type string
---@field modified integer?  seconds since the Unix epoch
---@field date string?  the same, for Last-Modified
---@field warmth lunode.file.warmth

---@class lunode.http.folder
---@field dir string
---@field prefix string  of the paths of its files
---@field shipped (fun(path: string): string?)?  returns the contents of a file in the running release
---@field is_local boolean  the last file was on a local disk, so the next one may be opened without a thread
---@field known table<string, lunode.http.file_description>  by path
---@field known_count integer

---@param folder lunode.http.folder
---@param path string
---@param size integer
---@param version integer|string
---@param modified integer?
---@return lunode.http.file_description
local function describe(folder, path, size, version, modified)
  local known = folder.known[path]
  if known and known.version == version and known.size == size then
    return known
  end
  if folder.known_count == MAX_KNOWN then
    folder.known, folder.known_count = {}, 0
  end
  if modified then -- RFC 9110, section 8.8.2.1
    modified = math.min(modified, math.floor(loop.time()))
  end
  local number = type(version) == "string" and hash.of(0, version) or version
  known = {
    size = size, version = version, etag = ('"%x-%x"'):format(number, size), content_type = content_types.of(path),
    modified = modified, date = modified and wire.date(modified), warmth = readers.new_warmth(),
  }
  folder.known[path], folder.known_count = known, folder.known_count + 1
  return known
end

---@param folder lunode.http.folder
---@param path string
---@return lunode.file.reader? reader
---@return any description_or_err, lunode.code? code
local function open_on_disk(folder, path)
  local handle, size, version, modified
  if folder.is_local then
    handle, size, version, modified = file_io.open_cached(path)
  end
  if not handle then
    local done = task.completion()
    file_io.open_inside(path, folder.dir, function(...)
      done:resolve(...)
    end)
    local is_local
    handle, size, version, modified, is_local = done:wait()
    if not handle then
      return nil, size, version -- the error and its code
    end
    folder.is_local = is_local
  end
  local description = describe(folder, path, size, version, modified)
  return readers.new(path, handle, size, description.warmth), description
end

-- A release's files take the place of the member's own, as for `file.open`. They have no date, because a rollback would
-- move it backwards.
---@param folder lunode.http.folder
---@param path string
---@return lunode.file.reader? reader
---@return any description_or_err, lunode.code? code
local function open(folder, path)
  local shipped = folder.shipped
  if not shipped then
    return open_on_disk(folder, path)
  end
  local text = shipped(path)
  if text then
    return readers.new(path, text, #text), describe(folder, path, #text, text)
  elseif shipped(path .. "/" .. INDEX) then
    return nil, "it is a directory", "EISDIR"
  end
  local reader, description_or_err, code = open_on_disk(folder, path)
  return reader, description_or_err, code == "ENOTDIR" and "ENOENT" or code -- the folder may be only in the release
end

---@param request lunode.http.request
---@return string  the requested path within the folder
local function name_of(request)
  local params = request.params
  local key = next(params) -- the order does not show, because a second one is refused
  if not key then
    return urls.unescape(request.path:sub(2))
  elseif next(params, key) then -- as above
    error('http.files: the route must have only one parameter, as in "GET /static/*path"', 0)
  end
  return params[key]
end

-- Besides dot files, this refuses a second spelling of a path. With "//" or "%2F", a client could get around a more
-- specific route that protects a part of the folder.
---@param request lunode.http.request
---@param name string
---@return boolean
local function is_hidden(request, name)
  local path = request.path
  if ("/" .. name):find("/.", 1, true) or path:find("//", 1, true) then
    return true
  end
  return path:find("%", 1, true) ~= nil and (path:find "%%2[Ff]" or path:find "%%00") ~= nil
end

---@param request lunode.http.request
local function not_found(request)
  return ("there is nothing at %s\n"):format(logger.escape(request.path)), 404
end

-- The relative links of an index page need the final slash. The Location is relative too, so that it stays right behind
-- a proxy that adds a prefix.
---@param request lunode.http.request
local function redirect_to_directory(request)
  local query = request.raw_query ~= "" and "?" .. request.raw_query or ""
  return nil, 301, { Location = "./" .. request.path:match "^.*/(.*)$" .. "/" .. query }
end

---@param folder lunode.http.folder
---@param request lunode.http.request
---@return any body, integer status, table? headers
local function serve(folder, request)
  if request.method ~= "GET" and request.method ~= "HEAD" then
    return ("%s is not allowed for this path; use GET\n"):format(request.method), 405, { Allow = "GET, HEAD" }
  end
  local name = name_of(request)
  if is_hidden(request, name) then
    return not_found(request)
  end
  local is_index = name == "" or name:sub(-1) == "/"
  local reader, file, code = open(folder, folder.prefix .. name .. (is_index and INDEX or ""))
  if reader then
    local status = conditions.status(request.headers, file.etag, file.modified)
    if not status then
      return reader, 200, { ["Content-Type"] = file.content_type, ETag = file.etag, ["Last-Modified"] = file.date }
    end
    reader:close()
    return nil, status, { ETag = file.etag, ["Last-Modified"] = file.date }
  elseif code == "EISDIR" and not is_index then
    return redirect_to_directory(request)
  elseif code == "ENOENT" or code == "EISDIR" then
    return not_found(request)
  elseif code == "EACCES" then
    return "the server may not read this file\n", 403
  elseif code == "ENOTDIR" then
    error(("http.files: there is no folder %s; a relative path starts at the working directory"):format(folder.dir), 0)
  end
  error("http.files: " .. logger.escape(file), 0)
end

---@param dir string
---@param shipped? fun(path: string): string?  returns the contents of a file in the running release
---@return function handler
function M.new(dir, shipped)
  if type(dir) ~= "string" or dir == "" or dir:find "%z" then
    error(("http.files: expected the path of a folder, got %s"):format(dir == "" and '""' or tostring(dir)), 2)
  end
  ---@type lunode.http.folder
  local folder = {
    dir = dir, prefix = dir:gsub("/+$", "") .. "/", shipped = shipped, is_local = false, known = {}, known_count = 0,
  }
  return function(request)
    return serve(folder, request)
  end
end

return M
